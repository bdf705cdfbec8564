"""Decides whether a broker may lack the record of a FlowRun that has already run (rule 8.8).

A rebuilt namespace looks like a new one until a backup location has been searched, or a user has
applied a Broker. Until then, a FlowRun with the policy KeepOutcome does not start.
"""

from typing import Final

from anvilmq_operator import conditions, model
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.reasons import Condition, Reason

_APPLYING_MANAGERS: Final = frozenset(
    {
        "argocd-application-controller",
        "argocd-controller",
        "helm",
        "helm-controller",
        "kubectl",
        "kubectl-client-side-apply",
        "kustomize-controller",
    }
)
"""The field managers that show that a user has applied a Broker, even one with an empty spec."""
_CHECKING: Final = Diagnosis(
    Reason.BROKER_NOT_READY,
    "waiting for the operator to check that the broker's database is complete; "
    "see `kubectl describe brokers.anvilmq.io default`",
)
_UNCONFIRMED: Final = Diagnosis(
    Reason.EARLIER_RUN_UNKNOWN,
    "the operator created this namespace's Broker without backups, so it cannot tell whether this "
    "FlowRun has run before; apply a Broker named default, with `spec: {suspend: false}` in a "
    "first installation, or with your backup location in a rebuilt namespace",
)


def cause(broker: model.Resource) -> Diagnosis | None:
    """Return why a Broker's records may be incomplete, or None if they can be trusted."""
    database = broker.status.get("database", {})
    if database.get("reason") in (Reason.BACKUP_NOT_RESTORED, Reason.DATABASE_REPLACED):
        return Diagnosis(
            Reason.EARLIER_RUN_UNKNOWN,
            f"the Broker reports {database['reason']}, so it cannot tell whether this FlowRun has "
            "run before; restore a backup or acknowledge the database, as shown by "
            "`kubectl describe brokers.anvilmq.io default`",
        )
    has_responded = bool(database) or conditions.is_true(broker.status, Condition.REACHABLE)
    if database.get("checking") or not has_responded:
        return _CHECKING
    if model.CREATED_WITHOUT_BACKUPS not in broker.annotations:
        return None
    if broker.status.get("observedGeneration") != broker.generation:
        return _CHECKING  # The edit may add a backup location, which has yet to be searched.
    is_applied = bool(broker.spec) or not _APPLYING_MANAGERS.isdisjoint(broker.managers)
    return None if is_applied or "backup" in broker.status else _UNCONFIRMED
