"""The `anvilmq monitor` command."""

from __future__ import annotations

import contextlib
import signal
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import click

from anvilmq_cli import exits
from anvilmq_cli.admin import monitor_settings
from anvilmq_cli.context import Cli
from anvilmq_cli.input import times
from anvilmq_cli.input.options import option

if TYPE_CHECKING:
    from anvilmq_monitoring.monitor import Monitor
    from anvilmq_monitoring.notices.delivery import Receiver

_MIN_INTERVAL_MS: Final = 100


async def monitor(
    cli: Cli,
    *,
    notice_url_file: Annotated[
        Path | None,
        option(
            "--notice-url-file FILE",
            "File containing the receiver's URL. Defaults to the URL in ANVILMQ_NOTICE_URL.",
        ),
    ] = None,
    authorization_file: Annotated[
        Path | None,
        option(
            "--authorization-file FILE",
            "File containing the Authorization header for the receiver. Defaults to the value of ANVILMQ_NOTICE_AUTHORIZATION.",
        ),
    ] = None,
    format: Annotated[str, option("--format json|text|teams", "Format of the notices.")] = "json",
    name: Annotated[
        str | None,
        option("--name NAME", "Name of the broker in notices. Defaults to its address."),
    ] = None,
    interval: Annotated[
        str, option("--interval DURATION", "Time between two checks of the broker.")
    ] = "1m",
    settle: Annotated[
        str,
        option(
            "--settle DURATION",
            "How long a problem that is often brief, or the end of a problem, must last to be reported.",
        ),
    ] = "5m",
    repeat: Annotated[
        str | None,
        option("--repeat DURATION", "Report a lasting problem again at this interval."),
    ] = None,
    include_errors: Annotated[
        bool,
        option(
            "--include-errors",
            "Add each problem's cause, which can contain a job's error, to the JSON format.",
        ),
    ] = False,
    state_file: Annotated[
        Path | None,
        option(
            "--state-file FILE",
            "File that remembers what was reported. Defaults to a file in the user's configuration directory.",
        ),
    ] = None,
    test: Annotated[bool, option("--test", "Send a test notice, and exit.")] = False,
) -> None:
    """Send the broker's problems to a chat or a webhook until Ctrl-C.

    A notice is sent when a problem has lasted long enough, and when it ends. That includes a broker
    that cannot be reached. On Kubernetes, the operator sends the same notices.

    anvilmq monitor --notice-url-file /etc/anvilmq/slack-url
    """
    from anvilmq_common.install import needs_extra

    with needs_extra("http"):
        from anvilmq_monitoring.monitor import Monitor, Options
        from anvilmq_monitoring.notices.delivery import Refused
    interval_ms = times.duration_ms("--interval", interval)
    if interval_ms < _MIN_INTERVAL_MS:
        raise exits.UsageError("--interval", f"must be at least 100ms, got {interval}")
    receiver = _read_receiver(notice_url_file, authorization_file, format)
    address = cli.resolve_connection().read_settings().address
    options = Options(
        name or address,
        receiver,
        state_file or _default_state_file(name or address, receiver),
        settle_ms=times.duration_ms("--settle", settle),
        repeat_ms=times.duration_ms("--repeat", repeat) if repeat else 0,
        with_errors=include_errors,
    )
    sender = Monitor(options, cli.admin, cli.clock, cli.terminal.error)
    if test:
        try:
            await sender.send_test()
        except Refused as error:
            raise exits.CommandExit(exits.FAILED, f"error: {error}") from None
        cli.terminal.note("sent a test notice")
        return
    cli.terminal.note(f"Monitoring {address}. Press Ctrl-C to stop.")
    await _run_until_stopped(sender, interval_ms / 1_000)


async def _run_until_stopped(sender: Monitor, interval_s: float) -> None:
    """Check periodically. A signal lets the current check finish, so that its notice is saved."""
    import asyncio

    stopped = asyncio.Event()
    # On Windows, Ctrl-C cancels this task instead.
    with contextlib.suppress(NotImplementedError):
        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, stopped.set)
    while not stopped.is_set():
        await sender.check()
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(stopped.wait(), interval_s)


def _read_receiver(url_file: Path | None, authorization_file: Path | None, format: str) -> Receiver:
    """Return the receiver. Raises UsageError, whose message never has the URL."""
    from anvilmq_monitoring.notices.bodies import Format
    from anvilmq_monitoring.notices.delivery import parse_receiver

    if format not in Format:
        raise exits.UsageError("--format", f"must be one of {', '.join(Format)}, got {format!r}")
    url = monitor_settings.read_secret("--notice-url-file", url_file, "ANVILMQ_NOTICE_URL")
    if not url:
        raise exits.UsageError(
            "--notice-url-file", "name a file with the receiver's URL, or set ANVILMQ_NOTICE_URL"
        )
    authorization = monitor_settings.read_secret(
        "--authorization-file", authorization_file, "ANVILMQ_NOTICE_AUTHORIZATION"
    )
    receiver = parse_receiver(url, authorization, Format(format))
    if receiver is None:
        raise exits.UsageError(
            "--notice-url-file" if url_file else "ANVILMQ_NOTICE_URL",
            "must have an HTTP or HTTPS URL; an authorization must be one line, and needs a URL "
            "without a user name",
        )
    return receiver


def _default_state_file(name: str, receiver: Receiver) -> Path:
    """Return a path that differs for each broker and receiver."""
    import hashlib

    digest = hashlib.sha256(f"{name} {receiver.url}".encode()).hexdigest()
    return Path(click.get_app_dir("anvilmq")) / f"monitor-{digest[:16]}.json"
