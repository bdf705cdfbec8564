"""Broker: read what is there of it, let the plan decide, act, and say how it stands."""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from anvilmq import errors
from anvilmq_operator import conditions, model
from anvilmq_operator.clients import kube, observe
from anvilmq_operator.controllers.context import Context, broker_key
from anvilmq_operator.errors import KubeError
from anvilmq_operator.model import EffectiveBroker
from anvilmq_operator.plan import broker as plan
from anvilmq_operator.plan import broker_status, definition, drift, pods, view
from anvilmq_operator.plan.broker_status import Facts
from anvilmq_operator.plan.verdicts import Verdict
from anvilmq_operator.plan.view import BrokerState
from anvilmq_operator.reasons import Condition, Reason
from anvilmq_operator.render import names as n
from anvilmq_operator.render import tokens as t
from anvilmq_proto.v1 import system_service_pb2

PASSES: Final = 3
"""Observe and act at most so often in one reconciliation; what is left then comes with the next event."""
REMOVED_S: Final = 2.0
"""Until the garbage collector may be done."""
_NO_GROWTH: Final = (
    "the storage class does not allow volume expansion; enable it, then edit the Broker or wait up to an hour"
)


async def reconcile(ctx: Context, key: model.Key) -> None:
    """Make a Broker real. Raises KubeError, AnvilError."""
    with kube.broker_lane():
        found = await observe.resource(ctx.kube, key)
        if found is None:
            await disappeared(ctx, key.namespace)
            return
        ctx.see(found)
        if found.deleting or not await observe.namespace_lives(ctx.kube, key.namespace):
            return
        if found.is_paused:
            await _write(ctx, found, view.paused_status(found, ctx.clock.wall_ms()))
            return
        try:
            spec = model.parse(found.spec, model.BrokerSpec)
        except model.Malformed as error:
            verdict = Verdict(Reason.INVALID_SPEC, str(error))
            await _write(ctx, found, broker_status.stalled(found, verdict, ctx.clock.wall_ms()))
            return
        settings = ctx.settings
        broker = model.effective(
            spec, settings.broker_defaults, settings.broker_image, settings.manager.partition("/")[0]
        )
        await _Pass(ctx, found, broker).run()


async def disappeared(ctx: Context, namespace: str) -> None:
    """There is no Broker any more: what is left of definitions brings one back, while the namespace lives."""
    ctx.registry.forget_broker(namespace)
    ctx.growth_refused.pop(namespace, None)
    ctx.looks.forget(namespace)
    await ctx.brokers.forget(namespace)
    if ctx.registry.wants_broker(namespace):
        ctx.needs_broker(namespace)


async def ensure(ctx: Context, namespace: str) -> None:
    """After the grace: a Broker for a namespace that has none and needs one. Raises KubeError."""
    if not ctx.registry.wants_broker(namespace):
        return
    with kube.broker_lane():
        if not await observe.namespace_lives(ctx.kube, namespace):
            return
        found = await observe.resource(ctx.kube, broker_key(namespace))
        if found is not None:
            ctx.see(found)
            return
        try:
            # No spec and no server-side apply: the user's own apply must find nothing that is ours.
            await ctx.kube.create(model.BROKER, _implicit(namespace))
        except KubeError as error:
            if not error.is_conflict:
                raise
    ctx.log.info("broker_made", namespace=namespace)


def _implicit(namespace: str) -> dict[str, Any]:
    return {
        "apiVersion": model.API_VERSION,
        "kind": model.BROKER,
        "metadata": {"name": model.BROKER_NAME, "namespace": namespace, "labels": {model.IMPLICIT: "true"}},
    }


async def _write(ctx: Context, resource: model.Resource, status: dict[str, Any]) -> None:
    if not definition.same(status, resource.status, times=True):
        await ctx.write_status(resource, status)


class _Pass:
    """One reconciliation of one Broker: what it has found out so far."""

    def __init__(self, ctx: Context, resource: model.Resource, broker: EffectiveBroker) -> None:
        self._ctx = ctx
        self._resource = resource
        self._broker = broker
        self._namespace = resource.key.namespace
        self._stalled: Verdict | None = None
        self._rotating = False
        # Drawn once, so that every pass of this reconciliation means the same tokens.
        self._fresh = t.Fresh(secrets.token_urlsafe(32), secrets.token_urlsafe(32))

    async def run(self) -> None:
        observed, acted = None, False
        for _ in range(PASSES):
            observed = await observe.broker(self._ctx.kube, self._resource)
            if (taken := plan.blocked(observed)) is not None:
                await self._blocked(taken)
                return
            acted = await self._act(observed)
            if not acted:
                break
        assert observed is not None
        self._judge(observed)
        version = await self._ask(observed) if observed.serves else ""
        facts = Facts(version, acted, self._stalled, self._rotating)
        now = self._ctx.clock.wall_ms()
        await self._finish(observed, broker_status.status(observed, self._broker, facts, now), facts)

    async def _act(self, observed: plan.Observed) -> bool:
        """Do what the plan says. Whether anything was done."""
        tokens = await self._tokens(observed)
        before = self._ctx.growth_refused.get(self._namespace)
        now = self._ctx.clock.monotonic_ms()
        refused = before is not None and before.holds(self._resource, now)
        actions = plan.decide(observed, self._broker, tokens, growth_refused=refused)
        if refused:
            self._stalled = Verdict(Reason.EXPANSION_REFUSED, _NO_GROWTH)
        for action in actions:
            self._ctx.log.info("broker_action", namespace=self._namespace, action=_word(action))
            try:
                await self._do(action)
            except KubeError as error:
                verdict = _verdict(action, error)
                if verdict is None:
                    raise
                self._stalled = verdict
                if verdict.reason is Reason.EXPANSION_REFUSED:
                    again = plan.GrowthRefused.again(self._resource, before, now)
                    self._ctx.growth_refused[self._namespace] = again
                    return True
                return False
        return bool(actions)

    async def _do(self, action: plan.Action) -> None:
        api = self._ctx.kube
        match action:
            case plan.Apply(manifest):
                await api.apply(manifest)
            case plan.Delete(kind, name, uid, orphan):
                await api.delete(kind, self._namespace, name, uid, orphan=orphan)
            case plan.PatchClaim(patch):
                await api.patch("PersistentVolumeClaim", self._namespace, n.CLAIM, patch)
            case plan.Unlabel(label):
                patch = {"metadata": {"labels": {label: None}}}
                await api.patch(model.BROKER, self._namespace, model.BROKER_NAME, patch)
                labels = {name: value for name, value in self._resource.labels.items() if name != label}
                self._resource = msgspec.structs.replace(self._resource, labels=labels)

    async def _tokens(self, observed: plan.Observed) -> t.Tokens:
        """The tokens to be; a rotation is finished once the broker takes the new ones."""
        admin = observed.objects.get(("Secret", n.ADMIN))
        binding = observed.objects.get(("Secret", n.BINDING))
        rotation = self._resource.annotations.get(model.ROTATE, "")
        tokens = t.decide(admin, binding, rotation, self._fresh)
        if (
            tokens.is_rotating
            and observed.serves
            # The mounted file follows the Secret only after a minute or so: who gave the new token out at once would
            # lock everybody out until then.
            and await self._ctx.brokers.accepts(self._namespace, tokens.next_binding)
        ):
            tokens = tokens.given_out()
            await self._ctx.brokers.forget(self._namespace)
        self._rotating = tokens.is_rotating
        return tokens

    def _judge(self, observed: plan.Observed) -> None:
        """What only an edit would help, besides what was refused."""
        if self._stalled is not None:
            return
        if difference := plan.mismatch(observed, self._broker):
            self._stalled = Verdict(
                Reason.STORAGE_CLASS_MISMATCH, f"{difference}; an existing volume cannot be changed, so update the spec"
            )
            return
        reason, said = pods.last_words(observed.pod)
        if reason is not None and not pods.is_stuck(observed.pod, observed.stateful_set):
            self._stalled = Verdict(reason, said)

    async def _ask(self, observed: plan.Observed) -> str:
        """The broker's version; "" when it does not answer, which the next look may change."""
        request = system_service_pb2.GetServerInfoRequest()
        try:
            info = await self._ctx.brokers.call(
                self._namespace, "GetServerInfo", lambda admin: admin.get_server_info(request)
            )
        except errors.AnvilError as error:
            self._ctx.log.info("broker_silent", namespace=self._namespace, error=str(error))
            await self._ctx.brokers.look_again(self._namespace)
            return ""
        self._ctx.registry.features[self._namespace] = frozenset(info.features)
        return str(info.version)

    async def _blocked(self, taken: plan.Blocked) -> None:
        now = self._ctx.clock.wall_ms()
        if taken.conflict:
            verdict = Verdict(Reason.NAME_CONFLICT, taken.message)
            await _write(self._ctx, self._resource, broker_status.stalled(self._resource, verdict, now))
            return
        self._look_again(REMOVED_S)
        # A StatefulSet that is being made anew for a bigger volume leaves its pod at work.
        if view.broker_view(self._resource, None).state is not BrokerState.READY:
            await _write(self._ctx, self._resource, broker_status.provisioning(self._resource, taken.message, now))

    async def _finish(self, observed: plan.Observed, status: dict[str, Any], facts: Facts) -> None:
        await _write(self._ctx, self._resource, status)
        before = self._resource.status
        if _capacity(status) and _capacity(before) and _grown(before, status):
            await self._ctx.events.post(self._resource, "Resized", f"the volume was expanded to {_capacity(status)}")
        if facts.acted or (observed.serves and not facts.version):
            # Not at one pace for ever: an admission rule that changes what we apply would have us write all day.
            self._look_again(self._ctx.settings.poll_seconds)
            return
        self._ctx.looks.forget(self._namespace)
        if facts.rotating:
            self._ctx.queue.add(self._resource.key, self._ctx.settings.poll_seconds)
        elif conditions.reason_of(status, Condition.READY) == Reason.PROVISIONING:
            self._ctx.queue.add(self._resource.key, broker_status.PROVISIONING_MS / 1_000)

    def _look_again(self, first_s: float) -> None:
        self._ctx.queue.add(self._resource.key, self._ctx.looks.next_s(self._namespace, first_s))


def _verdict(action: plan.Action, error: KubeError) -> Verdict | None:
    """What a refusal means for the Broker; None = it is not its fault, so the whole is tried again."""
    if isinstance(action, plan.PatchClaim) and action.grows and error.is_forbidden:
        reason = plan.growth_reason(error.message)
        return Verdict(reason, error.message) if reason is not None else None
    if isinstance(action, plan.Apply | plan.PatchClaim) and error.is_invalid:
        return Verdict(Reason.INVALID_SPEC, error.message)
    return None


def _word(action: plan.Action) -> str:
    match action:
        case plan.Apply(manifest):
            return f"apply {manifest['kind']} {manifest['metadata']['name']}"
        case plan.Delete(kind, name):
            return f"delete {kind} {name}"
        case plan.PatchClaim(grows=grows):
            return f"{'grow' if grows else 'own'} claim"
    return "remove implicit label"


def _capacity(status: Mapping[str, Any]) -> str:
    return str((status.get("storage") or {}).get("capacity", ""))


def _grown(before: Mapping[str, Any], after: Mapping[str, Any]) -> bool:
    return drift.quantity(_capacity(after)) > drift.quantity(_capacity(before))
