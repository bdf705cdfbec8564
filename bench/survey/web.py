"""The dashboard's pages, the HTTP API and the metrics."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

import httpx

from bench.survey.data import GROUPED_QUEUE, QUEUE, SCHEDULE, Store
from bench.survey.meter import Meter
from tests.support.api_server import ApiServer

_PAGES: Final = {
    "large queue": f"/queue?name={QUEUE}",
    "queue of groups": f"/queue?name={GROUPED_QUEUE}",
    "waiting jobs of a queue": f"/jobs?queue={QUEUE}&state=waiting",
    "delayed jobs of a queue": f"/jobs?queue={QUEUE}&state=delayed",
    "waiting jobs": "/jobs?state=waiting",
    "active jobs": "/jobs?state=active",
    "completed jobs": "/jobs?state=completed",
    "search": "/jobs?search=missing",
    "scheduler with many runs": f"/scheduler?name={SCHEDULE}",
}


def measure_pages(meter: Meter, store: Store) -> None:
    with connect(meter) as http:
        for name, path in (store.pages | _PAGES).items():
            meter.repeat(name, partial(http.get, path), 3)


def measure_api(meter: Meter, store: Store) -> None:
    with connect(meter) as http:
        add = partial(http.post, f"/api/v1/queues/{QUEUE}/jobs/pack", json={"parcel": 1})
        meter.repeat("add", add, 50)
        run_template = partial(http.post, "/api/v1/templates/pipeline-0/runs", json={})
        meter.repeat("run a template", run_template, 30)
        meter.repeat("get a job", partial(http.get, f"/api/v1/jobs/{store.waiting_job}"), 50)
        meter.repeat("get a large flow", partial(http.get, f"/api/v1/jobs/{store.large_flow}"), 20)
    meter.repeat("/metrics", partial(meter.broker.get, "/metrics"), 3)


@contextmanager
def connect(meter: Meter) -> Iterator[httpx.Client]:
    hooks = {"response": [httpx.Response.raise_for_status]}
    with (
        ApiServer(meter.broker.url) as server,
        httpx.Client(base_url=server.url, event_hooks=hooks, trust_env=False, timeout=60) as http,
    ):
        meter.clients.append(server.process.pid)
        yield http
        meter.clients.remove(server.process.pid)
