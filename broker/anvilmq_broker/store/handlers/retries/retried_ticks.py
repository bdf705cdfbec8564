"""Checks a retry of scheduled runs against their ticks and their schedulers (rule 6.16)."""

from collections import defaultdict
from collections.abc import Sequence
from functools import cache, partial
from typing import Final

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.tick_history import ManualKind, ManualRun
from anvilmq_broker.domain.queues.dead_letters import FailedTick
from anvilmq_broker.domain.schedules import decision, tick_records
from anvilmq_broker.domain.schedules.decision import Decision, Request, Route, Verb
from anvilmq_broker.domain.schedules.facts import Finding, Kind, Tick
from anvilmq_broker.domain.schedules.tick_records import TickRecord
from anvilmq_broker.domain.state import TERMINAL, Concurrency, State
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.ticks import tick_findings
from anvilmq_broker.store.queries.job_scans import Candidate
from anvilmq_broker.store.rows import manual_rows, scheduler_rows, tick_rows
from anvilmq_broker.store.rows.histories import History
from anvilmq_broker.store.transaction import Transaction

SUPERSEDED: Final = Rejection(
    "TICK_COMPLETED",
    "a backfill or another run has since completed the same tick, or it is marked as done; "
    "to run it again anyway, name it by its ID",
)
_REPEATS_TICK: Final = (
    "A backfill or another run has already completed this tick, or it is marked as done, "
    "so the retry repeats its work."
)
_HAS_OTHER_RUN: Final = (
    "its tick is left out, because {cause}; to run this job anyway, name it by its ID"
)
_MAY_REPEAT_TICK: Final = "The retry may repeat the work of this tick, because {cause}."
_HISTORY_LOST: Final = (
    "Scheduler {name} was deleted with its history, so the retry may repeat ticks that other runs "
    "have completed. Check them first."
)
_OVERLAPS: Final = (
    "Scheduler {name} has the Forbid policy, but retried runs start at once and can overlap. "
    "`anvilmq schedule repair` runs them one at a time."
)
_MAY_BE_REPLACED: Final = (
    "Scheduler {name} has the Replace policy, so its next tick cancels unfinished retried runs. "
    "`anvilmq schedule repair` lets them finish."
)
_MAY_COST_TICK: Final = (
    "Scheduler {name} has the Coalesce policy, so it skips a tick while a retried run has a job that "
    "has not started. `anvilmq schedule repair` avoids that, unless the run needs a concurrency slot."
)

_MANUAL_RUN: Final = Finding(
    Kind.DOUBT, "it is a manual run, and a repair may have done the same work"
)
_BY_ID: Final = Request(Route.DIRECT)


def refusals(tx: Transaction, jobs: Sequence[Job] | Sequence[Candidate]) -> dict[int, Rejection]:
    """Return, by job number, why a filter must skip each job whose retry would repeat a tick."""
    decisions = _decide_all(tx, jobs, Request(Route.FILTER))
    if not decisions:
        return {}
    by_run = {root: _to_refusal(decided) for root, decided in decisions.items()}
    by_job = {job.number: by_run.get(_root_of(job)) for job in jobs}
    return {number: refusal for number, refusal in by_job.items() if refusal is not None}


def without_superseded[JobT: (Job, Candidate)](tx: Transaction, jobs: Sequence[JobT]) -> list[JobT]:
    """Leave out the jobs that `refusals` names."""
    refused = refusals(tx, jobs)
    return [job for job in jobs if job.number not in refused]


def warnings(tx: Transaction, jobs: Sequence[Job]) -> tuple[str, ...]:
    """Return what a user should know before retrying these jobs."""
    decisions = _decide_all(tx, jobs, _BY_ID).values()
    of_ticks = dict.fromkeys(_to_warning(one.warnings) for one in decisions if one.warnings)
    return (*of_ticks, *policy_warnings(tx, jobs, may_overlap=False))


def refusal_of_removed(tx: Transaction, run: JobRef, tick: FailedTick) -> Rejection | None:
    """Like `refusals`, for a removed job that a redrive would add again."""
    history = _find_history(tx, tick.scheduler)
    request = Request(Route.FILTER)
    return _to_refusal(_decide_removed(tx, history, run, tick, request))


def warnings_of_removed(tx: Transaction, run: JobRef, tick: FailedTick) -> tuple[str, ...]:
    """Like `warnings`, for a removed job that a redrive would add again."""
    history = _find_history(tx, tick.scheduler)
    if findings := _decide_removed(tx, history, run, tick, _BY_ID).warnings:
        return (_to_warning(findings),)
    if history is None or history.stored.number != tick.scheduler_id:
        return (_HISTORY_LOST.format(name=tick.scheduler),)
    return ()


def policy_warnings(
    tx: Transaction, jobs: Sequence[Job] | Sequence[Candidate], *, may_overlap: bool
) -> tuple[str, ...]:
    """Warn about deleted schedulers, and the policies that the retry ignores or is exposed to.

    Without `may_overlap`, Forbid gets a warning only if two runs would be unfinished.
    """
    runs = defaultdict[str, set[int]](set)
    oldest_ms: dict[str, int] = {}
    for job in jobs:
        if job.scheduler:
            runs[job.scheduler].add(_root_of(job))
            oldest_ms[job.scheduler] = min(job.created_ms, oldest_ms.get(job.scheduler, tx.now_ms))
    sentences = []
    for name, roots in sorted(runs.items()):
        stored = scheduler_rows.find(tx.db, name)
        if stored is None or oldest_ms[name] < stored.definition.created_ms:
            sentences.append(_HISTORY_LOST.format(name=name))
        if stored is None:
            continue
        policy = stored.definition.spec.concurrency_policy
        if policy == Concurrency.REPLACE and stored.definition.next_tick_ms is not None:
            sentences.append(_MAY_BE_REPLACED.format(name=name))
        elif policy == Concurrency.COALESCE and stored.definition.next_tick_ms is not None:
            # A flow that is still unfinished already absorbs ticks, and may need the retry to end.
            if any(root.state in TERMINAL for root in tx.load_many(sorted(roots))):
                sentences.append(_MAY_COST_TICK.format(name=name))
        elif policy == Concurrency.FORBID and (may_overlap or _overlaps(tx, stored.number, roots)):
            sentences.append(_OVERLAPS.format(name=name))
    return tuple(sentences)


def _overlaps(tx: Transaction, scheduler_id: int, roots: set[int]) -> bool:
    return len(roots) > 1 or bool(sql.other_open_run(tx.db, scheduler_id, min(roots)))


def _decide_all(
    tx: Transaction, jobs: Sequence[Job] | Sequence[Candidate], request: Request
) -> dict[int, Decision]:
    """Decide the retry of each unsuccessful run that has a tick, by the number of its root."""
    names = {_root_of(job): job.scheduler for job in jobs if job.scheduler or job.flow}
    ticks = tick_rows.of_jobs(tx.db, [root for root, name in names.items() if name])
    history_of = cache(partial(_find_history, tx))
    decisions: dict[int, Decision] = {}
    for root, tick in ticks.items():
        if tick.state > State.COMPLETED:
            history = history_of(names[root])
            decisions[root] = _decide(tx, history, tick.record.tick_ms, root, request, tick.record)
    others = names.keys() - ticks.keys()
    for name, run in manual_rows.of_jobs(tx.db, others):
        others.discard(run.job_id)
        if not run.does_work:
            decisions[run.job_id] = _decide_manual(tx, history_of(name), run, request)
    # A run has no link once its scheduler or its root is gone, but its jobs know their tick.
    orphans = {
        _root_of(job): job.number for job in jobs if job.scheduler and _root_of(job) in others
    }
    roots = {job.number: job for job in tx.load_many(sorted(orphans))} if orphans else {}
    children = tx.load_many([number for root, number in orphans.items() if root not in roots])
    for job in (*roots.values(), *children):
        history = history_of(job.scheduler)
        if job.origin is None or job.state <= State.COMPLETED or history is None:
            continue
        record = history.record_for(job.origin.tick_ms)
        root = _root_of(job)
        if record is None or record.completed_id != root:
            decisions[root] = _decide(tx, history, job.origin.tick_ms, root, request, record)
    return decisions


def _decide_manual(
    tx: Transaction, history: History | None, run: ManualRun, request: Request
) -> Decision:
    """Treat a plain Run now as a run of the tick before it, and warn about other manual runs."""
    if run.tick_ms:
        return _decide(tx, history, run.tick_ms, run.job_id, request)
    if run.kind == ManualKind.TRIGGER:
        return Decision(Verb.START)  # The tick before it was done.
    return Decision(Verb.START, warnings=[_MANUAL_RUN])


def _decide_removed(
    tx: Transaction, history: History | None, run: JobRef, tick: FailedTick, request: Request
) -> Decision:
    if tick.manual is None:
        return _decide(tx, history, tick.tick_ms, run.number, request)
    return _decide_manual(tx, history, tick.manual, request)


def _decide(
    tx: Transaction,
    history: History | None,
    tick_ms: int,
    root: int,
    request: Request,
    record: TickRecord | None = None,
) -> Decision:
    """Decide the retry of a tick's run. Pass the tick's `record` if that is loaded."""
    if history is None:
        return Decision(Verb.START)
    stored = history.stored
    if record is None or record.scheduler_id != stored.number:
        record = history.record_for(tick_ms) or record
    if record is None:
        record = tick_records.blank(stored.number, stored.definition.spec, tick_ms)
    findings = tick_findings.gather(history, record, tx.now_ms, root)
    return decision.decide(stored.definition, tx.now_ms, Tick(findings), (), request)


def _find_history(tx: Transaction, name: str) -> History | None:
    stored = scheduler_rows.find(tx.db, name)
    return None if stored is None else History(tx.db, stored)


def _to_refusal(decided: Decision) -> Rejection | None:
    if decided.finding is None:
        return None
    if decided.finding.kind is Kind.DONE:
        return SUPERSEDED
    cause = decided.reason
    if decided.finding.kind is Kind.BY_HAND:
        cause += " (see `anvilmq schedule repair --dry-run`)"
    return Rejection("TICK_HAS_OTHER_RUN", _HAS_OTHER_RUN.format(cause=cause))


def _to_warning(findings: Sequence[Finding]) -> str:
    if findings[0].kind is Kind.DONE:
        return _REPEATS_TICK
    causes = dict.fromkeys(finding.text for finding in findings)
    return _MAY_REPEAT_TICK.format(cause="; ".join(causes))


def _root_of(job: Job | Candidate) -> int:
    return job.flow.number if job.flow else job.number
