"""Plans and executes the changes to a Broker's objects."""

import asyncio
from typing import Final

import msgspec

from anvilmq_common.tokens_file import TokensInvalid
from anvilmq_operator import certificates, conditions, model
from anvilmq_operator.controllers.brokers.reconciliation import Reconciliation
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan import drift, pods, view
from anvilmq_operator.plan.brokers import broker as plan
from anvilmq_operator.plan.brokers import data_loss, migration, tls
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.reasons import Reason
from anvilmq_operator.render import names as n
from anvilmq_operator.render import tokens as t

_RETRIED_AT: Final = f"{model.GROUP}/retried-at"
_EXPANSION_UNSUPPORTED: Final = "the storage class does not allow volume expansion; enable it, then edit the Broker or wait up to an hour"


async def act(state: Reconciliation, observed: plan.Observed) -> bool:
    """Execute the planned actions and return whether another pass is needed."""
    try:
        tokens = await _tokens(state, observed)
    except TokensInvalid as error:
        # Hold back every change, because a new pod could not start with this file.
        message = f"{t.FILE} in Secret {n.ADMIN}: {error}; changes to the Broker wait until the file is corrected"
        state.stalled = Diagnosis(Reason.TOKENS_INVALID, message)
        return False
    await _request_backup_check(state, observed)
    before = state.ctx.expansion_rejected.get(state.namespace)
    now = state.ctx.clock.monotonic_ms()
    rejected = before is not None and before.is_active(state.resource, now)
    actions = plan.unlabel(observed.broker) + _plan(
        state, observed, tokens, expansion_rejected=rejected
    )
    if rejected:
        state.stalled = Diagnosis(Reason.EXPANSION_REFUSED, _EXPANSION_UNSUPPORTED)
    changed = False
    for action in actions:
        if isinstance(action, plan.Apply) and _is_applied(state, action.manifest, observed):
            continue
        state.ctx.log.info("broker_action", namespace=state.namespace, action=_describe(action))
        try:
            changed |= await _execute(state, action, observed)
        except KubeError as error:
            diagnosis = _diagnosis(action, error)
            if diagnosis is None:
                raise
            state.stalled = diagnosis
            if diagnosis.reason is Reason.EXPANSION_REFUSED:
                again = plan.ExpansionBackoff.again(state.resource, before, now)
                state.ctx.expansion_rejected[state.namespace] = again
                return True
            return False
    return changed


async def retry_pod_creation(state: Reconciliation, observed: plan.Observed) -> None:
    """Patch the StatefulSet once per minute while Kubernetes refuses to create its pod.

    Each patch triggers a retry. The StatefulSet controller would otherwise back off for up to
    16 minutes.
    """
    # A warning Event with no pod means that the pod's creation was refused.
    is_pod_refused = observed.pod is None and observed.warning
    if not is_pod_refused or observed.stateful_set is None:
        return
    if state.stalled:
        return  # The user must fix another problem first.
    this_minute = conditions.rfc3339(state.ctx.clock.wall_ms() // 60_000 * 60_000)
    annotations = observed.stateful_set["metadata"].get("annotations") or {}
    if annotations.get(_RETRIED_AT) != this_minute:
        patch = {"metadata": {"annotations": {_RETRIED_AT: this_minute}}}
        await state.ctx.kube.patch("StatefulSet", state.namespace, n.NAME, patch)


def _plan(
    state: Reconciliation, observed: plan.Observed, tokens: t.Tokens, *, expansion_rejected: bool
) -> list[plan.Action]:
    restore = state.restorer.restore
    if restore is not None and restore.stops_broker:
        return plan.scale_down(observed)
    now_ms = state.ctx.clock.wall_ms()
    spec = state.broker.spec
    is_issued = tls.is_issued(observed, spec.tls)
    if is_issued and (certificate := tls.update(observed, spec.storage, now_ms)) is not None:
        return [plan.Apply(certificate)]  # The next pass publishes its CA.
    broker = msgspec.structs.replace(state.broker, has_issued_certificate=is_issued)
    if migration.is_needed(observed, broker):
        return migration.decide(observed, broker, tokens, expansion_rejected=expansion_rejected)
    if not broker.uses_postgres:
        return plan.on_volume(observed, broker, tokens, expansion_rejected=expansion_rejected)
    secret = observed.objects.get(("Secret", n.LINK))
    files = {name: t.decoded(secret, name) for name in certificates.FILES}
    link = certificates.ensure(files, certificates.REPLICA_HOSTS, now_ms)
    return plan.on_postgres(observed, broker, tokens, link)


def _is_applied(state: Reconciliation, manifest: plan.Manifest, observed: plan.Observed) -> bool:
    """Return whether the live object is still the result of applying this manifest.

    A mutating webhook makes the two differ forever, so each resync would otherwise write it again.
    """
    key = (manifest["kind"], manifest["metadata"]["name"])
    live = observed.objects.get(key)
    if live is None:
        return False
    return state.ctx.applied[state.namespace].get(key) == drift.outcome(manifest, live)


async def _execute(state: Reconciliation, action: plan.Action, observed: plan.Observed) -> bool:
    """Execute the action and return whether it changed anything."""
    api = state.ctx.kube
    match action:
        case plan.Apply(manifest):
            key = (manifest["kind"], manifest["metadata"]["name"])
            before = observed.objects.get(key)
            after = await api.apply(manifest)
            state.ctx.applied[state.namespace][key] = drift.outcome(manifest, after)
            if key == ("StatefulSet", n.NAME) and before is not None:
                await _report_late_source(state, before, after)
            return before is None or not drift.is_unchanged(before, after)
        case plan.Delete(kind, name, uid, orphan):
            await api.delete(kind, state.namespace, name, uid, cascade="Orphan" if orphan else "")
        case plan.PatchClaim(patch):
            await api.patch("PersistentVolumeClaim", state.namespace, n.CLAIM, patch)
        case plan.ScaleDown():
            await api.patch("StatefulSet", state.namespace, n.NAME, {"spec": {"replicas": 0}})
        case plan.Unlabel(label):
            patch = {"metadata": {"labels": {label: None}}}
            await api.patch(model.BROKER, state.namespace, model.BROKER_NAME, patch)
            labels = {name: value for name, value in state.resource.labels.items() if name != label}
            state.resource = msgspec.structs.replace(state.resource, labels=labels)
            await _report_late_restore(state, observed)
    return True


async def _request_backup_check(state: Reconciliation, observed: plan.Observed) -> None:
    """Have the backup location searched if `restoreFrom: auto` comes too late to restore it.

    The request is saved before the StatefulSet changes, because nothing else shows it afterwards.
    """
    before = state.resource
    database = data_loss.from_status(before.status)
    if database is None or database.checking:
        return
    if data_loss.is_restore_late(database, observed, state.broker.spec):
        status = view.with_conditions(before, (), state.ctx.clock.wall_ms(), seen=False)
        status["database"] = msgspec.to_builtins(msgspec.structs.replace(database, checking=True))
        await state.ctx.write_status(before, status)
        state.resource = msgspec.structs.replace(before, status=status)


async def _report_late_restore(state: Reconciliation, observed: plan.Observed) -> None:
    """Warn if `spec.backup` has arrived after a default Broker created an empty database."""
    own_settings = state.resource.spec.get("backup") or {}
    if own_settings.get("restoreSource"):
        return  # `_report_late_source` has the remedy for another location.
    backup = state.broker.spec.backup
    has_source = bool(own_settings) and backup is not None and backup.restore_from != "never"
    defaults = state.ctx.settings.broker_defaults.backup
    had_default_source = bool(defaults) and defaults.get("restoreFrom") != "never"
    if has_source and not had_default_source and observed.stateful_set is not None:
        message = (
            "spec.backup has restored nothing, because a default Broker started first with an empty database; "
            "if this namespace has backups, list them with `kubectl anvilmq restore`, and restore the newest"
        )
        await state.ctx.events.post(state.resource, "RestoreSkipped", message, warning=True)


async def _report_late_source(
    state: Reconciliation, before: plan.Manifest, after: plan.Manifest
) -> None:
    """Warn if `restoreSource` has arrived too late to be restored.

    This is no condition, because nothing shows whether the source has backups, or whether it is
    meant only for a later loss of the volume.
    """
    database = data_loss.from_status(state.resource.status)
    if data_loss.is_source_late(database, before, after, state.broker.spec):
        message = (
            "backup.restoreSource is not restored if the volume already has a database, and this "
            "broker started without it; to use one of its backups now, copy the .db and .json "
            "files to the Broker's own backup location, and run `kubectl anvilmq restore`"
        )
        await state.ctx.events.post(state.resource, "RestoreSkipped", message, warning=True)


async def _tokens(state: Reconciliation, observed: plan.Observed) -> t.Tokens:
    """Compute the desired tokens, completing a rotation once the broker accepts the new ones."""
    admin = observed.objects.get(("Secret", n.ADMIN))
    binding = observed.objects.get(("Secret", n.BINDING))
    rotation = state.resource.annotations.get(model.ROTATE, "")
    tokens = t.decide(admin, binding, rotation, state.new_tokens)
    # Record in the admin Secret whether this Broker has a spec. If such a Broker is deleted,
    # the operator must not replace it with a default Broker, which would lack its settings.
    tokens = msgspec.structs.replace(tokens, configured=bool(state.resource.spec))
    if (
        tokens.is_rotating
        and observed.serves
        # The broker reads its tokens from a mounted Secret, which takes about a minute to
        # update. Publishing the new token before then would lock out clients.
        and await _all_replicas_accept(state, observed, tokens.next_binding)
    ):
        tokens = tokens.published()
        await state.ctx.brokers.forget(state.namespace)
    state.rotating = tokens.is_rotating
    return tokens


async def _all_replicas_accept(state: Reconciliation, observed: plan.Observed, token: str) -> bool:
    accepts = state.ctx.brokers.accepts
    addresses = pods.addresses(filter(pods.pod_is_ready, observed.replicas), n.GRPC_PORT)
    if len(addresses) <= 1:
        return await accepts(state.namespace, token)
    return all(
        await asyncio.gather(*(accepts(state.namespace, token, address) for address in addresses))
    )


def _diagnosis(action: plan.Action, error: KubeError) -> Diagnosis | None:
    """Return the failure to report, or None if the API error is temporary."""
    is_expansion = isinstance(action, plan.PatchClaim) and action.grows
    if (
        is_expansion
        and error.is_forbidden
        and (reason := plan.expansion_failure_reason(error.message))
    ):
        return Diagnosis(reason, error.message)
    if error.is_denied:
        migrates = isinstance(action, plan.Apply) and action.manifest["metadata"]["name"] in (
            n.MIGRATION,
            n.CLAIM,
        )
        reason = Reason.MIGRATION_FAILED if migrates else Reason.REQUEST_DENIED
        return Diagnosis(reason, f"cannot {_describe(action)}: {error.message}")
    if isinstance(action, plan.Apply | plan.PatchClaim) and error.is_invalid:
        return Diagnosis(Reason.INVALID_SPEC, error.message)
    return None


def _describe(action: plan.Action) -> str:
    match action:
        case plan.Apply(manifest):
            return f"apply {manifest['kind']} {manifest['metadata']['name']}"
        case plan.Delete(kind, name):
            return f"delete {kind} {name}"
        case plan.ScaleDown():
            return f"scale down StatefulSet {n.NAME}"
        case plan.PatchClaim(grows=grows):
            return f"{'grow' if grows else 'update'} claim"
    return "remove implicit label"
