"""Measures a broker's memory while many clients send or request as much as they can.

The peak is the sum of each process's own peak, so it overstates the peak of the total. Meanwhile, another client adds
small jobs and records the most broker CPU time that passed during one add.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import grpc

from anvilmq_broker.gateway.methods import METHODS
from bench import harness, report
from bench.broker import Broker

NAME = "overload"
ABOUT = "many clients with the largest requests and responses: peak memory and stalls"

_COLUMNS = [
    report.Column("peak", "peak MiB"),
    report.Column("engine", "engine"),
    report.Column("gateway", "gateways"),
    report.Column("after", "MiB afterwards"),
    report.Column("served", "served"),
    report.Column("rejected", "rejected"),
    report.Column("stall", "longest stall, CPU s", 2),
]
_METHODS = {path.rpartition("/")[2]: method for path, method in METHODS.items()}
_OPTIONS = [("grpc.use_local_subchannel_pool", 1), ("grpc.max_receive_message_length", -1)]
# The gRPC client reports INTERNAL if the broker ends a stream during a write.
_REJECTIONS = (
    grpc.StatusCode.INTERNAL,
    grpc.StatusCode.RESOURCE_EXHAUSTED,
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.INVALID_ARGUMENT,
)
_RETRY_S = 0.2
_QUIET_S = 3.0
_SMALL_JOB = {"queue": "small", "name": "n"}
_LARGE_JOB = {"queue": "large", "name": "n", "data": b'"%s"' % (b"x" * 1_000_000)}


class Load(NamedTuple):
    """A request that each client repeats, `calls` at a time. `stored_mb` of jobs are added beforehand."""

    rpc: str
    request: bytes
    calls: int = 1
    stored_mb: int = 0
    starts_small: bool = False


def _encode(rpc: str, **fields: Any) -> bytes:
    return _METHODS[rpc].request(**fields).SerializeToString()


def _template() -> dict[str, Any]:
    leaf = {"job": _SMALL_JOB | {"data": json.dumps(["$(run.id)"] * 70_000).encode()}}
    return {"name": "t", "root": leaf | {"children": [leaf] * 15}}


_WIDE_FLOW = {"job": _SMALL_JOB, "children": [{"job": _SMALL_JOB}] * 999}
_LOADS = {
    "adds": lambda: Load("AddJob", _encode("AddJob", job=_LARGE_JOB), calls=16),
    "bulks": lambda: Load("AddJobBulk", _encode("AddJobBulk", jobs=[_LARGE_JOB] * 16)),
    "streams": lambda: Load("AddJobStream", _encode("AddJobStream", jobs=[_LARGE_JOB] * 16)),
    "stream-bursts": lambda: Load("AddJobStream", _encode("AddJobStream", jobs=[_LARGE_JOB] * 16), starts_small=True),
    "flows": lambda: Load("AddFlowBulk", _encode("AddFlowBulk", roots=[_WIDE_FLOW]) * 100),
    "templates": lambda: Load("UpsertFlowTemplate", _encode("UpsertFlowTemplate", template=_template())),
    "empty-jobs": lambda: Load("AddJobBulk", _encode("AddJobBulk", jobs=[{}]) * 8_000_000),
    "lists": lambda: Load("ListJobs", _encode("ListJobs", filter={"queue": "large"}, view=2), calls=8, stored_mb=4),
    "claims": lambda: Load(
        "ClaimJobs",
        _encode("ClaimJobs", worker={"worker_id": "w"}, queues=["large"], max_jobs=4, claim_id="repeated"),
        calls=8,
        stored_mb=4,
    ),
}


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--loads", nargs="+", choices=list(_LOADS), default=list(_LOADS))
    parser.add_argument("--clients", type=int, default=64, help="client connections (default 64)")
    parser.add_argument("--seconds", type=float, default=8, help="length of a run (default 8)")
    parser.set_defaults(runs=1)


def run(options: argparse.Namespace) -> report.Result:
    return report.Result(NAME, f"{options.clients} clients, two gateways", _COLUMNS, asyncio.run(_run_all(options)))


async def _run_all(options: argparse.Namespace) -> list[report.Case]:
    cases = [report.Case(name, []) for name in options.loads]
    for case in cases * options.runs:
        with harness.folder(options.folder) as directory, Broker(directory, gateways=2) as broker:
            case.runs.append(await _measure(broker, _LOADS[case.name](), options))
    return cases


async def _measure(broker: Broker, load: Load, options: argparse.Namespace) -> dict[str, float]:
    counts: Counter[str] = Counter(served=0, rejected=0)
    processes = broker.pids()
    bystander, *channels = [grpc.aio.insecure_channel(broker.url, _OPTIONS) for _ in range(options.clients + 1)]
    for _ in range(load.stored_mb):
        await _call(bystander, Load("AddJob", _encode("AddJob", job=_LARGE_JOB)))
    async with asyncio.TaskGroup() as group:
        clients = [group.create_task(_repeat(channel, load, counts)) for channel in channels * load.calls]
        stall = await _longest_stall(broker, bystander, options.seconds)
        for client in clients:
            client.cancel()
    for channel in (bystander, *channels):
        await channel.close()
    await asyncio.sleep(_QUIET_S)
    assert broker.pids() == processes, f"a broker process restarted:\n{broker.tail()}"
    peaks: Counter[str] = Counter()
    for pid, role in processes.items():
        peaks[role] += _peak_mib(pid)
    return {"peak": peaks.total(), "after": sum(broker.rss_mib().values()), "stall": stall, **peaks, **counts}


def _peak_mib(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) >> 10


async def _longest_stall(broker: Broker, channel: grpc.aio.Channel, seconds: float) -> float:
    add, longest, end = Load("AddJob", _encode("AddJob", job=_SMALL_JOB)), 0.0, time.monotonic() + seconds
    while time.monotonic() < end:
        before = sum(broker.cpu_s().values())
        while not await _call(channel, add):
            pass
        longest = max(longest, sum(broker.cpu_s().values()) - before)
        await asyncio.sleep(0.1)
    return longest


async def _repeat(channel: grpc.aio.Channel, load: Load, counts: Counter[str]) -> None:
    while True:
        counts["served" if await _call(channel, load) else "rejected"] += 1


def _frames(load: Load) -> Iterator[bytes]:
    if load.starts_small:
        # Send a small message first, because the broker then reads the next one without throttling it.
        yield _encode(load.rpc, jobs=[_SMALL_JOB])
    yield load.request


async def _call(channel: Any, load: Load) -> bool:
    """Send one request and return whether it was served. After a rejection, wait as a client should."""
    method = _METHODS[load.rpc]
    try:
        if not method.streams:
            await channel.unary_unary(method.path)(load.request)
            return True
        responses = [response async for response in channel.stream_stream(method.path)(_frames(load))]
        if not method.response.FromString(responses[-1]).HasField("refused"):
            return True
    except grpc.aio.AioRpcError as error:
        if error.code() not in _REJECTIONS:
            raise
    await asyncio.sleep(_RETRY_S)
    return False
