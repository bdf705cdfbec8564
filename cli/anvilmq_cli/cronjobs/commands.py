"""The `anvilmq import` commands."""

import re
from typing import Annotated, Final

from anvilmq_cli import exits
from anvilmq_cli.context import Cli
from anvilmq_cli.input.options import argument, option

_MAX_HISTORY: Final = 1_000_000
_POOL_NAME: Final = re.compile(r"[a-z0-9]([-a-z0-9]{0,28}[a-z0-9])?")
"""Leaves room for a suffix within the 40 characters of a WorkerPool's name."""


def cronjobs(
    cli: Cli,
    files: Annotated[
        list[str] | None, argument("FILE", "YAML or JSON files. Defaults to stdin.")
    ] = None,
    *,
    pool: Annotated[
        str | None,
        option(
            "--pool NAME",
            "Put the pods into a WorkerPool with this name, and add a Queue for each CronJob.",
        ),
    ] = None,
    time_zone: Annotated[
        str | None,
        option("--time-zone ZONE", "Time zone for CronJobs that set none. Defaults to Etc/UTC."),
    ] = None,
    history: Annotated[
        int | None,
        option(
            "--history N",
            "Keep this many completed and failed runs of each CronJob, instead of following its own limits.",
            min=1,
            max=_MAX_HISTORY,
        ),
    ] = None,
    suspend: Annotated[
        bool,
        option(
            "--suspend",
            "Suspend every scheduler, so that you can apply them while the CronJobs still run.",
        ),
    ] = False,
    passthrough: Annotated[
        bool,
        option(
            "--passthrough",
            "Replace the CronJobs that can be converted, and print every other document too.",
        ),
    ] = False,
    exclude: Annotated[
        list[str] | None,
        option("--exclude NAME", "With --passthrough, keep this CronJob. Can be repeated."),
    ] = None,
) -> int:
    """Convert Kubernetes CronJobs to AnvilMQ resources.

    Prints one JobScheduler for each CronJob, which contains its pod. Nothing is applied. Other
    kinds of resources are ignored, and each difference in behaviour is reported. The exit code is 1
    if a CronJob had to be left out. With --passthrough, nothing is ignored or left out.

    \b
    kubectl get cronjobs -o yaml | anvilmq import cronjobs > anvilmq.yaml
    helm template shop ./chart | anvilmq import cronjobs --history 100
    kustomize build . | anvilmq import cronjobs --passthrough | kubectl apply -f -
    """
    from anvilmq_cli.cronjobs import importing
    from anvilmq_cli.cronjobs.conversion import Options
    from anvilmq_cli.cronjobs.passthrough import run as run_passthrough

    if pool is not None and not _POOL_NAME.fullmatch(pool):
        raise exits.UsageError(
            "--pool", f"must be 1 to 30 lowercase letters, digits or inner dashes, got {pool!r}"
        )
    if passthrough and pool:
        raise exits.UsageError(
            "--pool", "cannot be combined with --passthrough; remove one of them"
        )
    if exclude and not passthrough:
        raise exits.UsageError("--exclude", "applies only with --passthrough; add that option")
    if not files and cli.terminal.stdin.isatty():
        raise exits.UsageError(
            "", "name a file, or pipe in the output of `kubectl get cronjobs -o yaml`"
        )
    options = Options(time_zone or "", history, suspend, pool or "", in_place=passthrough)
    if passthrough:
        return run_passthrough(cli.terminal, files or ["-"], options, exclude or ())
    return importing.run(cli.terminal, files or ["-"], options)


def argocd(cli: Cli) -> None:
    """Render an Argo CD Application and convert its CronJobs.

    Argo CD runs this command as a config management plugin, in the directory of a chart, an overlay
    or manifests. It passes the Application's plugin.parameters in the environment.
    """
    from anvilmq_cli.cronjobs.argocd import run

    run(cli.terminal, _MAX_HISTORY)
