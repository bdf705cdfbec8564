"""What the operator remembers: a few words about each object, fed by watches, replaced and never changed in place.

It is a hint that saves requests, never the truth: whoever concludes that something is absent asks the API server.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from anvilmq_operator import conditions, definitions, model
from anvilmq_operator.plan import definition, run, verdicts, view
from anvilmq_operator.plan.definition import Refusal, Stored
from anvilmq_operator.plan.view import BrokerState, BrokerView, TemplateView
from anvilmq_operator.reasons import STALLED, Condition
from anvilmq_proto.v1 import flow_service_pb2


class Entry(msgspec.Struct, frozen=True):
    """One object. held: the broker holds this generation. reason: of its main condition. times: of its last status."""

    key: model.Key
    uid: str
    generation: int
    hash: str
    held: bool
    reason: str
    deleting: bool
    paused: bool
    retains: bool
    template: str
    times: tuple[str, ...]
    flow_id: str = ""
    progress: str = ""
    submitted_ms: int = 0
    is_open: bool = False
    """Of a run: whether its status is not final yet."""

    @property
    def is_stalled(self) -> bool:
        """Whether only an edit helps."""
        return self.reason in STALLED


class Followed(msgspec.Struct, frozen=True):
    """What a look at a run's flow has found. summary: None = the broker does not know it."""

    id: str
    summary: flow_service_pb2.FlowSummary | None


class Removal(msgspec.Struct, frozen=True):
    """A definition, or a run where there is no finalizer, whose resource is gone."""

    resource: model.Resource
    tries: int = 0


class Registry:
    """Everything in memory, by key and by namespace."""

    def __init__(self) -> None:
        self.entries: dict[model.Key, Entry] = {}
        self.brokers: dict[str, BrokerView] = {}
        self.features: dict[str, frozenset[str]] = {}
        self.templates: dict[tuple[str, str], TemplateView] = {}
        self.refused: dict[model.Key, Refusal] = {}
        self.stored: dict[model.Key, Stored | None] = {}
        """What the last listing said of an object that needs work; None = the broker does not have it."""
        self.flows: dict[model.Key, Followed] = {}
        self.removals: dict[model.Key, Removal] = {}
        self.brought: dict[model.Key, model.Resource] = {}
        """New definitions and runs as their watch has brought them, until they are worked on: each saves a request."""
        self._wishes: dict[model.Key, tuple[object, ...]] = {}

    def see(self, resource: model.Resource) -> bool:
        """Remember an object. Whether others may wait for what has changed: a Broker or a template."""
        if resource.key.kind == model.BROKER:
            return self._see_broker(resource)
        self.entries[resource.key] = entry_of(resource)
        return resource.key.kind == model.FLOW_TEMPLATE and self._see_template(resource)

    def is_news(self, resource: model.Resource) -> bool:
        """Whether its owner has changed what a watch brings. Most events tell of our own writes."""
        key = resource.key
        if key in self.brought or (key.kind != model.BROKER and key not in self.entries):
            # Nothing of ours was written to it yet. Of any other, an event may be older than what we wrote.
            self.brought[key] = resource
        before, self._wishes[key] = self._wishes.get(key), resource.wish
        return before != resource.wish

    def forget(self, key: model.Key, uid: str = "") -> None:
        """An object is gone. uid: only if it is that one."""
        entry = self.entries.get(key)
        if entry is not None and uid and entry.uid != uid:
            return
        self.entries.pop(key, None)
        self._wishes.pop(key, None)
        self.brought.pop(key, None)
        self.refused.pop(key, None)
        self.stored.pop(key, None)
        self.flows.pop(key, None)
        if key.kind == model.FLOW_TEMPLATE:
            self.templates.pop((key.namespace, key.name), None)

    def forget_broker(self, namespace: str) -> None:
        """The Broker of a namespace is gone."""
        self.brokers[namespace] = BrokerView(BrokerState.MISSING)
        self.features.pop(namespace, None)

    def is_refused(self, entry: Entry) -> bool:
        """Whether the broker of the namespace has refused this generation for good, and the object says so."""
        refused, broker = self.refused.get(entry.key), self.brokers.get(entry.key.namespace)
        return (
            entry.is_stalled
            and refused is not None
            and broker is not None
            and (refused.uid, refused.generation, refused.broker_version)
            == (entry.uid, entry.generation, broker.version)
        )

    def namespaces(self) -> set[str]:
        """Every namespace in which there is something of ours."""
        there = {namespace for namespace, found in self.brokers.items() if found.state is not BrokerState.MISSING}
        return there | {key.namespace for key in self.entries}

    def of(self, namespace: str, *kinds: str) -> Iterator[Entry]:
        """The objects of a namespace. kinds: only these."""
        return (
            entry
            for key, entry in list(self.entries.items())
            if key.namespace == namespace and (not kinds or key.kind in kinds)
        )

    def wants_broker(self, namespace: str) -> bool:
        """Whether there is something in the namespace that a Broker is needed for, and that is to stay."""
        return any(not entry.deleting for entry in self.of(namespace))

    def users_of(self, namespace: str, template: str) -> list[model.Key]:
        """Who may wait for a template."""
        return [entry.key for entry in self.of(namespace) if entry.template == template and not entry.deleting]

    def _see_broker(self, broker: model.Resource) -> bool:
        namespace = broker.key.namespace
        before = self.brokers.get(namespace)
        if before is not None and before.uid != broker.uid:
            self.features.pop(namespace, None)
        after = view.broker_view(broker, self.features.get(namespace))
        self.brokers[namespace] = after
        return before != after

    def _see_template(self, template: model.Resource) -> bool:
        place = (template.key.namespace, template.key.name)
        before, after = self.templates.get(place), view.template_view(template)
        self.templates[place] = after
        return before != after


def entry_of(resource: model.Resource) -> Entry:
    """The few words about an object."""
    main = Condition.SUCCEEDED if resource.key.kind == model.FLOW_RUN else Condition.READY
    target = resource.spec if resource.key.kind == model.FLOW_RUN else resource.spec.get("flow") or {}
    is_definition = resource.key.kind in model.DEFINITIONS
    return Entry(
        key=resource.key,
        uid=resource.uid,
        generation=resource.generation,
        hash=definitions.spec_hash(resource.key.name, resource.spec) if is_definition else "",
        held=is_definition and definition.holds(resource),
        reason=conditions.reason_of(resource.status, main),
        deleting=resource.deleting,
        paused=resource.is_paused,
        retains=resource.retains,
        template=(target.get("templateRef") or {}).get("name", ""),
        times=tuple(str(resource.status.get(name, "")) for name in definition.TIMES),
        flow_id=run.flow_id(resource),
        progress=str(resource.status.get("progress", "")),
        submitted_ms=conditions.parse_ms(resource.status.get("submitTime")) or 0,
        is_open=resource.key.kind == model.FLOW_RUN and not run.is_ended(resource),
    )


def has_drifted(entry: Entry, stored: Stored | None) -> bool:
    """Whether the broker holds something else than the status says."""
    return entry.held and (stored is None or (stored.uid, stored.spec_hash) != (entry.uid, entry.hash))


def needs_work(entry: Entry, stored: Stored | None, *, refused: bool) -> bool:
    """Whether a listing of the broker gives reason to look at the object again.

    refused: this broker has refused this generation for good.
    """
    if entry.deleting or entry.paused:
        return False
    if not entry.held:
        return not (refused or (entry.is_stalled and stored is not None and _explains(entry, stored)))
    if has_drifted(entry, stored) or stored is None:
        return True
    return bool(stored.problem_reason) or (
        entry.key.kind == model.JOB_SCHEDULER and definition.times_of(stored) != entry.times
    )


def _explains(entry: Entry, stored: Stored) -> bool:
    """Whether the broker holds it and still has the problem that the object tells of."""
    problem = verdicts.of_problem(stored.problem_reason, stored.problem_message)
    same = (stored.uid, stored.spec_hash) == (entry.uid, entry.hash)
    return same and problem is not None and problem.reason == entry.reason
