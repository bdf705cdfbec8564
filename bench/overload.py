"""Measures a broker's memory while many clients send or request as much as they can.

The peak is the highest sum of the running processes' own peaks, so it overstates the peak of the
total. Meanwhile, another client adds small jobs and records the most CPU time that the broker used
during one add.
"""

import argparse
import asyncio
import json
import multiprocessing
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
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
    report.Column("restarts", "gateway restarts"),
    report.Column("stall", "longest stall, CPU s", 2),
]
_METHODS = {path.rpartition("/")[2]: method for path, method in METHODS.items()}
_OPTIONS = [("grpc.use_local_subchannel_pool", 1), ("grpc.max_receive_message_length", -1)]
_SMALL_WINDOW = [("grpc.http2.bdp_probe", 0)]
# The gRPC client reports INTERNAL if the broker ends a stream during a write.
_REJECTIONS = (
    grpc.StatusCode.CANCELLED,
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
    """A request that each client repeats, `calls` at a time. `stored_mb` of jobs are added
    beforehand.

    If `reads` is false, each call is sent once and stays open without reading its response.
    """

    rpc: str
    request: bytes
    calls: int = 1
    stored_mb: int = 0
    starts_small: bool = False
    reads: bool = True
    connections: int = 1
    compression: grpc.Compression | None = None


def _encode(rpc: str, **fields: Any) -> bytes:
    return _METHODS[rpc].request(**fields).SerializeToString()


def _template() -> dict[str, Any]:
    leaf = {"job": _SMALL_JOB | {"data": json.dumps(["$(run.id)"] * 70_000).encode()}}
    return {"name": "t", "root": leaf | {"children": [leaf] * 15}}


_WIDE_FLOW = {"job": _SMALL_JOB, "children": [{"job": _SMALL_JOB}] * 999}
_LOADS: dict[str, Callable[[], Load]] = {
    "adds": lambda: Load("AddJob", _encode("AddJob", job=_LARGE_JOB), calls=16),
    "bulks": lambda: Load("AddJobBulk", _encode("AddJobBulk", jobs=[_LARGE_JOB] * 16)),
    "streams": lambda: Load("AddJobStream", _encode("AddJobStream", jobs=[_LARGE_JOB] * 16)),
    "stream-bursts": lambda: Load(
        "AddJobStream", _encode("AddJobStream", jobs=[_LARGE_JOB] * 16), starts_small=True
    ),
    "flows": lambda: Load("AddFlowBulk", _encode("AddFlowBulk", roots=[_WIDE_FLOW]) * 100),
    "templates": lambda: Load(
        "UpsertFlowTemplate", _encode("UpsertFlowTemplate", template=_template())
    ),
    "empty-jobs": lambda: Load("AddJobBulk", _encode("AddJobBulk", jobs=[{}]) * 8_000_000),
    "lists": lambda: Load(
        "ListJobs", _encode("ListJobs", filter={"queue": "large"}, view=2), calls=8, stored_mb=4
    ),
    "claims": lambda: Load(
        "ClaimJobs",
        _encode(
            "ClaimJobs",
            worker={"worker_id": "w"},
            queues=["large"],
            max_jobs=4,
            claim_id="repeated",
        ),
        calls=8,
        stored_mb=4,
    ),
    "unread-claims": lambda: _LOADS["claims"]()._replace(reads=False),
    "unread-waits": lambda: Load("WaitJob", b"", calls=16, stored_mb=1, reads=False),
    "unread-events": lambda: Load(
        "WatchEvents", _encode("WatchEvents", include_payload=True), calls=8, reads=False
    ),
    "open-calls": lambda: Load(
        "WaitJob", _encode("WaitJob", wait_ms=60_000), calls=200, stored_mb=1, reads=False
    ),
    "connections": lambda: _LOADS["open-calls"]()._replace(calls=1, connections=48),
    "compressed": lambda: _LOADS["stream-bursts"]()._replace(compression=grpc.Compression.Gzip),
}
_DEFAULT_LOADS = ["bulks", "stream-bursts", "flows", "unread-waits", "open-calls"]


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--loads", nargs="+", choices=list(_LOADS), default=_DEFAULT_LOADS)
    parser.add_argument("--clients", type=int, default=64, help="client connections (default 64)")
    parser.add_argument("--seconds", type=float, default=8, help="length of a run (default 8)")
    parser.add_argument(
        "--grace", type=float, default=60, help="extra seconds before a load fails (default 60)"
    )
    parser.set_defaults(runs=1)


def run(options: argparse.Namespace) -> report.Result:
    cases = [report.Case(name, []) for name in options.loads]
    for case in cases * options.runs:
        with harness.temporary_directory(options.directory) as directory:
            broker = Broker(directory, gateways=2)
            broker.settings["ANVILMQ_GATEWAY_MEMORY"] = "256MiB"
            with broker:
                case.runs.append(_measure_with_deadline(broker, case.name, options))
    return report.Result(NAME, f"{options.clients} clients, two gateways", _COLUMNS, cases)


def _measure_with_deadline(
    broker: Broker, name: str, options: argparse.Namespace
) -> dict[str, float]:
    """Run a load in a child process, because an overloaded gRPC client does not reliably respond to
    cancellation.
    """
    context, deadline_s = multiprocessing.get_context("fork"), options.seconds + options.grace
    receiver, sender = context.Pipe(duplex=False)

    async def measure() -> None:
        sender.send(await _measure(broker, _LOADS[name](), options))

    child = context.Process(target=lambda: asyncio.run(measure()))
    child.start()
    sender.close()
    try:
        if not receiver.poll(deadline_s):
            raise SystemExit(
                f"load {name!r} did not finish in {deadline_s:g} seconds:\n{broker.tail()}"
            )
        return dict(receiver.recv())
    finally:
        child.kill()
        child.join()
        receiver.close()


async def _measure(broker: Broker, load: Load, options: argparse.Namespace) -> dict[str, float]:
    counts: Counter[str] = Counter(served=0, rejected=0)
    peaks: Counter[str] = Counter()
    bystander = grpc.aio.insecure_channel(broker.url, _OPTIONS)
    channels = [
        grpc.aio.insecure_channel(
            broker.url, _OPTIONS if load.reads else _OPTIONS + _SMALL_WINDOW, load.compression
        )
        for _ in range(options.clients * load.connections)
    ]
    job_ids = [
        (await _request(bystander, "AddJob", job=_LARGE_JOB)).job_id for _ in range(load.stored_mb)
    ]
    if load.rpc == "WaitJob":
        load = load._replace(request=load.request + _encode("WaitJob", job_id=job_ids[0]))
    await _request(bystander, "AddJob", job=_SMALL_JOB)
    client = _repeat if load.reads else _leave_unread
    async with asyncio.TaskGroup() as group:
        sampler = group.create_task(_track_peaks(broker, peaks))
        clients = [
            group.create_task(client(channel, load, counts)) for channel in channels * load.calls
        ]
        if load.rpc == "WatchEvents":
            clients.append(group.create_task(_complete_jobs(bystander)))
        stall = await _longest_stall(broker, bystander, options.seconds)
        for task in clients:
            task.cancel()
        await asyncio.wait(clients)
        for channel in (bystander, *channels):
            await channel.close()
        await asyncio.sleep(_QUIET_S)
        sampler.cancel()
    assert "child_died" not in broker.log.read_text(), f"a broker process crashed:\n{broker.tail()}"
    restarts = broker.counted("anvilmq_restarts_total")
    return {
        "after": sum(broker.rss_mib().values()),
        "stall": stall,
        "restarts": restarts,
        **peaks,
        **counts,
    }


async def _track_peaks(broker: Broker, peaks: Counter[str]) -> None:
    while True:
        current: Counter[str] = Counter()
        for pid, role in broker.pids().items():
            with suppress(OSError, IndexError):
                current[role] += _peak_mib(pid)
        peaks |= current + Counter(peak=current.total())
        await asyncio.sleep(0.1)


async def _request(channel: Any, rpc: str, **fields: Any) -> Any:
    method = _METHODS[rpc]
    return method.response.FromString(
        await channel.unary_unary(method.path)(_encode(rpc, **fields))
    )


async def _complete_jobs(channel: Any) -> None:
    """Produce events with large results."""
    result = b'"%s"' % (b"x" * 250_000)
    while True:
        claim = await _request(
            channel, "ClaimJobs", worker={"worker_id": "w"}, queues=["small"], max_jobs=8
        )
        for job in claim.deliveries:
            settlement = {
                "job_id": job.job_id,
                "lease_token": job.lease_token,
                "outcome": 1,
                "result": result,
            }
            await _request(channel, "SettleJobs", settlements=[settlement])
        await asyncio.sleep(_RETRY_S)


async def _leave_unread(channel: Any, load: Load, counts: Counter[str]) -> None:
    call = channel.unary_stream(_METHODS[load.rpc].path)(load.request)
    counts["served" if await call.code() == grpc.StatusCode.OK else "rejected"] += 1


def _peak_mib(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) >> 10


async def _longest_stall(broker: Broker, channel: grpc.aio.Channel, seconds: float) -> float:
    add, longest, end = (
        Load("AddJob", _encode("AddJob", job=_SMALL_JOB)),
        0.0,
        time.monotonic() + seconds,
    )
    while time.monotonic() < end:
        before = sum(broker.cpu_s().values())
        while not await _call(channel, add):
            pass
        longest = max(longest, sum(broker.cpu_s().values()) - before)
        await asyncio.sleep(0.1)
    return longest


async def _repeat(channel: grpc.aio.Channel, load: Load, counts: Counter[str]) -> None:
    # A gRPC stream can swallow a cancellation and report its own status instead.
    while (task := asyncio.current_task()) and not task.cancelling():
        counts["served" if await _call(channel, load) else "rejected"] += 1


def _frames(load: Load) -> Iterator[bytes]:
    if load.starts_small:
        # Send a small message first, because the broker then reads the next one without throttling
        # it.
        yield _encode(load.rpc, jobs=[_SMALL_JOB])
    yield load.request


async def _call(channel: Any, load: Load) -> bool:
    """Send one request and return whether it was served. After a rejection, wait as a client
    should.
    """
    method = _METHODS[load.rpc]
    try:
        if not method.streams:
            await channel.unary_unary(method.path)(load.request)
            return True
        responses = [
            response async for response in channel.stream_stream(method.path)(_frames(load))
        ]
        if not method.response.FromString(responses[-1]).HasField("refused"):
            return True
    except grpc.aio.AioRpcError as error:
        if error.code() not in _REJECTIONS:
            raise
    await asyncio.sleep(_RETRY_S)
    return False
