"""Makes a command of a function: options that all commands share, the loop it runs on, errors as lines and exit codes.

A command is a function `(cli, …) -> int | None`, plain or async; what follows `cli` is described for typer. The value
is the exit code, None means 0.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Annotated, Any, Final, get_args, get_type_hints

import typer

from anvilmq.cli import exits
from anvilmq.cli.connections import Connection
from anvilmq.cli.context import Cli, World
from anvilmq.cli.input import times
from anvilmq.cli.output.messages import describe_error
from anvilmq.cli.output.printer import Format, Printer

if TYPE_CHECKING:
    pass

_SHARED: Final = "Shared options"

Url = Annotated[
    str | None,
    typer.Option(
        "--url",
        metavar="HOST:PORT",
        help="The broker: host:port, or anvilmqs://host:port for TLS. Else ANVILMQ_URL, else localhost:50051.",
        rich_help_panel=_SHARED,
    ),
]
TokenFile = Annotated[
    str | None,
    typer.Option(
        "--token-file",
        metavar="FILE",
        help="File that holds the token. Else ANVILMQ_TOKEN_FILE, ANVILMQ_TOKEN.",
        rich_help_panel=_SHARED,
    ),
]
CaFile = Annotated[
    str | None,
    typer.Option(
        "--ca-file",
        metavar="FILE",
        help="The only certificates trusted with TLS. Else ANVILMQ_CA_FILE, else those of the system.",
        rich_help_panel=_SHARED,
    ),
]
Timeout = Annotated[
    str | None,
    typer.Option(
        "--timeout",
        metavar="DURATION",
        help="Longest time of a call, such as 10s; of a wait, all of it. Else 5s, 30s for bulk calls; waits without "
        "end. When given, a broker that does not answer yet has as long to appear; else that ends the command at once.",
        rich_help_panel=_SHARED,
    ),
]
Quiet = Annotated[
    bool,
    typer.Option("-q", "--quiet", help="No progress and no notes, only data and errors.", rich_help_panel=_SHARED),
]
Output = Annotated[
    Format | None,
    typer.Option(
        "-o",
        "--output",
        metavar="table|wide|json|jsonl|yaml|name",
        help="How data is written. Else table.",
        rich_help_panel=_SHARED,
        show_default=False,
    ),
]
_CONNECTION: Final = {"url": Url, "token_file": TokenFile, "ca_file": CaFile, "timeout": Timeout}
_DEFAULTS: Final[dict[str, object]] = {"quiet": False}


Command = Callable[..., Awaitable[int | None] | int | None]


def register(app: typer.Typer, name: str, command: Command, *, prints_data: bool = True, connects: bool = True) -> None:
    """Add a command to an app, with the options that it shares with others, see `shared_options`."""
    shared = shared_options(prints_data=prints_data, connects=connects)
    app.command(name, help=inspect.cleandoc(command.__doc__ or ""))(_bound(command, shared))


def shared_options(*, prints_data: bool = True, connects: bool = True) -> list[inspect.Parameter]:
    """The options that commands share, as parameters of a function.

    prints_data: with `-o`. connects: with those about the broker, which has to be there already.
    """
    options = {**(_CONNECTION if connects else {}), "quiet": Quiet, **({"output": Output} if prints_data else {})}
    return [
        inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=_DEFAULTS.get(name), annotation=annotation)
        for name, annotation in options.items()
    ]


def with_signature(function: Callable[..., Any], parameters: list[inspect.Parameter]) -> Callable[..., Any]:
    """The function, as typer is to see it."""
    described: Any = function
    described.__signature__ = inspect.Signature(parameters)
    described.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    return function


def _bound(command: Command, shared: list[inspect.Parameter]) -> Callable[..., Any]:
    own = _own_parameters(command)
    context = inspect.Parameter("context", inspect.Parameter.POSITIONAL_OR_KEYWORD, annotation=typer.Context)

    def call(context: typer.Context, **values: Any) -> None:
        given = {option.name: values.pop(option.name) for option in shared}
        before = _of_root(context)
        if strange := sorted(before.keys() - given.keys()):
            flag = f"--{strange[0].replace('_', '-')}"
            raise exits.Stopped(exits.USAGE, f"error: {flag}: {context.command_path} does not take it; leave it out")
        code = run_command(context.obj, {**before, **_set(given)}, command, values)
        if code:
            raise typer.Exit(code)

    return with_signature(call, [context, *own, *shared])


def _own_parameters(command: Command) -> list[inspect.Parameter]:
    """What the command takes besides `cli`; `**flags: Unpack[SomeTypedDict]` stands for a flag each key."""
    found: list[inspect.Parameter] = []
    for parameter in list(inspect.signature(command, eval_str=True).parameters.values())[1:]:
        if parameter.kind is inspect.Parameter.VAR_KEYWORD:
            found.extend(_flags_of(get_args(parameter.annotation)[0]))
        else:
            found.append(parameter.replace(kind=inspect.Parameter.KEYWORD_ONLY))
    return found


def _flags_of(flags: type) -> list[inspect.Parameter]:
    return [
        inspect.Parameter(
            name,
            inspect.Parameter.KEYWORD_ONLY,
            default=False if get_args(annotation)[0] is bool else None,
            annotation=annotation,
        )
        for name, annotation in get_type_hints(flags, include_extras=True).items()
    ]


def _of_root(context: typer.Context) -> dict[str, Any]:
    """What was given before the noun: `anvilmq --url … job list`."""
    return _set({option.name: context.find_root().params.get(option.name) for option in shared_options()})


def _set(values: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in values.items() if value is not None and value is not False}


def run_command(world: World, shared: dict[str, Any], command: Command, values: dict[str, Any]) -> int:
    """Run a command, and turn errors into one line on stderr and the exit code. Stopped is left to the caller."""
    from anvilmq.errors import AnvilError

    terminal = world.terminal
    try:
        code = _run(command, _cli(world, shared), values)
    except exits.UsageProblem as problem:
        terminal.error(f"error: {problem}")
        return exits.USAGE
    except AnvilError as error:
        terminal.error(f"error: {describe_error(error)}")
        return exits.code_of(error)
    return code or exits.DONE


def _cli(world: World, shared: dict[str, Any]) -> Cli:
    timeout = shared.get("timeout")
    connection = Connection(
        url=shared.get("url"),
        token_file=shared.get("token_file"),
        ca_file=shared.get("ca_file"),
        timeout_s=times.duration_ms("--timeout", timeout) / 1_000 if timeout else None,
    )
    world.terminal.quiet = bool(shared.get("quiet"))
    return Cli(world, connection, Printer(world.terminal, shared.get("output") or Format.TABLE))


def _run(command: Command, cli: Cli, values: dict[str, Any]) -> int | None:
    result = command(cli, **values)
    if not inspect.isawaitable(result):
        return result
    import asyncio

    async def wait() -> int | None:
        return await result

    return asyncio.run(wait())
