"""The command line as a whole: which commands there are, and how the process starts and ends."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Annotated, Any, Final, NoReturn

import typer

from anvilmq.cli import conversion, exits
from anvilmq.cli.commands import add, dev, flow_templates, flows, jobs, load, receipts, schedules, version, workers
from anvilmq.cli.connections import Connection
from anvilmq.cli.context import World
from anvilmq.cli.output.terminal import Terminal
from anvilmq.cli.registration import register, shared_options, with_signature

if TYPE_CHECKING:
    import inspect

    from anvilmq._clock import Clock
    from anvilmq.admin import Admin

_HELP: Final = "AnvilMQ: a job broker that lives inside a Kubernetes namespace."
# What a wrong use of the command line raises, whichever package of that kind typer is built on.
_WrongUse: Final[type[Exception]] = typer.BadParameter.__mro__[2]


def main() -> NoReturn:
    """The console script."""
    sys.exit(run(sys.argv[1:], _real_world()))


def run(arguments: Sequence[str], world: World) -> int:
    """Run one command line, `--help` if it is empty; the exit code."""
    command = typer.main.get_command(build_app())
    conversion.install(command)
    try:
        code = command.main(list(arguments) or ["--help"], prog_name="anvilmq", standalone_mode=False, obj=world)
        world.terminal.flush()
    except _WrongUse as problem:
        world.terminal.error(_told(problem))
        return exits.USAGE
    except (KeyboardInterrupt, typer.Abort):
        return exits.INTERRUPTED
    except exits.Stopped as stop:
        if str(stop):
            world.terminal.error(str(stop))
        return stop.exit_code
    return code if isinstance(code, int) else exits.DONE


def build_app() -> typer.Typer:
    """The commands, in the order of `--help`."""
    app = _group(_HELP)
    app.callback(help=_HELP)(with_signature(_shared, _root_parameters()))
    register(app, "dev", dev.dev, prints_data=False, connects=False)
    register(app, "add", add.add)
    register(app, "load", load.load)
    app.add_typer(_jobs(), name="job")
    app.add_typer(_workers(), name="worker")
    app.add_typer(_flows(), name="flow")
    app.add_typer(_schedules(), name="schedule")
    app.add_typer(_receipts(), name="receipt")
    register(app, "version", version.version)
    return app


def _jobs() -> typer.Typer:
    group = _group("List, explain, follow, cancel, retry and remove jobs.")
    register(group, "list", jobs.list_jobs)
    register(group, "get", jobs.get_job)
    register(group, "why", jobs.why)
    register(group, "logs", jobs.logs)
    register(group, "wait", jobs.wait)
    register(group, "cancel", jobs.cancel)
    register(group, "retry", jobs.retry)
    register(group, "rm", jobs.remove)
    return group


def _workers() -> typer.Typer:
    group = _group("Run, list and drain workers.")
    register(group, "run", workers.run, prints_data=False)
    register(group, "list", workers.list_workers)
    register(group, "drain", workers.drain)
    return group


def _flows() -> typer.Typer:
    group = _group("Add, draw, watch, retry and cancel flows: trees of jobs.")
    register(group, "add", flows.add)
    register(group, "run", flows.run)
    register(group, "list", flows.list_flows)
    register(group, "get", flows.get_flow)
    register(group, "tree", flows.tree)
    register(group, "watch", flows.watch)
    register(group, "retry", flows.retry)
    register(group, "cancel", flows.cancel)
    group.add_typer(_flow_templates(), name="template")
    return group


def _flow_templates() -> typer.Typer:
    group = _group("List, make, check and render templates of flows.")
    register(group, "list", flow_templates.list_templates)
    register(group, "get", flow_templates.get_template)
    register(group, "apply", flow_templates.apply)
    register(group, "rm", flow_templates.remove)
    register(group, "lint", flow_templates.lint, connects=False)
    register(group, "render", flow_templates.render, connects=False)
    return group


def _schedules() -> typer.Typer:
    group = _group("Make, list, preview, run and suspend schedules: jobs that come again and again.")
    register(group, "list", schedules.list_schedules)
    register(group, "get", schedules.get_schedule)
    register(group, "preview", schedules.preview)
    register(group, "run", schedules.run)
    register(group, "suspend", schedules.suspend)
    register(group, "resume", schedules.resume)
    register(group, "rm", schedules.remove)
    register(group, "apply", schedules.apply)
    register(group, "lint", schedules.lint)
    return group


def _receipts() -> typer.Typer:
    group = _group("Look up and free idempotency keys.")
    register(group, "list", receipts.list_receipts)
    register(group, "get", receipts.get_receipt)
    register(group, "release", receipts.release)
    register(group, "rm", receipts.remove)
    return group


def _group(text: str) -> typer.Typer:
    return typer.Typer(
        help=text,
        context_settings={"help_option_names": ["-h", "--help"]},
        add_completion=False,
        pretty_exceptions_enable=False,
        rich_markup_mode=None,
    )


def _root_parameters() -> list[inspect.Parameter]:
    import inspect

    version = inspect.Parameter("version", inspect.Parameter.KEYWORD_ONLY, default=False, annotation=_Version)
    return [*shared_options(), version]


def _print_version(context: typer.Context, asked: bool) -> None:
    if asked:
        from importlib import metadata

        context.obj.terminal.out(f"anvilmq {metadata.version('anvilmq')}")
        raise typer.Exit


_Version = Annotated[
    bool,
    typer.Option(
        "--version",
        help="Print the version of this program; `anvilmq version` asks the broker too.",
        is_eager=True,
        callback=_print_version,
    ),
]


def _shared(**options: Any) -> None:
    """Options before the noun are read by the command itself, see command.py."""


def _told(problem: Exception) -> str:
    """A wrong use in one line, and where to read more."""
    message = getattr(problem, "format_message", problem.__str__)()
    context = getattr(problem, "ctx", None)
    path = context.command_path if context is not None else "anvilmq"
    return f"error: {' '.join(str(message).split()).rstrip('.')}; see {path} --help"


def _real_world() -> World:
    return World(terminal=Terminal(), open_admin=_open_admin, make_clock=_system_clock)


def _system_clock() -> Clock:
    from anvilmq._clock import SystemClock

    return SystemClock()


def _open_admin(connection: Connection) -> AbstractAsyncContextManager[Admin]:
    from anvilmq.cli import connections

    return connections.open_admin(connection)
