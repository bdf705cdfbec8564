"""Converts the termination message or the last line of a pod to a result."""

import re
from typing import Final

import msgspec

from anvilmq.context import Job
from anvilmq_common.jobs import MAX_RESULT_BYTES
from anvilmq_handlers import output
from anvilmq_handlers.output import STORE_ELSEWHERE
from anvilmq_pods import pod_status
from anvilmq_pods.notes import Notes
from anvilmq_pods.pod_status import Live

FROM_LOG: Final = ("LastLine", "LastLineText")
"""The values of resultFrom that read the log instead of the termination message."""
TAIL_LINES: Final = 100
"""The number of lines at the end of a log that are checked for a long line."""
_CHUNK_BYTES: Final = 16 << 10
"""The size of the pieces in which a container runtime stores a long line.

Another stream's lines can land between the pieces.
"""
_CRI_O_CHUNK_BYTES: Final = 8 << 10
_FIELD: Final = re.compile(r"(?a)([\w-]+)(:?=)([^\r]*)\r?")


class Unusable(Exception):
    """The result is lost or damaged. The message has the cause and a remedy."""


def warn_of_killed_processes(pod: Live, notes: Notes) -> None:
    """Warn of each container in which a process ran out of memory. The pod must have succeeded."""
    for container in pod_status.main_containers(pod):
        ended = pod_status.container_state(pod, container).get("terminated", {})
        if ended.get("reason") == "OOMKilled":
            notes.warn(
                f"container {container} of pod {pod['metadata']['name']} exited with code 0, "
                "but one of its processes was OOMKilled; check its output, and raise its memory limit"
            )


def from_message(job: Job, pod: Live, container: str, source: str | None) -> object:
    """Return the result in a container's termination message. Raises Unusable.

    `source` is the handler's `resultFrom`. With "Fields", the message has NAME=TEXT or NAME:=JSON
    lines, which become an object. Otherwise the whole message is the result, as JSON if it is valid
    JSON, or else as text.
    """
    message = _termination_message(pod, container)
    if source == "Fields":
        return _fields(pod["metadata"]["name"], message.decode())
    buffer = output.ResultBuffer()
    buffer.feed(message)
    return buffer.result(job)


def from_last_line(
    notes: Notes, pod: Live, line: bytes, longest_earlier: int, source: str | None
) -> object:
    """Return the result in the last line of a log. Raises Unusable.

    `longest_earlier` is the length of the longest line before it, and `source` is the handler's
    `resultFrom`.
    """
    name = pod["metadata"]["name"]
    # The container runtime logs a long line in chunks, and output on standard error can land
    # between them. If an earlier line fills a chunk, what looks like the last line may therefore be
    # only the end of a longer one.
    may_be_split = longest_earlier >= _chunk_bytes(pod)
    result = _parse(name, line, may_be_split, as_text=source == "LastLineText")
    if not line:
        notes.warn(
            f"the last line of pod {name} is empty, so the result is an empty string; use resultFrom: Fields"
        )
    return result


def empty_log(pod: str) -> Unusable:
    """Return the error for a log that has no last line."""
    return Unusable(f"pod {pod} printed nothing, or its log was rotated; print the result last")


def _termination_message(pod: Live, container: str) -> bytes:
    """Return a container's termination message. Raises Unusable if it may have been truncated."""
    message: bytes = (
        pod_status.container_state(pod, container).get("terminated", {}).get("message", "").encode()
    )
    limit = pod_status.message_limit(pod)
    if len(message) >= limit:
        raise Unusable(
            f"the termination message of pod {pod['metadata']['name']} reached the limit of {limit:,} bytes, at which "
            "Kubernetes truncates it; print the result instead, and set resultFrom: LastLine"
        )
    return message


def _fields(pod: str, text: str) -> msgspec.Raw:
    """Convert lines of NAME=TEXT and NAME:=JSON to an object."""
    fields: dict[str, str | msgspec.Raw] = {}
    for number, line in enumerate(text.removeprefix("\ufeff").split("\n"), 1):
        subject = f"line {number} of the result file of pod {pod}, {quote(line.encode())},"
        # Kubernetes has already replaced any invalid bytes with this character.
        if "\ufffd" in line:
            raise Unusable(
                f"{subject} is not UTF-8; convert the value, for example with iconv or base64"
            )
        if match := _FIELD.fullmatch(line):
            name, operator, value = match.groups()
            try:
                fields[name] = (
                    value if operator == "=" else msgspec.json.decode(value, type=msgspec.Raw)
                )
            except msgspec.DecodeError, RecursionError:
                raise Unusable(
                    f"{subject} has no valid JSON after :=; write {name}=TEXT for a string"
                ) from None
        elif line.strip():
            raise Unusable(f"{subject} is not a field; write NAME=TEXT or NAME:=JSON on one line")
    return msgspec.Raw(msgspec.json.encode(fields))


def _chunk_bytes(pod: Live) -> int:
    statuses = pod["status"].get("containerStatuses", ())
    is_cri_o = any(status.get("containerID", "").startswith("cri-o://") for status in statuses)
    return _CRI_O_CHUNK_BYTES if is_cri_o else _CHUNK_BYTES


def _parse(pod: str, line: bytes, may_be_split: bool, *, as_text: bool) -> msgspec.Raw:
    """Return the last line of a pod's log as JSON. Raises Unusable.

    With `as_text`, the line becomes a JSON string. Otherwise it must be valid JSON already.
    `may_be_split` means that the line could be only the end of a longer one, which the container
    runtime logged in pieces.
    """
    subject = f"the last line of pod {pod}, {quote(line)},"
    too_long = f"{subject} exceeds {MAX_RESULT_BYTES:,} bytes as JSON; {STORE_ELSEWHERE}"
    if len(line) > MAX_RESULT_BYTES:
        raise Unusable(too_long)
    if as_text and may_be_split:
        # JSON without its beginning would fail to parse below, but incomplete text would go
        # unnoticed.
        raise Unusable(
            f"{subject} may be the end of a long line that standard error interrupted; use LastLine"
        )
    try:
        data = msgspec.json.encode(line.decode()) if as_text else line
        # Decoding to Raw checks the syntax without building the value.
        result = msgspec.json.decode(data.decode(), type=msgspec.Raw).copy()
    except msgspec.DecodeError, ValueError, RecursionError:
        remedy = "print the result last, and start the script with `exec 2>&1` to keep standard error in order"
        raise Unusable(f"{subject} is not {'UTF-8' if as_text else 'JSON'}; {remedy}") from None
    if len(result) > MAX_RESULT_BYTES:  # Quotes and escapes make text longer.
        raise Unusable(too_long)
    return result


def quote(line: bytes) -> str:
    """Quote the first 100 bytes of a line for an error message."""
    text = line[:100].decode(errors="replace")
    if len(line) > 100:
        text += "…"
    return repr(text)
