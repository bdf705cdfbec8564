"""The `anvilmq try` command."""

import contextlib
import importlib
from typing import Annotated, Unpack

from anvilmq_cli import exits
from anvilmq_cli.context import Cli
from anvilmq_cli.flows.commands import Parameter, Params
from anvilmq_cli.input import times
from anvilmq_cli.input.options import argument, option
from anvilmq_cli.local.flags import LocalFlags
from anvilmq_common.platforms import require_posix


async def try_manifests(
    cli: Cli,
    paths: Annotated[
        list[str], argument("PATH|-", "Manifest files or directories. Use - for stdin.")
    ],
    *,
    name: Annotated[
        str | None,
        option(
            "--name [KIND/]NAME",
            "The FlowRun, JobScheduler or FlowTemplate to run, if there are several.",
        ),
    ] = None,
    param: Parameter = None,
    params: Params = None,
    at: Annotated[
        str | None,
        option("--at TIME", "Time to use for $(run.time) and $(run.date). Defaults to now."),
    ] = None,
    app: Annotated[
        str | None,
        option("--app MODULE:APP", "Run the steps that are Python handlers with this app."),
    ] = None,
    approve: Annotated[
        list[str] | None,
        option("--approve STEP", "Approve a step instead of asking. Can be repeated."),
    ] = None,
    reject: Annotated[
        list[str] | None,
        option("--reject STEP", "Reject a step instead of asking. Can be repeated."),
    ] = None,
    resume: Annotated[
        bool,
        option(
            "--resume",
            "Continue the last failed run with this directory, resource and parameters. "
            "Edited pods, requests and images apply.",
        ),
    ] = False,
    from_step: Annotated[
        list[str] | None,
        option(
            "--from STEP",
            "With --resume, also repeat this step and those after it. Can be repeated.",
        ),
    ] = None,
    keep: Annotated[
        bool, option("--keep", "Save the run even if it succeeds, for --resume with --from.")
    ] = False,
    workspace: Annotated[
        str | None, option("--workspace DIR", "Copy this directory into the run's workspace.")
    ] = None,
    export: Annotated[
        str | None,
        option("--export DIR", "Copy the run's workspace to this directory, after any outcome."),
    ] = None,
    shell: Annotated[
        bool,
        option("--shell", "After a failure, open a shell in a copy of the step's container."),
    ] = False,
    **flags: Unpack[LocalFlags],
) -> int:
    """Run a pipeline or a schedule once on this machine.

    Pods run as real containers in Docker or Podman, and HTTP requests are really sent, unless you
    stub them. The command uses a temporary broker, and reads Secrets only from its input. It prints
    the result to stdout, and exits with code 1 if the run fails. Ctrl-C cancels the run and lets it
    clean up. Press it again to stop immediately.

    \b
    anvilmq try import.yaml -p day=2030-01-31
    anvilmq try import.yaml -p day=2030-01-31 --resume --shell
    helm template shop | anvilmq try - --name import --stub 'notify=null'
    """
    require_posix("`anvilmq try`")
    if from_step and not resume:
        raise exits.UsageError("--from", "continues a failed run; add --resume")
    from anvilmq_common.install import needs_extra

    with needs_extra("local"):
        importlib.import_module("structlog")
        importlib.import_module("croniter")
    from anvilmq_cli.local import plan, starting, trying

    request = starting.Request(
        paths=paths,
        name=name,
        param=param,
        params=params,
        at=times.parse("--at", at, cli.now_ms()) if at else None,
        app=app,
        approved=approve or [],
        rejected=reject or [],
        resume=resume,
        keep=keep,
        from_steps=from_step or [],
        workspace=workspace,
        export=export,
        shell=shell,
    )
    # Only the result goes to stdout, whatever the app's handlers print.
    with plan.as_usage_error(), contextlib.redirect_stdout(cli.terminal.stderr):
        return await trying.run(cli, request, flags)
