"""Plans the move of a Broker's data between its volume and PostgreSQL.

The operator checks the database, stops the broker, runs `anvilmq-broker migrate`, and records the
result on the volume claim. Each step is derived from live objects, so a migration resumes after the
operator restarts or the Broker is recreated. The command is safe to repeat, and ensures that at
most one store can serve.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final

import msgspec

from anvilmq_operator import model, render
from anvilmq_operator.model import EffectiveBroker, Store
from anvilmq_operator.plan import pods
from anvilmq_operator.plan.brokers import broker as plan
from anvilmq_operator.plan.brokers import database
from anvilmq_operator.plan.brokers.broker import Action, Manifest, Observed
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.reasons import Reason
from anvilmq_operator.render import names as n
from anvilmq_operator.render import statefulset
from anvilmq_operator.render.migration import CONTAINER, REVISION, migration_pod
from anvilmq_operator.render.tokens import Tokens

DATA_LOCATION: Final = f"{model.GROUP}/data-location"
"""Volume claim annotation that names the store with the current data, by default the volume."""
_RETRYABLE_EXIT_CODE: Final = 1


class Phase(StrEnum):
    """Values of `status.migration.phase`."""

    CHECKING = "Checking"
    STOPPING = "Stopping"
    COPYING = "Copying"
    VERIFYING = "Verifying"
    FAILED = "Failed"
    COMPLETED = "Completed"


_DESCRIPTIONS: Final = {
    Phase.CHECKING: "checking the database before stopping the broker",
    Phase.STOPPING: "waiting for the broker to stop",
    Phase.COPYING: "copying the data",
    Phase.VERIFYING: "verifying the copy",
}


class Progress(msgspec.Struct, frozen=True):
    """State of an unfinished migration. `rows` has the form "done/total"."""

    phase: Phase
    message: str
    rows: str = ""


def current_store(observed: Observed, broker: EffectiveBroker) -> Store:
    """Return the store that holds the data now."""
    if observed.workload is not None:
        return Store.POSTGRES if observed.deployment else Store.VOLUME
    claim = observed.claim
    if claim is not None and not pods.is_deleting(claim):
        if _points_to_postgres(claim):
            return Store.POSTGRES
        if not plan.is_empty(claim):
            return Store.VOLUME
    return Store.POSTGRES if broker.spec.storage.postgres else Store.VOLUME


def is_needed(observed: Observed, broker: EffectiveBroker) -> bool:
    """Return whether the data is in a different store than the spec selects."""
    return current_store(observed, broker) is not broker.spec.storage.store


def is_reported(status: Mapping[str, Any]) -> bool:
    """Return whether a Broker's status shows an unfinished migration."""
    return "migration" in status and status["migration"]["phase"] != Phase.COMPLETED


def decide(
    observed: Observed, broker: EffectiveBroker, tokens: Tokens, *, expansion_rejected: bool
) -> list[Action]:
    """Return the next actions for a Broker whose data is not in the store that its spec selects.

    There are no actions unless `spec.storage` allows a migration.
    """
    if not broker.spec.storage.allows_migration:
        return []
    actions = plan.apply_changed(
        render.common(observed.names, broker, tokens, observed.ca), observed
    )
    if not broker.uses_postgres:
        preparation = _prepare_claim(observed, broker, expansion_rejected)
        if preparation:
            return actions + preparation
    return actions + _next_step(observed, broker)


def progress(observed: Observed, broker: EffectiveBroker) -> Progress | None:
    """Describe the running migration, or return None if there is none."""
    if not (broker.spec.storage.allows_migration and is_needed(observed, broker)):
        return None
    phase, pod = _step(observed, broker), _current_pod(observed, broker)
    if pod is None:
        return Progress(phase, _DESCRIPTIONS[phase])
    record = pods.last_record(observed.migration_log, "done") or {}
    if record.get("phase", "prepare") != "prepare":
        phase = Phase.COPYING if record.get("phase") == "copy" else Phase.VERIFYING
        rows = f"{record['done']}/{record.get('total')}"
        return Progress(phase, f"{_DESCRIPTIONS[phase]}: {rows} rows", rows)
    if code := (last_exit := pods.last_exit(pod, CONTAINER)).get("exitCode"):
        report = pods.last_record(last_exit.get("message", ""), "reason")
        unexplained = (
            f"the migration exited with code {code}; see `kubectl describe pod {n.MIGRATION}`"
        )
        message = (
            pods.with_spec_fields(f"{report['reason']}: {report.get('message')}")
            if report
            else unexplained
        )
        return Progress(phase if report and code == _RETRYABLE_EXIT_CODE else Phase.FAILED, message)
    cause = (
        database.missing_secret(pod, observed.warning)
        or observed.warning
        or pods.waiting_reason(pod)
    )
    return Progress(phase, f"{_DESCRIPTIONS[phase]}: {cause}" if cause else _DESCRIPTIONS[phase])


def obstacle(observed: Observed, broker: EffectiveBroker) -> Diagnosis | None:
    """Return the problem that the user must fix before a needed migration can finish."""
    if state := progress(observed, broker):
        return (
            Diagnosis(Reason.MIGRATION_FAILED, state.message)
            if state.phase is Phase.FAILED
            else None
        )
    if broker.uses_postgres:
        message = (
            f"the jobs are on volume claim {n.CLAIM}; set spec.storage.postgres.migrateFromVolume to move them, "
            "or delete the claim to discard them"
        )
    else:
        message = "the jobs are in PostgreSQL; set spec.storage.postgres, and add migrateToVolume to move them back"
    return Diagnosis(Reason.MIGRATION_REQUIRED, message)


def status_fields(observed: Observed, broker: EffectiveBroker) -> dict[str, Any]:
    """Return `status.store`, and `status.migration` if the spec requests one."""
    fields: dict[str, Any] = {"store": str(current_store(observed, broker))}
    if broker.spec.storage.allows_migration:
        state = progress(observed, broker) or Progress(Phase.COMPLETED, "")
        rows = {"progress": state.rows} if state.rows else {}
        fields["migration"] = {
            "target": str(broker.spec.storage.store),
            "phase": str(state.phase),
            **rows,
        }
    return fields


def _step(observed: Observed, broker: EffectiveBroker) -> Phase:
    # The check prevents a needless outage. A broker that is suspended, or whose volume is retired,
    # is already down.
    is_down = (
        broker.spec.suspend or pods.termination_reason(observed.pod)[0] is Reason.MIGRATION_REQUIRED
    )
    if observed.stateful_set and not is_down:
        return Phase.CHECKING
    return Phase.STOPPING if observed.workload or observed.replicas else Phase.COPYING


def _next_step(observed: Observed, broker: EffectiveBroker) -> list[Action]:
    live, desired = observed.objects.get(plan.MIGRATION_POD), _desired_pod(observed, broker)
    stop: list[Action] = [plan.Delete.of(observed.workload)] if observed.workload else []
    if live is None:
        return [plan.Apply(desired)] if desired else stop
    if _current_pod(observed, broker) is None:
        return [] if pods.is_deleting(live) else [plan.Delete.of(live)]
    if pods.last_exit(live, CONTAINER).get("exitCode") != 0:
        return []
    return (
        stop if _step(observed, broker) is Phase.CHECKING else [_record(broker.spec.storage.store)]
    )


def _desired_pod(observed: Observed, broker: EffectiveBroker) -> Manifest | None:
    step, claim = _step(observed, broker), observed.claim
    if step is Phase.STOPPING:
        return None
    # Copying needs the claim. Run no pod while the claim is being deleted, because Kubernetes does
    # not remove a claim that a pod uses.
    if step is Phase.COPYING and (claim is None or pods.is_deleting(claim)):
        return None
    return migration_pod(observed.names, broker, check=step is Phase.CHECKING)


def _current_pod(observed: Observed, broker: EffectiveBroker) -> Manifest | None:
    """Return the migration pod, unless it was evicted or belongs to another step or spec."""
    live, desired = observed.objects.get(plan.MIGRATION_POD), _desired_pod(observed, broker)
    if live is None or desired is None or pods.is_deleting(live) or pods.phase(live) == "Failed":
        return None
    return live if _annotation(live, REVISION) == _annotation(desired, REVISION) else None


def _prepare_claim(
    observed: Observed, broker: EffectiveBroker, expansion_rejected: bool
) -> list[Action]:
    """Provide the target volume. It is annotated first, so it is not mistaken for the source."""
    volume = plan.volume_of(observed, broker, expansion_rejected=expansion_rejected)
    if observed.claim is None:
        claim = statefulset.claim_template(volume)
        claim["metadata"] |= {
            "name": n.CLAIM,
            "namespace": observed.names.namespace,
            "annotations": {DATA_LOCATION: str(Store.POSTGRES)},
        }
        return [plan.Apply(claim)]
    if not _points_to_postgres(observed.claim):
        return [_record(Store.POSTGRES)]
    return plan.replace_unbound_claim(observed, broker) or plan.update_claim(
        observed, broker, volume
    )


def _record(store: Store) -> Action:
    return plan.PatchClaim({"metadata": {"annotations": {DATA_LOCATION: str(store)}}})


def _points_to_postgres(claim: Manifest) -> bool:
    return _annotation(claim, DATA_LOCATION) == Store.POSTGRES


def _annotation(manifest: Manifest, name: str) -> str:
    return str((manifest["metadata"].get("annotations") or {}).get(name, ""))
