"""Interprets the status of a pod and its containers."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from anvilmq.outcomes import HandlerFailed
from anvilmq_handlers.output import with_detail
from anvilmq_pods import memory
from anvilmq_pods.attempt import RESULT_FILE, RESULT_FROM
from anvilmq_pods.handlers import Handler
from anvilmq_pods.notes import Notes

_MAX_MESSAGE_BYTES: Final = 4 << 10
_MAX_POD_MESSAGE_BYTES: Final = 12 << 10

Live = Mapping[str, Any]


class Failure(msgspec.Struct, frozen=True):
    """Why a Job failed. `detail` is the container's termination message."""

    summary: str
    detail: str = ""
    exit_code: int | None = None
    memory_kills: dict[str, memory.Memory] = {}

    def as_error(self, handler: Handler, notes: Notes, last_line: str) -> HandlerFailed:
        """Return the attempt's error, which quotes the container's termination message.

        If there is no message and the container exited with a nonzero code, quote its last log line
        instead. The error is permanent if the code is in the handler's `permanent_exit_codes`.

        With `memoryGrowth`, also record any out-of-memory kill in `notes` for the next attempt.
        """
        summary = self.summary
        if self.memory_kills and handler.memory_growth:
            notes.record_memory_kills(self.memory_kills)
            summary += f" ({memory.describe_kills(self.memory_kills, handler.memory_growth)})"
        detail = self.detail
        if not detail and self.exit_code:
            detail = last_line
        is_permanent = self.exit_code in handler.permanent_exit_codes
        return HandlerFailed(with_detail(summary, detail), permanent=is_permanent)


def is_finished(pod: Live) -> bool:
    """Return whether all of the pod's containers have terminated and will not restart."""
    return phase(pod) in ("Succeeded", "Failed")


def container_state(pod: Live, name: str) -> Live:
    """Return a container's state, with the key waiting, running or terminated, or else empty."""
    status = pod.get("status") or {}
    statuses = (*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ()))
    state: Live = next((item.get("state") or {} for item in statuses if item["name"] == name), {})
    return state


def init_containers(pod: Live, *, sidecars: bool) -> list[str]:
    """Return the names of either the native sidecars or the ordinary init containers."""
    containers = pod["spec"].get("initContainers", ())
    return [
        item["name"] for item in containers if (item.get("restartPolicy") == "Always") == sidecars
    ]


def main_containers(pod: Live) -> list[str]:
    """Return the names of the containers that are not init containers."""
    return [item["name"] for item in pod["spec"]["containers"]]


def message_limit(pod: Live) -> int:
    """Return the size at which the kubelet silently truncates the termination messages of a pod."""
    count = sum(
        len(pod["spec"].get(kind, ()))
        for kind in ("containers", "initContainers", "ephemeralContainers")
    )
    return min(_MAX_MESSAGE_BYTES, _MAX_POD_MESSAGE_BYTES // count)


def _message_explains(pod: Live, container: str, terminated: Live) -> bool:
    """Return whether a failed container's termination message can explain its failure.

    With `resultFrom: Fields`, the message holds the container's result and explains nothing. The
    exception is a container that never started, whose message comes from the container runtime.
    """
    # Error and OOMKilled mean that the container ran. Other reasons, such as StartError, do not.
    has_started = terminated.get("reason", "Error") in ("Error", "OOMKilled")
    if not has_started:
        return True
    return not _writes_fields(pod, container)


def failure(job_pods: Sequence[Live]) -> Failure:
    """Explain why a Job failed, from its last failed pod with a reason or a non-zero exit code."""
    for pod in reversed(job_pods):
        if phase(pod) != "Failed":
            continue
        subject = f"pod {pod['metadata']['name']}"
        status = pod["status"]
        # The kubelet gives a reason of its own when it stops or rejects a pod, for example for
        # using too much disk.
        if status.get("reason"):
            return Failure(f"{subject} failed: {status['reason']}", status.get("message", ""))
        names = (*init_containers(pod, sidecars=False), *main_containers(pod))
        ends = {name: container_state(pod, name).get("terminated") or {} for name in names}
        killed = [name for name, ended in ends.items() if ended.get("reason") == "OOMKilled"]
        for name, ended in ends.items():
            if ended.get("exitCode"):
                summary = f"container {name} of {subject} {describe_exit(ended)}"
                detail = ended.get("message", "") if _message_explains(pod, name, ended) else ""
                return Failure(
                    summary, detail, ended["exitCode"], memory.of_containers(pod, killed)
                )
    return Failure("the pod failed without an exit code")


def _writes_fields(pod: Live, name: str) -> bool:
    """Return whether a container writes its result's fields to its termination message."""
    variables = (
        item
        for one in pod["spec"]["containers"]
        if one["name"] == name
        for item in one.get("env", ())
    )
    is_fields = pod["metadata"].get("labels", {}).get(RESULT_FROM) == "Fields"
    return is_fields and any(variable["name"] == RESULT_FILE for variable in variables)


def phase(pod: Live) -> str:
    """Return the pod's phase."""
    return str((pod.get("status") or {}).get("phase", "Pending"))


def describe_exit(terminated: Live) -> str:
    """Complete the sentence "The container ..." from its terminated state."""
    reason = terminated.get("reason", "Error")
    code = terminated["exitCode"]
    if reason == "OOMKilled":
        return "was OOMKilled; raise its memory limit"
    return (
        f"exited with code {code}"
        if reason == "Error"
        else f"failed with {reason} (exit code {code})"
    )
