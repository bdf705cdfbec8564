"""Converts the annotated parameters of a function to Click's options and arguments.

Typer does the same, but it imports Pydantic, which takes a quarter of the time of a short command.
"""

import enum
import inspect
import math
from collections.abc import Callable
from pathlib import Path
from types import NoneType
from typing import Any, Final, Literal, Union, get_args, get_origin, get_type_hints

import click

from anvilmq_cli.input.options import Declaration

_REQUIRED: Final = inspect.Parameter.empty


def of_command(function: Callable[..., object]) -> list[click.Parameter]:
    """Convert the parameters after `cli`. Each key of `**flags: Unpack[Flags]` is an option."""
    parameters: list[click.Parameter] = []
    signature = inspect.signature(function, eval_str=True)
    for parameter in list(signature.parameters.values())[1:]:
        if parameter.kind is inspect.Parameter.VAR_KEYWORD:
            (flags,) = get_args(parameter.annotation)
            parameters.extend(optional(get_type_hints(flags, include_extras=True)))
        else:
            parameters.append(_convert(parameter.name, parameter.annotation, parameter.default))
    return parameters


def optional(annotations: dict[str, Any]) -> list[click.Parameter]:
    """Convert annotations to options that are None, or False for a plain `bool`, unless set."""
    return [
        _convert(name, annotation, default=False if get_args(annotation)[0] is bool else None)
        for name, annotation in annotations.items()
    ]


def _convert(name: str, annotation: Any, default: object) -> click.Parameter:
    value_type, declaration = get_args(annotation)
    if get_origin(value_type) is Union:
        (value_type,) = (member for member in get_args(value_type) if member is not NoneType)
    is_list = get_origin(value_type) is list
    if is_list:
        (value_type,) = get_args(value_type)
    settings: dict[str, Any] = {
        "type": _click_type(value_type, declaration),
        "required": default is _REQUIRED,
        "metavar": declaration.metavar,
        "help": declaration.help,
    }
    if is_list:
        settings["callback"] = _list_or_none
    elif default is not _REQUIRED:
        settings["default"] = default
    if not declaration.flags:
        return _Argument([name], nargs=-1 if is_list else 1, **settings)
    if value_type is bool:
        settings["is_flag"] = True  # An explicit False would make another option's value optional.
    return click.Option(
        [name, *declaration.flags],
        multiple=is_list,
        envvar=declaration.envvar,
        show_envvar=True,
        show_default=default != "",
        **settings,
    )


def _click_type(value_type: Any, declaration: Declaration) -> Any:
    if get_origin(value_type) is Literal:
        return click.Choice(get_args(value_type))
    if issubclass(value_type, enum.StrEnum):
        return _EnumValue(value_type)
    if value_type is Path:
        return click.Path(path_type=Path)
    if declaration.min is not None or declaration.max is not None:
        number_range = _IntegerRange if value_type is int else _NumberRange
        return number_range(declaration.min, declaration.max)
    return value_type


def _list_or_none(_context: click.Context, _parameter: click.Parameter, values: Any) -> Any:
    return list(values) if values else None


class _EnumValue(click.Choice[enum.StrEnum]):
    """Selects a member by its value. Click would use its name."""

    def normalize_choice(self, choice: object, ctx: click.Context | None) -> str:
        return str(choice)


class _IntegerRange(click.IntRange):
    name = "integer"  # Click would report that a word "is not a valid integer range".


class _NumberRange(click.FloatRange):
    name = "number"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        number = super().convert(value, param, ctx)
        if math.isnan(number):  # Click lets NaN pass, because it is neither too low nor too high.
            self.fail(f"{value!r} is not a valid number.", param, ctx)
        return number


class _Argument(click.Argument):
    """Shows in the usage line whether it is optional or repeated, even though it has a metavar."""

    def get_usage_pieces(self, ctx: click.Context) -> list[str]:
        usage = self.make_metavar(ctx)
        is_repeated = self.nargs == -1 and "..." not in usage
        if not self.required and not usage.startswith("["):
            usage = f"[{usage}]"
        return [f"{usage}..." if is_repeated else usage]
