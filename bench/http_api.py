"""Compares the rate and latency of adds over the HTTP API with those of unary gRPC calls."""

import argparse
import asyncio
import itertools
import re
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Any, Final

from bench import harness, report
from bench.broker import Broker
from bench.peers import stub_client
from tests.support.api_server import ApiServer

NAME = "http-api"
ABOUT = "Rate and latency of adds over the HTTP API and over gRPC, with 1 and 64 callers"
_COLUMNS: Final = [
    report.Column("rate", "adds/s"),
    report.Column("p50", "p50 ms", 1),
    report.Column("p99", "p99 ms", 1),
]
_Add = Callable[[], Awaitable[Any]]


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--calls", type=int, default=3_000, help="adds of each kind per run (default 3,000)"
    )


def run(options: argparse.Namespace) -> report.Result:
    cases = {
        (protocol, callers): report.Case(f"{protocol}, {callers} at a time", [])
        for callers in (1, 64)
        for protocol in ("HTTP", "gRPC")
    }
    for _, ((protocol, callers), case) in itertools.product(range(options.runs), cases.items()):
        with (
            harness.temporary_directory(options.directory) as directory,
            Broker(directory) as broker,
            ApiServer(broker.url) as server,
        ):
            case.runs.append(
                asyncio.run(
                    _measure(broker, server.port if protocol == "HTTP" else 0, callers, options)
                )
            )
    return report.Result(NAME, "HTTP API", _COLUMNS, list(cases.values()))


async def _measure(
    broker: Broker, http_port: int, callers: int, options: argparse.Namespace
) -> dict[str, float]:
    payload, indexes, latencies = (
        b'"%s"' % (b"x" * (options.payload - 2)),
        itertools.count(),
        list[float](),
    )

    async def repeat(add: _Add) -> None:
        while next(indexes) < options.calls:
            began = time.monotonic()
            await add()
            latencies.append((time.monotonic() - began) * 1_000)

    async with AsyncExitStack() as stack:
        add_job = stub_client.stub(
            await stack.enter_async_context(stub_client.connect(broker.url)), "AddJob"
        )
        adds: list[_Add] = [
            lambda: add_job(job={"queue": "q", "name": "job", "data": payload})
        ] * callers
        if http_port:
            adds = [await _connect(stack, http_port, payload) for _ in range(callers)]
        await asyncio.gather(*(add() for add in adds))
        began = time.monotonic()
        await asyncio.gather(*map(repeat, adds))
        rate = options.calls / (time.monotonic() - began)
    return {
        "rate": rate,
        "p50": report.percentile(latencies, 0.5),
        "p99": report.percentile(latencies, 0.99),
    }


async def _connect(stack: AsyncExitStack, port: int, payload: bytes) -> _Add:
    """Open one connection. A full HTTP client would use more CPU time than the server that it
    measures.
    """
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    stack.callback(writer.close)
    head = (
        b"POST /api/v1/queues/q/jobs/job HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n"
        % len(payload)
    )

    async def add() -> None:
        writer.write(head + payload)
        response = await reader.readuntil(b"\r\n\r\n")
        if not (length := re.match(rb"HTTP/1.1 202 .*content-length: (\d+)", response, re.DOTALL)):
            sys.exit(f"error: the server responded with {response!r}")
        await reader.readexactly(int(length[1]))

    return add
