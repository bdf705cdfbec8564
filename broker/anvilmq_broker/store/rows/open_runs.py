"""Loads the facts about the unfinished runs that a new one would overlap (rule 6.6)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from anvilmq_broker.domain.flows import slots
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.tick_history import Outcome, TickSource
from anvilmq_broker.domain.schedules import overdue
from anvilmq_broker.domain.schedules.decision import EXCLUSIVE
from anvilmq_broker.domain.schedules.facts import OpenRun, Role
from anvilmq_broker.domain.state import Concurrency, State
from anvilmq_broker.store.db.protocol import Database, Row
from anvilmq_broker.store.rows import definition_scopes, tick_rows
from anvilmq_broker.store.rows.scheduler_rows import Stored

_MIN_UNSERVED_MS: Final = 120_000
"""How long workers may take to return after their own restart or the broker's."""
_MAX_SLOT_HOLDERS: Final = 20
_MAX_SLOT_WAITERS: Final = 100

UnservedMs = Callable[[str], float]
"""Tells for how long a queue has had no worker while the broker was serving."""


class _OpenJob(NamedTuple):
    """A row of OPEN_JOB_COLUMNS."""

    scheduler_id: int
    root: int
    number: int
    created_ms: int
    state: int
    run_at_ms: int | None
    queue: str
    current_queues: str
    starts: int
    recent_starts: int
    cleans_up: int
    is_merged: int
    is_step: int
    has_other_inputs: int | None
    source: int | None
    started_ms: int | None
    delay_ms: int

    @property
    def is_pending(self) -> bool:
        return self.state != State.WAITING_CHILDREN


class OpenRuns:
    """Reads unfinished runs. Without `unserved_ms`, none of them counts as abandoned."""

    def __init__(self, db: Database, now_ms: int, unserved_ms: UnservedMs | None = None) -> None:
        self._db = db
        self._now_ms = now_ms
        self._unserved_ms = unserved_ms
        self._deserted_queues: dict[int, set[str]] = {}
        """By scheduler number, the queues of the abandoned runs that have been read."""

    def for_ticks(self, schedulers: Sequence[Stored]) -> dict[int, list[OpenRun]]:
        """Return, by scheduler number, the runs that may block a regular tick."""
        wanted = [
            stored
            for stored in schedulers
            if stored.definition.spec.concurrency_policy != Concurrency.ALLOW
            or stored.definition.spec.latest_waits
        ]
        if not wanted:
            return {}
        rows = defaultdict[int, list[Row]](list)
        for row in self._db.run_rows("open_runs", [(stored.number,) for stored in wanted]):
            rows[row[0]].append(row)
        runs = {}
        for stored in wanted:
            runs[stored.number] = self._to_runs(stored, rows[stored.number])
            repair = stored.definition.repair
            if repair is None or repair.run is None:
                continue
            if all(run.root != repair.run.number for run in runs[stored.number]):
                # The repair may have retried a backfill, whose jobs have no scheduler.
                runs[stored.number] += self.of_root(stored, repair.run.number)
        return runs

    def for_repair(self, stored: Stored) -> list[OpenRun]:
        """Return the runs for which a repair may have to wait."""
        if stored.definition.spec.concurrency_policy not in EXCLUSIVE:
            # These policies allow any number of runs, and it only matters whether there is one.
            has_run = self._db.run("other_open_run", stored.number, 0)
            return [OpenRun(Role.ORDINARY)] if has_run else []
        if self._db.run("open_backfill", stored.number):
            return [OpenRun(Role.BACKFILL)]
        return self.for_ticks([stored])[stored.number]

    def of_root(self, stored: Stored, root: int) -> list[OpenRun]:
        """Return one run, or nothing if it has no unfinished job."""
        return self._to_runs(stored, self._db.run("open_run", stored.number, root))

    def may_get_worker(self, queue: str) -> bool:
        """Return whether a queue has a worker, or had one so recently that it may return."""
        return self._unserved_ms is not None and self._unserved_ms(queue) < _MIN_UNSERVED_MS

    def in_slots_of(self, stored: Stored, nodes: Sequence[NewNode]) -> list[OpenRun]:
        """Return the scheduler's runs that keep a new one from a full concurrency slot."""
        limits = [node.step.concurrency for node in nodes if node.step and node.step.concurrency]
        return self._in_slots(stored, {slots.digest(limit): limit.limit for limit in limits})

    def ahead_of(self, stored: Stored, runs: Sequence[OpenRun]) -> list[OpenRun]:
        """Return the scheduler's runs that keep these ones waiting for a concurrency slot."""
        numbers = sorted(job.number for run in runs for job in run.jobs)
        rows = self._db.run_each("awaited_slots", numbers) if numbers else []
        return self._in_slots(stored, {slot: 1 for (slot,) in rows})

    def _in_slots(self, stored: Stored, min_holders: dict[str, int]) -> list[OpenRun]:
        runs = {}
        for slot, count in min_holders.items():
            holders = self._db.run("slot_holder_runs", slot, _MAX_SLOT_HOLDERS)
            if len(holders) < count:
                continue
            for jobs in self._jobs_of_own_runs(stored, holders):
                runs[jobs[0].root] = self._to_run(stored, jobs)
            if queues := self._deserted_queues.get(stored.number):
                runs |= self._waiters_for(stored, slot, queues)
        # A tick would stay completed if its backfill were cancelled, so no repair could redo that.
        abandoned = [root for root, run in runs.items() if run.is_abandoned]
        for root, tick in tick_rows.of_jobs(self._db, abandoned).items():
            if tick.record.outcome == Outcome.COMPLETED:
                del runs[root]
        return [runs[root]._replace(holds_slot=True) for root in sorted(runs)]

    def _waiters_for(self, stored: Stored, slot: str, queues: set[str]) -> dict[int, OpenRun]:
        """Return, by root, the unstarted runs that would each take the slot and then get stuck."""
        runs = {}
        waiters = self._db.run("slot_waiter_runs", slot, _MAX_SLOT_WAITERS)
        for jobs in self._jobs_of_own_runs(stored, waiters):
            if any(job.queue in queues for job in jobs) and not any(job.starts for job in jobs):
                run = self._to_run(stored, jobs)
                runs[run.root] = run._replace(is_abandoned=True, can_clean_up=False)
        return runs

    def _jobs_of_own_runs(self, stored: Stored, runs: Sequence[Row]) -> Iterator[list[_OpenJob]]:
        for root, owner in runs:
            if owner == stored.number and (rows := self._db.run("open_run", owner, root)):
                yield sorted(_OpenJob(*row) for row in rows)

    def _to_runs(self, stored: Stored, rows: Sequence[Row]) -> list[OpenRun]:
        by_root = defaultdict[int, list[_OpenJob]](list)
        for row in rows:
            job = _OpenJob(*row)
            by_root[job.root].append(job)
        return [self._to_run(stored, sorted(by_root[root])) for root in sorted(by_root)]

    def _to_run(self, stored: Stored, jobs: list[_OpenJob]) -> OpenRun:
        first = jobs[0]
        role = _role(stored, first)
        started_ms = first.started_ms or first.created_ms
        # A run with other inputs counts as started, so that no tick is merged with it.
        starts = [job.starts or job.has_other_inputs for job in jobs]
        has_started = any(starts)
        if role is Role.CANCELLED_REPAIR:
            has_started = bool(self._db.run("run_has_started", first.root, started_ms))
        pending = [job for job in jobs if job.is_pending]
        queues = {job.queue for job in pending}
        is_running = any(job.state == State.ACTIVE for job in pending)
        has_due_job = any((job.run_at_ms or 0) <= self._now_ms for job in pending)
        is_stranded = bool(pending) and all(map(_is_stranded, pending))
        # A repair retries flows in old queues that have workers, and those may be busy.
        if is_stranded and role is Role.REPAIR and stored.definition.spec.flow is not None:
            is_stranded = not any(map(self.may_get_worker, queues))
        follows_overrun = False
        if first.delay_ms and stored.definition.spec.concurrency_policy == Concurrency.REPLACE:
            follows_overrun = bool(self._db.run("overrun_before", first.root))
        return OpenRun(
            role,
            first.root,
            [JobRef(job.number, job.created_ms) for job in jobs],
            started_ms,
            first.delay_ms,
            has_started,
            has_unstarted_job=not all(starts),
            awaits_worker=has_due_job and not is_running,
            cleans_up=any(job.cleans_up for job in jobs),
            is_stranded=is_stranded,
            is_abandoned=self._is_abandoned(stored, jobs),
            can_clean_up=any(job.cleans_up and job.queue not in queues for job in jobs),
            follows_overrun=follows_overrun,
            is_late_tick=first.delay_ms > 0 and first.source == TickSource.SCHEDULE,
        )

    def _is_abandoned(self, stored: Stored, jobs: list[_OpenJob]) -> bool:
        spec = stored.definition.spec
        pending = [job for job in jobs if job.is_pending]
        if self._unserved_ms is None or spec.flow is None or not pending:
            return False
        # A job that a handler has added may rightly use any queue. Its parent has started.
        if any(job.is_merged and not job.is_step for job in jobs):
            return False
        started = [job for job in jobs if job.recent_starts]
        if jobs[0].source == TickSource.REPAIR:
            # Such a run holds the ticks without a limit, so an attempt that has ended is ignored.
            started = [job for job in started if job.state not in (State.WAITING, State.DELAYED)]
        if started:
            return False
        queues = {job.queue for job in pending}
        needed_ms = max(overdue.interval_ms(spec), _MIN_UNSERVED_MS)
        # Workers may start only on demand, so each job must have been due for some time too.
        due_before_ms = self._now_ms - max(needed_ms // 2, _MIN_UNSERVED_MS)
        if any((job.run_at_ms or job.created_ms) > due_before_ms for job in pending):
            return False
        if any(self._unserved_ms(queue) < needed_ms for queue in queues):
            return False
        current = definition_scopes.template_queues(self._db, spec.flow.template)
        if not current or not queues.isdisjoint(current):
            return False
        self._deserted_queues.setdefault(stored.number, set()).update(queues)
        return True


def _role(stored: Stored, job: _OpenJob) -> Role:
    if job.source != TickSource.REPAIR:
        return Role.ORDINARY
    repair = stored.definition.repair
    if repair is not None and repair.is_running and repair.run and repair.run.number == job.root:
        return Role.REPAIR
    return Role.CANCELLED_REPAIR


def _is_stranded(job: _OpenJob) -> bool:
    """Return whether a job is unstarted, and in a queue that its scheduler no longer uses."""
    if job.recent_starts or job.is_merged or not job.current_queues:
        return False
    return job.queue not in job.current_queues.split()
