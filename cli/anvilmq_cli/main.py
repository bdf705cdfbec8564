"""The CLI entry point and command tree."""

from __future__ import annotations

import atexit
import gc
import inspect
import sys
from collections.abc import Sequence
from functools import cache
from typing import TYPE_CHECKING, Annotated, Any, Final, NoReturn

import typer

from anvilmq_cli import exits, suggestions
from anvilmq_cli.admin import dashboard, doctor, monitor, storage, version
from anvilmq_cli.connections import open_admin
from anvilmq_cli.context import Environment
from anvilmq_cli.cronjobs import commands as imports
from anvilmq_cli.flows import commands as flows
from anvilmq_cli.flows import logs as flow_logs
from anvilmq_cli.flows import retries as flow_retries
from anvilmq_cli.flows import steps as flow_steps
from anvilmq_cli.flows import templates as flow_templates
from anvilmq_cli.input.options import option
from anvilmq_cli.jobs import add, deduplication, events, load, receipts
from anvilmq_cli.jobs import commands as jobs
from anvilmq_cli.jobs import edit as job_edit
from anvilmq_cli.jobs import signals as job_signal
from anvilmq_cli.local import dev, try_command
from anvilmq_cli.output.terminal import Terminal
from anvilmq_cli.overview import Overview
from anvilmq_cli.queues import commands as queues
from anvilmq_cli.queues import groups
from anvilmq_cli.queues import removal as queue_removal
from anvilmq_cli.registration import HELP_OPTION, Command, register, shared_options, with_signature
from anvilmq_cli.schedules import commands as schedules
from anvilmq_cli.schedules import history
from anvilmq_cli.workers import celery_worker, outbox, runners
from anvilmq_cli.workers import commands as workers

if TYPE_CHECKING:
    from anvilmq.rpc.connection import Clock

_HELP: Final = (
    "Manage jobs, queues, workers, flows and schedules in AnvilMQ, a job broker for Kubernetes."
)

_COMMON_LEADING_OPTIONS: Final = frozenset(
    {"--url", "--token-file", "-n", "--namespace", "--context", "--kubeconfig"}
)
"""Options with a value that often precede the command, as in `kubectl anvilmq -n shop job list`."""

# The base class of usage errors has a different name in each range of Typer versions.
_ERROR_CLASSES = [base for base in typer.BadParameter.__mro__ if hasattr(base, "format_message")]
_UsageError: Final[type[Exception]] = _ERROR_CLASSES[-1]


def main() -> NoReturn:
    """Run the `anvilmq` console script."""
    reduce_garbage_collection(sys.argv[1:])
    sys.exit(run(sys.argv[1:], Environment(Terminal(), open_admin, system_clock)))


def reduce_garbage_collection(arguments: Sequence[str]) -> None:
    """Speed up a short command by avoiding garbage collection during imports and at exit.

    Servers and commands that run the user's application keep the default settings.
    """
    if {"dashboard", "dev", "monitor", "outbox", "try", "worker"}.isdisjoint(arguments):
        gc.set_threshold(100_000)
        atexit.register(gc.freeze)  # The final collection skips frozen objects.


def run(
    arguments: Sequence[str],
    environment: Environment,
    command: Any = None,
    program: str = "anvilmq",
) -> int:
    """Run a command line and return its exit code. With no arguments, print the help.

    `command` is the root of the Click command tree. The kubectl plugin passes its own, and the
    default is the CLI's.
    """
    command = command or _root_command(selected_command(arguments))
    try:
        code = command.main(
            list(arguments) or ["--help"], prog_name=program, standalone_mode=False, obj=environment
        )
        environment.terminal.flush()
    except _UsageError as error:
        environment.terminal.error(environment.terminal.with_program(_describe_usage_error(error)))
        return exits.USAGE
    except KeyboardInterrupt, typer.Abort:
        return exits.INTERRUPTED
    except exits.CommandExit as stop:
        if str(stop):
            environment.terminal.error(str(stop))
        return stop.exit_code
    finally:
        environment.terminal.discard_unwritten_errors()
    return code if isinstance(code, int) else exits.SUCCESS


def selected_command(arguments: Sequence[str]) -> str | None:
    """Return the top-level command or group that a command line runs, or None if only the full
    parser can tell.
    """
    words = iter(arguments)
    for word in words:
        if word in _COMMANDS or word in _GROUPS:
            return word
        name, equals_sign, _ = word.partition("=")
        if name not in _COMMON_LEADING_OPTIONS:
            return None
        if not equals_sign:
            next(words, None)  # Skip the option's value, which is the next word.
    return None


@cache
def _root_command(only: str | None) -> Any:
    return typer.main.get_command(build_app(only))


def build_app(only: str | None = None, *, is_plugin: bool = False) -> typer.Typer:
    """Build the command tree. If `only` names a command or group, the others are omitted to start
    faster.
    """
    app = _group(_HELP, *_root_parameters())
    app.info.cls = Overview
    for name, (command, options) in _COMMANDS.items():
        # The kubectl plugin omits `try`, which runs on this machine but would appear to run in the
        # cluster.
        if is_plugin and name == "try":
            continue
        if only in (None, name):
            register(app, name, command, **options)
    for name, build_group in _GROUPS.items():
        if only in (None, name):
            app.add_typer(build_group(), name=name)
    return app


def _jobs() -> typer.Typer:
    group = _group("Inspect, edit, cancel, retry and delete jobs.")
    register(group, "list", jobs.list_jobs)
    register(group, "errors", jobs.errors)
    register(group, "get", jobs.get_job)
    register(group, "why", jobs.why)
    register(group, "logs", jobs.logs)
    register(group, "wait", jobs.wait)
    register(group, "cancel", jobs.cancel)
    register(group, "retry", jobs.retry)
    register(group, "redrive", jobs.redrive)
    register(group, "promote", jobs.promote)
    register(group, "continue", jobs.continue_held)
    register(group, "edit", job_edit.edit)
    register(group, "signal", job_signal.signal)
    register(group, "send", job_signal.send)
    register(group, "rm", jobs.remove)
    return group


def _queues() -> typer.Typer:
    group = _group("Inspect, configure, pause and empty queues.")
    register(group, "list", queues.list_queues)
    register(group, "get", queues.get_queue)
    register(group, "top", queues.top)
    register(group, "metrics", queues.metrics)
    register(group, "set", queues.set_queue)
    register(group, "apply", queues.apply)
    register(group, "reset", queues.reset)
    register(group, "pause", queues.pause)
    register(group, "resume", queues.resume)
    register(group, "limit-for", queues.limit_for)
    register(group, "drain", queue_removal.drain)
    register(group, "clean", queue_removal.clean)
    register(group, "obliterate", queue_removal.obliterate)
    return group


def _job_groups() -> typer.Typer:
    group = _group("Inspect, pause and limit groups of ordered jobs.")
    register(group, "list", groups.list_groups)
    register(group, "get", groups.get_group)
    register(group, "set", groups.set_group)
    register(group, "pause", groups.pause)
    register(group, "resume", groups.resume)
    register(group, "limit-for", groups.limit_for)
    return group


def _workers() -> typer.Typer:
    group = _group("Run, list and drain workers.")
    register(group, "run", workers.run, prints_data=False)
    register(group, "celery", celery_worker.run, prints_data=False)
    register(group, "exec", runners.exec_command, prints_data=False)
    register(group, "http", runners.http_command, prints_data=False)
    register(group, "list", workers.list_workers)
    register(group, "drain", workers.drain)
    return group


def _outbox() -> typer.Typer:
    group = _group("Relay a transactional outbox.")
    register(group, "relay", outbox.relay, prints_data=False)
    return group


def _flows() -> typer.Typer:
    group = _group("Manage flows, which are graphs of steps or trees of dependent jobs.")
    register(group, "add", flows.add)
    register(group, "run", flows.run)
    register(group, "list", flows.list_flows)
    register(group, "get", flows.get_flow)
    register(group, "tree", flows.tree)
    register(group, "steps", flow_steps.steps)
    register(group, "watch", flows.watch)
    register(group, "logs", flow_logs.logs)
    register(group, "approvals", flow_steps.list_approvals)
    register(group, "approve", flow_steps.approve)
    register(group, "reject", flow_steps.reject)
    register(group, "retry", flow_retries.retry)
    register(group, "cancel", flows.cancel)
    group.add_typer(_flow_templates(), name="template")
    return group


def _flow_templates() -> typer.Typer:
    group = _group("Manage reusable flow templates.")
    register(group, "list", flow_templates.list_templates)
    register(group, "get", flow_templates.get_template)
    register(group, "apply", flow_templates.apply)
    register(group, "rm", flow_templates.remove)
    register(group, "lint", flow_templates.lint, connects=False, only_reads_files=True)
    register(group, "render", flow_templates.render, connects=False, only_reads_files=True)
    return group


def _schedules() -> typer.Typer:
    group = _group("Manage recurring jobs.")
    register(group, "list", schedules.list_schedules)
    register(group, "get", schedules.get_schedule)
    register(group, "history", history.history)
    register(group, "preview", schedules.preview)
    register(group, "run", schedules.run)
    register(group, "repair", history.repair)
    register(group, "mark-done", history.mark_done)
    register(group, "backfill", history.backfill)
    register(group, "suspend", schedules.suspend)
    register(group, "resume", schedules.resume)
    register(group, "rm", schedules.remove)
    register(group, "apply", schedules.apply)
    register(group, "lint", schedules.lint)
    return group


def _imports() -> typer.Typer:
    group = _group("Convert definitions from other systems.")
    register(group, "cronjobs", imports.cronjobs, prints_data=False, connects=False)
    register(group, "argocd", imports.argocd, prints_data=False, connects=False)
    return group


def _deduplication() -> typer.Typer:
    group = _group("Inspect and release deduplication IDs.")
    register(group, "get", deduplication.get)
    register(group, "release", deduplication.release)
    return group


def _receipts() -> typer.Typer:
    group = _group("Inspect and release idempotency keys.")
    register(group, "list", receipts.list_receipts)
    register(group, "get", receipts.get_receipt)
    register(group, "release", receipts.release)
    register(group, "rm", receipts.remove)
    return group


def _admin() -> typer.Typer:
    group = _group("Back up, restore and maintain the broker's storage.")
    register(group, "storage", storage.storage)
    register(group, "backup", storage.backup)
    register(group, "verify", storage.verify, connects=False)
    register(group, "restore", storage.restore, connects=False)
    register(group, "salvage", storage.salvage, connects=False)
    register(group, "resume", storage.resume, prints_data=False)
    register(group, "migrate", storage.migrate, connects=False)
    register(group, "compact", storage.compact)
    register(group, "maintenance", storage.maintenance, prints_data=False)
    return group


_COMMANDS: Final[dict[str, tuple[Command, dict[str, bool]]]] = {
    "try": (try_command.try_manifests, {"connects": False}),
    "dev": (dev.dev, {"prints_data": False, "connects": False}),
    "dashboard": (dashboard.dashboard, {"prints_data": False}),
    "add": (add.add, {}),
    "load": (load.load, {}),
    "events": (events.events, {}),
    "doctor": (doctor.doctor, {}),
    "monitor": (monitor.monitor, {"prints_data": False}),
    "version": (version.version, {}),
}
"""Each top-level command, with its options for `register`."""

_GROUPS: Final = {
    "job": _jobs,
    "queue": _queues,
    "group": _job_groups,
    "worker": _workers,
    "outbox": _outbox,
    "flow": _flows,
    "schedule": _schedules,
    "import": _imports,
    "receipt": _receipts,
    "dedup": _deduplication,
    "admin": _admin,
}


def _group(text: str, *options: inspect.Parameter) -> typer.Typer:
    return typer.Typer(
        cls=suggestions.SuggestingGroup,
        help=text,
        # The command reads group options from the context, so the callback only declares them.
        callback=with_signature(lambda **_: None, [*options, HELP_OPTION]),
        context_settings={"help_option_names": []},
        add_completion=False,
        pretty_exceptions_enable=False,
        rich_markup_mode=None,
    )


def _root_parameters() -> list[inspect.Parameter]:
    version_option = inspect.Parameter(
        "version", inspect.Parameter.KEYWORD_ONLY, default=False, annotation=_Version
    )
    return [*shared_options(), version_option]


def _print_version(context: typer.Context, requested: bool) -> None:
    if requested:
        from importlib import metadata

        context.obj.terminal.out(f"anvilmq {metadata.version('anvilmq')}")
        raise typer.Exit


_Version = Annotated[
    bool,
    option(
        "--version",
        "Print the client version and exit.",
        is_eager=True,
        callback=_print_version,
    ),
]


def _describe_usage_error(error: Any) -> str:
    context = getattr(error, "ctx", None)
    path = context.command_path if context is not None else "anvilmq"
    message = (
        suggestions.for_option(path, getattr(error, "option_name", "")) or error.format_message()
    )
    return f"error: {' '.join(message.split()).rstrip('.')}; see {path} --help"


def system_clock() -> Clock:
    """Create the real clock."""
    from anvilmq.rpc.connection import SystemClock

    return SystemClock()
