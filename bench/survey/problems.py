"""The list of problems through each of its readers, and the remedy for held jobs."""

import asyncio
import random
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Final

from anvilmq_cli.connections import Connection, open_admin
from anvilmq_monitoring.problems import listing, snapshot
from anvilmq_proto.v1 import worker_service_pb2 as worker_api
from bench.survey import cli, web
from bench.survey.data import Store, open_shop
from bench.survey.meter import Meter

_HELD_QUEUE: Final = "renamed-steps"
_TIMEOUT_S: Final = 120


def measure(meter: Meter, store: Store) -> None:
    """Add problems to about half of the tenants' queues. Most queues also have no worker."""
    held_jobs = asyncio.run(_add_problems(meter.broker.url, store))
    for line in ("doctor", "doctor --strict -o json"):
        meter.once(line, partial(cli.run, meter, line))
    with web.connect(meter) as http:
        meter.repeat("dashboard, overview", partial(http.get, "/"), 3)
    meter.once("monitor, until its first notice", partial(_monitor_until_notice, meter))
    meter.repeat("one reading by the monitor or the operator", partial(_read, meter.broker.url), 3)
    first, *others = held_jobs
    meter.once("job continue, one job", partial(cli.run, meter, f"job continue {first}"))
    continue_others = partial(cli.run, meter, f"job continue {' '.join(others)}")
    meter.once("job continue, one per 500 jobs", continue_others)


async def _add_problems(url: str, store: Store) -> list[str]:
    """Add failed, retrying and held jobs, and return the IDs of the held ones."""
    generator = random.Random(store.seed)
    async with open_shop(url) as shop:
        for number in range(store.tenants):
            queue = f"tenant-{number}"
            draw = generator.random()
            if draw < 0.4:
                await shop.work(queue, generator.randint(1, 5), error="Timeout: no response")
            elif draw < 0.5:
                await shop.work(queue, 5, error="Timeout: no response", retry_after_ms=3_600_000)
        count = 1 + max(1, store.jobs // 500)
        await shop.add(_HELD_QUEUE, count=count)
        held_jobs: list[str] = []
        while len(held_jobs) < count:
            request = worker_api.SettleJobsRequest()
            for job in await shop.claim(_HELD_QUEUE, min(100, count - len(held_jobs))):
                request.settlements.add(
                    job_id=job.job_id,
                    lease_token=job.lease_token,
                    outcome=worker_api.SETTLE_OUTCOME_RELEASE,
                    hold=True,
                    reason="the handler no longer reaches the step 'charge'",
                )
                held_jobs.append(job.job_id)
            await shop.admin.settle_jobs(request)
        return held_jobs


def _read(url: str) -> None:
    async def read() -> None:
        async with open_admin(Connection(url=url)) as admin:
            listing.find(await snapshot.read(admin))

    asyncio.run(read())


def _monitor_until_notice(meter: Meter) -> None:
    with _receiver() as (url, has_notice):
        state_file = meter.broker.directory / "monitor.json"
        command = cli.command(f"monitor --quiet --settle 0s --state-file {state_file}")
        environment = cli.environment(meter) | {"ANVILMQ_NOTICE_URL": url}
        with subprocess.Popen(command, env=environment, stderr=subprocess.DEVNULL) as monitor:
            try:
                if not has_notice.wait(_TIMEOUT_S):
                    raise TimeoutError("the monitor sent no notice")
            finally:
                monitor.terminate()


@contextmanager
def _receiver() -> Iterator[tuple[str, threading.Event]]:
    """Accept notices. Provide the URL, and an event that the first one sets."""
    has_notice = threading.Event()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response_only(HTTPStatus.NO_CONTENT)
            self.end_headers()
            has_notice.set()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/", has_notice
        finally:
            server.shutdown()
