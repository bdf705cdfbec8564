"""Derives the leader and the DatabaseAvailable condition from the state of the replicas."""

import re
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from anvilmq_operator.conditions import DesiredCondition
from anvilmq_operator.plan import pods
from anvilmq_operator.plan.brokers.broker import Observed
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.reasons import DATABASE_PROBLEMS, Condition, Reason, Status
from anvilmq_operator.render import names as n
from anvilmq_operator.render.postgres import CA_VOLUME

_BLOCKS_LEADER: Final = ("DatabaseReplicationStalled", "DatabaseLocked")
_MISSING_URL: Final = re.compile(
    r"""secret "anvilmq-postgres.*" not found|couldn't find key \S+ in Secret \S+"""
)
_MISSING_CA: Final = re.compile(
    rf'"{CA_VOLUME}" : (secret .* not found|references non-existent secret key.*)'
)


class Connection(msgspec.Struct, frozen=True):
    """A replica's connection to the database. The message never contains the password."""

    available: bool
    reason: str
    message: str = ""


class ReplicaReport(msgspec.Struct, frozen=True):
    """A replica's response to GET /statusz."""

    leader: str
    epoch: int
    database: Connection


def leadership(reports: Sequence[ReplicaReport]) -> dict[str, Any]:
    """Return the status fields for the latest elected leader, if a connected replica knows one."""
    informed = [report for report in reports if report.leader and report.database.available]
    latest = max(informed, key=lambda report: report.epoch, default=None)
    return {"leader": latest.leader, "epoch": latest.epoch} if latest else {}


def condition(observed: Observed, reports: Sequence[ReplicaReport]) -> DesiredCondition:
    """Build the DatabaseAvailable condition, which is True if any replica is connected and commits
    can finish.
    """
    # If the operator cannot reach the pods directly, a ready replica still shows that the database
    # works.
    is_connected = (
        any(report.database.available for report in reports) if reports else observed.serves
    )
    # An engine that is blocked in its first commit still reports a connection. Only the other
    # replicas see the cause.
    if is_connected and not any(report.database.reason in _BLOCKS_LEADER for report in reports):
        warning = max(
            (report.database.message for report in reports if report.database.available), default=""
        )
        return DesiredCondition(
            Condition.DATABASE_AVAILABLE, Status.TRUE, Reason.CONNECTED, warning
        )
    if failure := problem(observed, reports):
        return DesiredCondition(
            Condition.DATABASE_AVAILABLE, Status.FALSE, failure.reason, failure.message
        )
    return DesiredCondition(
        Condition.DATABASE_AVAILABLE,
        Status.UNKNOWN,
        Reason.NOT_CONNECTED,
        "no replica has connected",
    )


def problem(observed: Observed, reports: Sequence[ReplicaReport]) -> Diagnosis | None:
    """Explain why a replica cannot use the database, or return None if no cause is known."""
    if message := missing_secret(observed.pod, observed.warning):
        return Diagnosis(Reason.SECRET_MISSING, message)
    reason, message = pods.termination_reason(observed.pod)
    if reason is not None and reason in DATABASE_PROBLEMS:
        return Diagnosis(reason, message)
    for connection in (report.database for report in reports):
        if connection.available or connection.reason == "Connecting":
            continue
        reason, message = (
            pods.PERMANENT_FAILURES.get(connection.reason),
            pods.with_spec_fields(connection.message),
        )
        if reason is Reason.DATABASE_AUTH_FAILED:
            return Diagnosis(
                reason,
                f"{message}; to load a new password, run `kubectl rollout restart deployment/{n.NAME}`",
            )
        return Diagnosis(
            Reason.DATABASE_UNUSABLE if reason else Reason.DATABASE_UNREACHABLE, message
        )
    return None


def missing_secret(pod: pods.Live | None, warning: str) -> str:
    """Describe the PostgreSQL Secret or key that a pod is waiting for, or return an empty string.

    The operator is not allowed to read these Secrets, so it relies on the kubelet's messages.
    """
    if match := _MISSING_URL.search(pods.waiting_reason(pod)):
        return f"spec.storage.postgres.secretRef: {match[0]}; add the connection URL there, or correct the name or key"
    if match := _MISSING_CA.search(warning):
        return f"spec.storage.postgres.caSecretRef: {match[1]}; add the certificate as ca.crt, or correct the name"
    return ""
