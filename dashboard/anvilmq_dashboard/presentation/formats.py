"""Formats values for templates. Every string that these functions return is plain text."""

import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cache, partial
from itertools import accumulate
from operator import attrgetter
from typing import Any, Final
from urllib.parse import urlencode

import msgspec

from anvilmq.management import run_times
from anvilmq.queue_settings import max_completed
from anvilmq.rpc import proto_values
from anvilmq_common import time_text
from anvilmq_operations.descriptions import flow_steps, schedule_text
from anvilmq_pods.pod_progress import handler_progress, pod_name
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.flow_service_pb2 import RunTime

STATES: Final = proto_values.enum_values(types.JobState)
_PREVIEW_LENGTH: Final = 32_768
_BINARY_PREVIEW_BYTES: Final = 512
_MAX_INDENTED_DEPTH: Final = 20
_END_OF_YEAR_9999_MS: Final = 253_402_300_799_999
_OUTCOME_LENGTH: Final = 160
_FAILED_CHILDREN: Final = re.compile(r"^(child .*?\) failed: )+")
_PARTIAL_WORD: Final = re.compile(r"\s\S{0,30}$|\S$")
_COLOUR_CODE: Final = re.compile(r"\x1b\[[0-9;]*m")
_LABELS: Final = {
    "awaiting_signal": "Awaiting approval",
    "cleanup_failed": "Clean-up failed",
    "internal_error": "Internal error",
    "non_retryable": "Not retryable",
    "max_starts": "Started too many times",
    "waiting_children": "Waiting for children",
}


def url(path: str, /, **parameters: object) -> str:
    """Build a URL, omitting empty parameters."""
    query = urlencode({name: value for name, value in parameters.items() if value})
    return f"{path}?{query}" if query else path


def plural(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def duration(ms: int) -> str:
    if 1_000 < ms < 10_000:
        return f"{ms / 1_000:.2g}s"
    return re.sub(r"(?<=[a-z])(?=\d)", " ", time_text.short(ms))


def timestamp(at_ms: int) -> str:
    return time_text.iso(at_ms) if 0 <= at_ms <= _END_OF_YEAR_9999_MS else str(at_ms)


def relative(at_ms: int, now_ms: int) -> str:
    if not (seconds := abs(at_ms - now_ms) // 1_000):
        return "now"
    distance = duration(seconds * 1_000)
    return f"in {distance}" if at_ms > now_ms else f"{distance} ago"


def label(name: str) -> str:
    return _LABELS.get(name) or name.replace("_", " ").capitalize()


def strip_colours(text: str) -> str:
    """Remove terminal colour codes, which are common in logs and error messages."""
    return _COLOUR_CODE.sub("", text)


def outcome(job: types.Job) -> str:
    """Summarize why a job failed or was cancelled. For failed children, give the original error."""
    message = strip_colours(job.finish_message) or label(enum_field(job, "finish_reason"))
    if job.finish_reason == types.FINISH_REASON_CHILD_FAILED:
        message = _FAILED_CHILDREN.sub("A child job failed: ", message)
    return shorten(message)


def shorten(text: str) -> str:
    text = strip_colours(text)
    if len(text) <= _OUTCOME_LENGTH:
        return text
    return f"{_PARTIAL_WORD.sub('', text[: _OUTCOME_LENGTH + 1])}…"


def step_status(step: flow_steps.FlowStep) -> str:
    is_rejected = step.node.HasField("decision") and not step.node.decision.approved
    return "rejected" if is_rejected else step.status


def payload_start(data: bytes) -> str:
    """Return the start of a payload as one line, or an empty string if it is binary or null."""
    text = " ".join(data.decode(errors="ignore").split())
    return text if text.isprintable() and text != "null" else ""


def enum_field(message: Any, field: str) -> str:
    """Return the short name of an enum field's value, or an empty string if it is unspecified."""
    values = message.DESCRIPTOR.fields_by_name[field].enum_type.values_by_number
    prefix = values[0].name.removesuffix("UNSPECIFIED")
    number = getattr(message, field)
    return (
        str(values[number].name).removeprefix(prefix).lower() if number and number in values else ""
    )


def sum_counts(counts: Iterable[types.JobCounts]) -> dict[str, int]:
    rows = list(counts)
    return {state: sum(map(attrgetter(state), rows)) for state in STATES}


def preview(data: bytes) -> tuple[str, bool]:
    """Format the start of a payload as indented JSON, text or hexadecimal. Also return whether it
    was truncated.
    """
    try:
        text = data.decode()
    except UnicodeDecodeError:
        text = None
    if text is None or "\0" in text:
        return data[:_BINARY_PREVIEW_BYTES].hex(" "), len(data) > _BINARY_PREVIEW_BYTES
    if len(text) > _PREVIEW_LENGTH:
        return text[:_PREVIEW_LENGTH], True
    # Indentation multiplies the size of deeply nested JSON.
    depths = accumulate(1 if bracket in "[{" else -1 for bracket in re.findall(r"[\[\]{}]", text))
    if max(map(abs, depths), default=0) <= _MAX_INDENTED_DEPTH:
        with suppress(msgspec.DecodeError, RecursionError):
            # Unlike decoding and encoding, this preserves large numbers and duplicate keys.
            text = msgspec.json.format(text, indent=2)
    return text[: 4 * _PREVIEW_LENGTH], len(text) > 4 * _PREVIEW_LENGTH


def percent(progress_json: str) -> float | None:
    """Interpret a progress value as a percentage, if it is a number from 0 to 100. A float up to 1
    is a fraction.
    """
    with suppress(ValueError):
        if 0 <= (value := float(progress_json)) <= 100:
            return value * 100 if value <= 1 and "." in progress_json else value
    return None


state_name: Final = cache(partial(proto_values.enum_name, types.JobState))

FILTERS: Final[dict[str, Callable[..., Any]]] = {
    "max_completed": max_completed,
    "concurrency": flow_steps.describe_concurrency,
    "decision": flow_steps.describe_decision,
    "duration": duration,
    "enum": enum_field,
    "error_text": proto_values.error_text,
    "exact_duration": time_text.exact,
    "cron_expressions": schedule_text.expressions,
    "cron_with_rules": schedule_text.with_rules,
    "iso": timestamp,
    "item_name": flow_steps.item_name,
    "label": label,
    "number": "{:,}".format,
    "outcome": outcome,
    "payload_start": payload_start,
    "percent": percent,
    "pod_name": pod_name,
    "handler_progress": handler_progress,
    "sentence": lambda text: text[:1].upper() + text[1:],
    "shorten": shorten,
    "plural": plural,
    "preview": preview,
    "relative": relative,
    "state": state_name,
    "step_status": step_status,
    "strip_colours": strip_colours,
    "sum_counts": sum_counts,
    "tick": lambda job: run_times.describe(RunTime(at_ms=job.tick_at_ms)),
}
