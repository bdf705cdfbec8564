"""Divides the jobs of the manifests between the local runner and the user's app."""

import copy
from collections.abc import Iterator, Mapping, Sequence
from datetime import timedelta
from itertools import batched
from typing import Any, Final

from anvilmq.app import Anvil
from anvilmq.context import Job
from anvilmq.jobs import JobDef, Registry
from anvilmq.worker import MAX_QUEUES, Pool
from anvilmq_handlers import catch_all
from anvilmq_local.runner import Runner
from anvilmq_local.steps import DefinedHandler, LocalStep, Target
from anvilmq_local.stubs import Stubs

CONCURRENCY: Final = 100
"""The number of jobs that run at once, which is the default of a cluster's runner for each queue.
"""

_Options = tuple[tuple[str, Any], ...]
"""The names and values of a handler's job options."""


def define_handlers(
    app: Anvil, runner: Runner, handlers: Mapping[Target, DefinedHandler | None]
) -> None:
    """Register a handler on `app` for each queue and job name, which passes its jobs to the runner.

    A value of None means that the manifests define no pod or request for the job, so it needs a
    stub.
    """

    async def run(job: Job, payload: bytes) -> object:
        return await runner.run(handlers[job.queue, job.name], job, payload)

    # Defining a handler is slow, so the jobs of a queue that have equal options share a definition.
    groups: dict[tuple[str, _Options], list[str]] = {}
    for (queue, name), defined in handlers.items():
        groups.setdefault((queue, _options(defined)), []).append(name)
    for (queue, options), (name, *aliases) in groups.items():
        app.job(queue=queue, name=name, aliases=aliases, **dict(options))(run)


def _options(defined: DefinedHandler | None) -> _Options:
    if defined is None:
        return ()
    timeout_s = defined.handler.attempt_timeout_seconds
    return (
        ("max_attempts", defined.handler.max_attempts),
        ("attempt_timeout", timedelta(seconds=timeout_s) if timeout_s else None),
    )


def pools(app: Anvil, concurrency: int) -> list[Pool]:
    """Return worker pools that together serve all the app's queues, with at most MAX_QUEUES in
    each.
    """
    queues = dict.fromkeys(job.queue for job in app.registry)
    return [Pool(batch, concurrency) for batch in batched(queues, MAX_QUEUES, strict=False)]


def runner_jobs(
    handlers: Mapping[Target, DefinedHandler], worker_steps: Sequence[LocalStep], app: Anvil | None
) -> dict[Target, DefinedHandler | None]:
    """Return the jobs that the local runner takes instead of the user's `app`, by queue and name.

    These are all the pod and HTTP `handlers`, and the `worker_steps` whose queue the app does not
    serve. The latter map to None, because only a stub can run them.
    """
    served = set() if app is None else {job.queue for job in app.registry}
    jobs: dict[Target, DefinedHandler | None] = dict(handlers)
    for step in worker_steps:
        if step.target is None:
            continue
        queue, _ = step.target
        if queue not in served:
            jobs[step.target] = None
    return jobs


def check_shared_handlers(app: Anvil, steps: Sequence[LocalStep], stubs: Stubs) -> None:
    """Raise ValueError if only some of the jobs of one Python handler have a stub.

    Several steps, or the items of a loop, can have the same target, which is a queue and job name.
    A stub for any of them replaces the target's handler, so nothing could run the others.
    """
    stubbed_targets = {step.target for step in steps if step.target and stubs.matches_any_job(step)}
    for step in steps:
        if (
            step.target in stubbed_targets
            and app.registry.find(*step.target)
            and not stubs.matches_all_jobs(step)
        ):
            handler = "/".join(step.target)
            raise ValueError(
                f"a stub replaces the handler {handler} for all its jobs; also stub step {step.path}"
            )


def with_stubs(app: Anvil, runner: Runner, steps: Sequence[LocalStep], stubs: Stubs) -> Anvil:
    """Return a view of the user's app, in which the runner takes the steps that are stubbed or have
    no handler.

    The view keeps the app's current connection, so connect the app first.
    """
    view = copy.copy(app)
    view.registry = _StubbedRegistry(app, runner, steps, stubs)
    return view


class _StubbedRegistry(Registry):
    """Delegates to the registry of the user's app, except that `find` gives some steps to the
    runner's stubs.
    """

    def __init__(
        self, app: Anvil, runner: Runner, steps: Sequence[LocalStep], stubs: Stubs
    ) -> None:
        super().__init__()
        self._app = app
        self._runner = runner
        self._steps = steps
        self._stubs = stubs

    def __iter__(self) -> Iterator[JobDef[Any, Any]]:
        return iter(self._app.registry)

    def __len__(self) -> int:
        return len(self._app.registry)

    def get(self, queue: str, name: str) -> JobDef[Any, Any] | None:
        return self._app.registry.get(queue, name)

    def find(self, queue: str, name: str) -> JobDef[Any, Any] | None:
        """Return the definition that runs the jobs with this queue and name, which is normally the
        app's own.

        For a step of the manifests, return a definition that runs a stub instead if the step has a
        stub, or if the app has no handler for it. That definition looks up the stub when the job
        runs, and fails the job if there is none.
        """
        own = self._app.registry.find(queue, name)
        steps = [step for step in self._steps if step.target == (queue, name)]
        if not steps:
            return own
        needs_stub = own is None or any(self._stubs.matches_any_job(step) for step in steps)
        if not needs_stub:
            return own
        run_stub = _stub_handler(self._runner)
        return JobDef(self._app, queue, name, defaults={}, fn=run_stub, no_retry_on=())


def _stub_handler(runner: Runner) -> catch_all.Handler:
    """Return a job handler that has the runner run a stub."""

    async def run(job: Job, payload: bytes) -> object:
        return await runner.run(None, job, payload)

    return run
