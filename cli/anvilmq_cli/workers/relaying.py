"""Runs an app's outbox relays without a worker."""

import contextlib
import signal
import sys
import time

from anvilmq._worker.metrics import RelayMetrics
from anvilmq._worker.probes import HttpServer, relay_problem
from anvilmq_cli import exits
from anvilmq_cli.context import Cli
from anvilmq_cli.workers import startup, worker_logs


def run_relays(
    cli: Cli, target: str, http: str | None, log_format: worker_logs.LogFormat | None
) -> None:
    """Run the relays until the process is stopped."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(exits.SUCCESS))
    with worker_logs.configured(cli.terminal.stderr, None, log_format):
        app = startup.import_app(target)
    if not app.relays:
        raise exits.UsageError(
            "MODULE:APP", f"{target} has no outbox; call add_relay when the module is imported"
        )
    startup.connect(app, cli.resolve_connection())
    with app, contextlib.ExitStack() as stack, contextlib.suppress(KeyboardInterrupt):
        if http:
            metrics = RelayMetrics(app.relays, app.client.clock.now_ms)
            server = HttpServer(
                http, ready=lambda: not any(r.is_failing for r in app.relays), metrics=metrics.text
            )
            app.client.io.run(server.start).result()
        for relay in app.relays:
            stack.enter_context(relay.running())
        cli.terminal.note(
            f"relaying the outbox of {target} to {app.client.settings.address}; press Ctrl-C to stop"
        )
        while not (problem := relay_problem(app.relays)):
            time.sleep(1)
        sys.exit(f"error: {problem}; restart this command")
