"""Finds the kinds and namespaces that the operator can watch."""

from typing import Final

import msgspec

from anvilmq_operator import model
from anvilmq_operator.clients.kube import Kube, broker_lane
from anvilmq_operator.errors import KubeError
from anvilmq_operator.settings import Settings

OPTIONAL_KINDS: Final = frozenset({model.QUEUE, model.WORKER_POOL})
"""The operator runs without these CRDs, because it can be upgraded before they are applied."""


class Gaps(msgspec.Struct, frozen=True):
    """The kinds that have no CRD, and the configured namespaces that the operator cannot access."""

    kinds: frozenset[str] = frozenset()
    namespaces: frozenset[str] = frozenset()

    def narrow(self, settings: Settings) -> Settings | None:
        """Return the settings limited to what the operator can access, or None if it cannot run."""
        namespaces = tuple(
            name for name in settings.watch_namespaces if name not in self.namespaces
        )
        if self.kinds - OPTIONAL_KINDS or (self.namespaces and not namespaces):
            return None
        kinds = tuple(kind for kind in settings.kinds if kind not in self.kinds)
        return msgspec.structs.replace(settings, kinds=kinds, watch_namespaces=namespaces)


async def find_gaps(kube: Kube, settings: Settings) -> Gaps:
    """Check the CRDs and each configured namespace. Raises KubeError."""
    with broker_lane():
        kinds = frozenset(settings.kinds) - await kube.served_kinds()
        denied = frozenset(
            [
                name
                for name in settings.watch_namespaces
                if await _is_denied(kube, model.BROKER, name)
            ]
        )
        accessible = [
            name for name in settings.watch_namespaces or ("default",) if name not in denied
        ]
        has_pools = model.WORKER_POOL in settings.kinds and model.WORKER_POOL not in kinds
        if has_pools and accessible and await _is_denied(kube, model.WORKER_POOL, accessible[0]):
            kinds |= {model.WORKER_POOL}
        return Gaps(kinds, denied)


async def _is_denied(kube: Kube, kind: str, namespace: str) -> bool:
    try:
        await kube.find(kind, namespace, model.BROKER_NAME)
    except KubeError as error:
        # A missing namespace also responds with 403, because its Role is deleted with it.
        if error.is_forbidden:
            return True
        raise
    return False
