"""Applies manifests to the broker of `anvilmq dev`, and runs their pods and requests."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import shlex
from collections.abc import AsyncIterator
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.app import Anvil
from anvilmq_cli import exits
from anvilmq_cli.connections import Connection, open_admin
from anvilmq_cli.context import Cli
from anvilmq_cli.input import job_ids
from anvilmq_cli.local import plan as plans
from anvilmq_cli.local import selection, session, stub_notes, wrapping
from anvilmq_cli.local.flags import LocalFlags
from anvilmq_cli.local.reporting import StepPrinter
from anvilmq_local import applying, routing, steps
from anvilmq_local.runner import Runner
from anvilmq_local.stubs import join_paths
from anvilmq_manifests.resources import FLOW_RUN, JOB_SCHEDULER
from anvilmq_proto.v1.job_service_pb2 import CancelJobsRequest, JobFilter
from anvilmq_proto.v1.scheduler_service_pb2 import DeleteSchedulerRequest

if TYPE_CHECKING:
    from anvilmq_local.engine.pods import Node

_SWEEP_S: Final = 5.0
_STATE_FILE: Final = "manifests.json"


class _State(msgspec.Struct):
    """The state that earlier starts have left in a data directory.

    Attributes:
        store_id: Identifies the workspaces of its runs.
        runs: The FlowRuns that have been started.
        schedulers: The schedulers that came from manifests.
    """

    store_id: str = msgspec.field(default_factory=lambda: secrets.token_hex(4))
    runs: list[str] = []
    schedulers: list[str] = []


class DevManifests:
    """The checked input of `anvilmq dev -f`. Creating it raises UsageError."""

    def __init__(
        self, cli: Cli, paths: list[str], flags: LocalFlags, *, has_app: bool, fires_schedules: bool
    ) -> None:
        """Read the manifests and plan how to run all of their steps. Call this before the broker
        starts.

        `has_app` is whether --app runs the user's own worker, and `fires_schedules` is whether
        --schedules is set.
        """
        self._cli = cli
        self._fires_schedules = fires_schedules
        with plans.as_usage_error():
            bundle = plans.read(paths, cli.terminal)
            all_steps = steps.list_all(bundle)
            self._plan = plans.build(bundle, all_steps, flags, runs_any_template=True)
        # A worker step is one that the user's own worker runs, rather than a pod or an HTTP
        # request. Find the worker steps whose results --stub fakes.
        self._stubbed_worker_steps = [
            step for step in self._plan.worker_steps if self._plan.stubs.matches_any_job(step)
        ]
        if has_app and self._stubbed_worker_steps:
            path = self._stubbed_worker_steps[0].path
            problem = (
                f"step {path} is run by a worker, so the app could take its job instead of the stub"
            )
            raise exits.UsageError(
                "--stub", f"{problem}; stub only pods and requests, or remove --app"
            )
        self._has_app = has_app
        self._before_broker_start_ms = cli.now_ms()

    @contextlib.asynccontextmanager
    async def running(
        self, address: str, directory: Path, *, is_persistent: bool
    ) -> AsyncIterator[None]:
        """Apply the manifests to the broker at `address`, and run their jobs during the block.

        `directory` is the broker's data directory, and `is_persistent` says whether it outlives the
        command. Raises UsageError or CommandExit.
        """
        cli = self._cli
        plan = self._plan
        state_path = directory / _STATE_FILE
        state = _load(state_path)
        # Passing a store ID makes `open_node` keep the runs' workspace volumes, so that the next
        # `anvilmq dev` with the same data can use them.
        store_id = state.store_id if is_persistent else None
        async with contextlib.AsyncExitStack() as stack:
            admin = await stack.enter_async_context(open_admin(Connection(url=address)))
            # `node` runs pods in Docker or Podman. It is None if no pod needs to run.
            node = await stack.enter_async_context(session.open_node(cli, plan, admin, store_id))
            with plans.as_usage_error():
                await self._apply(admin, state, state_path)
            app = await stack.enter_async_context(Anvil(address))
            printer = StepPrinter(cli, plan)
            await stack.enter_async_context(printer.showing_backoffs(admin))
            runner = Runner(app, plan.bundle, plan.stubs, cli.clock, printer, node)
            # The runner is a worker that takes the jobs of pods, HTTP requests and stubbed steps.
            handlers = routing.runner_jobs(plan.handlers, self._stubbed_worker_steps, app=None)
            self._print_notes()
            serving = session.serving(app, runner, handlers, plan.flags["parallel"])
            await stack.enter_async_context(serving)
            if node is not None:
                sweeper = asyncio.create_task(self._sweep_workspaces(node))
                stack.callback(sweeper.cancel)
            yield

    def suggested_command(self) -> str | None:
        """Return the arguments of a command that runs one of the manifests, if any can be run."""
        bundle = self._plan.bundle
        templates = selection.outermost_templates(bundle)
        if templates:
            words = ["flow", "run", templates[0].name]
            for parameter in templates[0].spec.get("params", ()):
                if "default" not in parameter:
                    words += ["-p", f"{parameter['name']}=VALUE"]
            return shlex.join(words)
        schedulers = bundle.of(JOB_SCHEDULER)
        return f"schedule run {schedulers[0].name}" if schedulers else None

    async def _apply(self, admin: Admin, state: _State, state_path: Path) -> None:
        """Store the manifests' definitions and schedulers in the broker, and start new FlowRuns."""
        await applying.Definitions(self._plan.bundle).apply(admin)
        await self._sync_schedulers(admin, state, state_path)
        await self._start_new_runs(admin, state, state_path)

    async def _sync_schedulers(self, admin: Admin, state: _State, state_path: Path) -> None:
        """Delete the schedulers that have left the manifests, and apply the current ones.

        `state` lists the schedulers that the previous `anvilmq dev` applied. The current ones are
        suspended unless --schedules is set. The broker is already running, so a scheduler may have
        fired just before it is deleted or suspended. Such runs are cancelled.
        """
        schedulers = applying.in_dependency_order(self._plan.bundle.of(JOB_SCHEDULER))
        names = [scheduler.name for scheduler in schedulers]
        for removed in set(state.schedulers) - set(names):
            with contextlib.suppress(errors.NotFound):
                await admin.delete_scheduler(DeleteSchedulerRequest(name=removed))
            await self._cancel_new_runs(admin, removed)
        state.schedulers = names
        _save(state_path, state)
        for scheduler in schedulers:
            is_suspended = not self._fires_schedules
            warnings = await applying.apply_scheduler(admin, scheduler, is_suspended=is_suspended)
            for warning in warnings:
                self._cli.terminal.error(f"warning: {warning}")
            if not self._fires_schedules:
                await self._cancel_new_runs(admin, scheduler.name)

    async def _start_new_runs(self, admin: Admin, state: _State, state_path: Path) -> None:
        """Start each FlowRun that `state` does not list yet, and save it there as started."""
        for run in self._plan.bundle.of(FLOW_RUN):
            if run.name not in state.runs:
                flow_id = await applying.start_run(
                    admin, run, run_key=job_ids.dev_run_key(run.name)
                )
                state.runs.append(run.name)
                _save(state_path, state)
                self._cli.terminal.note(f"started FlowRun {run.name} as flow {flow_id}")

    async def _cancel_new_runs(self, admin: Admin, scheduler: str) -> None:
        """Cancel the ticks that the broker fired while starting, before the scheduler was suspended
        or deleted.
        """
        request = CancelJobsRequest(
            filter=JobFilter(scheduler=scheduler, created_after_at_ms=self._before_broker_start_ms),
            all_queues=True,
            reason="the schedule is suspended or was removed",
            force=True,
        )
        while True:
            response = await admin.cancel_jobs(request)
            if not response.more:
                return
            request.page_token = response.next_page_token

    async def _sweep_workspaces(self, node: Node) -> None:
        """Remove the expired workspace volumes periodically, until cancelled."""
        from anvilmq_local.engine import connection

        while True:
            # Ignore errors, because the next sweep tries again.
            with contextlib.suppress(errors.AnvilError, *connection.ERRORS):
                await node.workspaces.remove_expired(self._cli.now_ms())
            await asyncio.sleep(_SWEEP_S)

    def _print_notes(self) -> None:
        """Print the manifests' warnings, and point out suspended schedules and queues that have no
        worker.
        """
        plan = self._plan
        terminal = self._cli.terminal
        plans.print_warnings(
            plan,
            [*plan.bundle.of(JOB_SCHEDULER), *(step.resource for step in plan.steps)],
            terminal,
        )
        stub_notes.print_before_run(plan, terminal)
        self._warn_of_shared_jobs()
        if plan.bundle.of(JOB_SCHEDULER) and not self._fires_schedules:
            terminal.note(
                "schedules are suspended; start one with `anvilmq schedule run NAME`, or add --schedules"
            )
        # A worker step has no pod or HTTP request. Its target is its queue and job name.
        targets = [
            step.target
            for step in plan.worker_steps
            if step.target and step not in self._stubbed_worker_steps
        ]
        queues = {queue for queue, _ in targets}
        if queues and not self._has_app:
            terminal.error(
                f"warning: these queues need a worker of your own, or --app: {', '.join(sorted(queues))}"
            )

    def _warn_of_shared_jobs(self) -> None:
        """Warn if a stub takes a worker's jobs away from it, but cannot run all of them."""
        targets = {step.target for step in self._stubbed_worker_steps}
        unserved = [
            step
            for step in self._plan.worker_steps
            if step.target in targets and not self._plan.stubs.matches_all_jobs(step)
        ]
        if unserved:
            wrapping.warn(
                self._cli.terminal,
                "a stub replaces a worker for all the jobs with one queue and name, so these "
                f"steps fail without a stub of their own: {join_paths(unserved)}",
            )


def _load(path: Path) -> _State:
    try:
        return msgspec.json.decode(path.read_bytes(), type=_State)
    except FileNotFoundError:
        return _State()
    except (OSError, msgspec.DecodeError) as error:
        raise exits.UsageError("--data", f"{path} cannot be read ({error}); delete it") from None


def _save(path: Path, state: _State) -> None:
    """Replace the state file atomically."""
    temporary = path.with_suffix(".tmp")
    temporary.write_bytes(msgspec.json.encode(state))
    temporary.replace(path)
