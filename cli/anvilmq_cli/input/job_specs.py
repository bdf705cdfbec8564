"""Builds job specs from command-line options and from lines of JSON."""

from __future__ import annotations

import base64
import binascii
import enum
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Annotated, Any, TypedDict

import msgspec

from anvilmq_cli import pb
from anvilmq_cli.exits import UsageError
from anvilmq_cli.input import times, values
from anvilmq_cli.input.options import option

if TYPE_CHECKING:
    from anvilmq.options import Backoff


class IdempotencyMode(enum.StrEnum):
    """How long a job holds its idempotency key."""

    RETAIN = "retain"
    RELEASE_ON_FINISH = "release-on-finish"


class _SpecFlags(TypedDict):
    priority: Annotated[
        int | None,
        option(
            "--priority N", "Priority from 0 (the default) to 2097151. Lower numbers run first."
        ),
    ]
    delay: Annotated[
        str | None, option("--delay DURATION", "Time to wait before the job can start, such as 5m.")
    ]
    run_at: Annotated[
        str | None,
        option(
            "--run-at TIME",
            "Earliest start time, such as 2030-01-31T09:30:00Z. Cannot be combined with --delay.",
        ),
    ]
    lifo: Annotated[bool, option("--lifo", "Run before other waiting jobs of the same priority.")]
    idempotency_key: Annotated[
        str | None,
        option(
            "--idempotency-key KEY",
            "Return the existing job if one was already added with this queue, name and key.",
        ),
    ]
    idempotency_mode: Annotated[
        IdempotencyMode | None,
        option(
            "--idempotency-mode retain|release-on-finish",
            "Whether to keep the key for --receipt-ttl after the job finishes (the default) or release it immediately.",
        ),
    ]
    match_key_only: Annotated[
        bool,
        option(
            "--match-key-only",
            "Return the job that has --idempotency-key even if its payload or options differ.",
        ),
    ]
    custom_id: Annotated[
        str | None,
        option(
            "--custom-id ID",
            "Your own ID for the job. If the queue has a job with this ID, return that job.",
        ),
    ]
    dedup_id: Annotated[
        str | None,
        option(
            "--dedup-id ID",
            "Deduplication ID. Jobs in the queue that share it are treated as duplicates, according to --dedup-mode.",
        ),
    ]
    dedup_mode: Annotated[
        str | None,
        option(
            "--dedup-mode MODE",
            "How to handle duplicates. `simple` (the default) drops them until the existing job finishes. "
            "`throttle` drops them for --dedup-ttl. `debounce` replaces the delayed job and restarts its delay. "
            "`keep-last-if-active` keeps only the newest one, which waits for any running job with the same "
            "deduplication ID.",
        ),
    ]
    dedup_ttl: Annotated[
        str | None,
        option("--dedup-ttl DURATION", "Length of the throttle or debounce window, up to 30d."),
    ]
    group_id: Annotated[
        str | None,
        option(
            "--group-id ID",
            "Group to add the job to. Jobs in a group start in order and, by default, run one at a time.",
        ),
    ]
    order_key: Annotated[
        str | None,
        option(
            "--order-key TIME",
            "Sort key within the job's group, as a timestamp or Unix milliseconds. Earlier values run first. "
            "Defaults to the arrival time.",
        ),
    ]
    label: Annotated[
        list[str] | None, option("--label KEY=VALUE", "Label for filtering jobs. Can be repeated.")
    ]
    header: Annotated[
        list[str] | None,
        option(
            "--header KEY=VALUE",
            "Header to pass to the handler. The key must be lowercase. Can be repeated.",
        ),
    ]
    expires_after: Annotated[
        str | None,
        option(
            "--expires-after DURATION", "Cancel the job if it has not started within this time."
        ),
    ]
    expires_at: Annotated[
        str | None,
        option(
            "--expires-at TIME",
            "Cancel the job if it has not started by this time. Cannot be combined with --expires-after.",
        ),
    ]


class PolicyFlags(TypedDict):
    """The job options that a queue can also set as defaults."""

    max_attempts: Annotated[
        int | None,
        option("--max-attempts N", "Maximum number of attempts, including the first (1 to 1000)."),
    ]
    backoff: Annotated[
        str | None,
        option(
            "--backoff KIND:DELAY",
            "Delay between attempts, such as fixed:5s or exponential:1s,max=5m. Append ,jitter=0.25 to randomize it.",
        ),
    ]
    lease: Annotated[
        str | None,
        option(
            "--lease DURATION",
            "How long a worker can go without a heartbeat before it loses the job (1s to 1h).",
        ),
    ]
    attempt_timeout: Annotated[
        str | None,
        option("--attempt-timeout DURATION", "Time limit for each attempt. Use 0 for no limit."),
    ]
    max_stalled: Annotated[
        int | None,
        option(
            "--max-stalled N",
            "Maximum number of times to requeue the job when its lease expires, such as after a worker crash (0 "
            "to 100). The job fails if its lease expires again.",
        ),
    ]
    max_starts: Annotated[
        int | None,
        option(
            "--max-starts N",
            "Maximum number of times the job can be delivered to a worker (up to 10000). Unlike --max-attempts, "
            "this also counts deliveries in which the lease expires or the worker returns the job to the queue.",
        ),
    ]
    retain_completed: Annotated[
        str | None,
        option(
            "--retain-completed DURATION",
            "How long to keep the job after it completes. Use 0 to delete it immediately, or forever.",
        ),
    ]
    retain_failed: Annotated[
        str | None,
        option(
            "--retain-failed DURATION", "How long to keep the job after it fails or is cancelled."
        ),
    ]
    receipt_ttl: Annotated[
        str | None,
        option(
            "--receipt-ttl DURATION", "How long to keep the idempotency key after the job finishes."
        ),
    ]


class JobFlags(_SpecFlags, PolicyFlags):
    """Job options, named after the JobSpec fields without their unit suffixes."""


def from_flags(spec: pb.types.JobSpec, flags: Mapping[str, object], now_ms: int = 0) -> None:
    """Apply the options that are set to a spec. Raises UsageError if one is invalid.

    Only the options that take a time need `now_ms`.
    """
    from anvilmq import options

    for name, value in flags.items():
        # Compare by identity, because 0 is a valid value and 0 == False.
        if value is None or value is False or value == []:
            continue
        flag = _flag(name)
        if name.startswith("dedup_"):
            _set_deduplication(spec, flag, str(value))
            continue
        keyword, converted = _to_sdk_option(name, flag, value, now_ms)
        try:
            options.apply(spec, {keyword: converted})
        except (TypeError, ValueError) as error:
            raise UsageError(flag, str(error).removeprefix(f"{keyword}: ")) from error


def _set_deduplication(spec: pb.types.JobSpec, flag: str, text: str) -> None:
    match flag:
        case "--dedup-id":
            spec.deduplication.id = values.key(flag, text)
        case "--dedup-mode":
            spec.deduplication.MergeFrom(
                pb.types.Deduplication(
                    mode=values.enum_name(flag, pb.types.DeduplicationMode, text)
                )
            )
        case _:
            spec.deduplication.ttl_ms = times.duration_ms(flag, text)


@contextmanager
def naming_flags() -> Iterator[None]:
    """Report a job field that the broker rejects under the name of its option."""
    from anvilmq.errors import InvalidArgument

    try:
        yield
    except InvalidArgument as error:
        for field, problem in error.fields.items():
            if flag := flag_for_field(field):
                # The description starts with the field's path, which can be relative to the job.
                path, _, detail = problem.partition(": ")
                raise UsageError(
                    flag, f"{detail if field.endswith(path) else problem} ({error.reason})"
                ) from error
        raise


def flag_for_field(field: str) -> str:
    """Return the option that sets a field such as job.policy.lease_ms, or "" if there is none."""
    for part in field.replace("deduplication.", "dedup_").split("."):
        for name in JobFlags.__annotations__:
            if part in {name, f"{name}_ms", f"{name}s"}:
                return _flag(name)
    return ""


def _flag(name: str) -> str:
    return f"--{name.replace('_', '-')}"


def _to_sdk_option(name: str, flag: str, value: Any, now_ms: int) -> tuple[str, Any]:
    """Return the SDK keyword and value for an option."""
    match name:
        case "label" | "header":
            return f"{name}s", values.pairs(flag, value)
        case "run_at" | "expires_at":
            at_ms = times.timestamp_ms(flag, value, now_ms, looks_ahead=True)
            return name, datetime.fromtimestamp(at_ms / 1_000, UTC)
        case "idempotency_mode":
            return name, value.value.replace("-", "_")
        case "idempotency_key" | "custom_id":
            return name, values.key(flag, value)
        case "group_id":
            return name, values.group_id(value)
        case "order_key":
            if re.fullmatch(r"-?[0-9]{1,19}", value):
                return name, int(value)
            return name, times.timestamp_ms(flag, value, now_ms)
        case "backoff":
            return name, _backoff(flag, value)
        case _:
            return name, value


def _backoff(flag: str, text: str) -> Backoff:
    from anvilmq import options

    kind, _, rest = text.partition(":")
    delay, *more = rest.split(",")
    settings = values.pairs(flag, more)
    max_delay, jitter = settings.pop("max", None), settings.pop("jitter", None)
    if (
        kind not in {"fixed", "exponential"}
        or not delay
        or settings
        or (kind == "fixed" and max_delay)
    ):
        raise UsageError(
            flag,
            f"expected a value such as fixed:5s or exponential:1s,max=5m,jitter=0.25, got {text!r}",
        )
    try:
        jitter_fraction = float(jitter) if jitter is not None else None
        if kind == "fixed":
            return options.fixed(delay, jitter=jitter_fraction)
        return options.exponential(delay, max=max_delay, jitter=jitter_fraction)
    except ValueError as error:
        raise UsageError(flag, str(error)) from error


class LineError(Exception):
    """An input line is not a valid job. `field` is empty if the error applies to the whole line."""

    def __init__(self, message: str, field: str = "") -> None:
        super().__init__(message)
        self.field = field


def from_line(line: bytes, queue: str, name: str | None) -> pb.types.JobSpec:
    """Parse a line of JSON into a job spec. Raises LineError if it is invalid.

    If `name` is set, the line is the payload. Otherwise it is a JobSpec in protobuf JSON, except
    that `data` holds any JSON value and `dataBase64` holds a binary payload.
    """
    from anvilmq_manifests import parsing

    if wrong_encoding := parsing.encoding_problem(line):
        raise LineError(wrong_encoding)
    if name is not None:
        _decode(line, msgspec.Raw)  # Only checks that the line is valid JSON.
        return _spec(queue, {"name": name}, line)
    try:
        # Decoding to Raw preserves the payload's key order and number precision.
        fields = _decode(line, dict[str, msgspec.Raw])
    except msgspec.ValidationError as error:
        raise LineError("is not a JSON object; use --name if each line is a payload") from error
    data = fields.pop("data", None)
    if data is not None and "dataBase64" in fields:
        raise LineError("cannot be combined with data", "dataBase64")
    rest = {key: msgspec.json.decode(raw) for key, raw in fields.items()}
    # `_from_base64` removes dataBase64 from `rest`, and returns an empty payload if it is absent.
    payload = _from_base64(rest) if data is None else bytes(data)
    return _spec(queue, rest, payload)


def _decode[T](line: bytes, type_: type[T]) -> T:
    try:
        return msgspec.json.decode(line, type=type_)
    except msgspec.ValidationError:
        raise
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise LineError(f"is not valid JSON: {error}") from error


def _from_base64(fields: dict[str, Any]) -> bytes:
    try:
        return base64.b64decode(fields.pop("dataBase64", ""), validate=True)
    except (binascii.Error, TypeError, ValueError) as error:
        raise LineError(f"is not valid base64: {error}", "dataBase64") from error


def _spec(queue: str, fields: dict[str, Any], data: bytes) -> pb.types.JobSpec:
    from google.protobuf import json_format

    if fields.setdefault("queue", queue) != queue:
        raise LineError(f"must be {queue!r} or omitted, got {fields['queue']!r}", "queue")
    if not isinstance(fields.get("name"), str):
        raise LineError("is required and must be a string", "name")
    spec = pb.types.JobSpec()
    try:
        json_format.ParseDict(fields, spec)
    except (json_format.ParseError, RecursionError) as error:
        raise LineError(str(error).partition("\n")[0]) from error
    spec.data = data
    return spec
