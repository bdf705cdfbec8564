"""Describes a handler's exceptions to the broker."""

import traceback
from collections.abc import Callable
from typing import Final

from anvilmq import errors, outcomes
from anvilmq._codec.option_values import storable_text
from anvilmq_proto.v1 import types_pb2 as types

MAX_TYPE_BYTES: Final = 255
MAX_MESSAGE_BYTES: Final = 4 << 10
MAX_STACK_BYTES: Final = 32 << 10
_CALLERS: Final = (
    "anvilmq._worker.execution",
    "anvilmq._durable.steps",
    "anvilmq._transport.routines",
)


def describe(error: BaseException) -> types.JobError:
    """Convert an exception to a `JobError`, truncated to the broker's limits. This never raises."""
    name = _try_format(_type_name, error) or "Exception"
    message = _try_format(_message, error)
    stack = _try_format(_full_stack, error) or _try_format(_frames_only, error) or ""
    if isinstance(error, outcomes.HandlerFailed):
        stack = ""
    return types.JobError(
        type=storable_text(name, MAX_TYPE_BYTES),
        message="<exception str() failed>"
        if message is None
        else storable_text(message, MAX_MESSAGE_BYTES),
        stack=stack.encode()[-MAX_STACK_BYTES:].decode(errors="ignore"),
    )


def _try_format(formatter: Callable[[BaseException], str], error: BaseException) -> str | None:
    try:
        return formatter(error)
    except BaseException:  # noqa: BLE001 - formatting runs the exception's own methods, which can raise anything
        return None


def _type_name(error: BaseException) -> str:
    kind = type(error)
    is_well_known = kind.__module__ in ("builtins", "anvilmq.outcomes")
    return kind.__qualname__ if is_well_known else f"{kind.__module__}.{kind.__qualname__}"


def _message(error: BaseException) -> str:
    if isinstance(error, BaseExceptionGroup):
        # A task group's own message does not say what went wrong.
        first = error.exceptions[0]
        return f"{error}: {_type_name(first)}: {_message(first)}"
    if isinstance(error, outcomes.Outcome) and (cause := error.__cause__) is not None:
        return ": ".join(filter(None, (str(error), _type_name(cause), _message(cause))))
    return str(error)


def _full_stack(error: BaseException) -> str:
    # Omit the SDK's frames that called the handler or step. If a child process crashed, omit this
    # process's whole stack.
    stack = (
        None
        if isinstance(error, errors.HandlerCrashed)
        else error.__traceback__ and error.__traceback__.tb_next
    )
    while (
        stack is not None and stack.tb_frame.f_globals.get("__name__") in _CALLERS and stack.tb_next
    ):
        stack = stack.tb_next
    parts = traceback.format_exception(type(error), error, stack)
    # Truncate each part, so that a long message cannot displace the frames.
    return "".join(storable_text(part, MAX_MESSAGE_BYTES) for part in parts)


def _frames_only(error: BaseException) -> str:
    return storable_text("".join(traceback.format_tb(error.__traceback__)), MAX_STACK_BYTES)
