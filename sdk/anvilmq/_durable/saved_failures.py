"""Saves the exception that a step ended with, and rebuilds it for later runs of the handler.

Nothing is unpickled or imported. An exception is rebuilt only from a class that the worker has
already loaded.
"""

import contextlib
import enum
import functools
import inspect
import sys
from collections.abc import Callable
from typing import Any, Final, NamedTuple

import msgspec

from anvilmq import errors
from anvilmq._durable import error_parts
from anvilmq._durable.error_parts import Part, find_class
from anvilmq_proto.v1 import types_pb2 as types

_MAX_VALUE_BYTES: Final = 4 << 10
_MAX_ATTRIBUTES_BYTES: Final = 16 << 10


class _Saved(msgspec.Struct, omit_defaults=True):
    """The stored form of an exception.

    Attributes:
        classes: The module and name of the class and of its bases. It is empty if StepFailed is
            raised instead.
        parts: The attributes that are not plain JSON. An omitted one is None.
        enum_args: The arguments that are enums, by position.
        bases: Like `classes`, for a StepFailed that also has the nearest base class that can be
            found.
        violations: The type, location and message of each error in a ValidationError of pydantic.
    """

    classes: list[tuple[str, str]] = []
    text: str = ""
    args: list[Any] = []
    attributes: dict[str, Any] = {}
    parts: dict[str, Part | None] = {}
    enum_args: dict[int, Part | None] = {}
    bases: list[tuple[str, str]] = []
    violations: list[tuple[str, tuple[str | int, ...], str]] = []


def encode(
    step: str, error: Exception, described: types.JobError, on_read: Callable[[str, str], None]
) -> tuple[bytes, Exception]:
    """Return the saved form of an exception, and the exception that this run must raise to match
    later runs.
    """
    encoded = msgspec.json.encode(_Saved(text=described.message))
    with contextlib.suppress(Exception):  # The exception's own methods can raise anything.
        saved = _describe(error, described.message)
        if not saved.violations:
            _instantiate(type(error), saved)
            if find_class(*saved.classes[0], Exception) is not None:
                return msgspec.json.encode(saved), error
        encoded = msgspec.json.encode(
            msgspec.structs.replace(saved, classes=[], bases=saved.classes)
        )
    replacement = _rebuild(step, encoded, described, on_read)
    replacement.__cause__ = error
    return encoded, replacement


def decode(step: str, failure: types.Checkpoint, on_read: Callable[[str, str], None]) -> Exception:
    """Rebuild a saved exception. `on_read` receives the step and the name of each omitted attribute
    that is read.
    """
    error = _rebuild(step, failure.value, failure.error, on_read)
    error.__notes__ = [f"Saved by step {step!r} in an earlier run:\n{failure.error.stack}"]
    return error


def removed_class(failure: types.Checkpoint) -> str:
    """Return the name of a saved exception's class if its module is loaded and no longer has it."""
    with contextlib.suppress(msgspec.DecodeError, IndexError):
        module, name = msgspec.json.decode(failure.value, type=_Saved).classes[0]
        if (
            module in sys.modules
            and "<locals>" not in name
            and find_class(module, name, Exception) is None
        ):
            return f"{module}.{name}"
    return ""


def _describe(error: Any, text: str) -> _Saved:
    """Return the stored form of an exception whose message is `text`."""
    # An OSError leaves its file names out of `args`, but `__reduce__` includes them.
    args = OSError.__reduce__(error)[1] if isinstance(error, OSError) else error.args
    bases = [base for base in type(error).__mro__ if issubclass(base, Exception)]
    saved = _Saved(
        classes=[(base.__module__, base.__qualname__) for base in bases],
        text=text,
        args=[_storable_argument(arg) for arg in args],
        enum_args={
            index: error_parts.save("", arg)
            for index, arg in enumerate(args)
            if isinstance(arg, enum.Enum)
        },
    )
    _save_attributes(error, bases, saved)
    if find_class("pydantic_core", "ValidationError", Exception) in bases:
        saved.args = [error.title]
        saved.violations = [
            (item["type"], item["loc"], item["msg"][:200]) for item in error.errors()[:100]
        ]
    return saved


def _storable_argument(arg: object) -> object:
    """Return an exception's argument if it is small, plain JSON, or else its truncated text."""
    is_plain_json = _size(arg) is not None
    return arg if is_plain_json else str(arg)[:_MAX_VALUE_BYTES]


def _save_attributes(error: Any, bases: list[type[Exception]], saved: _Saved) -> None:
    """Copy an exception's attributes into `saved`, within size limits.

    Plain JSON values from its `__dict__` go into `saved.attributes` while there is room. The other
    values, and enums, are converted and go into `saved.parts`, where None marks one that was left
    out. `bases` has the exception's class and its base classes.
    """
    values = vars(error) | _slot_values(error, bases)
    attributes_size = 0
    parts_size = 0
    for name, value in values.items():
        json_size = _size(value)  # None unless the value is small, plain JSON.
        if json_size is not None:
            has_room = attributes_size + json_size <= _MAX_ATTRIBUTES_BYTES
            if has_room and name in vars(error):
                saved.attributes[name] = value
                attributes_size += json_size
        # An enum needs a part even if it is valid JSON, because JSON loses its class.
        needs_part = name not in saved.attributes or isinstance(value, enum.Enum)
        if needs_part and not name.startswith(("__", "_anvilmq")):
            part = error_parts.save(name, value)
            parts_size += len(msgspec.json.encode(part))
            saved.parts[name] = part if parts_size <= _MAX_VALUE_BYTES else None


def _slot_values(error: Any, bases: list[type[Exception]]) -> dict[str, Any]:
    """Return the attributes that an exception has set in the `__slots__` of these classes."""
    values = {}
    for base in bases:
        if "__slots__" not in vars(base):
            continue
        for name, member in vars(base).items():
            if inspect.ismemberdescriptor(member) and hasattr(error, name):
                values[name] = getattr(error, name)
    return values


def _rebuild(
    step: str, encoded: bytes, described: types.JobError, on_read: Callable[[str, str], None]
) -> Exception:
    """If the exception's class is not loaded, no handler can name it, so its nearest base will
    do.
    """
    saved, report = _Saved(text=described.message), functools.partial(on_read, step)
    with contextlib.suppress(Exception):
        saved = msgspec.json.decode(encoded, type=_Saved)
        for index, part in saved.enum_args.items():
            with contextlib.suppress(LookupError):
                saved.args[index] = error_parts.restore(part, "args", report)
        names = saved.classes or saved.bases
        kind = next(filter(None, (find_class(*name, Exception) for name in names)))
        if kind is not Exception or len(names) == 1:
            error = (
                _instantiate(kind, saved)
                if saved.classes
                else _step_failed(kind, saved, errors.StepFailed(step, described.type, saved.text))
            )
            error_parts.attach(error, saved.parts, report)
            return error
    return errors.StepFailed(step, described.type, saved.text)


def _step_failed(base: type[Exception], saved: _Saved, failed: errors.StepFailed) -> Exception:
    """Return a StepFailed that `except base` catches too."""
    kind: Any = type(
        "StepFailed",
        (base, errors.StepFailed),
        {
            "__module__": errors.StepFailed.__module__,
            "__init__": base.__init__,
            "__str__": lambda _: str(failed),
        },
    )
    if saved.violations:
        custom = sys.modules["pydantic_core"].PydanticCustomError
        lines = [
            {"type": custom(code, text), "loc": location, "input": None}
            for code, location, text in saved.violations
        ]
        error: Exception = kind.from_exception_data(saved.args[0], lines)
    else:
        error = kind.__new__(kind, *saved.args)
    vars(error).update(saved.attributes | vars(failed))
    return error


def _size(value: object) -> int | None:
    """Return the size of a value as JSON, or None if it is too large or would come back changed."""
    if value is not None and not isinstance(value, str | int | float | list | dict):
        return None
    with contextlib.suppress(Exception):
        encoded = msgspec.json.encode(value)
        if len(encoded) <= _MAX_VALUE_BYTES and msgspec.json.decode(encoded) == value:
            return len(encoded)
    return None


def _instantiate(kind: type[Exception], saved: _Saved) -> Exception:
    """Create the exception without calling a constructor of the application, whose parameters are
    unknown.
    """

    def create(kind: type[Exception]) -> Exception:
        error = kind.__new__(kind, *saved.args)
        builtin = next(base for base in kind.__mro__ if base.__module__ == "builtins")
        try:
            builtin.__init__(error, *saved.args)  # type: ignore[misc]
        except TypeError:
            error.args = tuple(saved.args)
        vars(error).update(saved.attributes)
        return error

    with contextlib.suppress(Exception):
        can_watch = kind.__module__ != "builtins" or all(saved.parts.values())
        if can_watch and str(error := create(kind)) == saved.text:
            return error
    # The message depends on something that was not saved, or the class cannot be watched, so this
    # needs a subclass.
    members = {
        "__module__": kind.__module__,
        "__qualname__": kind.__qualname__,
        "_anvilmq_text": saved.text,
    }
    return create(type(kind.__name__, (kind,), members | {"__str__": lambda _: saved.text}))


class _Failure(NamedTuple):
    turn: int
    error: BaseException | None


class Failures:
    """The saved failures that one run has reached.

    Attributes:
        acted_on: The latest turn after which a step or wait has begun.
    """

    def __init__(self, acted_on: int) -> None:
        self.acted_on = acted_on
        self._by_name: dict[str, _Failure] = {}

    def add(self, name: str, turn: int, error: BaseException | None) -> None:
        """Record a failure. `error` is None for a step that the handler cancelled."""
        self._by_name[name] = _Failure(turn, error)

    def __contains__(self, error: BaseException) -> bool:
        return any(failure.error is error for failure in self._by_name.values())

    def caused(self, error: BaseException) -> bool:
        """Return whether the error is one of the failures, or was raised from one."""
        return bool(self._turns_behind(error, implicit=False))

    def to_discard(
        self, error: BaseException, *, is_final: bool, asks_for_retry: bool
    ) -> list[str]:
        """Return the failures to forget when a run that raised this error is retried."""
        first = min(self._turns_behind(error, implicit=True), default=None) if is_final else None
        return [
            name
            for name, (turn, raised) in self._by_name.items()
            if (first is not None and turn >= first)
            or (turn > self.acted_on and (is_final or asks_for_retry or raised is None))
        ]

    def _turns_behind(self, error: BaseException, *, implicit: bool) -> list[int]:
        chain, pending = set[int](), [error]
        while pending:
            if id(current := pending.pop()) not in chain:
                chain.add(id(current))
                links = (current.__cause__, current.__context__ if implicit else None)
                pending += [link for link in links if link is not None]
                pending += current.exceptions if isinstance(current, BaseExceptionGroup) else ()
        return [turn for turn, raised in self._by_name.values() if id(raised) in chain]
