"""The grammar of references such as `$(steps.list.result.files)` and `$(item)`, and where a step
can use each (rule 9.5).

The broker resolves references in data, the runner in pods, and the dashboard draws the dependencies
that they imply.
"""

import re
from collections.abc import Collection
from contextlib import suppress
from enum import Enum, auto
from typing import Final, NamedTuple

MAX_FIELDS: Final = 10
"""Maximum number of fields in the path of a reference."""
RUN_NAMES: Final = ("run.id", "run.time", "run.date", "run.previousTime", "run.previousDate")
"""Built-in placeholders: the flow ID, the run's ISO 8601 time, its date in the schedule's time
zone, and the time and date of the schedule's previous tick.
"""
TICK_ATTRIBUTES: Final = {
    "run.time": "tick_at",
    "run.date": "tick_date",
    "run.previousTime": "previous_tick_at",
    "run.previousDate": "previous_tick_date",
}
"""The attribute of a scheduled job that has the value of each placeholder for a time or a date."""
ROOTS: Final = ("steps", "item", "item?", "flow")
"""The words that a reference can start with."""
FORMS: Final = (
    "'$(steps.NAME.result)', '$(steps.NAME.result.FIELD)', '$(steps.NAME.result?)', '$(steps.NAME.state)', "
    "'$(steps.NAME.error)', '$(steps.NAME.items)', '$(item)', '$(item.FIELD)', '$(flow.state)', '$(flow.error)' or "
    "'$(flow.errors)'"
)
"""The valid forms of a reference, for error messages."""
_REFERENCE: Final = re.compile(
    r"(?:steps\.(?P<step>[^.]+)\.(?P<part>result\??|state|error|items)|flow\.(?P<flow>state|errors?)|(?P<item>item\??))"
    r"(?P<path>(?:\.[^.\x00-\x1f]+)*)"
)
_PLACEHOLDER: Final = re.compile(r"(?<!\$)\$\(([^()]*)\)")
_ESCAPED: Final = re.compile(r"\$\$\(([^()]*)\)")


class SubstitutionError(ValueError):
    """A string has an invalid placeholder, or the data is not valid JSON."""


class Obstacle(Enum):
    """The reason why a step cannot use a valid reference."""

    NO_ITEM = auto()
    NOT_CLEANUP = auto()
    UNKNOWN_STEP = auto()
    RUNS_LAST = auto()
    NOT_A_LOOP = auto()


class Outline(NamedTuple):
    """The names of a graph's steps, and of those that are loops or that clean up."""

    steps: Collection[str]
    loops: Collection[str]
    cleanups: Collection[str]

    def dependency_obstacle(self, name: str, *, is_cleanup: bool) -> Obstacle | None:
        """Return why a step cannot depend on the named one, or None if it can."""
        if name not in self.steps:
            return Obstacle.UNKNOWN_STEP
        return Obstacle.RUNS_LAST if name in self.cleanups and not is_cleanup else None

    def obstacle(
        self, reference: Reference, *, has_item: bool, is_cleanup: bool
    ) -> Obstacle | None:
        """Return why a field of a step cannot use a reference, or None if it can."""
        if reference.part == "item":
            return None if has_item else Obstacle.NO_ITEM
        if not reference.step:
            return None if is_cleanup else Obstacle.NOT_CLEANUP
        if obstacle := self.dependency_obstacle(reference.step, is_cleanup=is_cleanup):
            return obstacle
        return (
            Obstacle.NOT_A_LOOP
            if reference.part == "items" and reference.step not in self.loops
            else None
        )


class Reference(NamedTuple):
    """A field of a step's outcome. If `step` is empty, it is a field of the current item or of the
    flow's outcome.

    Attributes:
        part: "result", "state", "error", "errors", "items" or "item".
        optional: Whether a missing result or field is null.
    """

    step: str
    path: tuple[str, ...]
    part: str = "result"
    optional: bool = False

    @property
    def source(self) -> str:
        """The key of the value among the sources of a step. Step names cannot contain a dot."""
        return self.step if self.part in ("result", "item") else f"{self.step}.{self.part}"


def parse(name: str) -> Reference | None:
    """Return the reference that a placeholder's name stands for, or None if it is another kind of
    placeholder.

    Raises:
        SubstitutionError: The name starts like a reference but is not one.
    """
    if name.partition(".")[0] not in ROOTS:
        return None
    if (match := _REFERENCE.fullmatch(name)) is None:
        raise SubstitutionError(f"{quote(name)} is not a valid reference; use {FORMS}")
    path = tuple(match["path"].split(".")[1:])
    if len(path) > MAX_FIELDS:
        raise SubstitutionError(
            f"{quote(name)} has {len(path)} fields, but the limit is {MAX_FIELDS}"
        )
    part = match["part"] or match["flow"] or match["item"]
    return Reference(match["step"] or "", path, part.removesuffix("?"), part.endswith("?"))


def parse_if_valid(name: str) -> Reference | None:
    """Like `parse`, but return None for an invalid reference."""
    with suppress(SubstitutionError):
        return parse(name)
    return None


def split_parameter(name: str) -> tuple[str, list[str]]:
    """Split a name such as `params.build.image` into `params.build` and its fields. Other names
    have no fields.
    """
    parts = name.split(".")
    return (".".join(parts[:2]), parts[2:]) if parts[0] == "params" else (name, [])


def is_mentioned(text: str) -> bool:
    """Return whether a string contains a reference, however many fields it has."""
    return any(map(_REFERENCE.fullmatch, _PLACEHOLDER.findall(text)))


def is_valid(name: str) -> bool:
    """Return whether `$(name)` has the syntax of a reference that the broker resolves."""
    if name.startswith("params.") or name in RUN_NAMES:
        return True
    # The parser covers only the other references, which start with `steps`, `item` or `flow`.
    return parse_if_valid(name) is not None


def unescape(text: str) -> str:
    """Turn each `$$(NAME)` into `$(NAME)` if that is a valid reference, and keep all other text."""
    return _ESCAPED.sub(lambda match: match[0][1:] if is_valid(match[1]) else match[0], text)


def names_in(text: str) -> list[str]:
    """Return the text inside each `$(...)`, valid or not, such as `params.day`. An escaped
    `$$(...)` is skipped.
    """
    return _PLACEHOLDER.findall(text)


def found_in(text: str) -> list[Reference]:
    """Return the valid references in a text."""
    return [reference for reference in map(parse_if_valid, names_in(text)) if reference]


def steps_in(text: str) -> list[str]:
    """Return the names of the steps that the references in a text depend on."""
    return [reference.step for reference in found_in(text) if reference.step]


def quote(name: str) -> str:
    """Show a placeholder in an error message."""
    return repr(f"$({name[:200]})")
