"""The example service is renamed as its guide says, and rolled back, while every request is sent
twice.
"""

import contextlib
import itertools
import os
import shutil
import sqlite3
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

from anvilmq import Anvil, testing
from examples.service import jobs as service_jobs
from tests.e2e.docs import snippets
from tests.support.broker_process import BrokerProcess, free_ports
from tests.support.waiting import TIMEOUT_S, wait_until

EXAMPLE = snippets.ROOT / "examples/service"
GUIDE = "docs/howto/web-servers.md"
ORIGINAL, WITH_ALIAS, SWITCHED = (
    line
    for snippet in snippets.read(GUIDE, "### Rename or remove a job", "## Flask")
    for line in snippet.text.splitlines()
    if line.startswith("@app.job")
)
CUSTOMERS = ("ada", "bo", "cy")


class Service:
    """Two web processes and a worker, which are replaced one at a time, and the clients that call
    them.
    """

    def __init__(self, directory, broker, stack):
        self._directory = directory
        self._stack = stack
        self._settings = {
            "ANVILMQ_URL": broker.url,
            "CRM_FILE": str(directory / "crm.db"),
            "PYTHONSAFEPATH": "",
        }
        self._processes = {}
        self._http = stack.enter_context(httpx.Client(trust_env=False, timeout=TIMEOUT_S))
        self._servers = [None, None]
        self._clients = []
        self._stopping = threading.Event()
        self.responses = {customer: [] for customer in CUSTOMERS}

    def build(self, decorator, *, drop=None):
        release = self._directory / str(len(list(self._directory.iterdir())))
        package = shutil.copytree(
            EXAMPLE, release / "service", ignore=shutil.ignore_patterns("__pycache__")
        )
        (package / "jobs.py").write_text(
            (EXAMPLE / "jobs.py").read_text().replace(ORIGINAL, decorator)
        )
        lines = (EXAMPLE / "deploy.py").read_text().splitlines(keepends=True)
        (package / "deploy.py").write_text(
            "".join(line for line in lines if not (drop and drop in line))
        )
        return release

    def roll_out(self, release, name):
        """Deploy a release whose new jobs have this name. The web processes go first, which is the
        harder order.
        """
        deployment, (*ports, probe_port) = self._start(release, "service.deploy"), free_ports(3)
        flags = ("--factory", "service.api:create_api", "--log-level=warning")
        servers = [self._start(release, "uvicorn", *flags, f"--port={port}") for port in ports]
        assert deployment.wait(TIMEOUT_S) == 0
        for slot, port in enumerate(ports):
            self._wait_until_serving(port, "docs")
            self._servers[slot] = (port, name)
            self._replace(slot, servers[slot])
        worker = self._start(
            release,
            "anvilmq_cli",
            "worker",
            "run",
            "service.jobs:app",
            f"--http=127.0.0.1:{probe_port}",
        )
        self._wait_until_serving(probe_port, "readyz")
        self._replace("worker", worker)

    @contextlib.contextmanager
    def under_load(self):
        with ThreadPoolExecutor(len(CUSTOMERS)) as pool:
            self._clients = [pool.submit(self._send_events, customer) for customer in CUSTOMERS]
            try:
                yield
            finally:
                self._stopping.set()
        for client in self._clients:
            client.result()

    def get(self, path):
        return self._http.get(f"http://127.0.0.1:{self._servers[0][0]}/{path}").json()

    def _send_events(self, customer):
        for number in itertools.count():
            responses = []
            for index, (port, name) in enumerate(list(self._servers)):
                response = self._http.put(
                    f"http://127.0.0.1:{port}/customers/{customer}/events/{number}",
                    json=["red", "green", "blue"],
                    headers={"x-request-id": f"{customer}-{number}-{index}"},
                )
                responses.append((name, response.raise_for_status().json()["job"]))
            self.responses[customer].append(responses)
            if self._stopping.wait(0.2):
                return

    def _replace(self, slot, process):
        """Stop the previous process once each client has finished with it, and has used the new
        one.
        """
        if self._clients:
            goals = {customer: len(responses) + 2 for customer, responses in self.responses.items()}
            wait_until(
                lambda: (
                    any(client.done() for client in self._clients)
                    or all(
                        len(self.responses[customer]) >= goal for customer, goal in goals.items()
                    )
                )
            )
        if previous := self._processes.get(slot):
            previous.terminate()
            previous.wait(TIMEOUT_S)
        self._processes[slot] = process

    def _start(self, release, *arguments):
        environment = os.environ | self._settings
        process = self._stack.enter_context(
            subprocess.Popen([sys.executable, "-m", *arguments], cwd=release, env=environment)
        )
        self._stack.callback(process.kill)
        return process

    def _wait_until_serving(self, port, path):
        def status():
            with contextlib.suppress(httpx.TransportError):
                return self._http.get(f"http://127.0.0.1:{port}/{path}").status_code

        wait_until(status, 200)


@pytest.mark.thorough
def test_job_is_renamed_and_rolled_back_under_load(tmp_path, capfd):
    with (
        BrokerProcess(tmp_path) as broker,
        Anvil(broker.url) as app,
        contextlib.ExitStack() as stack,
    ):
        service, queue = Service(tmp_path, broker, stack), app.queue("crm")
        original, with_alias = service.build(ORIGINAL), service.build(WITH_ALIAS)
        switched = service.build(
            SWITCHED.replace("max_attempts=5", "max_attempts=8"), drop="crm-hourly"
        )
        service.roll_out(original, "enrich")
        with service.under_load():
            service.roll_out(with_alias, "enrich")
            service.roll_out(switched, "record_event")
            assert [scheduler.name for scheduler in app.schedules_sync()] == ["crm-nightly"]
            service.roll_out(with_alias, "enrich")
            assert [scheduler.name for scheduler in app.schedules_sync()] == [
                "crm-hourly",
                "crm-nightly",
            ]

        # A request has one job for each name under which it arrived.
        requests = [
            set(responses) for history in service.responses.values() for responses in history
        ]
        assert all(len(jobs) == len(dict(jobs)) for jobs in requests)
        kinds = {frozenset(dict(jobs)) for jobs in requests}
        assert kinds == set(
            map(frozenset, (["enrich"], ["record_event"], ["enrich", "record_event"]))
        )
        expected = {job for jobs in requests for job in jobs}
        wait_until(lambda: queue.info_sync().counts["completed"], len(expected))
        jobs = queue.jobs_sync(limit=100_000)
        assert {(job.name, job.id) for job in jobs} == expected
        assert {(job.name, job.max_attempts) for job in jobs} == {
            ("enrich", 5),
            ("record_event", 8),
        }
        assert service.get(f"jobs/{jobs[0].id}") == {"name": "enrich", "state": "completed"}

        # Every worker knew every name, and each customer's events took effect once and in order.
        assert "job_not_known" not in capfd.readouterr().err
        with contextlib.closing(sqlite3.connect(tmp_path / "crm.db")) as crm:
            for customer, history in service.responses.items():
                rows = crm.execute(
                    "SELECT id, request_id FROM events WHERE customer = ? ORDER BY rowid",
                    (customer,),
                )
                assert rows.fetchall() == [
                    (f"{customer}/{n}", f"{customer}-{n}-0") for n in range(len(history))
                ]
        counts = [len(service.responses[customer]) for customer in CUSTOMERS]
        assert app.trigger_sync("crm-nightly").result_sync(timeout=f"{TIMEOUT_S}s") == {
            "counts": [sum(counts)]
        }

        # Jobs with a name that no release has would use up this quota for an hour, if they counted.
        queue.update_sync(rate_limit="100/1h,strict")
        app.add_bulk_sync([app.ref("crm", "removed").spec(None) for _ in range(100)])
        event = {"customer": "di", "tags": [], "received_at": "2030-01-01T00:00:00Z"}
        app.add_bulk_sync([app.ref("crm", "enrich").spec(event) for _ in range(50)])
        wait_until(lambda: queue.info_sync().counts["completed"], len(expected) + 50)
        assert "job_not_known" in capfd.readouterr().err


def test_guide_quotes_the_example():
    source = " ".join(
        word for path in sorted(EXAMPLE.glob("*.py")) for word in path.read_text().split()
    )
    excerpts = snippets.read(GUIDE, "## A complete service", "### Rename or remove a job")
    quotes = [
        " ".join(snippet.text.split()) for snippet in excerpts if snippet.language == "python"
    ]
    assert len(quotes) > 1
    assert [quote for quote in (*quotes, ORIGINAL) if quote not in source] == []


async def test_nightly_report_covers_more_customers_than_a_flow_has_jobs(tmp_path, monkeypatch):
    crm_file = tmp_path / "crm.db"
    monkeypatch.setenv("CRM_FILE", str(crm_file))
    with contextlib.closing(sqlite3.connect(crm_file)) as crm, crm:
        crm.execute("CREATE TABLE events (id TEXT UNIQUE, customer TEXT, request_id TEXT)")
        crm.executemany(
            "INSERT INTO events VALUES (?1, ?1, '')", [(str(number),) for number in range(1_200)]
        )
    async with testing.env(service_jobs.app):
        flow = await service_jobs.app.add_flow(service_jobs.nightly_report())
        assert await flow.result() == {"counts": [100] * 12}
