"""Saves the attributes of an exception that are not plain JSON, and reports reads of those that
were omitted.

Nested objects keep only numbers, flags, enums and error codes, because their free text may contain
credentials.
"""

from __future__ import annotations

import contextlib
import enum
import inspect
import math
import re
import sys
import traceback
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

import msgspec

_MAX_MEMBERS: Final = 64
_CODE_NAME: Final = re.compile(r"_?(error_?|status_?|pg)?code|status|sqlstate", re.IGNORECASE)
_CODE: Final = re.compile(r"[\w.-]{1,64}")
_REQUEST_DATA: Final = re.compile(r"_?(request|config|headers|cookies|params|auth)")
_REPORTERS: Final = (
    "anvilmq",
    "sentry_sdk",
    "opentelemetry",
    "structlog",
    "loguru",
    "rich",
    "inspect",
    "copy",
)
_OMITTED: Final = "_anvilmq_omitted"
_UNSET: Final[Any] = object()

OnRead = Callable[[str], None]


class Part(msgspec.Struct, omit_defaults=True):
    """A scalar, the value of an enum with its module and class, or an object. An omitted member is
    None.
    """

    value: Any = None
    enum: tuple[str, str] | None = None
    members: dict[str, Part | None] | None = None


def save(name: str, value: Any, depth: int = 2) -> Part | None:
    """Return what can be kept of an attribute, or None."""
    if isinstance(value, enum.Enum):
        kind = type(value)
        return Part(
            value.value if isinstance(value, enum.Flag) else value.name,
            (kind.__module__, kind.__qualname__),
        )
    if (
        value is None
        or type(value) in (bool, int)
        or (type(value) is float and math.isfinite(value))
    ):
        return Part(value)
    if isinstance(value, str):
        return Part(str(value)) if _CODE_NAME.fullmatch(name) and _CODE.fullmatch(value) else None
    if depth and not _REQUEST_DATA.fullmatch(name):
        with contextlib.suppress(Exception):
            members = {key: save(key, member, depth - 1) for key, member in _members(value)}
            if len(members) <= _MAX_MEMBERS and any(
                part and part != Part() for part in members.values()
            ):
                return Part(members=members)
    return None


def _members(value: Any) -> Iterator[tuple[str, Any]]:
    if isinstance(value, dict):
        yield from value.items()
        return
    for name in dir(value):
        if not name.startswith("_"):
            member = inspect.getattr_static(value, name, _UNSET)
            # Other properties could read from the network.
            is_flag = isinstance(member, property) and (
                name == "ok" or name.startswith("is_") or _CODE_NAME.fullmatch(name)
            )
            is_field = name in getattr(type(value), "_fields", ()) or inspect.ismemberdescriptor(
                member
            )
            is_method = inspect.isroutine(member) or isinstance(member, property)
            yield (
                name,
                getattr(value, name, _UNSET)
                if is_flag or is_field
                else _UNSET
                if is_method
                else member,
            )


def restore(part: Part | None, path: str, on_read: OnRead) -> Any:
    """Rebuild an attribute. Raise LookupError if it was omitted, or if its enum no longer has
    it.
    """
    if part is None:
        raise LookupError(path)
    if part.enum is None:
        return part.value if part.members is None else _Copy(part.members, path, on_read)
    if (kind := find_class(*part.enum, enum.Enum)) is not None:
        with contextlib.suppress(ValueError):
            return kind(part.value) if issubclass(kind, enum.Flag) else kind[part.value]
    raise LookupError(path)


def attach(error: Exception, parts: dict[str, Part | None], on_read: OnRead) -> None:
    """Set the saved attributes on the copy of an exception, and watch the omitted ones."""
    for name, part in parts.items():
        try:
            object.__setattr__(error, name, restore(part, name, on_read))
        except LookupError, AttributeError:
            vars(error).setdefault(_OMITTED, _Watched())[name] = on_read
            default = inspect.getattr_static(type(error), name, _UNSET)
            if not hasattr(default, "__get__"):
                # A class that is written in C cannot be changed.
                with contextlib.suppress(TypeError):
                    setattr(type(error), name, _OmittedAttribute(name, default))


def find_class(module: str, name: str, base: type) -> Any:
    """Return a subclass of `base` that is already loaded, or None."""
    if "<locals>" in name:
        matches = [
            kind
            for kind in _subclasses(base)
            if (kind.__module__, kind.__qualname__) == (module, name)
        ]
        return next((kind for kind in reversed(matches) if "_anvilmq_text" not in vars(kind)), None)
    # A worker's child process loads the main module under another name.
    owner: Any = sys.modules.get("__main__" if module == "__mp_main__" else module)
    for part in name.split("."):
        owner = getattr(owner, "__dict__", {}).get(part)
    return owner if isinstance(owner, type) and issubclass(owner, base) else None


def _subclasses(base: type) -> Iterator[type]:
    kind: type
    for kind in type.__subclasses__(base):
        yield kind
        yield from _subclasses(kind)


def _report(on_read: OnRead, path: str) -> None:
    """Report a read, unless its purpose is to describe the error."""
    frames = [
        frame
        for frame, _ in traceback.walk_stack(inspect.currentframe())
        if frame.f_globals is not globals()
    ]
    packages = [str(frame.f_globals.get("__name__")).partition(".")[0] for frame in frames]
    # Skip the exception's own properties.
    reader = next(
        index
        for index, frame in enumerate(frames)
        if not isinstance(frame.f_locals.get("self"), Exception)
    )
    is_text = any(frame.f_code.co_name in ("__str__", "__repr__") for frame in frames[:reader])
    if not (
        is_text
        or packages[reader] in _REPORTERS
        or "logging" in packages
        or "traceback" in packages
    ):
        on_read(path)


class _Watched(dict[str, OnRead]):
    """The omitted attributes of one copy. Pickling the exception drops them, because they refer to
    the run.
    """

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, ()


class _OmittedAttribute:
    """Watches an attribute without changing the copy's class, or the behaviour of any other
    instance.
    """

    def __init__(self, name: str, default: Any) -> None:
        self._name, self._default = name, default

    def __get__(self, error: Exception | None, kind: type) -> Any:
        if error is not None and (on_read := vars(error).get(_OMITTED, {}).get(self._name)):
            _report(on_read, self._name.lstrip("_"))
        if self._default is _UNSET:
            raise AttributeError(f"{kind.__name__!r} object has no attribute {self._name!r}")
        return self._default


class _Blank(str):
    """An omitted member. Code that checks for `error.response` before it logs `response.json()`
    must not fail.
    """

    __slots__ = ()

    def __call__(self, *args: Any, **kwargs: Any) -> _Blank:
        return self

    def __getitem__(self, key: Any) -> _Blank:
        return self

    def __getattr__(self, name: str) -> _Blank:
        if name.startswith("_"):
            raise AttributeError(name)
        return self


class _Copy:
    """The saved members of a nested object or dictionary."""

    def __init__(self, members: dict[str, Part | None], path: str, on_read: OnRead) -> None:
        self._members, self._path, self._on_read = members, path, on_read

    def __getitem__(self, name: str) -> Any:
        part, path = self._members[name], f"{self._path}.{name}"
        try:
            return restore(part, path, self._on_read)
        except LookupError:
            _report(self._on_read, path)
            return _Blank()

    def __getattr__(self, name: str) -> Any:
        if not name.startswith("_") and name in self._members:
            return self[name]
        if name in ("get", "keys", "items", "values"):
            return getattr(Mapping, name).__get__(self)
        raise AttributeError(name)

    def __iter__(self) -> Iterator[str]:
        return iter(self._members)

    def __reduce__(self) -> tuple[Any, ...]:
        # The run cannot be pickled, so reads go unreported.
        return _Copy, (
            self._members,
            self._path,
            str,
        )

    def __len__(self) -> int:
        return len(self._members)

    def __bool__(self) -> bool:
        # A response of `requests` is false if its status is an error.
        return not ("status_code" in self._members and self._members.get("ok") == Part(value=False))

    def __repr__(self) -> str:
        return f"<saved copy of {self._path}>"
