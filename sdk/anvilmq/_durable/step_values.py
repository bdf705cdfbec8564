"""Encodes a step's result, and holds the job if the handler would receive another value.

The step's work is done, so it is saved in any case and never repeats. The problem is saved with it,
as a parameter of its content type, because no later run has the original value to compare with.
"""

from typing import Any, Final, Literal

from anvilmq import _codec, errors
from anvilmq._codec import declared_types
from anvilmq._codec.checked import CheckedEncoder
from anvilmq._durable.run import DurableRun
from anvilmq._transport.routines import Routine
from anvilmq_common.jobs import UNAVAILABLE
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire

MAX_VALUE_BYTES: Final = 256 << 10
_MAX_CONTENT_TYPE_BYTES: Final = 128
_MAX_PROBLEM_BYTES: Final = 1_000
_CHANGED: Final = "; changed="
_JSON_TYPES: Final = (type(None), bool, int, float, str, list, tuple, dict)


def encode(
    run: DurableRun, name: str, value: object, result_type: Any, *, is_nested: bool
) -> tuple[bytes, str]:
    """Return the data and the content type to save."""
    definition = run.attempt.definition
    subject = f"the result of step {name!r}"
    # Each run of a held job would repeat the step that contains a nested one.
    is_strict = definition.strict and not is_nested
    # A job that an earlier release started keeps the rules that it began with.
    rejects_changes = is_strict and run.replay.history.has_hashes
    encoder = _encoder(run.attempt.delivery.name, result_type, rejects_changes)
    try:
        data, content_type = encoder.encode(value, definition.app.codec)
    except errors.PayloadInvalid as error:
        if not (is_strict and run.saves_outcomes):
            message = f"{subject}: {error.message}"
            raise run.permanent(errors.PayloadInvalid(error.path, message)) from error
        run.warn(f"{subject} cannot be saved unchanged: {error}")
        return _encode_changed(value, str(error), definition.app.codec)
    if len(data) > MAX_VALUE_BYTES:
        message = f"{subject} is {len(data)} bytes, but the limit is {MAX_VALUE_BYTES}."
        raise run.permanent(
            errors.PayloadTooLarge(f"{message} Store it elsewhere and return a reference.")
        )
    if result_type is Any and not isinstance(value, _JSON_TYPES):
        decoded = run.decode(subject, data, content_type, Any)
        if not isinstance(decoded, type(value)):
            run.warn(
                f"step {name!r} returned {type(value).__name__}, which the handler receives as "
                f"{type(decoded).__name__}. To keep the type, use a function with a return annotation."
            )
    return data, content_type


@declared_types.cached
def _encoder(job_name: str, result_type: Any, rejects_changes: bool) -> CheckedEncoder:
    role: Literal["step", "result"] = "step" if rejects_changes else "result"
    return CheckedEncoder(role, f"a step of {job_name}", lambda: result_type, strict=False)


def decode(
    run: DurableRun,
    name: str,
    saved: types.Checkpoint | wire.StepResult,
    result_type: Any,
    *,
    is_first: bool,
) -> Routine[Any]:
    """Return a saved result. `is_first` is whether this run has just saved it."""
    subject = f"the result of step {name!r}"
    content_type, is_changed, problem = saved.content_type.partition(_CHANGED)
    # Continuing a held job marks its steps as abandoned, and thereby accepts the saved value.
    if not saved.abandoned:
        if content_type == UNAVAILABLE:
            run.report_difference(
                f"{subject} could not be saved ({saved.value.decode(errors='replace')}). To run "
                "the step again, correct and rename it, and then run `anvilmq job continue ID`."
            )
        elif is_changed:
            run.report_difference(
                f"{subject} would reach the handler changed ({problem}). Correct the step, and "
                "then run `anvilmq job continue ID` to use the saved JSON. To run the step "
                "again, rename it first."
            )
    return run.decode_result(subject, saved.value, content_type, result_type, is_first=is_first)


def _encode_changed(value: object, problem: str, codec: _codec.Codec | None) -> tuple[bytes, str]:
    """Save as much of a value as JSON can represent, or else only the problem."""
    unavailable = problem.encode(errors="replace")[:_MAX_PROBLEM_BYTES], UNAVAILABLE
    try:
        data, content_type = _codec.encode(value)
    except errors.PayloadInvalid:
        return unavailable
    if codec is not None:
        data, content_type = codec.encode(data, content_type)
    content_type += _CHANGED
    room = _MAX_CONTENT_TYPE_BYTES - len(content_type.encode())
    if len(data) > MAX_VALUE_BYTES or room < 0:
        return unavailable
    # The job's log has the remedy, which is in the later sentences.
    summary = problem.partition(". ")[0].encode("unicode_escape").decode()
    return data, content_type + summary[:room]
