"""Records the outcomes of the runs of templates, and loads each template's last one.

Retention can delete a run's jobs before anyone has seen how it ended. `record` therefore copies the
outcome to the rows that outlive them, in the transaction that finishes the root, so no reader sees
a finished run without its copies. Both paths that finish jobs call it: `saving.save_all`, and bulk
completion, which has no failures to pass. It writes up to four things:

1. The template's last result. Of the runs that finish in one call, the newest one wins.
2. The outcome of the scheduler's manual run, if the run is one.
3. The outcome in the run's record, if a FlowRun resource started it.
4. The template's count of failed runs. Only direct runs count, because a scheduler or a FlowRun
   reports the failures of the others.

A caller may pass jobs that are not runs of templates. Every write is limited to the jobs that
`templates_of_roots` returns, so they change nothing.
"""

from collections.abc import Sequence

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.owners import LastRun
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.protocol import Effect, TemplateRunEnded
from anvilmq_broker.store.rows import manual_rows, run_record_rows


def record(
    db: Database, states: dict[int, int], now_ms: int, failed: Sequence[Job] = ()
) -> list[Effect]:
    """Record the runs of templates among the jobs that have just finished.

    Args:
        states: The state of each finished job that may be the root of a run, by number.
        failed: The jobs that have just failed.
    """
    runs = sorted(sql.templates_of_roots(db, list(states))) if states else []
    if not runs:
        return []
    last_states: dict[str, int] = {}
    manual_states: dict[int, int] = {}
    roots: set[int] = set()
    effects: list[Effect] = []
    for number, template, created_ms, is_manual in runs:
        state = states[number]
        last_states[template] = state
        if is_manual:
            manual_states[number] = state
        roots.add(number)
        effects.append(TemplateRunEnded(template, state, now_ms - created_ms))

    for template, state in last_states.items():
        sql.record_template_result(db, template, state, now_ms)
    manual_rows.set_states(db, manual_states, now_ms)
    run_record_rows.copy_outcomes(db, sorted(roots))
    for job in failed:
        if job.number in roots:
            flow_id = ids.encode(job.created_ms, job.number)
            sql.count_template_failure(db, job.number, flow_id, int(job.finish_reason or 0), now_ms)
    return effects


def load(db: Database, names: Sequence[str]) -> dict[str, LastRun | None]:
    """Return the last finished run of each of these templates that exists, by name."""
    rows = sql.get_template_results(db, names) if names else []
    return {row.name: to_last_run(row) for row in rows}


def to_last_run(row: sql.TemplateResultRow) -> LastRun | None:
    """Convert a template's row, or return None if none of its runs has finished."""
    if row.last_state is None or row.last_finished_ms is None:
        return None
    return LastRun(
        state=row.last_state,
        finished_at_ms=row.last_finished_ms,
        failed_count=row.failed_count,
        failed_flow_id=row.failed_flow_id,
        failed_reason=row.failed_reason,
        failed_at_ms=row.failed_ms,
    )
