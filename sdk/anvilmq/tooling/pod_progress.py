"""Finds the pod that ran a job. A WorkerPool's runner records its name in the job's progress."""

from __future__ import annotations

from typing import Final

import msgspec

POD_KEY: Final = "anvilmq.io/pod"


class _Progress(msgspec.Struct):
    pod: str = msgspec.field(name=POD_KEY)


def pod_name(progress_json: str) -> str:
    """Return the name of the job's latest pod, or an empty string if no pod handler has run it."""
    try:
        return msgspec.json.decode(progress_json, type=_Progress).pod
    except (msgspec.DecodeError, ValueError, RecursionError):
        return ""
