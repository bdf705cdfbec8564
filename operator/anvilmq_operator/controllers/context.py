"""What every reconciliation has at hand: the parts of the operator, and the few things that all of them do."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Mapping
from typing import Any, Final

import structlog

from anvilmq_operator import conditions, model
from anvilmq_operator.clients import kube, observe
from anvilmq_operator.clients.events import Events
from anvilmq_operator.clients.rpc import Brokers
from anvilmq_operator.clock import Clock
from anvilmq_operator.controllers.registry import Registry
from anvilmq_operator.controllers.workqueue import Pauses, Workqueue
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan import view
from anvilmq_operator.plan.broker import GrowthRefused
from anvilmq_operator.plan.view import BrokerState, BrokerView, TemplateView
from anvilmq_operator.reasons import STALLED, Condition, Reason
from anvilmq_operator.settings import Settings
from anvilmq_operator.telemetry import Telemetry

GRACE: Final = "Grace"
ROUND: Final = "Round"
REMOVAL: Final = "Removal"
"""Kinds of keys in the queue that are no resources: a namespace that may need a Broker, one to be compared with its
broker, and a definition whose resource is gone."""

LOOK_FOR_BROKER_MS: Final = 5_000


class Context:
    """The parts of one operator. `queue` is set by who makes it, since it calls back."""

    queue: Workqueue

    def __init__(
        self, settings: Settings, api: kube.Kube, brokers: Brokers, clock: Clock, telemetry: Telemetry
    ) -> None:
        self.settings = settings
        self.kube = api
        self.brokers = brokers
        self.clock = clock
        self.telemetry = telemetry
        self.events = Events(api, clock, settings.pod_name)
        self.registry = Registry()
        self.log = structlog.get_logger("anvilmq.operator")
        self.growth_refused: dict[str, GrowthRefused] = {}
        """By namespace: the last refusal of the cluster to let the Broker's volume grow."""
        self._looked_ms: dict[str, float] = {}
        self._looking: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._rounds = Pauses()
        self.looks = Pauses()
        """Between two looks at a Broker that does not come to rest, by its namespace."""

    # ------------------------------------------------------------------------------- what others wait for

    def see(self, resource: model.Resource) -> None:
        """Remember an object as it is, however it was learned, and wake those who waited for what has changed.

        Not in the watch alone: a read that comes before the event would have the event look like no news.
        """
        key = resource.key
        before = self.registry.brokers.get(key.namespace)
        if not self.registry.see(resource):
            return
        if key.kind == model.FLOW_TEMPLATE:
            self.wake_users(key)
        elif self.registry.brokers[key.namespace].state is not (before.state if before else BrokerState.MISSING):
            # Turned ready: one listing says which definitions it still needs; else they say that they wait.
            self.queue.add(model.Key(ROUND, key.namespace, ""))

    def wake_users(self, template: model.Key) -> None:
        """Something has become of a template."""
        for user in self.registry.users_of(template.namespace, template.name):
            self.queue.add(user)

    async def broker(self, namespace: str) -> BrokerView:
        """The namespace's Broker. That there is none is concluded from a live read, once in 5 s. Raises KubeError."""
        async with self._looking[namespace]:
            known = self.registry.brokers.get(namespace)
            if known is not None and known.state is not BrokerState.MISSING:
                return known
            now = self.clock.monotonic_ms()
            if now - self._looked_ms.get(namespace, -LOOK_FOR_BROKER_MS) >= LOOK_FOR_BROKER_MS:
                with kube.broker_lane():
                    found = await observe.resource(self.kube, broker_key(namespace))
                self._looked_ms[namespace] = now
                if found is None:
                    self.registry.forget_broker(namespace)
                else:
                    self.see(found)
            return self.registry.brokers[namespace]

    async def template(self, namespace: str, name: str) -> TemplateView:
        """A FlowTemplate. That there is none is concluded from a live read. Raises KubeError."""
        known = self.registry.templates.get((namespace, name))
        if known is not None and known.exists:
            return known
        found = await observe.resource(self.kube, model.Key(model.FLOW_TEMPLATE, namespace, name))
        return TemplateView(name) if found is None else view.template_view(found)

    def needs_broker(self, namespace: str) -> None:
        """Give the namespace a Broker, unless its own comes within the grace: it may be in the same apply."""
        self.queue.add(model.Key(GRACE, namespace, ""), self.settings.implicit_broker_seconds)

    def retry_round(self, namespace: str) -> None:
        """Compare with the broker before the next regular round: it did not answer. Later with each failure."""
        self.queue.add(model.Key(ROUND, namespace, ""), self._rounds.next_s(namespace, self.settings.poll_seconds))

    def answered(self, namespace: str) -> None:
        """The broker took a definition."""
        self._rounds.forget(namespace)

    # ---------------------------------------------------------------------------------------------- status

    async def write_status(self, resource: model.Resource, status: Mapping[str, Any]) -> bool:
        """Write a status. False: the object is gone, or is another by now, so that there is nothing to say."""
        try:
            await self.kube.apply_status(resource, status)
        except KubeError as error:
            if error.is_absent or error.is_conflict:
                return False
            raise
        await self._tell(resource, status)
        return True

    async def _tell(self, resource: model.Resource, status: Mapping[str, Any]) -> None:
        """A line and an event for a change of state; nothing for the same state again."""
        main = Condition.SUCCEEDED if resource.key.kind == model.FLOW_RUN else Condition.READY
        before, after = conditions.reason_of(resource.status, main), conditions.reason_of(status, main)
        stalled = conditions.reason_of(status, Condition.STALLED)
        was_stalled = conditions.reason_of(resource.status, Condition.STALLED)
        if before == after and stalled == was_stalled:
            return
        key = resource.key
        self.log.info(
            "status_changed", kind=key.kind, namespace=key.namespace, name=key.name, uid=resource.uid, reason=after
        )
        if stalled in STALLED and stalled != was_stalled:
            told = str(conditions.find(status, Condition.STALLED).get("message", ""))
            await self.events.post(resource, "Invalid", f"{stalled}: {told}", warning=True)
        elif after == Reason.APPLIED and before != Reason.COMPLETED:
            await self.events.post(resource, "Applied", "the broker has stored the current generation")
        elif before == Reason.AVAILABLE and not resource.spec.get("suspend"):
            # Of the Broker alone: thousands of definitions that wait for it would say the same.
            message = str(conditions.find(status, main).get("message", ""))
            await self.events.post(resource, "BrokerUnavailable", message, warning=True)


def broker_key(namespace: str) -> model.Key:
    """The Broker of a namespace."""
    return model.Key(model.BROKER, namespace, model.BROKER_NAME)
