"""Rate-limited posting of Kubernetes Events.

Events repeat information from the status and the log, so they are dropped if they fail or exceed
the rate limit.
"""

from typing import Final

import structlog

from anvilmq_operator import commands, conditions, model
from anvilmq_operator.clients.kube import Kube
from anvilmq_operator.clock import Clock
from anvilmq_operator.errors import KubeError
from anvilmq_operator.render.names import MANAGER

BURST: Final = 100
PER_S: Final = 5.0
"""Token bucket limits, so that applying thousands of resources does not wait for as many Events."""


class Events:
    """Posts Events with `pod` as the reporting instance."""

    def __init__(self, kube: Kube, clock: Clock, pod: str) -> None:
        self._kube = kube
        self._clock = clock
        self._pod = pod
        self._log = structlog.get_logger("anvilmq.operator")
        self._tokens = float(BURST)
        self._filled_ms = clock.monotonic_ms()

    async def post(
        self, resource: model.Resource, reason: str, message: str, *, warning: bool = False
    ) -> None:
        """Post an Event about the resource, unless the rate limit is exceeded."""
        if not self._take_token():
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
            "message": commands.with_namespace(message[: conditions.MAX_MESSAGE], key.namespace),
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
            if error.is_namespace_terminating:
                return
            self._log.info(
                "event_not_posted",
                kind=key.kind,
                namespace=key.namespace,
                name=key.name,
                code=error.code,
            )

    def _take_token(self) -> bool:
        now = self._clock.monotonic_ms()
        self._tokens = min(float(BURST), self._tokens + (now - self._filled_ms) / 1_000 * PER_S)
        self._filled_ms = now
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True
