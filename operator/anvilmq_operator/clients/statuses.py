"""Writes statuses, leaving out the fields that an older CRD does not declare."""

import re
from collections import defaultdict
from collections.abc import Mapping
from typing import Any, Final

import structlog

from anvilmq_operator import commands, model
from anvilmq_operator.clients.kube import Kube
from anvilmq_operator.clock import Clock
from anvilmq_operator.errors import KubeError

RETRY_MS: Final = 600_000
"""An undeclared field is tried again after this long, in case the CRD has been upgraded."""
NOT_DECLARED: Final = "field not declared in schema"
"""The API server identifies an undeclared field only by this text, which follows its path."""
_UNDECLARED: Final = re.compile(rf"\.status\.(\w+)\S*: {NOT_DECLARED}")


def log_outdated_crd(kind: str, field: str) -> None:
    structlog.get_logger("anvilmq.operator").warning(
        "crd_outdated", kind=kind, field=field, remedy="apply the crds/ directory"
    )


class StatusWriter:
    """Learns which fields are undeclared from the API server's responses, because the operator
    cannot read CRDs.
    """

    def __init__(self, kube: Kube, clock: Clock) -> None:
        self._kube = kube
        self._clock = clock
        self._retry_at_ms: defaultdict[str, dict[str, float]] = defaultdict(dict)

    def undeclared(self, kind: str) -> set[str]:
        """Return the status fields that the installed CRD is known to lack."""
        now = self._clock.monotonic_ms()
        return {name for name, retry_at in self._retry_at_ms[kind].items() if now < retry_at}

    async def write(self, resource: model.Resource, status: Mapping[str, Any]) -> None:
        """Write the declared fields if they have changed. Raises KubeError."""
        kind = resource.key.kind
        status = commands.status_with_namespace(status, resource.key.namespace)
        while True:
            undeclared = self.undeclared(kind)
            declared = {name: value for name, value in status.items() if name not in undeclared}
            if declared == resource.status:
                return
            try:
                written = await self._kube.apply_status(resource, declared)
            except KubeError as error:
                rejected = declared.keys() & _UNDECLARED.findall(error.message)
                if not rejected:
                    raise
                self._remember(kind, rejected)
            else:
                self._remember(kind, declared.keys() - written.get("status", {}).keys())
                return

    def _remember(self, kind: str, fields: set[str]) -> None:
        for name in fields - self.undeclared(kind):
            log_outdated_crd(kind, f"status.{name}")
            self._retry_at_ms[kind][name] = self._clock.monotonic_ms() + RETRY_MS
