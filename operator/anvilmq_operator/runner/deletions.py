"""Remembers when the deletion of each pod began, which the API server does not keep.

A deletion begins one grace period before the pod's `deletionTimestamp`. Once the containers have
exited, the kubelet deletes the pod again without a grace period, and the API server moves that
time to the present. The pod then looks as if it had finished before it was deleted.
"""

from collections import OrderedDict
from typing import Final

from anvilmq_operator.plan.pods import Live, deletion_start_ms

_MAX_PODS: Final = 4_096
"""The kubelet reports an exit just before its own deletion, so only recent pods are needed."""


class Deletions:
    """The start of the deletion of each pod that the runner has recently seen terminating."""

    def __init__(self) -> None:
        self._began_ms: OrderedDict[str, int] = OrderedDict()

    def correct(self, pod: Live) -> None:
        """Note when a pod's deletion began, and extend its grace period back to the earliest such
        time. The pod is changed in place.
        """
        reported_ms = deletion_start_ms(pod)
        if reported_ms is None:
            return
        metadata = pod["metadata"]
        began_ms = min(reported_ms, self._began_ms.pop(metadata["uid"], reported_ms))
        self._began_ms[metadata["uid"]] = began_ms
        if len(self._began_ms) > _MAX_PODS:
            self._began_ms.popitem(last=False)
        grace_s = metadata.get("deletionGracePeriodSeconds", 0)
        metadata["deletionGracePeriodSeconds"] = grace_s + (reported_ms - began_ms) // 1_000
