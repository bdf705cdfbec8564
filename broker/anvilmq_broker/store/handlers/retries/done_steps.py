"""Records steps as completed without running them, as part of a retry of their flow (rule 9.15)."""

from collections.abc import Mapping, Sequence

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import step_rules
from anvilmq_broker.domain.jobs.job import HELD, UNRESOLVED, Job, truncate_message
from anvilmq_broker.domain.messages.flows import DoneSteps
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.changes import saving
from anvilmq_broker.store.protocol import Effect
from anvilmq_broker.store.transaction import Transaction
from anvilmq_common.jobs import UNAVAILABLE


class NamedSteps(msgspec.Struct, frozen=True):
    """The steps to mark by the names that the request gave them, and the names of those that are
    already done.

    `results` has the results that the request gives, by job number.
    """

    to_mark: dict[str, Job]
    already_done: tuple[str, ...]
    results: dict[int, bytes]


def find(tx: Transaction, nodes: Sequence[Job], done: DoneSteps) -> NamedSteps | Rejection:
    """Look up the named steps, and check that each can be marked as done. `nodes` starts with the
    root.
    """
    jobs = {job.number: job for job in nodes}
    to_mark: dict[str, Job] = {}
    already_done = []
    seen: dict[int, bytes] = {}
    for name in done.names:
        job = _find_step(tx, jobs, nodes[0], name)
        if job is None:
            return Rejection(
                "INVALID_FIELD", f"done_step: the flow has no step {name!r}", "done_step"
            )
        result = done.results.get(name, b"")
        if job.number in seen:
            if seen[job.number] != result:
                return rejection_for(name, "the request names it twice with different results")
            continue
        seen[job.number] = result
        if obstacle := obstacle_of(job):
            return rejection_for(name, obstacle)
        is_done = _is_already_done(tx, name, job, result)
        if isinstance(is_done, Rejection):
            return is_done
        if is_done:
            already_done.append(name)
        else:
            to_mark[name] = job
    results = {number: result for number, result in seen.items() if result}
    return NamedSteps(to_mark, tuple(already_done), results)


def rejection_for(name: str, cause: str) -> Rejection:
    return Rejection("JOB_STATE", f"step {name!r} cannot be marked as done, because {cause}")


def _find_step(tx: Transaction, jobs: Mapping[int, Job], root: Job, name: str) -> Job | None:
    """Return the job that `name` identifies by ID or by a path such as "each.2", or None."""
    if decoded := ids.decode(name):
        created_ms, number = decoded
        if number in jobs and jobs[number].created_ms == created_ms:
            return jobs[number]
    number = root.number
    for key in name.split("."):
        rows = sql.children_by_key(tx.db, [(number, key)])
        if not rows:
            return None
        [(_parent, _key, child, _created_ms)] = rows
        number = child
    return jobs.get(number)


def obstacle_of(job: Job) -> str | None:
    """Return why a job's own kind or state keeps it from being marked as done, if it does."""
    if job.is_control_node:
        return "it has no job of its own; name a step or item inside it, or decide an approval"
    if not job.graph_flags:
        return "it is not a step of a graph; retry it instead"
    if not job.terminal:
        return "it has not finished; wait for it, or cancel it first"
    # Only a step that has been attempted can be marked. If a retry restarts a step, the step is
    # UNRESOLVED until its graph lets it run, and its older attempts do not count. Otherwise a user
    # could mark it as done to bypass an approval that it is waiting for again.
    if not job.starts or job.graph_flags & UNRESOLVED:
        return "it was not attempted; retry the flow instead"
    return None


def _is_already_done(tx: Transaction, name: str, job: Job, result: bytes) -> bool | Rejection:
    """Return True if a step is already done as requested, or False if it must be marked as done.

    Return a rejection if the step ran and completed with a usable result, or was marked as done
    with a different one. `result` is the result that the request supplies, or empty for none.
    """
    if job.state is not State.COMPLETED:
        return False
    rows = sql.get_results(tx.db, [job.number])
    lacks_usable_result = any(content_type == UNAVAILABLE for _, _, content_type in rows)
    if lacks_usable_result and result:
        return False  # Marking the step gives it the result that it lacks.
    if lacks_usable_result:
        return True  # The request has no result either, so it would change nothing.
    was_marked_done = bool(job.finish_message)  # A step that completes by running has no message.
    if not was_marked_done:
        # The user probably named the wrong step. If the retry went ahead, it could rerun the failed
        # step that they wanted to mark.
        return rejection_for(name, "it has already completed")
    if result and result not in [data for _, data, _ in rows]:
        return rejection_for(
            name, "it has already completed with another result; retry it to replace that"
        )
    return True


def complete(
    tx: Transaction, steps: Sequence[Job], results: Mapping[int, bytes], token_name: str
) -> list[Effect]:
    """Mark steps as completed, with a note that says who did it, and return the effects.

    A retry has just reset these steps in the database. `steps` holds copies from before the reset,
    which still have their errors and times. `results` has their results by job number.
    """
    note = f"marked as done by {token_name}" if token_name else "marked as done"
    changes = saving.ChangeBuffer(tx, tx.load_many([step.number for step in steps]))
    for earlier in steps:
        if earlier.number in results:
            result = results[earlier.number]
            content_type = ""
        else:
            result, content_type = step_rules.unavailable(f"it was {note} without a result")
        reset_job = changes.jobs[earlier.number]
        change = step_rules.complete(reset_job, result, tx.now_ms, content_type)
        has_error = earlier.finish_message and earlier.state is not State.COMPLETED
        message = f"{note} after: {earlier.finish_message}" if has_error else note
        run_time_ms = 0
        if earlier.started_at_ms:
            run_time_ms = max(earlier.finished_at_ms - earlier.started_at_ms, 0)
        job = replace(
            change.job,
            finish_message=truncate_message(message),
            # The retry set HELD to make the step wait for its dependencies, which it no longer
            # needs to do.
            graph_flags=reset_job.graph_flags & ~HELD,
            # Backdate the start, so that the step keeps its original duration although it finishes
            # now.
            started_at_ms=tx.now_ms - run_time_ms,
            attempt=earlier.attempt,
            compensating=False,
        )
        changes.apply(replace(change, job=job))
    return changes.write()
