"""Decides what outlives `anvilmq try`: a failed run's state and workspaces, for a limited time."""

from __future__ import annotations

import contextlib
import json
from pathlib import Path
from typing import TYPE_CHECKING, Final

from anvilmq_cli import exits
from anvilmq_cli.context import Cli
from anvilmq_cli.local import edits, wrapping
from anvilmq_cli.local.plan import Plan
from anvilmq_cli.local.reporting import StepPrinter
from anvilmq_cli.local.saved_runs import MAX_AGE_MS, MAX_RUNS, Key, Record, SavedJob, SavedRuns
from anvilmq_local.bundle import Bundle, Resource
from anvilmq_local.in_process import Broker
from anvilmq_manifests.resources import FLOW_TEMPLATE

if TYPE_CHECKING:
    from anvilmq_local.engine.pods import Node

_KEEP_FAILED_S: Final = 365 * 86_400
"""The limits on saved runs apply instead, even to a run that is resumed again and again."""


def key_of(entry: Resource, parameters_json: str) -> Key:
    """Return the key of a run in the current directory."""
    parameters = json.dumps(json.loads(parameters_json), sort_keys=True)
    directory = str(Path.cwd()).encode(errors="backslashreplace").decode()
    return Key(directory, f"{entry.kind} {entry.name}", parameters)


def extend_workspaces(bundle: Bundle) -> None:
    """Let the workspaces of a failed run last as long as it is saved. This edits the templates."""
    for template in bundle.of(FLOW_TEMPLATE):
        if "workspace" in template.spec:
            template.spec["workspace"]["keepFailedSeconds"] = _KEEP_FAILED_S


def record_jobs(record: Record, plan: Plan, printer: StepPrinter, kept: set[str]) -> None:
    """Record how each job has run. `kept` has the jobs that an earlier command completed."""
    record.jobs = {job_id: job for job_id, job in record.jobs.items() if job_id in kept}
    digests = {}
    for job_id, (names, queue, stub) in printer.jobs.items():
        target = (queue, names.job_name)
        if (target, stub) not in digests:
            digests[target, stub] = edits.job_digest(plan, target, stub)
        record.jobs[job_id] = SavedJob(names, queue, stub is not None, digests[target, stub])


async def check_volumes(node: Node, record: Record) -> None:
    """Raise UsageError if the engine lacks a workspace of a saved run."""
    from anvilmq_local.engine import stores

    missing = set(record.volumes) - set(await stores.list_volumes(node.engine, record.store_id))
    if missing:
        raise exits.UsageError(
            "--resume",
            f"{node.engine.name} does not have the run's workspace {min(missing)}; "
            "use the same engine as before, or remove --resume to start a new run",
        )


async def keep_volumes(cli: Cli, node: Node, record: Record, *, keeps_all: bool) -> None:
    """Let the run's workspaces outlive the command.

    As in a cluster, that of a completed run or nested run is removed, unless `keeps_all` is set.
    """
    from anvilmq_local.engine import stores

    if keeps_all:
        record.volumes = await stores.list_volumes(node.engine, record.store_id)
    else:
        record.volumes = await node.workspaces.remove_expired(cli.now_ms())
    node.owner.kept_volumes.update(record.volumes)
    record.engine = node.engine.identity


async def remove_volumes(node: Node, record: Record) -> None:
    """Remove the workspaces of a run that has completed."""
    from anvilmq_local.engine import stores

    await stores.remove_volumes(node.engine, record.store_id)


def save(cli: Cli, saved_runs: SavedRuns, record: Record, broker: Broker) -> bool:
    """Save a run in place of the earlier ones with its key, or warn. Return whether it is saved."""
    try:
        saved_runs.save(record, broker.save, cli.now_ms())
        saved_runs.supersede(record.key, except_id=record.store_id)
    except OSError as error:
        problem = f"the run cannot be saved in {saved_runs.directory} ({error.strerror or error})"
        wrapping.warn(cli.terminal, f"{problem}, so --resume cannot continue from here")
        return False
    return True


async def tidy(
    cli: Cli, saved_runs: SavedRuns, node: Node | None, completed: Record | None
) -> None:
    """Discard the run that has `completed`, if any, and the old runs with their volumes."""
    # Whatever cannot be removed now is left for the next command.
    with contextlib.suppress(OSError):
        if completed is not None:
            saved_runs.discard(completed)
            saved_runs.supersede(completed.key, except_id=completed.store_id)
        saved_runs.prune(cli.now_ms())
        if node is not None:
            from anvilmq_local.engine import stores

            for store_id in list(saved_runs.discarded(node.engine.identity)):
                names = await stores.list_volumes(node.engine, store_id)
                if await stores.remove_volumes(node.engine, store_id):
                    saved_runs.forget(store_id)
                    for name in names:
                        wrapping.note(cli.terminal, f"removed the old workspace {name}")


def print_volumes(cli: Cli, node: Node, names: list[str]) -> None:
    """Name the volumes that stay, and say for how long and how to remove them."""
    if not names:
        return
    program = "podman" if node.engine.is_podman else "docker"
    for name in names:
        cli.terminal.error(wrapping.fit(cli.terminal, f"kept the workspace in the volume {name}"))
    days = MAX_AGE_MS // 86_400_000
    subject = "it is" if len(names) == 1 else "they are"
    limits = f"{subject} kept for {days} days, or until {MAX_RUNS} other runs have failed"
    wrapping.note(cli.terminal, f"{limits}; to remove sooner:")
    for name in names:
        cli.terminal.note(f"  {program} volume rm {name}")
