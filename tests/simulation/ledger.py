"""An account of a scheduler's ticks, which its records must agree with (rules 6.15 to 6.17).

The ledger imports nothing from the broker. It learns about runs from the worker, and about ticks
from the clock.
"""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from datetime import datetime
from zoneinfo import ZoneInfo

from anvilmq.rpc.proto_values import enum_name
from anvilmq_proto.v1.scheduler_service_pb2 import TickOutcome, TickSource

ABSENT = "absent"
UNKNOWN = "unknown"
COUNTED = ("unfinished", "completed", "failed", "cancelled", "skipped", "missed")


@dataclass
class Run:
    """A job or flow that the worker has seen. `outcome` is None while it is unfinished."""

    id: str
    source: str
    failed_step: str = ""
    outcome: str | None = None
    is_removed: bool = False
    is_superseded: bool = False


@dataclass
class Entry:
    """The events of one scheduled time.

    Attributes:
        result: A copy of the run that decided the outcome, as it was when it ended.
        without_run: The outcomes that are possible while no run has ended. No worker sees a skip,
            so the policies decide this. Once the record has shown one of them, it must keep it.
        is_offered: Whether the tick has come due while the scheduler was allowed to fire it.
        may_wait: Whether the tick may still be waiting.
        has_manual_run: Whether a trigger may have done the tick's work.
    """

    runs: dict[str, Run] = field(default_factory=dict)
    result: Run | None = None
    without_run: set[str] = field(default_factory=lambda: {ABSENT})
    is_offered: bool = False
    has_fired: bool = False
    may_wait: bool = False
    is_restored: bool = False
    was_unknown: bool = False
    has_manual_run: bool = False

    @property
    def open_runs(self):
        return [run for run in self.runs.values() if run.outcome is None]

    @property
    def outcomes(self):
        """The outcomes that the record may have, unless the tick is waiting."""
        if self.open_runs:
            return {"unfinished"}
        return {self.result.outcome} if self.result else self.without_run


class Ledger:
    """The ticks of one scheduler, from its creation until its deletion."""

    def __init__(self, time_zone):
        self._zone = ZoneInfo(time_zone)
        self.entries = defaultdict(Entry)

    def offer(self, tick_ms, *, may_skip, may_wait):
        """Note that a tick is due, and return whether it must start a run at once."""
        entry = self.entries[tick_ms]
        # After the clock is set back, a tick can have a backfill, which it does not repeat.
        may_wait = may_wait or bool(entry.open_runs and not entry.has_fired)
        is_done = entry.result is not None and entry.result.outcome == "completed"
        must_fire = not (entry.is_offered or may_skip or may_wait or is_done)
        entry.is_offered = True
        entry.may_wait = may_wait
        entry.without_run = entry.without_run - {ABSENT}
        if may_skip or may_wait:
            entry.without_run.add("skipped")
        return must_fire

    def drop(self, tick_ms, outcome, *, is_certain=True):
        """Note that a tick was missed or skipped. An earlier record of the same time stays."""
        entry = self.entries[tick_ms]
        if entry.may_wait or not is_certain:
            entry.without_run.add(outcome)
        elif ABSENT in entry.without_run:
            entry.without_run = entry.without_run - {ABSENT} | {outcome}

    def waiting_ticks(self):
        return [tick_ms for tick_ms, entry in self.entries.items() if entry.may_wait]

    def start(self, tick_ms, run_id, source):
        entry = self.entries[tick_ms]
        if source == "schedule":
            assert entry.is_offered, f"the schedule fired {tick_ms}, which was not due"
            assert not entry.has_fired, f"the schedule fired {tick_ms} twice"
            entry.has_fired = True
            entry.may_wait = False
        entry.runs[run_id] = Run(run_id, source)

    def end(self, tick_ms, run_id, outcome, step):
        entry = self.entries[tick_ms]
        run = entry.runs[run_id]
        if outcome == "completed":
            for other in entry.runs.values():
                other.is_superseded = other.outcome in ("failed", "cancelled")
        run.outcome = outcome
        if outcome == "cancelled" and entry.result and entry.result.outcome == "completed":
            return
        entry.result = Run(run_id, run.source, step if outcome == "failed" else "", outcome)
        entry.is_restored = False

    def restore(self):
        """Note that this is the ledger of a backup, which has just been restored."""
        for entry in self.entries.values():
            if entry.result:
                entry.is_restored = entry.result.outcome != "completed"
            elif entry.may_wait:
                entry.without_run |= {ABSENT, UNKNOWN}
            else:
                entry.is_restored = entry.without_run.isdisjoint((ABSENT, UNKNOWN))
                # The restore may have recorded a suspension here, which it then flags.
                entry.was_unknown |= entry.without_run >= {ABSENT, "skipped"}

    def check(self, page):
        """Compare a ListTicksResponse that has every record with the ledger."""
        records = _by_time(page.ticks)
        for tick_ms in records.keys() | self.entries.keys():
            self._check_tick(tick_ms, records.get(tick_ms))
        if not self.waiting_ticks():
            self._check_days(page.days)

    def _check_tick(self, tick_ms, record):
        entry = self.entries[tick_ms]
        outcome = enum_name(TickOutcome, record.outcome) if record else ABSENT
        if entry.may_wait and outcome == "unfinished":
            return
        entry.may_wait = False
        assert outcome in entry.outcomes, (
            f"the outcome of {tick_ms} is {outcome}, but the ledger has {entry}"
        )
        if entry.open_runs:
            assert record.run_id in entry.runs, (
                f"the run of {tick_ms} is {record.run_id}, but the ledger has {entry}"
            )
            return
        if entry.result:
            run = Run(
                record.run_id, enum_name(TickSource, record.source), record.failed_step, outcome
            )
            assert run == entry.result, f"the run of {tick_ms} is {run}, but the ledger has {entry}"
        else:
            # After the clock is set back, a tick from between a backup and its restore can be
            # skipped. It may still have run before the restore.
            if entry.was_unknown and outcome == "skipped":
                entry.is_restored = True
            entry.was_unknown = outcome == UNKNOWN
            entry.without_run = {outcome}
        is_restored = bool(record and record.restored)
        assert is_restored == entry.is_restored, (
            f"{tick_ms} has restored={is_restored}, but the ledger has {entry}"
        )

    def _check_days(self, days):
        expected = Counter()
        for tick_ms, entry in self.entries.items():
            (outcome,) = entry.outcomes
            if outcome in COUNTED:
                expected[
                    datetime.fromtimestamp(tick_ms / 1_000, self._zone).date().isoformat(), outcome
                ] += 1
        counts = Counter(
            {(day.date, outcome): getattr(day, outcome) for day in days for outcome in COUNTED}
        )
        assert counts == expected, f"the daily counts are {+counts}, but the ledger has {expected}"


def _by_time(ticks):
    """Expand the ranges. The simulated schedules are evenly spaced."""
    records = {}
    for record in ticks:
        interval_ms = (
            (record.last_at_ms - record.at_ms) // (record.count - 1) if record.count > 1 else 1
        )
        for tick_ms in range(record.at_ms, record.last_at_ms + 1, interval_ms):
            assert tick_ms not in records, f"{tick_ms} has two records"
            records[tick_ms] = record
    return records
