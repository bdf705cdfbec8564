"""The `anvilmq dev` command."""

import importlib
from typing import Annotated, Unpack

from anvilmq_cli import exits
from anvilmq_cli.context import Cli
from anvilmq_cli.input.options import option
from anvilmq_cli.local.flags import LocalFlags
from anvilmq_common.platforms import require_posix


async def dev(
    cli: Cli,
    *,
    data: Annotated[
        str | None,
        option("--data DIR", "Directory to store jobs in. By default, jobs are deleted on exit."),
    ] = None,
    app: Annotated[
        str | None,
        option("--app MODULE:APP", "Also run a worker for this app, such as shop.jobs:app."),
    ] = None,
    reload: Annotated[
        bool,
        option(
            "--reload", "Restart the worker when a Python file under the current directory changes."
        ),
    ] = False,
    port: Annotated[
        int,
        option("--port N", "gRPC port to listen on. Use 0 to pick a free port.", min=0, max=65_535),
    ] = 50_051,
    http_port: Annotated[
        int,
        option(
            "--http-port N",
            "Port for metrics and health checks. Use 0 to pick a free port.",
            min=0,
            max=65_535,
        ),
    ] = 0,
    dashboard_port: Annotated[
        int | None,
        option(
            "--dashboard-port N",
            "Dashboard port. Defaults to 8780, or a free port if that is in use.",
            min=0,
            max=65_535,
        ),
    ] = None,
    no_dashboard: Annotated[
        bool, option("--no-dashboard", "Do not serve the web dashboard.")
    ] = False,
    file: Annotated[
        list[str] | None,
        option(
            "-f --file PATH|-",
            "Apply a manifest file or directory, and run its pods here. Can be repeated.",
        ),
    ] = None,
    schedules: Annotated[
        bool, option("--schedules", "Let the schedules in the manifests fire.")
    ] = False,
    **flags: Unpack[LocalFlags],
) -> int:
    """Run a local broker for development.

    The broker listens on 127.0.0.1 without authentication. Press Ctrl-C to stop after running jobs
    finish. Press it again to return those jobs to the queue and stop immediately. With --reload,
    running jobs get two seconds to finish.

    With --file, pods run as real containers and HTTP requests are really sent, as in `anvilmq try`.
    Ctrl-C stops the containers at once, and their steps run again after a restart with the same
    --data. Restart to apply an edit.
    """
    require_posix("`anvilmq dev`")
    if reload and app is None:
        raise exits.UsageError("--reload", "requires --app, such as --app shop.jobs:app")
    for name, value in {"schedules": schedules, **flags}.items():
        if value and not file:
            raise exits.UsageError(
                f"--{name.replace('_', '-')}", "requires --file, such as --file import.yaml"
            )
    from anvilmq_common.install import needs_extra

    with needs_extra("broker"):
        importlib.import_module("structlog")
        importlib.import_module("croniter")
        if reload:
            importlib.import_module("watchfiles")
    from anvilmq_cli.local.dev_processes import DevBroker

    manifests = None
    if file:
        from anvilmq_cli.local.dev_manifests import DevManifests

        manifests = DevManifests(
            cli, file, flags, has_app=app is not None, fires_schedules=schedules
        )
    broker = DevBroker(cli, data=data, app=app, reload=reload, port=port, http_port=http_port)
    return await broker.run(
        dashboard=not no_dashboard, dashboard_port=dashboard_port, manifests=manifests
    )
