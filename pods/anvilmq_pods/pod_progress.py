"""Finds the pod that ran a job. A WorkerPool's runner records it in the job's progress."""

from typing import Final

import msgspec

from anvilmq_common.workspaces import parse_use

POD_KEY: Final = "anvilmq.io/pod"


class _Progress(msgspec.Struct):
    pod: str = msgspec.field(name=POD_KEY)


def pod_name(progress_json: str) -> str:
    """Return the name of the job's latest pod, or an empty string if no pod handler has run it."""
    try:
        return msgspec.json.decode(progress_json, type=_Progress).pod
    except msgspec.DecodeError, ValueError, RecursionError:
        return ""


def handler_progress(progress_json: str) -> str:
    """Return the progress that a handler reported, or an empty string for a runner's records."""
    if parse_use(progress_json) is not None:
        return ""
    try:
        # A runner writes the key even before it knows the pod's name.
        msgspec.json.decode(progress_json, type=_Progress)
    except msgspec.DecodeError, ValueError, RecursionError:
        return progress_json
    return ""
