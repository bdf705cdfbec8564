"""Imports the user's app and runs a worker for it."""

from __future__ import annotations

import importlib
import sys
import traceback
from pathlib import Path
from typing import TYPE_CHECKING, Any

from anvilmq._producer.client import Client
from anvilmq.app import Anvil
from anvilmq.worker import Worker
from anvilmq_cli import exits

if TYPE_CHECKING:
    from types import ModuleType

    from anvilmq_cli.connections import Connection
    from anvilmq_cli.context import Cli


def serve(cli: Cli, app: Anvil, description: str, **options: Any) -> int:
    """Run a `Worker` with these options until it is stopped, and return the exit code."""
    try:
        worker = Worker(app, **options)
    except ValueError as error:
        raise exits.UsageError("", str(error)) from error
    cli.terminal.note(
        f"worker {worker.id} running {description} against {app.client.settings.address}; press Ctrl-C to stop"
    )
    worker.run()
    return exits.SUCCESS


def connect(app: Anvil, connection: Connection) -> None:
    """Override the app's connection settings if any connection option is set."""
    if connection.overrides_app:
        settings = connection.read_settings()
        app.use_client(Client.over_grpc(settings))


def load_app(target: str) -> Anvil:
    """Import an app given as "module:name". Raises UsageError if it is missing or has no jobs."""
    app = import_app(target)
    if not len(app.registry):
        remedy = "use the module that defines the handlers, or import that module from this one"
        raise exits.UsageError("MODULE:APP", f"{target} has no jobs; {remedy}")
    return app


def import_app(target: str) -> Anvil:
    module_name, separator, name = target.partition(":")
    if not module_name or not separator or not name:
        raise exits.UsageError(
            "MODULE:APP", f"expected an import path such as shop.jobs:app, got {target!r}"
        )
    module = _import(module_name)
    app = getattr(module, name, None)
    if isinstance(app, Anvil):
        return app
    apps = sorted(key for key, value in vars(module).items() if isinstance(value, Anvil))
    remedy = f"try {module_name}:{apps[0]}" if apps else "create one with anvilmq.Anvil()"
    reason = "is not an Anvil app" if hasattr(module, name) else "does not exist"
    raise exits.UsageError("MODULE:APP", f"{target} {reason}; {remedy}")


def _import(module_name: str) -> ModuleType:
    cwd = str(Path.cwd())
    if cwd not in sys.path:
        sys.path.insert(0, cwd)
    try:
        return importlib.import_module(module_name)
    except ModuleNotFoundError as error:
        if error.name is None or not f"{module_name}.".startswith(f"{error.name}."):
            raise exits.CommandExit(
                exits.FAILED, _format_import_error(module_name, error)
            ) from error
        raise exits.UsageError(
            "MODULE:APP", f"module {error.name!r} not found in {cwd} or in the installed packages"
        ) from error
    except Exception as error:  # User code can raise anything.
        raise exits.CommandExit(exits.FAILED, _format_import_error(module_name, error)) from error


def _format_import_error(module_name: str, error: Exception) -> str:
    """Format an import failure, omitting stack frames from the CLI and importlib."""
    frames = traceback.extract_tb(error.__traceback__)
    user_frames = [
        frame
        for frame in frames
        if "importlib" not in frame.filename and frame.filename != __file__
    ]
    lines = [*traceback.format_list(user_frames), *traceback.format_exception_only(error)]
    return f"error: {module_name} cannot be imported:\n{''.join(lines)}".rstrip()
