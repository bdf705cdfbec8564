"""Worker health probes, metrics, the watchdog and log fields."""

import asyncio
import logging
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

import pytest

from anvilmq import errors
from anvilmq._jobs.attempts import Attempt, AttemptResult
from anvilmq._worker.logs import JobFields
from anvilmq._worker.metrics import Metrics
from anvilmq._worker.pools import Slots
from anvilmq._worker.probes import HttpServer
from anvilmq._worker.watchdog import Watchdog
from anvilmq.context import Job, enter
from tests.unit.sdk.harness import delivery


async def http_request(server: HttpServer, request: str) -> tuple[str, str]:
    host, _, port = server.address.rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    writer.write(f"{request} HTTP/1.1\r\nHost: worker\r\n\r\n".encode())
    response = (await reader.read()).decode()
    writer.close()
    await writer.wait_closed()
    head, _, body = response.partition("\r\n\r\n")
    return head.partition("\r\n")[0].removeprefix("HTTP/1.1 "), body


@pytest.mark.parametrize(
    ("request_line", "status", "body"),
    [
        ("GET /healthz", "200 OK", "ok\n"),
        (
            "GET /readyz?verbose",
            "503 Service Unavailable",
            "not connected to the broker, or shutting down\n",
        ),
        ("GET /metrics", "200 OK", "some 1\n"),
        ("HEAD /healthz", "200 OK", ""),
        ("GET /", "404 Not Found", "/healthz, /readyz, /metrics\n"),
        ("POST /healthz", "405 Method Not Allowed", "GET and HEAD only\n"),
    ],
)
async def test_probe_responses(request_line: str, status: str, body: str) -> None:
    server = HttpServer("127.0.0.1:0", ready=lambda: False, metrics=lambda: b"some 1\n")
    await server.start()
    try:
        assert await http_request(server, request_line) == (status, body)
    finally:
        server.stop()


async def test_ipv6_wildcard_also_accepts_ipv4() -> None:
    server = HttpServer("[::]:0", ready=lambda: True, metrics=bytes)
    await server.start()
    try:
        for host in ("127.0.0.1", "::1"):
            server.address = f"{host}:{server.address.rpartition(':')[2]}"
            assert await http_request(server, "GET /readyz") == ("200 OK", "ok\n")
    finally:
        server.stop()


async def test_bind_error_includes_the_address() -> None:
    first = HttpServer("127.0.0.1:0", ready=lambda: True, metrics=bytes)
    await first.start()
    try:
        with pytest.raises(errors.SettingInvalid, match=first.address):
            await HttpServer(first.address, ready=lambda: True, metrics=bytes).start()
    finally:
        first.stop()


@pytest.mark.parametrize("address", ["8081", "localhost", "localhost:http", "localhost:70000"])
def test_address_without_a_valid_port_is_rejected(address: str) -> None:
    with pytest.raises(errors.SettingInvalid):
        HttpServer(address, ready=lambda: True, metrics=bytes)


def new_attempt() -> Attempt:
    nothing, definition = cast("Any", None), cast("Any", SimpleNamespace(strict=False))
    return Attempt(delivery("a"), definition, Slots(1, ["images"], 1), nothing, "job-a", "a", 0.0)


def test_metrics_count_runs_by_queue_and_bucket() -> None:
    metrics = Metrics(
        loop_stalls=lambda: 1, reconnects=lambda: 2, leases_lost=lambda: 3, adds_pending=lambda: 4
    )
    for run_s in (0.0005, 0.002, 0.002, 7_200.0, None):
        metrics.ended(new_attempt(), AttemptResult(None), run_s)
    text = metrics.text().decode()
    for line in (
        'anvilmq_worker_run_seconds_bucket{le="0.001",queue="images"} 1.0',
        'anvilmq_worker_run_seconds_bucket{le="0.0025",queue="images"} 3.0',
        'anvilmq_worker_run_seconds_bucket{le="3600.0",queue="images"} 3.0',
        'anvilmq_worker_run_seconds_count{queue="images"} 4.0',
        "anvilmq_worker_loop_stalls_total 1.0",
        "anvilmq_worker_reconnects_total 2.0",
        "anvilmq_worker_leases_lost_total 3.0",
        "anvilmq_worker_adds_pending 4.0",
    ):
        assert line in text.splitlines()


def test_blocked_loop_is_logged_once_with_its_stack(caplog: pytest.LogCaptureFixture) -> None:
    asked: list[Callable[[], None]] = []
    watchdog = Watchdog(asked.append, lambda: "in sleep()")
    for second in range(12):
        watchdog.check(float(second))
    assert watchdog.stalls == 1
    assert [record.levelno for record in caplog.records] == [logging.ERROR]
    assert "in sleep()" in caplog.text
    asked.pop()()
    for second in range(12, 18):
        watchdog.check(float(second))
    assert watchdog.stalls == 2


def test_responsive_loop_is_not_reported() -> None:
    watchdog = Watchdog(lambda response: response(), str)
    for second in range(100):
        watchdog.check(float(second))
    assert watchdog.stalls == 0


async def test_handler_log_records_include_job_fields() -> None:
    def log_record() -> logging.LogRecord:
        record = logging.LogRecord("shop", logging.INFO, __file__, 1, "resizing", None, None)
        assert JobFields().filter(record)
        return record

    async def handler() -> logging.LogRecord:
        enter(Job(new_attempt()))
        return log_record()

    record = await asyncio.create_task(handler())
    fields = {name: getattr(record, name) for name in ("job_id", "job_name", "queue", "attempt")}
    assert fields == {"job_id": "job-a", "job_name": "resize", "queue": "images", "attempt": 1}
    assert not hasattr(log_record(), "job_id")
