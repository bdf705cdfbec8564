"""Decides what is news about a resource. The operator's DESIGN.md describes these rules.

A resource's `status.notice` records what was last reported. Comparing that with its current state
gives the same changes after a restart of the operator. Each failure has a unique string, its
*mark*. The record stores the mark of the last reported failure of each kind, so that no failure is
reported twice.
"""

from collections.abc import Callable, Mapping
from enum import Enum, auto
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from anvilmq_monitoring.notices import ledger
from anvilmq_monitoring.notices.bodies import RECOVERED, TEST
from anvilmq_operator import conditions, model
from anvilmq_operator.plan.notices.notice_subjects import Failure, Health, Problem, Subject
from anvilmq_operator.reasons import Reason

MAX_AGE_MS: Final = 3_600_000
"""A run that failed longer ago than this is not news."""
_NO_BROKER: Final = (Reason.BROKER_MISSING, Reason.BROKER_REQUIRED)
_STUCK: Final = (Reason.NO_WORKER, Reason.RUN_BLOCKED)


class Topic(Enum):
    """An independent kind of news. A resource has at most one unsent change for each."""

    TEST = auto()
    HEALTH = auto()
    FAILED_RUNS = auto()
    UPGRADE = auto()
    DATA = auto()
    HOLD = auto()
    BACKUP = auto()
    UPGRADE_BACKUP = auto()
    REPAIR = auto()
    CERTIFICATE = auto()


class Record(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """The value of `status.notice`.

    Attributes:
        reasons: The problems that have been reported since the last recovery.
        time: When the latest of them was reported or repeated.
        failure: The mark of the latest failed run of a scheduler that those reports cover.
        run: The mark of the latest failure that was reported under FAILED_RUNS.
        count: The broker's count of such failures at that time, if it is known.
        test: The annotation for which a Broker's test notice was sent.
        upgrade: The mark of a Broker's or a runner's latest failed upgrade that was reported.
        data: The mark of a Broker's latest loss of data that was reported.
        hold: The mark of its latest hold after a restore that was reported.
        backup: The mark of its latest series of failed backups that was reported.
        upgrade_backup: The mark of its latest failed backup before an upgrade that was reported.
        certificate: The mark of its latest expiring certificate that was reported.
        repair: The mark of a scheduler's latest stopped repair that was reported.
        problems: The entries of a Broker's list of problems that have been reported.
        error: Why the notices of a Broker's namespace cannot be sent.
    """

    reasons: tuple[str, ...] = ()
    time: str = ""
    failure: str = ""
    run: str = ""
    count: int | None = None
    test: str = ""
    upgrade: str = ""
    data: str = ""
    hold: str = ""
    backup: str = ""
    upgrade_backup: str = ""
    repair: str = ""
    certificate: str = ""
    problems: tuple[ledger.Record, ...] = ()
    error: str = ""


class Situation(msgspec.Struct, frozen=True):
    """The inputs of the rules that are the same for a whole namespace.

    Attributes:
        settle_ms: How long a problem that is often brief, or a scheduler's recovery, must last to
            be reported.
        repeat_ms: The interval at which a lasting problem is repeated, or 0 to report it once.
    """

    broker: Subject | None
    now_ms: int
    settle_ms: float
    repeat_ms: float

    def has_settled(self, since_ms: int) -> bool:
        """Return whether a state that began at this time has lasted long enough to be reported."""
        return self.now_ms - since_ms >= self.settle_ms


class Change(msgspec.Struct, frozen=True):
    """An entry of a notice.

    Attributes:
        updates: The fields of the Record to write once it has been sent.
        count: The number of new failed runs.
        has_ended: Whether the problem was over before the notice could be sent.
    """

    subject: Subject
    topic: Topic
    reason: str
    at_ms: int
    updates: Mapping[str, Any]
    message: str = ""
    run_id: str = ""
    count: int = 1
    is_repeat: bool = False
    has_ended: bool = False

    @property
    def is_problem(self) -> bool:
        return self.reason not in (RECOVERED, TEST)

    def covers(self, later: Change) -> bool:
        """Return whether a later change under the same topic has no news beyond this one.

        Their times and messages can differ. For example, a failed run is seen both in the broker's
        count and in the scheduler's status.
        """
        if later.subject.uid != self.subject.uid:
            return False
        if self.topic is not Topic.HEALTH:
            return later.updates == self.updates
        if self.subject.key.kind == model.BROKER:
            # A broker's outage goes through several reasons, but is one problem.
            return later.is_problem == self.is_problem
        return later.reason == self.reason


_Rule = Callable[[Subject, Record, Situation], Change | None]


def change_of(
    topic: Topic, subject: Subject, record: Record, situation: Situation
) -> Change | None:
    """Return what a notice should report about a resource under one topic, if anything is new."""
    return _RULES[topic](subject, record, situation)


def has_ended(change: Change, subject: Subject) -> bool:
    """Return whether the problem of an unsent change is known to be over, given the resource's
    current state.

    A failed run, a stopped repair and a failed backup before an upgrade are events, which do not
    end.
    """
    if change.topic in _LASTING_FAILURES:
        return _LASTING_FAILURES[change.topic](subject) is None
    if change.topic is not Topic.HEALTH or change.reason == Reason.RUN_FAILED:
        return False
    return change.is_problem and subject.reading.health is Health.HEALTHY and subject.stuck is None


def updated_silently(subject: Subject, record: Record, situation: Situation) -> Record:
    """Return a scheduler's record with the updates that are saved without sending a notice.

    When runs fail one after another, only the first gets a notice, which puts RUN_FAILED in
    `record.reasons`. While it is there, each later failure is recorded as already reported.
    """
    if Reason.RUN_FAILED not in record.reasons:
        return record
    failure = subject.scheduled_failure
    has_no_recent_failure = failure is None or situation.has_settled(failure.at_ms)
    runs_succeed = subject.reading.runs_succeed and not subject.may_be_failing
    have_failures_ended = runs_succeed and has_no_recent_failure
    if have_failures_ended and subject.reading.health is not Health.HEALTHY:
        # Normally a recovery notice clears RUN_FAILED, but something else keeps this scheduler
        # from being healthy. Clear it here, so that the next failed run gets a notice.
        return _without_reasons(record, Reason.RUN_FAILED)
    if failure is not None:
        # The notice that was sent covers this failure too.
        return replace(record, failure=failure.mark)
    return record


def without_stuck_run(record: Record) -> Record:
    """Forget that a run was reported as stuck, so that no notice of recovery follows."""
    return _without_reasons(record, *_STUCK)


def _without_reasons(record: Record, *forgotten: str) -> Record:
    remaining = tuple(reason for reason in record.reasons if reason not in forgotten)
    return replace(record, reasons=remaining)


def _test(subject: Subject, record: Record, _situation: Situation) -> Change | None:
    """Return a test notice if the Broker's annotation asks for one that has not been sent yet."""
    requested = subject.reading.test
    if not requested or requested == record.test:
        return None
    return Change(subject, Topic.TEST, TEST, subject.reading.since_ms, {"test": requested})


def _failed_runs(subject: Subject, record: Record, situation: Situation) -> Change | None:
    """Return the notice entry for a recent failure that has not been reported yet, or None.

    This covers FlowRuns, a scheduler's backfills, and runs started directly from a template.
    """
    # A FlowRun's failure comes from its status. The other two kinds come from the broker.
    failure = subject.reading.failure or subject.other_failure
    if failure is None or not _is_news(failure, reported_mark=record.run, situation=situation):
        return None
    # `failure.count` is the broker's running total, and `record.count` is that total at the last
    # notice. Report at least one, because a restore from a backup can lower the total.
    # Without a recorded count, only the latest failure is known to be new.
    count = 1 if record.count is None else max(1, failure.count - record.count)
    updates = {"run": failure.mark, "count": failure.count}
    return Change(
        subject,
        Topic.FAILED_RUNS,
        failure.reason,
        failure.at_ms,
        updates,
        failure.message,
        failure.run_id,
        count,
    )


def _once(topic: Topic, field: str, select: Callable[[Subject], Failure | None]) -> _Rule:
    """Return a rule that reports each failure once. `field` names its mark in the Record."""

    def rule(subject: Subject, record: Record, _situation: Situation) -> Change | None:
        failure = select(subject)
        if failure is None or failure.mark == getattr(record, field):
            return None
        updates = {field: failure.mark}
        return Change(subject, topic, failure.reason, failure.at_ms, updates, failure.message)

    return rule


def _is_news(failure: Failure, reported_mark: str, situation: Situation) -> bool:
    """Return whether a failure is recent, and is not the one that was last reported."""
    return failure.mark != reported_mark and situation.now_ms - failure.at_ms <= MAX_AGE_MS


def _health(subject: Subject, record: Record, situation: Situation) -> Change | None:
    """Return the first that applies: a new problem, a reminder of a lasting one, or a recovery."""
    problems = [
        problem
        for problem in _problems(subject, record, situation)
        if _is_due(subject, problem, situation)
    ]
    for problem in problems:
        # A broker's outage goes through several reasons, but is one problem.
        is_same_outage = subject.key.kind == model.BROKER and bool(record.reasons)
        if problem.reason not in record.reasons and not is_same_outage:
            return _report(subject, problem, record, situation)
    if problems and _is_repeat_due(record, situation):
        return replace(_report(subject, problems[0], record, situation), is_repeat=True)
    if record.reasons and _has_recovered(subject, record, situation):
        # `updates` is written to the record after the recovery notice is sent. If a run fails
        # before then, `updated_silently` records that failure as already reported. Resetting
        # `failure` to its present value undoes this, so that the new failure gets a notice.
        updates = {"reasons": (), "time": "", "failure": record.failure}
        return Change(subject, Topic.HEALTH, RECOVERED, subject.reading.since_ms, updates)
    return None


def _problems(subject: Subject, record: Record, situation: Situation) -> list[Problem]:
    """Return the resource's current problems, with the run's ID added to a RunFailed problem.

    A scheduler's recent, unreported failure is included even if a success has since cleared it from
    the status.
    """
    problems = list(subject.problems)
    failure = subject.scheduled_failure
    if failure is None:
        return problems
    for index, problem in enumerate(problems):
        if problem.reason == Reason.RUN_FAILED:  # The status still shows the failure.
            problems[index] = replace(problem, run_id=failure.run_id)
            return problems
    if _is_news(failure, reported_mark=record.failure, situation=situation):
        problems.append(Problem(failure.reason, failure.at_ms, run_id=failure.run_id))
    return problems


def _is_due(subject: Subject, problem: Problem, situation: Situation) -> bool:
    """Return whether a problem should be reported now, rather than being too new or explained by a
    broker outage.
    """
    if problem.must_settle and not situation.has_settled(problem.since_ms):
        return False
    if subject.key.kind == model.BROKER or problem.reason == Reason.RUN_FAILED:
        return True  # These are reported whatever the broker's health.
    if situation.broker is None:
        return problem.reason in _NO_BROKER  # Without a Broker, only its absence is worth a notice.
    # Any other problem may be a side effect of an outage, which has its own notice. Wait until
    # the broker has been healthy long enough for workers to reconnect and missed runs to finish.
    broker = situation.broker.reading
    return broker.health is Health.HEALTHY and situation.has_settled(broker.since_ms)


def _is_repeat_due(record: Record, situation: Situation) -> bool:
    """Return whether reminders are on, and their interval has passed since the last report."""
    reported_ms = conditions.parse_ms(record.time) or 0
    return 0 < situation.repeat_ms <= situation.now_ms - reported_ms


def _report(subject: Subject, problem: Problem, record: Record, situation: Situation) -> Change:
    """Build the change that reports a problem, with the updates that will record it as reported."""
    updates: dict[str, Any] = {"time": conditions.rfc3339(situation.now_ms)}
    if problem.reason not in record.reasons:
        updates["reasons"] = (*record.reasons, problem.reason)
    if problem.reason == Reason.RUN_FAILED and subject.scheduled_failure is not None:
        updates["failure"] = subject.scheduled_failure.mark
    return Change(
        subject,
        Topic.HEALTH,
        problem.reason,
        problem.since_ms,
        updates,
        problem.message,
        problem.run_id,
    )


def _has_recovered(subject: Subject, record: Record, situation: Situation) -> bool:
    """Return whether the reported problems are over. A scheduler must also have stayed healthy for
    `settle_ms`.
    """
    if subject.reading.health is not Health.HEALTHY or subject.stuck is not None:
        return False
    if subject.key.kind != model.JOB_SCHEDULER:
        # After the operator restarts, `subject.stuck` is None until the broker has been asked for
        # stuck runs. Wait for that result before reporting that a stuck run has recovered.
        was_stuck = any(reason in _STUCK for reason in record.reasons)
        return subject.is_stuck_known or not was_stuck
    if Reason.RUN_FAILED in record.reasons and subject.may_be_failing:
        return False
    failed_ms = subject.scheduled_failure.at_ms if subject.scheduled_failure else 0
    return situation.has_settled(max(subject.reading.since_ms, failed_ms))


_LASTING_FAILURES: Final[Mapping[Topic, Callable[[Subject], Failure | None]]] = {
    Topic.UPGRADE: lambda subject: subject.reading.failed_upgrade,
    Topic.DATA: lambda subject: subject.reading.lost_data,
    Topic.HOLD: lambda subject: subject.reading.restore_hold,
    Topic.BACKUP: lambda subject: subject.reading.failing_backups,
    Topic.CERTIFICATE: lambda subject: subject.reading.expiring_certificate,
}
_RULES: Final[Mapping[Topic, _Rule]] = {
    Topic.TEST: _test,
    Topic.HEALTH: _health,
    Topic.FAILED_RUNS: _failed_runs,
    Topic.UPGRADE: _once(Topic.UPGRADE, "upgrade", _LASTING_FAILURES[Topic.UPGRADE]),
    Topic.DATA: _once(Topic.DATA, "data", _LASTING_FAILURES[Topic.DATA]),
    Topic.HOLD: _once(Topic.HOLD, "hold", _LASTING_FAILURES[Topic.HOLD]),
    Topic.BACKUP: _once(Topic.BACKUP, "backup", _LASTING_FAILURES[Topic.BACKUP]),
    Topic.UPGRADE_BACKUP: _once(
        Topic.UPGRADE_BACKUP,
        "upgrade_backup",
        lambda subject: subject.reading.failed_upgrade_backup,
    ),
    Topic.REPAIR: _once(Topic.REPAIR, "repair", lambda subject: subject.stopped_repair),
    Topic.CERTIFICATE: _once(
        Topic.CERTIFICATE, "certificate", _LASTING_FAILURES[Topic.CERTIFICATE]
    ),
}
