"""Reads the broker's and the operator's settings from command-line flags and environment variables.

Each program declares its settings as the fields of a struct. A flag takes precedence over its
variable, and an empty variable counts as unset. This builds on argparse because importing pydantic
for a settings library would slow down every start.
"""

import argparse
import importlib.metadata
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple, NoReturn

import msgspec

from anvilmq_common import durations

_SIZE: Final = re.compile(r"(\d+)\s*(KiB|MiB|GiB)?")
_SIZE_UNITS: Final = {None: 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
_URL_PASSWORD: Final = re.compile(r"(://[^:/@\s]*:).*(?=@)|(password=)[^\s']+")


class SettingsInvalid(Exception):
    """The program cannot start with these settings. `problems` has one message per mistake."""

    def __init__(self, problems: Sequence[str]) -> None:
        self.problems = [_hide_passwords(problem) for problem in problems]
        super().__init__("; ".join(self.problems))


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        super().error(_hide_passwords(message))


def _hide_passwords(message: str) -> str:
    """Mask the password of a database URL that was given to the wrong setting."""
    return _URL_PASSWORD.sub(r"\1\2***", message)


class ValueType(NamedTuple):
    """The syntax of a setting's value.

    Attributes:
        metavar: Placeholder for the value in the help text.
        parse: Converts the string, or raises ValueError with a phrase that completes "it must be
            ...".
    """

    metavar: str
    parse: Callable[[str], Any]


class Setting(NamedTuple):
    """The declaration of one setting.

    Attributes:
        prefix: Prefix of the environment variable.
        name: Name in snake case, from which the flag and the variable are derived.
        type: Syntax of the value.
        default: The default as a user would write it, or a function that computes it.
        help: Description for the help text and the reference page.
        repeated_flag: A flag to use instead of the derived one. It can be repeated, and its values
            are joined with commas.
    """

    prefix: str
    name: str
    type: ValueType
    default: str | Callable[[], str]
    help: str
    repeated_flag: str = ""

    @property
    def variable(self) -> str:
        """The name of the environment variable."""
        return self.prefix + self.name.upper()

    @property
    def flag(self) -> str:
        """The command-line flag."""
        return self.repeated_flag or "--" + self.name.replace("_", "-")

    def default_text(self) -> str:
        """Return the default that applies on this machine."""
        return self.default if isinstance(self.default, str) else self.default()


def option(
    type: ValueType, default: str | Callable[[], str], help: str, repeated_flag: str = ""
) -> Any:
    """Declare a struct's field as a setting. `resolve` always supplies its value."""
    return Setting("", "", type, default, help, repeated_flag)


def table_of(prefix: str, struct: type[msgspec.Struct]) -> tuple[Setting, ...]:
    """Return the settings that a struct declares with `option`."""
    return tuple(
        field.default._replace(prefix=prefix, name=field.name)
        for field in msgspec.structs.fields(struct)
        if isinstance(field.default, Setting)
    )


def build_parser(
    table: Sequence[Setting], program: str, description: str, epilog: str
) -> argparse.ArgumentParser:
    """Create a command-line parser with one flag per setting."""
    parser = _Parser(
        prog=program,
        description=description,
        epilog=f"Each flag overrides the environment variable shown next to it. {epilog}",
        allow_abbrev=False,
    )
    parser.add_argument(
        "--version", action="version", version=f"%(prog)s {importlib.metadata.version('anvilmq')}"
    )
    for setting in table:
        default = f", default: {text}" if (text := setting.default_text()) else ""
        parser.add_argument(
            setting.flag,
            dest=setting.name,
            metavar=setting.type.metavar,
            action="append" if setting.repeated_flag else "store",
            help=f"{setting.help} [{setting.variable}{default}]".replace("%", "%%"),
        )
    return parser


def resolve(
    table: Sequence[Setting], flags: Mapping[str, Any], environ: Mapping[str, str]
) -> tuple[dict[str, Any], list[str]]:
    """Parse every setting. Return the valid values by name, and a message for each invalid
    value.
    """
    values: dict[str, Any] = {}
    problems = []
    for setting in table:
        source, text = setting.flag, flags.get(setting.name)
        if text is None:
            source, text = setting.variable, environ.get(setting.variable) or setting.default_text()
        elif setting.repeated_flag:
            text = ",".join(text)
        try:
            values[setting.name] = setting.type.parse(text)
        except ValueError as error:
            problems.append(f"{source} is {repr(text) if text else 'not set'}; it must be {error}")
    return values, problems


def one_of(*choices: str) -> ValueType:
    """Return a type that accepts only the given strings."""

    def parse(text: str) -> str:
        if text not in choices:
            raise ValueError(f"one of {', '.join(choices)}")
        return text

    return ValueType("|".join(choices), parse)


def integer(low: int, high: int) -> ValueType:
    """Return a type that accepts an integer in an inclusive range."""

    def parse(text: str) -> int:
        try:
            if low <= (number := int(text)) <= high:
                return number
        except ValueError:
            pass
        raise ValueError(f"a number from {low} to {high}")

    return ValueType("N", parse)


def size(low: int, high: int) -> ValueType:
    """Return a type that accepts a number of bytes in an inclusive range, with an optional binary
    unit.
    """

    def parse(text: str) -> int:
        match = _SIZE.fullmatch(text)
        if match and low <= (number := int(match[1]) * _SIZE_UNITS[match[2]]) <= high:
            return number
        raise ValueError(
            f"a number of bytes from {low} to {high}, optionally with a unit, such as 512KiB or 1MiB"
        )

    return ValueType("SIZE", parse)


def _parse_duration_ms(text: str) -> int:
    with suppress(ValueError):
        duration_ms = round(durations.parse_text_ms(text), 3)
        if 0 <= duration_ms <= durations.LONGEST_MS and duration_ms % 1 == 0:
            return int(duration_ms)
    raise ValueError("a duration with a unit, such as 110s, 2m or 1h30m")


def _parse_boolean(text: str) -> bool:
    if text not in ("0", "1"):
        # resolve() reports this as "<setting> is <value>; it must be 0 or 1".
        raise ValueError("0 or 1")
    return text == "1"


TEXT: Final = ValueType("TEXT", str)
PATH: Final = ValueType("PATH", str)
BOOLEAN: Final = ValueType("0|1", _parse_boolean)
DURATION_MS: Final = ValueType("DURATION", _parse_duration_ms)
LOG_LEVEL: Final = one_of("debug", "info", "warning", "error")
