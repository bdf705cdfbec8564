"""Registers functions as Typer commands, adding shared options and error handling.

A command is a sync or async function that takes a `Cli` followed by its Typer parameters. It
returns an exit code, or None for success.
"""

import functools
import inspect
from collections.abc import Awaitable, Callable, Container
from typing import Annotated, Any, Final, get_args, get_type_hints

import typer

from anvilmq_cli import exits
from anvilmq_cli.connections import Connection
from anvilmq_cli.context import Cli, Environment
from anvilmq_cli.input import job_ids, times
from anvilmq_cli.input.options import option
from anvilmq_cli.output.messages import describe_error
from anvilmq_cli.output.printer import Format, Printer
from anvilmq_common.platforms import MissingExtra, UnsupportedPlatform

Url = Annotated[
    str | None,
    option(
        "--url HOST:PORT",
        "Broker address. Use anvilmqs://HOST:PORT for TLS. Defaults to ANVILMQ_URL or localhost:50051.",
    ),
]
TokenFile = Annotated[
    str | None,
    option(
        "--token-file FILE",
        "File containing the access token. Defaults to ANVILMQ_TOKEN_FILE, or the token in ANVILMQ_TOKEN.",
    ),
]
CaFile = Annotated[
    str | None,
    option(
        "--ca-file FILE",
        "CA certificates to trust for TLS. Defaults to ANVILMQ_CA_FILE or the system certificates.",
    ),
]
ClientCertFile = Annotated[
    str | None,
    option(
        "--client-cert-file FILE",
        "Certificate for mutual TLS. Defaults to ANVILMQ_CLIENT_CERT_FILE.",
    ),
]
ClientKeyFile = Annotated[
    str | None,
    option(
        "--client-key-file FILE", "Private key for mutual TLS. Defaults to ANVILMQ_CLIENT_KEY_FILE."
    ),
]
Timeout = Annotated[
    str | None,
    option(
        "--timeout DURATION",
        "Time limit for each request, or the total time limit for commands that wait, such as `job wait`. "
        "Defaults to 5s for requests, 30s for bulk requests and no limit for waits. If set, the command also "
        "waits this long for the broker to start.",
    ),
]
Quiet = Annotated[bool, option("-q --quiet", "Print only results and errors.")]
Output = Annotated[
    Format | None,
    option("-o --output table|wide|json|jsonl|yaml|name", "Output format. Defaults to table."),
]
Decode = Annotated[
    bool,
    option(
        "--decode",
        "In JSON and YAML output, show JSON payloads as decodedData and decodedResult, not base64.",
    ),
]


def _print_help(context: typer.Context, requested: bool) -> None:
    # Unlike Typer's built-in option, this reports a closed or unwritable stdout.
    if requested and not context.resilient_parsing:
        context.obj.terminal.out(context.get_help())
        raise typer.Exit


Help = Annotated[
    bool, option("-h --help", "Show this message and exit.", is_eager=True, callback=_print_help)
]
HELP_OPTION: Final = inspect.Parameter(
    "help", inspect.Parameter.KEYWORD_ONLY, default=False, annotation=Help
)
_OUTPUT: Final = {"output": Output, "decode": Decode}
_CONNECTION: Final = {
    "url": Url,
    "token_file": TokenFile,
    "ca_file": CaFile,
    "client_cert_file": ClientCertFile,
    "client_key_file": ClientKeyFile,
    "timeout": Timeout,
}
_DEFAULTS: Final[dict[str, object]] = {"quiet": False, "decode": False}


Command = Callable[..., Awaitable[int | None] | int | None]


def register(
    app: typer.Typer,
    name: str,
    command: Command,
    *,
    prints_data: bool = True,
    connects: bool = True,
    only_reads_files: bool = False,
) -> None:
    """Add a command to an app, together with the options from `shared_options`.

    Args:
        prints_data: Whether the command takes the options for the output format.
        connects: Whether the command takes connection options such as --url. If it does not,
            passing one is normally an error.
        only_reads_files: Whether to ignore connection options before the command's name instead of
            rejecting them. This lets an offline command such as `lint` work for a user whose shell
            alias is `anvilmq --url HOST:PORT`.
    """
    shared = shared_options(prints_data=prints_data, connects=connects)
    callback = _make_callback(command, shared, ignored=_CONNECTION if only_reads_files else ())
    description = inspect.cleandoc(command.__doc__ or "")
    # Click wraps an explicit summary, but truncates one that it derives from the description.
    summary = description.partition("\n\n")[0]
    app.command(name, help=description, short_help=summary)(callback)


def shared_options(*, prints_data: bool = True, connects: bool = True) -> list[inspect.Parameter]:
    """Return the shared options as function parameters.

    Args:
        prints_data: Include the output format options.
        connects: Include the broker connection options.
    """
    options = {
        **(_CONNECTION if connects else {}),
        "quiet": Quiet,
        **(_OUTPUT if prints_data else {}),
    }
    return [
        inspect.Parameter(
            name, inspect.Parameter.KEYWORD_ONLY, default=_DEFAULTS.get(name), annotation=annotation
        )
        for name, annotation in options.items()
    ]


def with_signature(
    function: Callable[..., Any], parameters: list[inspect.Parameter]
) -> Callable[..., Any]:
    """Set the signature from which Typer reads a function's options."""
    annotated: Any = function
    annotated.__signature__ = inspect.Signature(parameters)
    annotated.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    return function


def _make_callback(
    command: Command, shared: list[inspect.Parameter], ignored: Container[str]
) -> Callable[..., Any]:
    """Wrap a command in a function for Typer, whose signature has the command's own and the
    `shared` options.

    Shared options, such as --url, can also precede the command's name. In that position, those in
    `ignored` are dropped, and any other that the command does not take is an error.
    """
    own = _own_parameters(command)
    context = inspect.Parameter(
        "context", inspect.Parameter.POSITIONAL_OR_KEYWORD, annotation=typer.Context
    )

    def call(context: typer.Context, **values: Any) -> None:
        """Run the command with the values that Typer parsed, and exit with its code if not 0."""
        del values["help"]  # --help has its own callback, which exits before this function runs.
        # Take out the shared options, which leaves only the command's own arguments in `values`.
        command_options = {parameter.name: values.pop(parameter.name) for parameter in shared}
        options = _merge_shared_options(context, command_options, ignored)
        code = run_command(context.obj, options, command, values)
        if code:
            raise typer.Exit(code)

    return with_signature(call, [context, *own, *shared, HELP_OPTION])


def _merge_shared_options(
    context: typer.Context, command_options: dict[str, Any], ignored: Container[str]
) -> dict[str, Any]:
    """Combine the options before the command's name with those after it, which take precedence.

    In `anvilmq --url A job list --url B`, A is a root option and B is a command option.

    Args:
        command_options: Every shared option that the command takes, even if it is not set.
        ignored: The root options to drop. Any other that the command does not take is an error.
    """
    root_options = {
        name: value for name, value in _root_options(context).items() if name not in ignored
    }
    unsupported = sorted(root_options.keys() - command_options.keys())
    if unsupported:
        flag = f"--{unsupported[0].replace('_', '-')}"
        raise exits.CommandExit(
            exits.USAGE, f"error: {flag}: not supported by {context.command_path}"
        )
    return {**root_options, **_without_unset(command_options)}


def _own_parameters(command: Command) -> list[inspect.Parameter]:
    """Return the parameters after `cli`, expanding `**flags: Unpack[SomeTypedDict]` to one option
    per key.
    """
    parameters: list[inspect.Parameter] = []
    for parameter in list(inspect.signature(command, eval_str=True).parameters.values())[1:]:
        if parameter.kind is inspect.Parameter.VAR_KEYWORD:
            parameters.extend(_expand_flags(get_args(parameter.annotation)[0]))
        else:
            parameters.append(parameter.replace(kind=inspect.Parameter.KEYWORD_ONLY))
    return parameters


def _expand_flags(flags: type) -> list[inspect.Parameter]:
    return [
        inspect.Parameter(
            name,
            inspect.Parameter.KEYWORD_ONLY,
            default=False if get_args(annotation)[0] is bool else None,
            annotation=annotation,
        )
        for name, annotation in get_type_hints(flags, include_extras=True).items()
    ]


def _root_options(context: typer.Context) -> dict[str, Any]:
    """Return the options that precede the command name, as in
    `anvilmq --url HOST:PORT job list`.
    """
    return _without_unset(
        {
            parameter.name: context.find_root().params.get(parameter.name)
            for parameter in shared_options()
        }
    )


def _without_unset(values: dict[str, Any]) -> dict[str, Any]:
    return {
        name: value for name, value in values.items() if value is not None and value is not False
    }


def run_command(
    environment: Environment, shared: dict[str, Any], command: Command, values: dict[str, Any]
) -> int:
    """Run a command, print any usage or SDK error, and return the exit code. CommandExit
    propagates.
    """
    from anvilmq.errors import AnvilError

    terminal = environment.terminal
    try:
        cli = _cli(environment, shared)
        find_flow = environment.find_flow or functools.partial(_find_dev_flow, cli)
        code = _run(command, cli, job_ids.resolve(values, find_flow))
    except exits.UsageError as problem:
        terminal.error(f"error: {problem}")
        return exits.USAGE
    except (MissingExtra, UnsupportedPlatform) as error:
        terminal.error(f"error: {error}")
        return exits.FAILED
    except AnvilError as error:
        explanation = environment.explain_error and environment.explain_error(error)
        terminal.error(terminal.with_program(f"error: {explanation or describe_error(error)}"))
        return exits.for_error(error)
    return code or exits.SUCCESS


def _find_dev_flow(cli: Cli, name: str) -> str:
    import asyncio

    from anvilmq_cli.calls import dev_runs

    return asyncio.run(dev_runs.find_flow(cli, name))


def _cli(environment: Environment, shared: dict[str, Any]) -> Cli:
    timeout = shared.get("timeout")
    connection = Connection(
        url=shared.get("url"),
        token_file=shared.get("token_file"),
        ca_file=shared.get("ca_file"),
        client_cert_file=shared.get("client_cert_file"),
        client_key_file=shared.get("client_key_file"),
        timeout_s=times.duration_ms("--timeout", timeout) / 1_000 if timeout else None,
    )
    environment.terminal.quiet = bool(shared.get("quiet"))
    printer = Printer(
        environment.terminal, Format(shared.get("output", "table")), decode="decode" in shared
    )
    return Cli(environment, connection, printer)


def _run(command: Command, cli: Cli, values: dict[str, Any]) -> int | None:
    result = command(cli, **values)
    if not inspect.isawaitable(result):
        return result
    import asyncio

    return asyncio.run(result)
