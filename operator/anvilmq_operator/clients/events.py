"""Events about objects: hints for people, posted once for each change of state, and never so many that they are a load.

What an event says stands in a status and in the log too, so one that cannot be posted, or is one too many, is dropped.
"""

from __future__ import annotations

from typing import Final

import structlog

from anvilmq_operator import conditions, model
from anvilmq_operator.clients.kube import Kube
from anvilmq_operator.clock import Clock
from anvilmq_operator.errors import KubeError
from anvilmq_operator.render.names import MANAGER

BURST: Final = 100
PER_S: Final = 5.0
"""So many events at once, and so many a second in the long run. Five thousand definitions that are applied together
would otherwise wait for as many events."""


class Events:
    """Posts events in the name of one operator. pod: where it runs."""

    def __init__(self, kube: Kube, clock: Clock, pod: str) -> None:
        self._kube = kube
        self._clock = clock
        self._pod = pod
        self._log = structlog.get_logger("anvilmq.operator")
        self._left = float(BURST)
        self._filled_ms = clock.monotonic_ms()

    async def post(self, resource: model.Resource, reason: str, message: str, *, warning: bool = False) -> None:
        """Post one about an object."""
        if not self._take():
            return
        key, now = resource.key, conditions.rfc3339(self._clock.wall_ms())
        manifest = {
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {"generateName": f"{MANAGER}-", "namespace": key.namespace},
            "involvedObject": {
                "apiVersion": model.API_VERSION,
                "kind": key.kind,
                "namespace": key.namespace,
                "name": key.name,
                "uid": resource.uid,
            },
            "reason": reason,
            "message": message[: conditions.MAX_MESSAGE],
            "type": "Warning" if warning else "Normal",
            "source": {"component": MANAGER},
            "reportingComponent": MANAGER,
            "reportingInstance": self._pod,
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
        }
        try:
            await self._kube.create("Event", manifest)
        except KubeError as error:
            if error.is_ending:
                return
            self._log.info("event_not_posted", kind=key.kind, namespace=key.namespace, name=key.name, code=error.code)

    def _take(self) -> bool:
        now = self._clock.monotonic_ms()
        self._left = min(float(BURST), self._left + (now - self._filled_ms) / 1_000 * PER_S)
        self._filled_ms = now
        if self._left < 1:
            return False
        self._left -= 1
        return True
