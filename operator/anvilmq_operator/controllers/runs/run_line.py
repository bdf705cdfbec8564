"""Keeps the FlowRuns that compete for a slot in order until they are submitted. The broker then
keeps that order.
"""

import asyncio
import itertools
import math
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass

from anvilmq_operator import conditions, model
from anvilmq_operator.clients.kube import Kube
from anvilmq_operator.controllers.registry import Registry
from anvilmq_operator.plan.runs import run
from anvilmq_operator.reasons import POLICY_OBSTACLES, WAITING, Condition, Reason


@dataclass
class _Pending:
    """A FlowRun that has no flow yet.

    Attributes:
        arrival: Its place among the watch events, or 0 if it was listed or has had to wait.
        has_begun_submission: Whether its flow may already exist, in which case its template no
            longer matters.
        is_rejected: Whether its last submission was rejected for a reason that other templates do
            not share.
        is_denied: Whether Kubernetes denies writes to its status, so that it cannot be submitted.
        has_policy_obstacle: Whether its recreate policy cannot take effect without a user's help.
    """

    key: model.Key
    uid: str
    created: str
    template: str
    version: str
    arrival: int = 0
    has_begun_submission: bool = False
    is_rejected: bool = False
    is_denied: bool = False
    has_policy_obstacle: bool = False

    @property
    def place(self) -> tuple[str, int, str]:
        """The key that sorts runs into their order in the line."""
        # The time of creation has a precision of one second, so the order of arrival and then the
        # name break ties.
        return self.created, self.arrival, self.key.name


class RunLine:
    """The line of FlowRuns that have not been submitted to the broker yet, oldest first.

    Runs *compete* if they share a concurrency limit. Each run waits for the nearest competitor
    ahead of it, and is called its *follower*. It is *woken*, or queued for reconciliation, when it
    may no longer have to wait.

    Runs that were created in the same second are ordered by their *arrival number*, which counts
    watch events and is kept only in memory, and then by name.
    """

    def __init__(self, kube: Kube, registry: Registry, wake: Callable[[model.Key], None]) -> None:
        self._kube = kube
        self._registry = registry
        self._wake = wake
        self._pending: defaultdict[str, dict[str, _Pending]] = defaultdict(dict)
        self._followers: defaultdict[model.Key, set[model.Key]] = defaultdict(set)
        self._arrivals = itertools.count(1)
        self._incomplete: set[str] = set()
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    def observe(self, resource: model.Resource) -> None:
        """Add a FlowRun to the line or update it there. Remove it if it no longer waits."""
        key = resource.key
        is_submitted_or_finished = bool(run.flow_id(resource)) or run.is_finished(resource)
        if is_submitted_or_finished or resource.deleting or resource.is_paused:
            self.forget(key)
            return
        line = self._pending[key.namespace]
        if key.name not in line or line[key.name].uid != resource.uid:
            reference = resource.spec["templateRef"]
            version = reference.get("version", "")
            line[key.name] = _Pending(
                key, resource.uid, resource.created, reference["name"], version
            )
        pending = line[key.name]
        pending.has_begun_submission = "submitTime" in resource.status
        reason = conditions.reason_of(resource.status, Condition.SUCCEEDED)
        pending.has_policy_obstacle = reason in POLICY_OBSTACLES
        # If the operator restarts, it loses the arrival numbers and breaks ties by name instead.
        # That could reorder runs in the middle of a long wait. So when a run starts to wait for its
        # template or its broker, switch to breaking ties by name right away.
        is_broker_unavailable = reason in WAITING
        if reason == Reason.TEMPLATE_NOT_READY:
            # Switch only this run and the runs that arrived before it.
            self._forget_arrivals(key.namespace, up_to=pending.arrival)
        elif is_broker_unavailable:
            # An outage delays every run in the namespace, so switch them all.
            self._forget_arrivals(key.namespace, up_to=math.inf)
        if not self._can_start(pending):
            self._wake_followers(key)  # Its followers no longer have to wait for it.

    def note_event(self, key: model.Key, event_type: str | None) -> None:
        """Number a new FlowRun in its order of arrival.

        `event_type` is None for a run from the watch's initial list. That list is not in order of
        creation, so older runs may still be unknown, and the namespace is marked for `complete`.
        """
        if (pending := self._pending[key.namespace].get(key.name)) is None:
            return
        if event_type == "ADDED":
            pending.arrival = next(self._arrivals)
        elif event_type is None:
            self._incomplete.add(key.namespace)

    def note_rejection(
        self, key: model.Key, *, is_rejected: bool = False, is_denied: bool = False
    ) -> None:
        """Record why a run could not be submitted. If that has changed, wake its followers, which
        may now pass it.

        Args:
            is_rejected: The broker said that the run's template is not ready.
            is_denied: Kubernetes denied a write to the run's status.
        """
        if (pending := self._pending[key.namespace].get(key.name)) is None:
            return
        is_news = (is_rejected, is_denied) != (pending.is_rejected, pending.is_denied)
        pending.is_rejected = is_rejected
        pending.is_denied = is_denied
        if is_news:
            self._wake_followers(key)

    def forget(self, key: model.Key) -> None:
        """Take a run out of the line."""
        self._pending[key.namespace].pop(key.name, None)
        self._wake_followers(key)

    async def complete(self, namespace: str) -> None:
        """List a namespace's templates and runs if the watch may not have delivered them all yet.
        Raises KubeError.

        Otherwise, a run could be submitted ahead of an older one that the operator has not seen.
        """
        async with self._locks[namespace]:
            if namespace not in self._incomplete:
                return
            for kind in (model.FLOW_TEMPLATE, model.FLOW_RUN):
                async for body in self._kube.list(kind, namespace):
                    self._add_unseen(model.resource(kind, body))
            self._incomplete.discard(namespace)

    def find_ahead(self, key: model.Key) -> str | None:
        """Return the name of the nearest competitor that must be submitted before this run, or None
        if there is none.

        This run becomes that competitor's follower.
        """
        line = self._pending[key.namespace]
        own = line.get(key.name)
        if own is None:
            return None
        slots = self._registry.slots_of(key.namespace, own.template)
        if not slots:
            return None  # A run without a concurrency limit has no competitors.
        templates = {other.template for other in line.values()}
        competitors = {
            name for name in templates if slots & self._registry.slots_of(key.namespace, name)
        }
        ahead = [
            other
            for other in line.values()
            if other.template in competitors
            and other.place < own.place
            and self._holds_up(other, own)
        ]
        if not ahead:
            return None
        nearest = max(ahead, key=lambda other: other.place)
        self._followers[nearest.key].add(key)
        return nearest.key.name

    def _add_unseen(self, resource: model.Resource) -> None:
        """Record a listed FlowTemplate or FlowRun, unless the watch has already delivered it."""
        key = resource.key
        if key in self._registry.entries:
            return
        if key.kind == model.FLOW_TEMPLATE:
            self._registry.remember(resource)
            return
        self.observe(resource)
        if key.name in self._pending[key.namespace]:
            # Queue the run, because the watch may never report it if it is deleted now. Its
            # reconciliation notices such a deletion and removes it from the line.
            self._wake(key)

    def _forget_arrivals(self, namespace: str, up_to: float) -> None:
        """Clear the arrival numbers that are at most `up_to`, so that those runs are ordered by
        creation time and name.

        That is also the order that they would have after a restart of the operator.
        """
        for pending in self._pending[namespace].values():
            has_number = pending.arrival > 0
            if has_number and pending.arrival <= up_to:
                pending.arrival = 0
                self._wake_followers(pending.key)  # A follower may now sort before this run.

    def _holds_up(self, earlier: _Pending, later: _Pending) -> bool:
        """Return whether `later` must wait for `earlier`. It need not wait for a run that cannot be
        submitted.
        """
        if earlier.is_denied:
            # Kubernetes denies writes to the earlier run's status, so that run cannot be submitted.
            return False
        if earlier.is_rejected and earlier.template != later.template:
            # The broker rejected the earlier run because its template is not ready. That does not
            # affect the runs of other templates.
            return False
        return self._can_start(earlier)

    def _can_start(self, pending: _Pending) -> bool:
        """Return whether a run can be submitted, now or as soon as the operator has applied an edit
        of its template.
        """
        if pending.has_begun_submission:
            return True  # Its flow may already exist, so its template no longer matters.
        if pending.has_policy_obstacle:
            return False
        template = self._registry.templates.get((pending.key.namespace, pending.template))
        if template is None:
            return False
        is_applied = bool(template.hash)  # The hash is empty until the broker has the current spec.
        if not (
            is_applied or self._registry.is_being_applied(pending.key.namespace, pending.template)
        ):
            return False
        accepts_any_version = not pending.version
        return accepts_any_version or pending.version == template.version

    def _wake_followers(self, key: model.Key) -> None:
        for follower in self._followers.pop(key, ()):
            self._wake(follower)
