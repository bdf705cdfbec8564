"""Computes a Broker's status."""

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from anvilmq_common import certificate_dates
from anvilmq_manifests import quantities
from anvilmq_monitoring import health
from anvilmq_operator import conditions, model
from anvilmq_operator.conditions import DesiredCondition
from anvilmq_operator.model import EffectiveBroker
from anvilmq_operator.plan import blockers, deadlines, pods, rollout, view
from anvilmq_operator.plan.brokers import broker as plan
from anvilmq_operator.plan.brokers import data_loss, database, migration
from anvilmq_operator.plan.brokers.restore import Restore
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.reasons import Condition, Reason, Status
from anvilmq_operator.render import names as n
from anvilmq_operator.render import tokens
from anvilmq_proto.v1.system_service_pb2 import Certificate, GetStorageInfoResponse

PROVISIONING_MS: Final = 30_000
"""A new Broker reports Provisioning for this long before it reports PodNotReady."""
_MAX_ERROR_LENGTH: Final = 2_048
_MAX_PAUSED_QUEUES: Final = 100
_HOLD_MESSAGE: Final = (
    f"{blockers.RESTORE_HELD}; schedules then catch up on their ticks since the restore, and a "
    "suspension prevents that only if it has reached the restored broker"
)
_NO_RESOURCES_MESSAGE: Final = (
    "no resource uses this default Broker any more; if no application connects to it either, "
    f"delete it and its volume claim {n.CLAIM}"
)
_OPTIONAL_FIELDS: Final = (
    "storage",
    "readyReplicas",
    "leader",
    "epoch",
    "migration",
    "dashboard",
    "lostNode",
    "failingCalls",
)
"""Status fields that are removed when they no longer apply."""


class Outcome(msgspec.Struct, frozen=True):
    """Results of a reconciliation that affect the status.

    Attributes:
        version: Broker version, or an empty string if the broker did not respond.
        acted: Whether objects were changed after they were last observed.
        stalled: Problem that the user must fix, if any.
        rotating: Whether the broker has yet to load a new token.
        storage: The state of backups, or None if it was not fetched.
        connection_error: Why the operator could not reach a pod that is ready.
        reports: Responses from the replicas of a Broker on PostgreSQL.
        restore_held_at_ms: When a restore put the broker on hold, or 0.
        up_to_date: The UpToDate condition.
        awaited: What an edit or a change of the image is waiting for, if anything.
        served_database: The database that the broker last served, if that is known.
        restore: The latest requested restore, if there has been one.
        certificates: The certificates that the broker uses.
        failing_calls: The kinds of calls that keep failing with internal errors.
        paused_queues: The queues whose pause has outlived its resource, or None if unknown.
        lacks_resources: Whether this is a default Broker that no resource uses any more.
    """

    version: str = ""
    acted: bool = False
    stalled: Diagnosis | None = None
    rotating: bool = False
    storage: GetStorageInfoResponse | None = None
    connection_error: str = ""
    reports: tuple[database.ReplicaReport, ...] = ()
    restore_held_at_ms: int = 0
    up_to_date: DesiredCondition | None = None
    awaited: str = ""
    served_database: data_loss.Database | None = None
    restore: Restore | None = None
    certificates: tuple[Certificate, ...] = ()
    failing_calls: tuple[str, ...] = ()
    paused_queues: tuple[str, ...] | None = None
    lacks_resources: bool = False

    @property
    def stopping_restore(self) -> Restore | None:
        """The restore for which the broker is stopped, if there is one."""
        return self.restore if self.restore and self.restore.stops_broker else None


def status(
    observed: plan.Observed, broker: EffectiveBroker, outcome: Outcome, now_ms: int
) -> dict[str, Any]:
    """Build the status of a reconciled Broker, by updating its previous status."""
    result = _with_updated_conditions(observed, broker, outcome, now_ms)
    # Drop the previous values of the optional fields. Those that still apply are set again below.
    for name in _OPTIONAL_FIELDS:
        result.pop(name, None)
    if node := _node_holding_volume(observed, now_ms):
        result["lostNode"] = node
    if outcome.failing_calls:
        result["failingCalls"] = list(outcome.failing_calls)
    result.pop("pausedQueues", None)
    if paused_queues := _paused_queues(observed, outcome):
        result["pausedQueues"] = paused_queues
    _update_restore_hold(result, outcome)
    _update_expiring_certificate(result, outcome, _authority(observed, now_ms))
    _update_backup(result, broker, outcome, now_ms)
    for name, record in (("database", outcome.served_database), ("restore", outcome.restore)):
        if record is not None:
            result[name] = msgspec.to_builtins(record)
    result = deadlines.with_ready_generation(observed.broker, result)
    return result | _status_fields(observed, broker, outcome)


def _with_updated_conditions(
    observed: plan.Observed, broker: EffectiveBroker, outcome: Outcome, now_ms: int
) -> dict[str, Any]:
    """Return the Broker's previous status with up-to-date conditions."""
    ready = _ready(observed, broker, outcome, now_ms)
    desired = [ready, *_progress(observed, broker, outcome, ready, now_ms)]
    suspension_reason = Reason.SPEC_SUSPENDED if is_suspended(observed, broker) else Reason.ACTIVE
    desired.append(conditions.suspended(suspension_reason))
    desired.append(_reachable(outcome))
    desired.append(data_loss.condition(outcome.served_database, observed))
    if outcome.up_to_date is not None:
        desired.append(outcome.up_to_date)
    # Only a broker on PostgreSQL has the DatabaseAvailable condition.
    on_postgres = migration.current_store(observed, broker) is model.Store.POSTGRES
    if on_postgres:
        desired.append(database.condition(observed, outcome.reports))
    result = view.with_conditions(observed.broker, tuple(desired), now_ms)
    if not on_postgres:
        result["conditions"] = [
            item for item in result["conditions"] if item["type"] != Condition.DATABASE_AVAILABLE
        ]
    return result


def _update_restore_hold(status: dict[str, Any], outcome: Outcome) -> None:
    """Set or remove `status.restoreHoldTime`. Leave it unchanged if the broker did not respond.

    A restore from a backup can put the broker on hold, so that no jobs start until a user resumes.
    """
    has_broker_responded = bool(outcome.version)
    if outcome.restore_held_at_ms:
        status["restoreHoldTime"] = conditions.rfc3339(outcome.restore_held_at_ms)
    elif has_broker_responded:
        status.pop("restoreHoldTime", None)


def _authority(observed: plan.Observed, now_ms: int) -> tuple[Certificate, ...]:
    """Return the CA in the Broker's TLS Secret, which clients need but the broker never reads."""
    bundle = tokens.decoded(observed.tls, "ca.crt").encode()
    chain = tokens.decoded(observed.tls, "tls.crt").encode()
    expiry = certificate_dates.of_authorities(bundle, chain)
    if expiry is None:
        return ()
    is_overdue = now_ms >= expiry.warn_at_ms
    return (
        Certificate(name="tls_ca", expires_at_ms=expiry.expires_at_ms, renewal_overdue=is_overdue),
    )


def _update_expiring_certificate(
    status: dict[str, Any], outcome: Outcome, authority: tuple[Certificate, ...]
) -> None:
    """Set or remove `status.expiringCertificate`. Keep it as is if the broker did not respond."""
    certificates = (*outcome.certificates, *authority)
    overdue = [certificate for certificate in certificates if certificate.renewal_overdue]
    has_broker_responded = bool(outcome.version)
    if overdue:
        first = min(overdue, key=lambda certificate: certificate.expires_at_ms)
        expiry_time = conditions.rfc3339(first.expires_at_ms)
        status["expiringCertificate"] = {"name": first.name, "expiryTime": expiry_time}
    elif has_broker_responded:
        status.pop("expiringCertificate", None)


def _update_backup(
    status: dict[str, Any], broker: EffectiveBroker, outcome: Outcome, now_ms: int
) -> None:
    """Set `status.backup` to the last known state of backups, or remove it if they are disabled."""
    backup = _latest_backup(status, broker, outcome)
    status.pop("backup", None)
    if backup:
        status["backup"] = backup
    if "error" in status.get("backup", ()):
        status.setdefault("backupFailureTime", conditions.rfc3339(now_ms))
    else:
        status.pop("backupFailureTime", None)


def _latest_backup(
    status: Mapping[str, Any], broker: EffectiveBroker, outcome: Outcome
) -> Mapping[str, Any]:
    """Return the last known state of backups, which is empty if they are disabled."""
    if broker.spec.backup is None:
        return {}
    if outcome.storage is not None:  # This reconciliation has fetched a newer state.
        return _backup(outcome.storage)
    previous: Mapping[str, Any] = status.get("backup", {})
    return previous


def stalled(broker: model.Resource, diagnosis: Diagnosis, now_ms: int) -> dict[str, Any]:
    """Build the status of a Broker that cannot be reconciled until the user fixes a problem."""
    desired = conditions.stalled(Condition.READY, diagnosis.reason, diagnosis.message)
    return view.with_conditions(broker, (*desired, *_unchanged(broker)), now_ms)


def provisioning(broker: model.Resource, message: str, now_ms: int) -> dict[str, Any]:
    """Build the status of a Broker that is waiting for objects to be created or deleted."""
    ready = DesiredCondition(Condition.READY, Status.FALSE, Reason.PROVISIONING, message)
    waiting = conditions.waiting(ready, Reason.PROGRESSING)
    return view.with_conditions(broker, (*waiting, *_unchanged(broker)), now_ms)


def _unchanged(broker: model.Resource) -> tuple[DesiredCondition, ...]:
    return view.still_suspended(broker), data_loss.unchanged_condition(broker)


def with_reason(status: dict[str, Any]) -> dict[str, Any]:
    """Add `status.reason`, which gives `kubectl get` the most important condition's reason."""
    by_priority = (
        (Condition.STALLED, Status.TRUE),
        (Condition.REACHABLE, Status.FALSE),
        (Condition.DATABASE_AVAILABLE, Status.FALSE),
        (Condition.READY, Status.FALSE),
        (Condition.DATA_INTACT, Status.FALSE),
    )
    reasons: list[str] = []  # The most important comes first.
    for name, unhealthy_status in by_priority:
        condition = conditions.find(status, name)
        if condition.get("status") == unhealthy_status:
            reasons.append(condition["reason"])
    progress = conditions.reason_of(status, Condition.RECONCILING)
    if progress == Reason.PAUSED:
        reasons.insert(0, progress)  # During a pause, the other conditions may be outdated.
    elif progress != Reason.DONE:
        reasons.append(progress)
    if "failingCalls" in status:
        reasons.append("InternalErrors")
    if conditions.reason_of(status, Condition.UP_TO_DATE) == Reason.UPGRADE_FAILED:
        reasons.append(Reason.UPGRADE_FAILED)
    if "restoreHoldTime" in status:
        reasons.append("RestoreHeld")
    if "error" in status.get("backup", ()):
        reasons.append("BackupFailed")
    reasons.append(conditions.reason_of(status, Condition.READY) or Reason.AVAILABLE)
    return status | {"reason": str(reasons[0])}


def is_suspended(observed: plan.Observed, broker: EffectiveBroker) -> bool:
    """Return whether `spec.suspend` has reached the workload. A denied write can leave the broker
    running.
    """
    return broker.spec.suspend and not (
        observed.workload and observed.workload["spec"].get("replicas")
    )


def _reachable(outcome: Outcome) -> DesiredCondition:
    if outcome.connection_error:
        return DesiredCondition(
            Condition.REACHABLE, Status.FALSE, Reason.UNREACHABLE, outcome.connection_error
        )
    if outcome.version:
        return DesiredCondition(Condition.REACHABLE, Status.TRUE, Reason.RESPONDING)
    return DesiredCondition(Condition.REACHABLE, Status.UNKNOWN, Reason.NOT_SERVING)


def _ready(
    observed: plan.Observed, broker: EffectiveBroker, outcome: Outcome, now_ms: int
) -> DesiredCondition:
    if is_suspended(observed, broker):
        return DesiredCondition(
            Condition.READY,
            Status.FALSE,
            Reason.SUSPENDED,
            "spec.suspend is true; the data is kept",
        )
    if restore := outcome.stopping_restore:
        return DesiredCondition(Condition.READY, Status.FALSE, Reason.RESTORING, restore.message)
    known = outcome.version or observed.broker.status.get("version")
    if observed.serves and known:
        return _available(observed, broker, outcome)
    if node := _node_holding_volume(observed, now_ms):
        return DesiredCondition(
            Condition.READY, Status.FALSE, Reason.NODE_NOT_READY, view.lost_node_remedy(node)
        )
    if outcome.stalled is not None:
        return DesiredCondition(
            Condition.READY, Status.FALSE, outcome.stalled.reason, outcome.stalled.message
        )
    if state := migration.progress(observed, broker):
        return DesiredCondition(Condition.READY, Status.FALSE, Reason.MIGRATING, state.message)
    if _is_new(observed, outcome, now_ms):
        return DesiredCondition(
            Condition.READY,
            Status.FALSE,
            Reason.PROVISIONING,
            outcome.connection_error
            or _unready_message(observed, broker, outcome)
            or "the pod is starting",
        )
    return DesiredCondition(
        Condition.READY,
        Status.FALSE,
        Reason.POD_NOT_READY,
        outcome.connection_error
        or _unready_message(observed, broker, outcome)
        or "the pod is not ready",
    )


def _available(
    observed: plan.Observed, broker: EffectiveBroker, outcome: Outcome
) -> DesiredCondition:
    """Build the Ready condition of a broker that serves, with its most important warning."""
    if outcome.restore_held_at_ms:
        return DesiredCondition(Condition.READY, Status.TRUE, Reason.AVAILABLE, _HOLD_MESSAGE)
    warning = (
        outcome.connection_error
        or _internal_errors_warning(outcome)
        or _paused_queues_warning(observed, outcome)
        or _shrink_warning(observed, broker)
        or _first_backup_warning(observed, broker, outcome)
        or _placement_warning(observed)
    )
    if outcome.lacks_resources:
        message = warning or _NO_RESOURCES_MESSAGE
        return DesiredCondition(Condition.READY, Status.TRUE, Reason.NO_RESOURCES, message)
    return DesiredCondition(Condition.READY, Status.TRUE, Reason.AVAILABLE, warning)


def _paused_queues(observed: plan.Observed, outcome: Outcome) -> list[str]:
    """Return the value of `status.pausedQueues`, which is kept if the broker was not asked."""
    if outcome.paused_queues is None:
        return list(observed.broker.status.get("pausedQueues", ()))
    return list(outcome.paused_queues[:_MAX_PAUSED_QUEUES])


def _paused_queues_warning(observed: plan.Observed, outcome: Outcome) -> str:
    queues = _paused_queues(observed, outcome)
    if not queues:
        return ""
    others = ", like the others in status.pausedQueues" if queues[1:] else ""
    return (
        f"queue {queues[0]} stays paused although its Queue has been deleted{others}; to let its "
        f"jobs run, use `anvilmq queue resume {queues[0]}`"
    )


def _node_holding_volume(observed: plan.Observed, now_ms: int) -> str:
    """Return the lost node of a broker on a volume. Kubernetes replaces a replica on PostgreSQL
    without help.
    """
    return pods.lost_node(observed.pod, now_ms) if observed.stateful_set is not None else ""


def _first_backup_warning(
    observed: plan.Observed, broker: EffectiveBroker, outcome: Outcome
) -> str:
    """Report a broker that has a backup schedule, but could not be restored from its location."""
    backup = _latest_backup(observed.broker.status, broker, outcome)
    if "nextTime" not in backup or "lastBackup" in backup:
        return ""
    return "this database has no backup in its backup location yet"


def _placement_warning(observed: plan.Observed) -> str:
    """Report replicas that share a node, as they can after a drain. Kubernetes never moves them
    apart again.
    """
    nodes = [
        pod.get("spec", {}).get("nodeName")
        for pod in observed.replicas
        if not pods.is_deleting(pod)
    ]
    if len(nodes) < 2 or len(set(nodes)) > 1 or not nodes[0]:
        return ""
    return f"all replicas are on node {nodes[0]}; to spread them, run `kubectl rollout restart deployment/{n.NAME}`"


def _is_new(observed: plan.Observed, outcome: Outcome, now_ms: int) -> bool:
    return (
        observed.workload is None
        or outcome.acted
        or now_ms - _created_ms(observed) < PROVISIONING_MS
    )


def _created_ms(observed: plan.Observed) -> int:
    created = observed.workload["metadata"].get("creationTimestamp") if observed.workload else None
    return conditions.parse_ms(created) or 0


def _unready_message(observed: plan.Observed, broker: EffectiveBroker, outcome: Outcome) -> str:
    """Explain why the pod is not ready, or return an empty string if the cause is unknown."""
    tls = broker.spec.tls
    if tls.enabled and not tls.auto_certificate and observed.tls is None:
        return f"Secret {n.TLS} is missing; create it with tls.crt, tls.key and ca.crt"
    _, message = pods.termination_reason(observed.pod)
    if observed.deployment is not None:
        if cause := pods.unreachable_cause(observed.pod):
            return cause
        problem = database.problem(observed, outcome.reports)
        return (
            problem.message
            if problem
            else message or pods.unready_cause(observed.pod) or observed.warning
        )
    if message:
        return message
    if observed.serves:
        return "the broker has not responded to the operator yet"
    if observed.warning:
        return observed.warning
    if (
        observed.claim
        and plan.is_unbound(observed.claim)
        and not observed.claim["spec"].get("storageClassName")
    ):
        return "the cluster has no default StorageClass; set spec.storage.storageClassName or mark a class as the default"
    if observed.pod is not None:
        return pods.unready_cause(observed.pod)
    if observed.stateful_set is None:
        return ""
    phase = ((observed.claim or {}).get("status") or {}).get("phase", "absent")
    return f"the pod does not exist and volume claim {n.CLAIM} is {phase}; see `kubectl describe statefulset {n.NAME}`"


def _internal_errors_warning(outcome: Outcome) -> str:
    if not outcome.failing_calls:
        return ""
    return f"{health.describe_failing_calls(outcome.failing_calls)}; see the broker's log"


def _shrink_warning(observed: plan.Observed, broker: EffectiveBroker) -> str:
    if observed.claim is None or broker.spec.storage.size is None:
        return ""
    current_size = plan.requested(observed.claim)
    if quantities.parse(broker.spec.storage.size) < quantities.parse(current_size):
        return f"spec.storage.size is {broker.spec.storage.size}, but the volume has {current_size}; volumes do not shrink"
    return ""


def _progress(
    observed: plan.Observed,
    broker: EffectiveBroker,
    outcome: Outcome,
    ready: DesiredCondition,
    now_ms: int,
) -> tuple[DesiredCondition, DesiredCondition]:
    """Build the Reconciling and Stalled conditions, which are never both True."""
    if outcome.stalled is not None:
        message = DesiredCondition(
            Condition.STALLED, Status.TRUE, outcome.stalled.reason, outcome.stalled.message
        )
        return conditions.reconciling(active=False, reason=Reason.DONE), message
    progress = _reconciling(observed, broker, outcome, ready, now_ms)
    if progress.reason is Reason.DEADLINE_EXCEEDED:
        return progress, DesiredCondition(
            Condition.STALLED, Status.TRUE, progress.reason, progress.message
        )
    return progress, conditions.not_stalled()


def _reconciling(
    observed: plan.Observed,
    broker: EffectiveBroker,
    outcome: Outcome,
    ready: DesiredCondition,
    now_ms: int,
) -> DesiredCondition:
    """Build the Reconciling condition from the first thing that is still in progress, or report
    that all is done.

    A broker runs as a Deployment on PostgreSQL, and as a StatefulSet on a volume.
    """
    if state := migration.progress(observed, broker):
        return conditions.reconciling(active=True, reason=Reason.MIGRATING, message=state.message)
    if restore := outcome.stopping_restore:
        return conditions.reconciling(active=True, reason=Reason.RESTORING, message=restore.message)
    if ready.status is Status.FALSE and not broker.spec.suspend:
        return _until_deadline(observed, Condition.READY, Reason.PROGRESSING, ready.message, now_ms)
    if outcome.connection_error:
        return _until_deadline(
            observed, Condition.REACHABLE, Reason.RETRYING, outcome.connection_error, now_ms
        )
    if observed.deployment:
        update = rollout.progress(observed.deployment, _unready_message(observed, broker, outcome))
        if update:
            return update
    runs_on_volume = not observed.deployment
    if plan.is_resizing(observed) and runs_on_volume:
        return conditions.reconciling(
            active=True, reason=Reason.RESIZING, message="the volume is being expanded"
        )
    # If this reconciliation has acted (changed an object), `observed` does not show the resulting
    # rollout yet.
    if outcome.acted or (runs_on_volume and not pods.is_settled(observed.stateful_set)):
        return conditions.reconciling(
            active=True, reason=Reason.PROGRESSING, message="a rollout is in progress"
        )
    if why_edit_waits := outcome.awaited:
        return conditions.reconciling(
            active=True, reason=Reason.PROGRESSING, message=why_edit_waits
        )
    if outcome.rotating:
        return conditions.reconciling(
            active=True,
            reason=Reason.PROGRESSING,
            message="the broker has not read the new token yet",
        )
    dashboard = observed.objects.get(("Deployment", n.DASHBOARD))
    if dashboard and (update := rollout.progress(dashboard, rollout.creation_error(dashboard))):
        return msgspec.structs.replace(update, message=f"the dashboard has {update.message}")
    return conditions.reconciling(active=False, reason=Reason.DONE)


def _until_deadline(
    observed: plan.Observed, awaited: Condition, reason: Reason, message: str, now_ms: int
) -> DesiredCondition:
    """Build the Reconciling condition while another condition is False."""
    status = observed.broker.status
    before = conditions.find(status, Condition.RECONCILING)
    is_overdue = deadlines.was_exceeded(observed.broker)
    # The deadline starts again after a suspension, a migration, a restore, or an edit that may fix
    # an overdue Broker.
    starts = (
        _since(status, awaited, Status.FALSE, now_ms),
        0 if is_overdue else _since(status, Condition.RECONCILING, Status.TRUE, now_ms),
        now_ms if before.get("reason") in (Reason.MIGRATING, Reason.RESTORING) else 0,
        _created_ms(observed),
    )
    if now_ms - max(starts) > deadlines.DEADLINE_MS:
        return conditions.reconciling(
            active=False, reason=Reason.DEADLINE_EXCEEDED, message=message
        )
    return conditions.reconciling(active=True, reason=reason, message=message)


def _since(status: Mapping[str, Any], type: Condition, value: Status, now_ms: int) -> int:
    """Return when the condition got this value, or now if it has another one."""
    condition = conditions.find(status, type)
    if condition.get("status") != value:
        return now_ms
    return conditions.parse_ms(condition.get("lastTransitionTime")) or now_ms


def _backup(info: GetStorageInfoResponse) -> dict[str, Any]:
    fields = {
        "lastSuccessTime": info.last_backup_at_ms and conditions.rfc3339(info.last_backup_at_ms),
        "lastBackup": info.last_backup_path,
        "nextTime": info.next_backup_at_ms and conditions.rfc3339(info.next_backup_at_ms),
        "error": info.last_backup_error[:_MAX_ERROR_LENGTH],
    }
    return {name: value for name, value in fields.items() if value}


def _status_fields(
    observed: plan.Observed, broker: EffectiveBroker, outcome: Outcome
) -> dict[str, Any]:
    claim = observed.claim or {}
    requested = (
        ((claim.get("spec") or {}).get("resources") or {})
        .get("requests", {})
        .get("storage", broker.size)
    )
    capacity = plan.capacity(claim)
    storage = {"requested": requested} | ({"capacity": capacity} if capacity else {})
    result: dict[str, Any] = {
        "endpoint": f"{observed.names.host}:{n.GRPC_PORT}",
        "binding": {"name": n.BINDING},
        "image": broker.image,
        **migration.status_fields(observed, broker),
    }
    if claim or not broker.uses_postgres:
        result["storage"] = storage
    if observed.deployment is not None:
        result |= {
            "readyReplicas": pods.ready_replicas(observed.deployment),
            **database.leadership(outcome.reports),
        }
    if broker.spec.dashboard.enabled:
        is_ready = pods.ready_replicas(observed.objects.get(("Deployment", n.DASHBOARD))) > 0
        result["dashboard"] = {
            "url": f"http://{observed.names.dashboard_host}:{n.DASHBOARD_PORT}",
            "ready": is_ready,
        }
    return result | ({"version": outcome.version} if outcome.version else {})
