"""Decides which of a broker's problems are news.

A sender shows the ledger each list of problems, posts the reports that are due, and then records
them. A report that could not be posted is therefore due again. Only the records need to outlive
the sender. Losing the rest delays a report, but repeats none.
"""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

import msgspec

from anvilmq_monitoring.problems.model import Kind, Problem, SubjectType

HOUR_MS: Final = 3_600_000
_SETTLING_PERIODS: Final = {
    Kind.FAILED_JOBS: 0,
    Kind.GROUP_HALTED: 0,
    Kind.RUN_FAILED: 0,
    Kind.OVERDUE: 0,
    Kind.REPAIR_STOPPED: 0,
    Kind.OLD_APPROVAL: 0,
    Kind.AWAITING_SLOT: 0,
    Kind.FAILURES_DELETED: 0,
    Kind.WRITES_LOST: 0,
    Kind.MAINTENANCE: 3,
    Kind.BACKLOG: 3,
    Kind.GROUP_WAITING: 3,
}
"""How many settling periods a problem must last to be reported. Any other kind needs one."""
_FAILURES: Final = (Kind.FAILED_JOBS, Kind.RUN_FAILED)
_FAILURE_WAIT_FACTOR: Final = 3
_STOPS_EVERYTHING: Final = (Kind.UNREACHABLE, Kind.RESTORE_HELD, Kind.MAINTENANCE)


class _Key(NamedTuple):
    subject_type: str
    name: str
    topic: str


class Record(msgspec.Struct, frozen=True, rename="camel"):
    """A problem that has been reported, and whose end has not.

    Its fields are plain strings, so that the record of a later release can be read.

    Attributes:
        latest_at_ms: The time of the latest failed job that the reports cover.
    """

    subject_type: str
    kind: str
    reported_at_ms: int
    name: str = ""
    latest_at_ms: int = 0


class Report(msgspec.Struct, frozen=True):
    """An entry of a notice.

    Attributes:
        at_ms: When the problem began, or when it ended.
        problem: None if the problem has ended.
        is_repeat: Whether this is only a reminder.
    """

    subject_type: str
    name: str
    kind: str
    at_ms: int
    problem: Problem | None = None
    is_repeat: bool = False


class Ledger:
    """Remembers what has been seen and reported of one broker.

    Args:
        records: The value of `records` that an earlier sender saved.
        settle_ms: The settling period, for which a problem or its absence must last.
        repeat_ms: The interval of reminders, or 0 for none.
    """

    def __init__(self, records: Iterable[Record], settle_ms: float, repeat_ms: float = 0) -> None:
        self._settle_ms = settle_ms
        self._repeat_ms = repeat_ms
        self._records = {_key_of(record): record for record in records}
        self._problems: list[Problem] = []
        self._seen_since_ms: dict[tuple[_Key, Kind], int] = {}
        self._absent_since_ms: dict[_Key, int] = {}
        self._ended: dict[_Key, Record] = {}
        """The records that were reported in the last hour, and have ended since."""
        self._notice_times_ms: list[int] = []
        self._failure_notice_times_ms: list[int] = []

    @property
    def records(self) -> tuple[Record, ...]:
        """The records that a sender must save, with the latest report first."""
        return tuple(sorted(self._records.values(), key=lambda record: -record.reported_at_ms))

    @property
    def is_idle(self) -> bool:
        """Whether no problem is waiting to be reported, and none is waiting to end."""
        return not (self._seen_since_ms or self._records)

    def observe(self, problems: Sequence[Problem], now_ms: int) -> None:
        """Take note of the current list of problems."""
        kinds = {problem.kind for problem in problems}
        watched = set(self._records)
        if Kind.UNREACHABLE in kinds:
            watched = set()
        elif not kinds.isdisjoint(_STOPS_EVERYTHING):
            # Whatever happens to queues and schedulers now is a side effect.
            problems = [one for one in problems if one.subject_type is SubjectType.BROKER]
            watched = {key for key in watched if key.subject_type == SubjectType.BROKER}
        self._problems = [one for one in problems if not (one.is_expected or one.is_covered)]
        seen = [(_key_of(problem), problem.kind) for problem in self._problems]
        self._seen_since_ms = {one: self._seen_since_ms.get(one, now_ms) for one in seen}
        absent = watched - {_key_of(problem) for problem in problems}
        # Another problem of a scheduler can take the place of its undone ticks in the list.
        absent -= {
            _Key(problem.subject_type, problem.name, Kind.TICKS_UNDONE)
            for problem in problems
            if not problem.is_expected
        }
        self._absent_since_ms = {key: self._absent_since_ms.get(key, now_ms) for key in absent}

    def interrupt(self) -> None:
        """Forget the latest list, because the broker's state is unknown."""
        self._problems = []
        self._seen_since_ms = {}
        self._absent_since_ms = {}

    def due(self, now_ms: int) -> list[Report]:
        """Return the entries of the notice to send now, with the worst problems first."""
        reports: dict[_Key, Report] = {}
        for problem in self._problems:
            key = _key_of(problem)
            report = self._report(key, problem, now_ms)
            if report is not None and (key not in reports or problem.latest_at_ms):
                reports[key] = report
        for key, since_ms in self._absent_since_ms.items():
            if now_ms - since_ms >= self._settle_ms:
                reports[key] = Report(key.subject_type, key.name, self._records[key].kind, since_ms)
        if any(key.subject_type == SubjectType.BROKER for key in reports):
            return list(reports.values())
        # More failures of a known problem join other news, or else wait for a quiet hour.
        has_only_updates = all(
            key in self._records and report.problem is not None and not report.is_repeat
            for key, report in reports.items()
        )
        if has_only_updates and self._recent_notices(now_ms):
            return []
        return list(reports.values()) if self._has_waited(reports, now_ms) else []

    def record(self, reports: Sequence[Report], now_ms: int) -> None:
        """Record that the receiver has accepted these entries."""
        if any(_key_of(report).topic in _FAILURES for report in reports):
            earlier = _in_last_hour(self._failure_notice_times_ms, now_ms)
            self._failure_notice_times_ms = [*earlier, now_ms]
        self._ended = {
            key: record
            for key, record in self._ended.items()
            if now_ms - record.reported_at_ms < HOUR_MS
        }
        for report in reports:
            key = _key_of(report)
            previous = self._records.pop(key, None)
            self._absent_since_ms.pop(key, None)
            if report.problem is not None:
                covered_ms = previous.latest_at_ms if previous else 0
                latest_at_ms = max(covered_ms, report.problem.latest_at_ms)
                self._records[key] = Record(
                    key.subject_type, report.kind, now_ms, key.name, latest_at_ms
                )
            elif previous is not None:
                self._ended[key] = previous

    def count_notice(self, now_ms: int) -> None:
        """Record that a notice was posted, which delays the next one."""
        self._notice_times_ms = [*self._recent_notices(now_ms), now_ms]

    def _recent_notices(self, now_ms: int) -> list[int]:
        return _in_last_hour(self._notice_times_ms, now_ms)

    def _has_waited(self, keys: Iterable[_Key], now_ms: int) -> bool:
        """Return whether the next notice may be sent.

        Each notice of the last hour adds a settling period to the wait. While failures last, each
        notice about them multiplies the wait for news that is only about them. An hour's outage
        that reaches one queue after another therefore begins with three notices, and not with one
        per queue.
        """
        recent = self._recent_notices(now_ms)
        if recent and now_ms - recent[-1] < len(recent) * self._settle_ms:
            return False
        recent = _in_last_hour(self._failure_notice_times_ms, now_ms)
        is_failing = any(_key_of(problem).topic in _FAILURES for problem in self._problems)
        if not (recent and is_failing and all(key.topic in _FAILURES for key in keys)):
            return True
        periods: int = _FAILURE_WAIT_FACTOR ** len(recent)
        return now_ms - recent[-1] >= periods * self._settle_ms

    def _report(self, key: _Key, problem: Problem, now_ms: int) -> Report | None:
        seen_since_ms = self._seen_since_ms[key, problem.kind]
        delay_ms = _SETTLING_PERIODS.get(problem.kind, 1) * self._settle_ms
        # The start moves if each look finds a new occurrence, as with workers that scale to zero.
        if delay_ms and now_ms - max(seen_since_ms, problem.since_ms) < delay_ms:
            return None
        record = self._records.get(key)
        if key.topic == Kind.FAILED_JOBS:
            earlier = record or self._ended.get(key)
            if earlier is not None and now_ms - earlier.reported_at_ms < HOUR_MS:
                return None
        is_news = record is None or _has_new_failures(problem, seen_since_ms, record)
        needs_reminder = record is not None and (
            0 < self._repeat_ms <= now_ms - record.reported_at_ms
        )
        if not (is_news or needs_reminder):
            return None
        at_ms = problem.since_ms or seen_since_ms
        return Report(key.subject_type, key.name, str(problem.kind), at_ms, problem, not is_news)


def _in_last_hour(times_ms: Iterable[int], now_ms: int) -> list[int]:
    return [at_ms for at_ms in times_ms if 0 <= now_ms - at_ms < HOUR_MS]


def _has_new_failures(problem: Problem, seen_since_ms: int, record: Record) -> bool:
    if problem.kind is Kind.ATTEMPTS_FAILING:
        return record.kind != problem.kind and seen_since_ms > record.reported_at_ms
    return problem.latest_at_ms > record.latest_at_ms


def _key_of(entry: Problem | Record | Report) -> _Key:
    """Identify a problem. A queue's failed attempts and its failed jobs count as one."""
    topic = Kind.FAILED_JOBS if entry.kind == Kind.ATTEMPTS_FAILING else entry.kind
    return _Key(str(entry.subject_type), entry.name, str(topic))
