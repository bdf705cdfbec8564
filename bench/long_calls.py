"""Measures how long the most expensive valid calls delay another client, which keeps adding jobs to
its own queue.

A worker also keeps claiming jobs from the queue that the calls use. Its wait lasts until it
receives a job. The delay is also reported as the CPU time that the broker used meanwhile, which
depends less on the machine's load.
"""

import argparse
import asyncio
import json
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

from anvilmq.admin import Admin
from anvilmq_cli.connections import Connection, open_admin
from anvilmq_proto.v1.flow_service_pb2 import AddFlowBulkRequest, AddFlowRequest, GetFlowRequest
from anvilmq_proto.v1.flow_template_service_pb2 import (
    RunFlowTemplateRequest,
    UpsertFlowTemplateRequest,
)
from anvilmq_proto.v1.job_service_pb2 import AddJobBulkRequest, AddJobRequest
from anvilmq_proto.v1.queue_service_pb2 import ApplyQueueRequest, GetQueueRequest
from anvilmq_proto.v1.worker_service_pb2 import ClaimJobsRequest, SettleJobsRequest
from bench import harness, report
from bench.broker import Broker

NAME = "long-calls"
ABOUT = (
    "the delay that the largest flows, graphs, templates and queue changes cause for other clients"
)

_LIMITED_RUNS = 10_000
_FAIL = {"outcome": "SETTLE_OUTCOME_FAIL", "non_retryable": True}
_LARGE = {"outcome": "SETTLE_OUTCOME_COMPLETE", "result": json.dumps("x" * 250_000).encode()}
_COLUMNS = [
    report.Column("wait_ms", "longest wait ms"),
    report.Column("wait_cpu_ms", "in broker CPU ms"),
    report.Column("worker_ms", "same-queue worker ms"),
    report.Column("worker_cpu_ms", "in broker CPU ms"),
    report.Column("engine_s", "total engine CPU s", 1),
]


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.set_defaults(runs=1)


def run(options: argparse.Namespace) -> report.Result:
    runs = []
    for _ in range(options.runs):
        with (
            harness.temporary_directory(options.directory) as directory,
            Broker(directory) as broker,
        ):
            runs.append(asyncio.run(_measure_all(broker)))
    cases = [report.Case(label, [figures[label] for figures in runs]) for label in runs[0]]
    return report.Result(NAME, "Delay behind long calls", _COLUMNS, cases)


async def _measure_all(broker: Broker) -> dict[str, dict[str, float]]:
    # gRPC would share one connection between two channels with the same target.
    first, second = (
        Connection(url, timeout_s=120)
        for url in (broker.url, broker.url.replace("127.0.0.1", "localhost"))
    )
    async with open_admin(first) as admin, open_admin(second) as other:
        backlog = AddJobBulkRequest(jobs=[{"queue": "q", "name": "n"}] * 1_000)
        await admin.add_job_bulk(backlog)
        return {label: await _measure(broker, other, call) for label, call in _calls(admin)}


async def _measure(broker: Broker, other: Admin, call: Awaitable[object]) -> dict[str, float]:
    task, engine_s = asyncio.ensure_future(call), broker.cpu_s()["engine"]
    add = AddJobRequest(job={"queue": "other", "name": "n"})
    producer, worker = await asyncio.gather(
        _longest_wait(broker, task, "wait", lambda: other.add_job(add)),
        _longest_wait(broker, task, "worker", lambda: _receive_job(other)),
    )
    task.result()
    return producer | worker | {"engine_s": broker.cpu_s()["engine"] - engine_s}


async def _longest_wait(
    broker: Broker, task: asyncio.Future[Any], name: str, probe: Callable[[], Awaitable[object]]
) -> dict[str, float]:
    wait_s = wait_cpu_s = 0.0
    while not task.done():
        cpu_s, began = sum(broker.cpu_s().values()), time.monotonic()
        await probe()
        wait_s = max(wait_s, time.monotonic() - began)
        wait_cpu_s = max(wait_cpu_s, sum(broker.cpu_s().values()) - cpu_s)
        await asyncio.wait([task], timeout=0.02)
    return {f"{name}_ms": wait_s * 1e3, f"{name}_cpu_ms": wait_cpu_s * 1e3}


async def _receive_job(admin: Admin) -> None:
    request = ClaimJobsRequest(worker={"worker_id": "w"}, queues=["q"], max_jobs=1, wait_ms=60_000)
    assert (await admin.claim_jobs(request)).deliveries, "the worker received no job for a minute"


def _calls(admin: Admin) -> Iterator[tuple[str, Awaitable[object]]]:
    yield "100,000 flow nodes", admin.add_flow_bulk(_bulk(lambda _: {}))
    yield "with labels", admin.add_flow_bulk(_bulk(lambda _: {"labels": {"team": "a"}}))
    yield (
        "with keys and groups",
        admin.add_flow_bulk(_bulk(lambda n: {"idempotency_key": n, "group_id": n})),
    )
    yield "ordering delay, 100,000 groups", _raise_ordering_delay(admin)
    placeholders = {"data": json.dumps(["$(run.date)"] * 69_000).encode()}
    yield "store a 15 MiB template", admin.upsert_flow_template(_template([placeholders] * 15))
    request = RunFlowTemplateRequest(template="t")
    yield "run it", admin.run_flow_template(request)
    yield "store a 1,000-node template", admin.upsert_flow_template(_template([{}] * 1_000))
    yield (
        "run it 100 times at once",
        asyncio.gather(*(admin.run_flow_template(request) for _ in range(100))),
    )
    chain = [
        _step(f"s{n}", depends_on=[f"s{n - 1}" if n > 1 else "first"]) for n in range(1, 1_000)
    ]
    yield "skip a chain of 1,000 steps", _run_graph(admin, chain, _FAIL)
    yield (
        "release 1,000 steps",
        _run_graph(admin, [_step(f"s{n}", depends_on=["first"]) for n in range(999)], _LARGE),
    )
    readers = [_step(f"s{n}", b'"$(steps.first.result)"') for n in range(999)]
    yield "copy 250 KB to 1,000 steps", _run_graph(admin, readers, _LARGE)
    loop = _step("loop", b'"$(steps.first.result)"', for_each_json=json.dumps([0] * 998))
    yield "copy 250 KB to 1,000 items", _run_graph(admin, [loop], _LARGE)
    yield "queue 10,000 limited runs", _queue_limited_runs(admin)
    yield "raise their limit to 1,000", _edit_limit(admin, {"limit": 1_000}, started=1_000)
    yield "remove their limit", _edit_limit(admin, None, started=_LIMITED_RUNS)


def _limited_template(concurrency: dict[str, int] | None) -> UpsertFlowTemplateRequest:
    steps = [{"name": "only", "job": {"queue": "limited", "name": "n"}}]
    template = {"name": "limited", "root": {"graph": {"steps": steps}}, "concurrency": concurrency}
    return UpsertFlowTemplateRequest(template=template)


async def _queue_limited_runs(admin: Admin) -> None:
    await admin.upsert_flow_template(_limited_template({"limit": 1}))
    request = RunFlowTemplateRequest(template="limited")
    for _ in range(_LIMITED_RUNS // 100):
        await asyncio.gather(*(admin.run_flow_template(request) for _ in range(100)))


async def _edit_limit(admin: Admin, concurrency: dict[str, int] | None, started: int) -> None:
    """Change the limit, and wait until this many runs have started in total."""
    await admin.upsert_flow_template(_limited_template(concurrency))
    request = GetQueueRequest(queue="limited")
    while (await admin.get_queue(request)).queue.counts.waiting < started:  # noqa: ASYNC110
        await asyncio.sleep(0.05)


def _step(name: str, data: bytes = b"", **options: Any) -> dict[str, Any]:
    return {"name": name, "job": {"queue": "steps", "name": "n", "data": data}, **options}


async def _run_graph(admin: Admin, steps: list[dict[str, Any]], outcome: dict[str, Any]) -> None:
    """Add a graph, settle its first step, and wait until the broker has released or skipped the
    last one.
    """
    first = {"name": "first", "job": {"queue": "first", "name": "n"}}
    flow = await admin.add_flow(AddFlowRequest(root={"graph": {"steps": [first, *steps]}}))
    claim = ClaimJobsRequest(
        worker={"worker_id": "w"}, queues=["first"], max_jobs=1, wait_ms=60_000
    )
    (job,) = (await admin.claim_jobs(claim)).deliveries
    settlement = {"job_id": job.job_id, "lease_token": job.lease_token, **outcome}
    await admin.settle_jobs(SettleJobsRequest(settlements=[settlement]))
    # Only the root and a loop remain in this state.
    while (  # noqa: ASYNC110
        await admin.get_flow(GetFlowRequest(job_id=flow.flow_id, depth=1))
    ).counts.waiting_children > 2:
        await asyncio.sleep(0.05)


async def _raise_ordering_delay(admin: Admin) -> None:
    await admin.apply_queue(ApplyQueueRequest(queue="q", config={"ordering_delay_ms": 60_000}))
    # The broker recomputes 1,000 groups per transaction after the call returns, and each add takes
    # a transaction.
    for _ in range(100):
        await admin.add_job(AddJobRequest(job={"queue": "other", "name": "n"}))


def _bulk(options: Callable[[str], dict[str, Any]]) -> AddFlowBulkRequest:
    return AddFlowBulkRequest(
        roots=[_tree([options(f"{flow}-{n}") for n in range(1_000)]) for flow in range(100)]
    )


def _template(jobs: list[dict[str, Any]]) -> UpsertFlowTemplateRequest:
    return UpsertFlowTemplateRequest(template={"name": "t", "root": _tree(jobs)})


def _tree(jobs: list[dict[str, Any]]) -> dict[str, Any]:
    root, *children = [{"job": {"queue": "q", "name": "n", **options}} for options in jobs]
    return {**root, "children": children}
