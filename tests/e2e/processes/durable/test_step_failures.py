"""A failure inside a step looks like the same failure in a plain handler, to everyone who can
observe it.
"""

import json
import re
import subprocess
import sys

import pytest

from anvilmq import Anvil, errors, fixed
from anvilmq._transport.settings import Settings
from anvilmq_dashboard import server
from tests.e2e.processes.worker_process import WorkerProcess
from tests.support.dashboard_site import http_client, text_of
from tests.support.waiting import until

APP = """
import contextlib
import functools
import json

from anvilmq import Anvil, Fail, Job, Retry
from anvilmq.middleware import Middleware

app = Anvil()
later = functools.partial(Retry, after="1h")
ERRORS = {"outage": ConnectionError, "retry": later, "permanent": Fail, "excluded": KeyError, "recovers": OSError}


def record(job, *entry):
    with open(f"../{job.id}", "a") as journal:
        print(json.dumps([*entry, job.attempt]), file=journal)


class Observer(Middleware):
    @contextlib.contextmanager
    def attempt(self, job):
        try:
            yield
        except Exception as error:
            record(job, "middleware", repr(error), job.is_last or isinstance(error, Fail | KeyError))
            raise


def charge(job, failure):
    record(job, "function", job.is_last)
    if failure != "recovers" or job.attempt == 1:
        raise ERRORS[failure]("refused")


def blocking(job: Job, failure: str) -> None:
    record(job, "handler", job.is_last, job.patched_sync("change"))
    charge(job, failure) if job.queue == "plain" else job.step_sync("charge", charge, job, failure)
    job.wait_for_signal_sync("never")


async def in_loop(job: Job, failure: str) -> None:
    record(job, "handler", job.is_last, await job.patched("change"))
    charge(job, failure) if job.queue == "plain" else await job.step("charge", charge, job, failure)
    await job.wait_for_signal("never")


def on_final_failure(job, failure, error):
    record(job, "final", repr(error))


app.add_middleware(Observer())
for queue in ("plain", "steps"):
    options = {"queue": queue, "strict": True, "no_retry_on": KeyError, "on_final_failure": on_final_failure}
    app.job(name="async", **options)(in_loop)
    app.job(name="sync", **options)(blocking)
    app.job(name="isolated", isolation="process", **options)(blocking)
"""
QUEUES = ("plain", "steps")
JOBS = [
    (name, failure)
    for name in ("async", "sync", "isolated")
    for failure in ("outage", "retry", "permanent", "excluded", "recovers")
]


async def observe(app, broker, http, queue, handles):
    """Wait until every job has stopped, and return what the handlers, clients, alerts and dashboard
    have seen.
    """
    jobs = []
    for handle in handles:
        info = await until(handle.info, lambda info: info.state in ("delayed", "failed"))
        journal = (broker.directory / handle.id).read_text().splitlines()
        history = [
            (attempt.outcome, attempt.error.type, attempt.error.message)
            for attempt in info.attempts
        ]
        jobs.append((info.state, info.finish_reason, history, list(map(json.loads, journal))))
    failures = sum(len(history) for _, _, history, _ in jobs)
    await until(
        lambda: re.search(
            rf'attempts_total{{outcome="failed",queue="{queue}"}} {failures}\b',
            broker.get("/metrics"),
        ),
        interval=0.2,
    )
    events = []
    async with app.events(queues=[queue], kinds=["retrying", "failed"], cursor="oldest") as stream:
        async for event in stream:
            events.append(
                (event.name, event.kind, event.error_type, event.error_message, bool(event.due_at))
            )
            if len(events) == failures:
                break
    groups = sorted(
        (group.failed, group.retrying) for group in await app.queue(queue).error_groups()
    )
    page = text_of(await http.get("/jobs", params={"queue": queue, "state": "delayed"}))
    return {
        "jobs": jobs,
        "events": sorted(events),
        "groups": groups,
        "dashboard": page.count("refused"),
    }


def cli(broker, *arguments):
    command = [sys.executable, "-m", "anvilmq_cli", "--url", broker.url, *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout


async def test_step_fails_like_a_handler(broker, tmp_path):
    broker.start()
    with WorkerProcess(broker, tmp_path / "worker", "q", shop=APP):
        async with (
            Anvil(broker.url) as app,
            server.serve(server.listen(port=0), Settings(broker.url), timeout_s=60) as url,
            http_client(url) as http,
        ):
            await http.get(url)
            handles = {
                queue: [
                    await app.ref(queue, name).add(failure, max_attempts=2, backoff=fixed("1h"))
                    for name, failure in JOBS
                ]
                for queue in QUEUES
            }
            for retrying in (9, 0):
                plain, steps = [
                    await observe(app, broker, http, queue, handles[queue]) for queue in QUEUES
                ]
                assert steps == plain
                assert (sum(count for _, count in steps["groups"]), bool(steps["dashboard"])) == (
                    retrying,
                    bool(retrying),
                )
                if retrying:
                    listed = cli(broker, "job", "list", "--error", "refused", "--all", "-o", "name")
                    assert len(listed.split()) == 2 * len(JOBS)
                    assert re.search(
                        "attempts +Queue steps is (failing|retrying)", cli(broker, "doctor")
                    )
                for queue in QUEUES:
                    await app.queue(queue).promote_jobs()
            with pytest.raises(errors.JobFailed, match="ConnectionError: refused"):
                await handles["steps"][0].result()
