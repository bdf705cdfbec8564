"""The `anvilmq outbox` commands."""

from anvilmq_cli.context import Cli
from anvilmq_cli.workers.commands import Http, LogFormat, Target


def relay(
    cli: Cli,
    target: Target,
    *,
    http: Http = None,
    log_format: LogFormat = None,
) -> None:
    """Move an app's outbox rows to the broker, without running any jobs.

    Use this when the app's workers can scale to zero. It runs until it receives SIGTERM or Ctrl-C.
    """
    from anvilmq_cli.workers import relaying

    relaying.run_relays(cli, target, http, log_format)
