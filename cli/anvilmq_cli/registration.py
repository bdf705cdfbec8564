"""Builds Click commands from functions, adding shared options and error handling.

A command is a sync or async function that takes a `Cli`, followed by parameters that are declared
with `input.options`. It returns an exit code, or None for success.
"""

import functools
import inspect
from collections.abc import Awaitable, Callable, Container
from typing import Annotated, Any, Final

import click

from anvilmq_cli import exits, parameters, suggestions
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


_MAX_QUOTED_LENGTH: Final = 100
_OUTPUT: Final = {"output": Output, "decode": Decode}
_CONNECTION: Final = {
    "url": Url,
    "token_file": TokenFile,
    "ca_file": CaFile,
    "client_cert_file": ClientCertFile,
    "client_key_file": ClientKeyFile,
    "timeout": Timeout,
}


Command = Callable[..., Awaitable[int | None] | int | None]


class Group(click.Group):
    """A group that builds a command only when it runs or is listed.

    Attributes:
        builders: The function that builds each command, in the order of the help.
    """

    def __init__(self, help: str, *options: click.Parameter) -> None:
        super().__init__(
            help=help,
            params=[*options, _help_option()],
            add_help_option=False,
            no_args_is_help=False,
        )
        self.builders: dict[str, Callable[[], click.Command]] = {}

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self.builders)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        build = self.builders.get(cmd_name)
        return build() if build else None

    def resolve_command(self, ctx: click.Context, args: list[str]) -> Any:
        try:
            return super().resolve_command(ctx, args)
        except click.NoSuchCommand:
            name = args[0]
            # A command with the same meaning is better than one with a similar spelling.
            if advice := suggestions.for_command(f"{ctx.info_name} {name}" if ctx.parent else name):
                ctx.fail(f"No such command {name!r}. Use {advice}")
            raise click.NoSuchCommand(name, possibilities=self.builders, ctx=ctx) from None


def register(group: Group, name: str, command: Command, **settings: bool) -> None:
    """Add a command to a group. The settings are those of `build_command`."""
    group.builders[name] = functools.partial(build_command, command, **settings)


def build_command(
    command: Command,
    *,
    prints_data: bool = True,
    connects: bool = True,
    only_reads_files: bool = False,
) -> click.Command:
    """Build a Click command with the function's own parameters and those of `shared_options`.

    Args:
        prints_data: Whether the command takes the options for the output format.
        connects: Whether the command takes connection options such as --url. If it does not,
            passing one is normally an error.
        only_reads_files: Whether to ignore connection options before the command's name instead of
            rejecting them. This lets an offline command such as `lint` work for a user whose shell
            alias is `anvilmq --url HOST:PORT`.
    """
    shared = shared_options(prints_data=prints_data, connects=connects)
    ignored = _CONNECTION if only_reads_files else ()

    @click.pass_context
    def call(context: click.Context, /, **values: Any) -> int:
        # Take out the shared options, which leaves only the command's own arguments in `values`.
        command_options = {option.name: values.pop(option.name) for option in shared}
        options = _merge_shared_options(context, command_options, ignored)
        try:
            return run_command(context.obj, options, command, values)
        except KeyboardInterrupt:
            return exits.INTERRUPTED  # Click would also print an empty line.

    description = inspect.cleandoc(command.__doc__ or "")
    return click.Command(
        name=None,
        callback=call,
        params=[*parameters.of_command(command), *shared, _help_option()],
        help=description,
        # Click wraps an explicit summary, but truncates one that it derives from the description.
        short_help=description.partition("\n\n")[0],
        add_help_option=False,
    )


def shared_options(*, prints_data: bool = True, connects: bool = True) -> list[click.Parameter]:
    """Return the options that can go before or after a command's name.

    Args:
        prints_data: Include the output format options.
        connects: Include the broker connection options.
    """
    return parameters.optional(
        {
            **(_CONNECTION if connects else {}),
            "quiet": Quiet,
            **(_OUTPUT if prints_data else {}),
        }
    )


def printing_option(usage: str, help: str, text: Callable[[click.Context], str]) -> click.Option:
    """Return an option that prints a text and exits.

    Unlike Click's own --help and --version, it reports a closed or unwritable stdout.
    """

    def print_text(context: click.Context, _option: click.Parameter, is_requested: bool) -> None:
        if is_requested and not context.resilient_parsing:
            context.obj.terminal.out(text(context))
            context.exit()

    return click.Option(
        usage.split(),
        help=help,
        is_flag=True,
        is_eager=True,
        expose_value=False,
        callback=print_text,
    )


def _help_option() -> click.Option:
    return printing_option("-h --help", "Show this message and exit.", click.Context.get_help)


def _merge_shared_options(
    context: click.Context, command_options: dict[str, Any], ignored: Container[str]
) -> dict[str, Any]:
    """Combine the options before the command's name with those after it, which take precedence.

    In `anvilmq --url A job list --url B`, A is a root option and B is a command option.

    Args:
        command_options: Every shared option that the command takes, even if it is not set.
        ignored: The root options to drop. Any other that the command does not take is an error.
    """
    given = _without_unset(context.find_root().params)
    root_options = {name: value for name, value in given.items() if name not in ignored}
    unsupported = sorted(root_options.keys() - command_options.keys())
    if unsupported:
        flag = f"--{unsupported[0].replace('_', '-')}"
        raise exits.CommandExit(
            exits.USAGE, f"error: {flag}: not supported by {context.command_path}"
        )
    return {**root_options, **_without_unset(command_options)}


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
    except UnicodeEncodeError as error:
        # Payloads and paths can hold any bytes, so the arguments are not checked in advance.
        text = ascii(error.object[:_MAX_QUOTED_LENGTH]).replace("\\udc", "\\x")
        terminal.error(f"error: {text} is not valid UTF-8; pass it in that encoding")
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
