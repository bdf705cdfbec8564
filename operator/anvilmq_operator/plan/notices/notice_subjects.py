"""Summarizes a resource's lasting problems and failed runs, for the rules that decide when to send
a notice (an alert).

Each failure has a unique string, its *mark*, by which those rules recognize a failure that they
have already reported. A problem that *must settle* is often brief, so it is reported only once it
has lasted for some time.
"""

import zlib
from collections.abc import Mapping
from enum import Enum, auto
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from anvilmq.management import repairing
from anvilmq.rpc.proto_values import enum_name
from anvilmq_operator import conditions, model
from anvilmq_operator.reasons import POLICY_OBSTACLES, WAITING, Condition, Reason, Status
from anvilmq_proto.v1 import system_service_pb2, types_pb2

BACKFILL_FAILED: Final = "BackfillFailed"
REPAIR_STOPPED: Final = "RepairStopped"
_CAUSED_BY_USER: Final = (
    Reason.RUN_CANCELLED,
    Reason.CANCELLED,
    Reason.AWAITING_SLOT,
    Reason.AWAITING_INPUT,
)
"""These follow from a user's own action or limit, so they need no notice."""


class Health(Enum):
    """The health in a resource's conditions. UNKNOWN is neither a problem nor a recovery."""

    HEALTHY = auto()
    UNHEALTHY = auto()
    UNKNOWN = auto()


class Problem(msgspec.Struct, frozen=True):
    """A state that lasts until someone fixes it.

    Attributes:
        must_settle: Whether it is often brief, so that it is reported only after the settling time.
        run_id: The run that it affects, if that is known.
    """

    reason: str
    since_ms: int
    message: str = ""
    must_settle: bool = False
    run_id: str = ""


class Failure(msgspec.Struct, frozen=True):
    """The latest of some failed runs.

    Attributes:
        mark: A text that differs for each failure, also if the same run fails again.
        count: The broker's count of these failures, or 0 for a FlowRun.
    """

    reason: str
    at_ms: int
    mark: str
    run_id: str = ""
    count: int = 0
    message: str = ""


class Reading(msgspec.Struct, frozen=True):
    """A summary of a resource's status.

    Attributes:
        since_ms: When the resource reached this health.
        failure: The failure of a FlowRun.
        flow_id: The flow of a FlowRun.
        has_finished_runs: Whether any run of a template has finished.
        runs_succeed: Whether a scheduler has had a success since its last failure.
        is_temporary: Whether a FlowRun has a TTL, so that a notice should not point to it.
        test: The value of a Broker's annotation that asks for a test notice.
        failed_upgrade: The failure of a Broker's or a runner's turn in an upgrade.
        lost_data: Why a Broker's DataIntact condition is False.
        restore_hold: The hold that keeps a restored Broker from starting jobs.
        failing_backups: The first of a Broker's consecutive failed backups.
        failed_upgrade_backup: The failed backup before a Broker's latest change of image.
        expiring_certificate: A Broker's certificate whose renewal is overdue.
    """

    health: Health = Health.UNKNOWN
    since_ms: int = 0
    problems: tuple[Problem, ...] = ()
    failure: Failure | None = None
    flow_id: str = ""
    has_finished_runs: bool = True
    runs_succeed: bool = False
    is_temporary: bool = False
    test: str = ""
    failed_upgrade: Failure | None = None
    lost_data: Failure | None = None
    restore_hold: Failure | None = None
    failing_backups: Failure | None = None
    failed_upgrade_backup: Failure | None = None
    expiring_certificate: Failure | None = None


class Subject(msgspec.Struct, frozen=True):
    """A resource, with what its status and its broker say about it.

    Attributes:
        scheduled_failure: The latest failed run of a scheduler, which affects its health.
        may_be_failing: False once the broker has reported a scheduler's success with no failure
            after it. The status can be minutes behind the broker.
        other_failure: The latest failed backfill of a scheduler, or direct run of a template. It
            does not.
        stuck: A run of a template or FlowRun that cannot progress.
        is_stuck_known: Whether the broker has been asked for such runs since the operator started.
        stopped_repair: A scheduler's repair, if it has stopped at a failure.
        awaited_input: The tick of another scheduler that a scheduler is waiting for.
    """

    key: model.Key
    uid: str
    reading: Reading = Reading()
    scheduled_failure: Failure | None = None
    may_be_failing: bool = True
    other_failure: Failure | None = None
    stuck: Problem | None = None
    is_stuck_known: bool = False
    stopped_repair: Failure | None = None
    awaited_input: str = ""

    @property
    def problems(self) -> tuple[Problem, ...]:
        if self.stuck is None:
            return self.reading.problems
        return (*self.reading.problems, self.stuck)


def read(resource: model.Resource) -> Reading:
    """Summarize the status of a Broker, JobScheduler, FlowTemplate, FlowRun or WorkerPool."""
    readers = {
        model.BROKER: _read_broker,
        model.JOB_SCHEDULER: _read_scheduler,
        model.FLOW_TEMPLATE: _read_template,
        model.FLOW_RUN: _read_run,
        model.WORKER_POOL: _read_pool,
    }
    return readers[resource.key.kind](resource)


def reread(resource: model.Resource, previous: Reading | None, now_ms: int) -> Reading:
    """Summarize a resource, given its previous summary if it has one.

    A FlowRun's condition is Unknown both while it runs and while it waits, so the condition's time
    does not say when a wait began. The wait is timed from when the operator first saw it.
    """
    reading = read(resource)
    if resource.key.kind != model.FLOW_RUN or not reading.problems:
        return reading
    if previous is None and not reading.flow_id:
        return reading  # It has never run, so it has been waiting since the condition's time.
    since_ms = previous.since_ms if previous is not None and previous.problems else now_ms
    problems = tuple(replace(problem, since_ms=since_ms) for problem in reading.problems)
    return replace(reading, since_ms=since_ms, problems=problems)


def with_failures(subject: Subject, definition: system_service_pb2.Definition) -> Subject:
    """Add the failed runs that the broker has counted for a scheduler or template."""
    if subject.key.kind == model.JOB_SCHEDULER:
        health = definition.health
        return replace(
            subject,
            scheduled_failure=_counted(Reason.RUN_FAILED, health.failures),
            may_be_failing=health.consecutive_failures > 0 or not health.last_success_at_ms,
            other_failure=_counted(BACKFILL_FAILED, health.backfill_failures),
            stopped_repair=_stopped_repair(health.repair),
            awaited_input=health.awaited_input,
        )
    # A template's count of failed runs is part of its `last_run`.
    last = definition.last_run
    runs = types_pb2.FailedRuns(
        count=last.failed_count, job_id=last.failed_flow_id, failed_at_ms=last.failed_at_ms
    )
    return replace(
        subject, other_failure=_counted(enum_name(types_pb2.FinishReason, last.failed_reason), runs)
    )


def _stopped_repair(repair: types_pb2.Repair) -> Failure | None:
    if repair.state != types_pb2.REPAIR_STATE_STOPPED:
        return None
    message = f"Its repair has {repairing.describe(repair)}."
    return Failure(
        REPAIR_STOPPED, repair.finished_at_ms, str(repair.started_at_ms), message=message
    )


def _counted(reason: str, runs: types_pb2.FailedRuns) -> Failure | None:
    """Return the latest failed run that the broker has counted, or None if there are none."""
    if not runs.count:
        return None
    mark = f"{runs.job_id} {runs.count}"  # The count tells two failures of the same run apart.
    return Failure(
        str(reason), at_ms=runs.failed_at_ms, mark=mark, run_id=runs.job_id, count=runs.count
    )


def _read_broker(resource: model.Resource) -> Reading:
    """Summarize a Broker. A suspended one is down on purpose, so its health is UNKNOWN."""
    reading = Reading() if resource.spec.get("suspend") else _readiness(resource)
    # Each new value of this annotation asks for a test notice. It is truncated because the status
    # records it.
    test = resource.annotations.get(model.TEST_NOTICE, "")[:64]
    status = resource.status
    backup_error = status.get("backup", {}).get("error", "")
    return replace(
        reading,
        test=test,
        failed_upgrade=_failed_upgrade(status),
        lost_data=_lost_data(status),
        restore_hold=_since("RestoreHeld", status.get("restoreHoldTime")),
        failing_backups=_since("BackupFailed", status.get("backupFailureTime"), backup_error),
        failed_upgrade_backup=_failed_upgrade_backup(status),
        expiring_certificate=_expiring_certificate(status),
    )


def _failed_upgrade_backup(status: Mapping[str, Any]) -> Failure | None:
    change: Mapping[str, Any] = next(iter(status.get("imageChanges", ())), {})
    # A change that has not been applied can still be withdrawn.
    if not (change.get("backupFailed") and change.get("applied")):
        return None
    return _since("NotBackedUp", change["time"], change["message"])


def _expiring_certificate(status: Mapping[str, Any]) -> Failure | None:
    certificate = status.get("expiringCertificate")
    if certificate is None:
        return None
    time = certificate["expiryTime"]
    message = f"the {certificate['name']} certificate expires at {time}"
    return _since("CertificateExpiring", time, message)


def _lost_data(status: Mapping[str, Any]) -> Failure | None:
    condition = conditions.find(status, Condition.DATA_INTACT)
    if condition.get("status") != Status.FALSE:
        return None
    reason = condition["reason"]
    mark = f"{reason} {status.get('database', {}).get('id', '')}"
    return Failure(reason, _changed_ms(condition), mark, message=condition["message"])


def _since(reason: str, time: str | None, message: str = "") -> Failure | None:
    """Return a Broker's problem whose start is in its status, or None if it has no such problem."""
    if time is None:
        return None
    return Failure(reason, conditions.parse_ms(time) or 0, mark=time, message=message)


def _failed_upgrade(status: Mapping[str, Any]) -> Failure | None:
    """Return the failure of a Broker's upgrade, if its UpToDate condition reports one."""
    condition = conditions.find(status, Condition.UP_TO_DATE)
    if condition.get("reason") != Reason.UPGRADE_FAILED:
        return None
    # Prefer `status.upgrade.time`, which is when the upgrade failed. The condition turned False
    # earlier than that.
    time = status.get("upgrade", {}).get("time") or condition["lastTransitionTime"]
    at_ms = conditions.parse_ms(time) or 0
    return Failure(str(Reason.UPGRADE_FAILED), at_ms, mark=time, message=condition["message"])


def _read_pool(resource: model.Resource) -> Reading:
    """Summarize a WorkerPool. Only a failed upgrade is news, as blocked runs report the rest."""
    condition = conditions.find(resource.status, Condition.UP_TO_DATE)
    if condition.get("reason") != Reason.UPGRADE_FAILED:
        return Reading()
    # The condition stays False from one trial to the next, but its message names the failed pod.
    mark = f"{condition['lastTransitionTime']} {zlib.crc32(condition['message'].encode()):08x}"
    message = "the runner has returned to what it had, and no other runner is upgraded"
    failure = Failure(str(Reason.UPGRADE_FAILED), _changed_ms(condition), mark, message=message)
    return Reading(failed_upgrade=failure)


def _read_template(resource: model.Resource) -> Reading:
    return replace(_readiness(resource), has_finished_runs="lastRun" in resource.status)


def _read_scheduler(resource: model.Resource) -> Reading:
    """Summarize a JobScheduler. It is unhealthy if it is not ready, its runs have a problem, or it
    is overdue.
    """
    status = resource.status
    runs = conditions.find(status, Condition.RUNS_HEALTHY)
    overdue = conditions.find(status, Condition.OVERDUE)
    readiness = _readiness(resource)

    problems = list(readiness.problems)
    if runs.get("status") == Status.FALSE and runs["reason"] not in _CAUSED_BY_USER:
        problems.append(_problem(runs))
    elif overdue.get("status") == Status.TRUE:
        problems.append(_problem(overdue))

    has_no_finished_run = runs.get("reason") == Reason.NO_RESULT
    if problems:
        health = Health.UNHEALTHY
    elif runs.get("status") == Status.TRUE or has_no_finished_run:
        health = Health.HEALTHY
    else:
        health = Health.UNKNOWN
    since_ms = max(readiness.since_ms, _changed_ms(runs))
    runs_succeed = "lastSuccessfulTime" in status and not status.get("consecutiveFailures")
    return Reading(health, since_ms, tuple(problems), runs_succeed=runs_succeed)


def _read_run(resource: model.Resource) -> Reading:
    """Summarize a FlowRun from its Succeeded condition. A failed run has a `failure`, and its
    health is UNKNOWN.
    """
    outcome = conditions.find(resource.status, Condition.SUCCEEDED)
    reason = outcome.get("reason", "")
    reading = Reading(
        since_ms=_changed_ms(outcome),
        flow_id=resource.status.get("flowId", ""),
        is_temporary="ttlSecondsAfterFinished" in resource.spec,
    )
    # The run cannot be submitted yet, for example because its broker or template is not ready.
    if reason in WAITING | POLICY_OBSTACLES:
        return replace(
            reading, health=Health.UNHEALTHY, problems=(_problem(outcome, must_settle=True),)
        )
    if reason in (Reason.RUNNING, Reason.SUCCEEDED):
        return replace(reading, health=Health.HEALTHY)
    if outcome.get("status") != Status.FALSE or reason in _CAUSED_BY_USER:
        return reading  # It has not failed, or the user has stopped it on purpose.
    time = resource.status.get("completionTime") or outcome.get("lastTransitionTime", "")
    at_ms = conditions.parse_ms(time) or 0
    failure = Failure(
        reason, at_ms, mark=time, run_id=reading.flow_id, message=outcome.get("message", "")
    )
    return replace(reading, failure=failure)


def _readiness(resource: model.Resource) -> Reading:
    """Summarize a resource by its Ready condition alone. Unreadiness is often brief, so it must
    last to be reported.
    """
    ready = conditions.find(resource.status, Condition.READY)
    if ready.get("status") == Status.FALSE:
        return Reading(Health.UNHEALTHY, _changed_ms(ready), (_problem(ready, must_settle=True),))
    if ready.get("status") == Status.TRUE:
        return Reading(Health.HEALTHY, _changed_ms(ready))
    return Reading()


def _problem(condition: Mapping[str, Any], *, must_settle: bool = False) -> Problem:
    return Problem(
        str(condition["reason"]), _changed_ms(condition), condition.get("message", ""), must_settle
    )


def _changed_ms(condition: Mapping[str, Any]) -> int:
    """Return when a condition last changed, or 0 if that is not known."""
    return conditions.parse_ms(condition.get("lastTransitionTime")) or 0
