"""Keeps the Jobs whose pods a quota has refused in a line, and suspends all but a few of them.

Kubernetes retries each active Job by itself. Any of them could then take the room that a pod
frees, ahead of older Jobs, and ahead of a broker that is restarting.
"""

import asyncio
import dataclasses
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

import structlog

from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan.pods import Live
from anvilmq_operator.runner import cluster
from anvilmq_operator.runner.cluster import Cluster
from anvilmq_pods import attempt

OLDEST_ACTIVE: Final = 2
OTHER_SIZES_ACTIVE: Final = 2
"""How many more Jobs are active, so that a small pod can pass the oldest ones."""
TURN_S: Final = 10.0
"""How long one of those stays active if further sizes are waiting."""
_POLL_S: Final = 0.2
_NUDGING_S: Final = 6.0
"""Kubernetes frees a pod's share of the quota within a few seconds of its end."""
_NUDGE: Final = f"{attempt.QUOTA}-retry"

_log = structlog.get_logger("anvilmq.runner")


@dataclasses.dataclass(eq=False)
class Place:
    """A Job's place in the line.

    Attributes:
        order: Sorts the places from oldest to newest.
        size: Equal for the pods that need the same room in a quota.
        refusal: The API server's message.
        turn_began_at: When the Job last became active, or 0 if it has had no turn in the line.
        is_unconfirmed: `is_suspended` may be wrong, because a failed request to suspend or resume
            the Job can still take effect.
    """

    name: str
    order: tuple[int, str]
    size: str
    refusal: str
    is_suspended: bool
    turn_began_at: float = 0.0
    is_unconfirmed: bool = False


class QuotaLine:
    """Decides which of a runner's refused Jobs are active.

    Attributes:
        has_broker: Returns whether the runner is connected to its broker.
    """

    def __init__(self, kubernetes: Cluster) -> None:
        self.has_broker: Callable[[], bool] = lambda: True
        self._cluster = kubernetes
        self._places: dict[str, Place] = {}
        self._changed = asyncio.Event()
        self._lock = asyncio.Lock()
        self._is_closed = False
        self._nudges_until = 0.0
        self._nudged_at = 0.0

    def join(self, place: Place) -> None:
        self._places[place.name] = place
        self._changed.set()

    def leave(self, place: Place) -> None:
        if self._places.get(place.name) is place:
            del self._places[place.name]
            self._changed.set()

    def refusal_of(self, size: str) -> str:
        """Return why a pod of this size is waiting, or an empty string if none is."""
        return next((place.refusal for place in self._places.values() if place.size == size), "")

    def expect_room(self) -> None:
        """Have the active Jobs tried again soon, because one of the runner's pods has ended."""
        self._nudges_until = self._cluster.now() + _NUDGING_S

    async def run(self) -> None:
        """Suspend and resume Jobs until cancelled."""
        while True:
            if self._places:
                await self._cluster.wait_for(self._changed, _POLL_S)
            else:
                await self._changed.wait()
                self._changed.clear()
            if not await self._update():
                await self._cluster.clock.sleep(cluster.RETRY_S)

    async def close(self) -> None:
        """Suspend every Job in the line, because the broker may leave before a runner returns."""
        self._is_closed = True
        await self._update()

    async def _update(self) -> bool:
        """Bring the Jobs in line with their turns, and return whether every request succeeded."""
        async with self._lock:
            unconfirmed = [place for place in self._places.values() if place.is_unconfirmed]
            outcomes = [await _succeeds(self._confirm(place)) for place in unconfirmed]
            chosen = self._choose()
            active = [place for place in self._places.values() if not place.is_suspended]
            outcomes += [await _succeeds(self._suspend(one)) for one in active if one not in chosen]
            waiting = [place for place in chosen if place.is_suspended]
            outcomes += [await _succeeds(self._resume(place)) for place in waiting]
            outcomes.append(await _succeeds(self._nudge([one for one in active if one in chosen])))
            return all(outcomes)

    def _choose(self) -> list[Place]:
        """Return the oldest Jobs, and the first Job of each other size whose turn it is."""
        if self._is_closed or not self.has_broker():
            return []
        places = sorted(self._places.values(), key=lambda place: place.order)
        oldest = places[:OLDEST_ACTIVE]
        first_of_size: dict[str, Place] = {}
        for place in places:
            first_of_size.setdefault(place.size, place)
        others = [place for place in first_of_size.values() if place not in oldest]
        now = self._cluster.now()

        def priority(place: Place) -> tuple[bool, bool, float]:
            is_active = not place.is_suspended
            is_in_turn = is_active and now < place.turn_began_at + TURN_S
            # A Job whose turn is over yields to every suspended one, even if that had a later turn.
            return not is_in_turn, is_active, place.turn_began_at

        chosen = oldest + sorted(others, key=priority)[:OTHER_SIZES_ACTIVE]
        for place in chosen:
            if not place.is_suspended and not place.turn_began_at:
                place.turn_began_at = now
        return chosen

    async def _confirm(self, place: Place) -> None:
        """Read whether a Job is suspended. One that is mistaken for active is never resumed."""
        job = await self._cluster.find_job(place.name)
        place.is_suspended = job is not None and bool(held_for(job))
        place.is_unconfirmed = False

    async def _suspend(self, place: Place) -> None:
        """Suspend a Job unless it has a pod, which Kubernetes would then delete."""
        job = await self._cluster.find_job(place.name)
        if job is None or await self._has_pod(place.name):
            self.leave(place)
            return
        if job["spec"].get("suspend"):
            # An earlier response was lost, or someone else has suspended the Job.
            place.is_suspended = bool(held_for(job))
            if not place.is_suspended:
                self.leave(place)
            return
        metadata = {
            "resourceVersion": job["metadata"]["resourceVersion"],
            "annotations": {attempt.QUOTA: place.refusal},
        }
        await self._set_suspension(place, metadata, {"suspend": True})
        # Kubernetes creates a pod before it updates the Job, so the version cannot exclude one.
        if await self._has_pod(place.name):
            await self._resume(place)
            self.leave(place)

    async def _resume(self, place: Place) -> None:
        # Leave activeDeadlineSeconds alone. Kubernetes would compare a lower value with the time
        # before the suspension, and end the Job early. `PodAttempt` enforces the deadline instead.
        await self._set_suspension(
            place, {"annotations": {attempt.QUOTA: None}}, {"suspend": False}
        )
        place.turn_began_at = self._cluster.now()

    async def _set_suspension(
        self, place: Place, metadata: Mapping[str, Any], spec: Mapping[str, Any]
    ) -> None:
        place.is_unconfirmed = True
        await self._patch(place.name, {"metadata": metadata, "spec": spec})
        place.is_suspended = spec["suspend"]
        place.is_unconfirmed = False

    async def _nudge(self, places: list[Place]) -> None:
        """End the Job controller's backoff, which can last a minute, by changing the Jobs."""
        now = self._cluster.now()
        if self._nudged_at + cluster.RETRY_S <= now < self._nudges_until:
            self._nudged_at = now
            annotations = {_NUDGE: str(self._cluster.clock.wall_ms())}
            for place in places:
                await self._patch(place.name, {"metadata": {"annotations": annotations}})

    async def _has_pod(self, name: str) -> bool:
        return bool(await self._cluster.pods(f"{attempt.JOB_NAME}={name}"))

    async def _patch(self, name: str, change: Mapping[str, Any]) -> None:
        try:
            await self._cluster.kube.patch("Job", self._cluster.pool.namespace, name, change)
        except KubeError as error:
            if not error.is_not_found:
                raise


async def _succeeds(requests: Awaitable[None]) -> bool:
    try:
        await requests
    except KubeError as error:
        _log.warning("quota_line_failed", error=str(error))
        return False
    return True


def held_for(job: Live) -> str:
    """Return the refusal for which a runner has suspended a Job, or an empty string."""
    if not job["spec"].get("suspend"):
        return ""
    return str(job["metadata"].get("annotations", {}).get(attempt.QUOTA, ""))
