"""The `anvilmq outbox` commands."""

from __future__ import annotations

from typing import Annotated, Literal

from anvilmq_cli.context import Cli
from anvilmq_cli.input.options import option
from anvilmq_cli.workers.commands import Target


def relay(
    cli: Cli,
    target: Target,
    *,
    http: Annotated[
        str | None,
        option("--http HOST:PORT", "Address for /healthz, /readyz and /metrics, such as :8081."),
    ] = None,
    log_format: Annotated[
        Literal["auto", "text", "json"] | None,
        option(
            "--log-format FORMAT",
            "text, json, or auto for text on a terminal. Defaults to the app's setting.",
        ),
    ] = None,
) -> None:
    """Move an app's outbox rows to the broker, without running any jobs.

    Use this when the app's workers can scale to zero. It runs until it receives SIGTERM or Ctrl-C.
    """
    from anvilmq_cli.workers import relaying

    relaying.run_relays(cli, target, http, log_format)
