"""A busy producer sends its adds from the calling thread, and the I/O loop takes over when that
fails.
"""

import asyncio
import contextlib
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from anvilmq import Anvil, errors
from anvilmq._producer import direct_adds
from anvilmq._transport import direct
from tests.support.broker_process import BrokerProcess

FORK_AND_EXIT = """
import os, sys, threading
import anvilmq

mail = anvilmq.Anvil(sys.argv[1]).ref("forks", "send")
while not any(thread.name == "anvilmq-direct" for thread in threading.enumerate()):
    mail.add_sync(0)
if os.fork():
    assert os.wait()[1] == 0
print(mail.add_sync(1).state_sync())
"""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with BrokerProcess(tmp_path_factory.mktemp("direct")) as process:
        yield process


@pytest.fixture
def app(broker, monkeypatch):
    """Provide an app whose direct stream opens after a few adds and then stays open."""
    monkeypatch.setattr(direct_adds, "REVIEW_INTERVAL_S", 0.05)
    monkeypatch.setattr(direct_adds, "BUSY_FRAMES", 0)
    with Anvil(broker.url) as app:
        yield app


def is_direct(app):
    stream = app.client.adds._direct._stream
    return stream is not None and stream.is_ready


def warm_up(app):
    while not is_direct(app):
        app.ref("warm-up", "job").add_sync(0)


@contextlib.contextmanager
def blocked_io_loop(app):
    blocked, released = threading.Event(), threading.Event()
    app.client.io.call_soon(lambda: (blocked.set(), released.wait()))
    blocked.wait()
    try:
        yield
    finally:
        released.set()


def stored_payloads(app, queue):
    return [job.payload for job in app.queue(queue).jobs_sync(limit=None, oldest_first=True)]


def test_adds_do_not_need_the_io_loop(app):
    job = app.ref("direct", "job")

    async def add_concurrently():
        return await asyncio.gather(*(job.add(number) for number in range(1, 600)))

    warm_up(app)
    with blocked_io_loop(app):
        job.add_sync(0)
        asyncio.run(add_concurrently())

    assert stored_payloads(app, "direct") == list(range(600))


def test_the_stream_opens_with_the_tenth_frame_of_a_burst(broker, monkeypatch):
    monkeypatch.setattr(direct_adds, "REVIEW_INTERVAL_S", 3_600)
    with Anvil(broker.url) as app:
        for number in range(9):
            app.ref("burst", "job").add_sync(number)
        assert app.client.adds._direct._stream is None

        app.ref("burst", "job").add_sync(9)

        stream = app.client.adds._direct._stream
        assert stream is not None
    assert not stream._reader.is_alive()


def test_a_loop_that_stops_with_a_frame_in_flight_does_not_block_other_callers(app, broker):
    job, loop = app.ref("stopped", "job"), asyncio.new_event_loop()
    warm_up(app)
    with broker.frozen():
        first = loop.create_task(job.add(0))
        loop.run_until_complete(asyncio.sleep(0.01))

    job.add_sync(1)

    assert stored_payloads(app, "stopped") == [0, 1]
    assert loop.run_until_complete(first).state_sync() == "waiting"
    loop.close()


def test_threads_add_each_job_once_and_in_order_across_kills(app, broker):
    stop = threading.Event()

    def produce(queue):
        count = 0
        while not stop.is_set():
            app.ref(queue, "job").add_sync(count)
            count += 1
        return count

    with ThreadPoolExecutor() as pool:
        counts = {queue: pool.submit(produce, queue) for queue in ("a", "b", "c")}
        try:
            for part in ("gateway", "engine"):
                warm_up(app)
                broker.kill(part)
                app.ref("warm-up", "job").add_sync(0)
            warm_up(app)
        finally:
            stop.set()

    for queue, count in counts.items():
        assert stored_payloads(app, queue) == list(range(count.result()))


def test_a_direct_add_times_out_with_an_unknown_outcome(app, broker):
    job = app.ref("frozen", "job")
    warm_up(app)
    with broker.frozen(), pytest.raises(errors.Unavailable) as raised:
        job.add_sync(0, timeout="100ms")

    job.add_sync(1)

    assert raised.value.outcome == "unknown"
    assert stored_payloads(app, "frozen") in ([0, 1], [1])


async def test_flush_waits_for_a_direct_frame(app, broker):
    await asyncio.to_thread(warm_up, app)
    with broker.frozen():
        adding = asyncio.create_task(app.ref("flushed", "job").add(0))
        await asyncio.sleep(0.01)
        flushing = asyncio.create_task(app.flush())
        assert not (await asyncio.wait([flushing], timeout=0.1))[0]

    await flushing

    assert app.client.adds.pending == 0
    assert await (await adding).state() == "waiting"


def test_a_rejected_job_fails_only_its_own_add(app):
    job = app.ref("rejected", "job")
    warm_up(app)
    job.add_sync(0, idempotency_key="key")

    with pytest.raises(errors.IdempotencyKeyReused):
        job.add_sync(1, idempotency_key="key")

    job.add_sync(2)
    assert stored_payloads(app, "rejected") == [0, 2]


def test_an_idle_producer_closes_the_stream(app, monkeypatch):
    warm_up(app)
    stream = app.client.adds._direct._stream

    monkeypatch.setattr(direct_adds, "BUSY_FRAMES", 1)
    stream._reader.join(60)

    assert not stream._reader.is_alive()
    assert app.ref("idle", "job").add_sync(0).state_sync() == "waiting"


class Without:
    """Hides one attribute of a grpcio object and of the events that it returns."""

    def __init__(self, target, hidden):
        self._target, self._hidden = target, hidden

    def __getattr__(self, name):
        if name in self._hidden:
            raise AttributeError(name)
        value = getattr(self._target, name)
        return (lambda: Without(value(), self._hidden)) if name == "next_event" else value


@pytest.mark.parametrize(
    "change",
    [
        "version",
        "SendInitialMetadataOperation",
        "SendMessageOperation",
        "operate",
        "tag",
        "batch_operations",
        "operate-cancel",
    ],
)
def test_adds_use_the_io_loop_if_grpcio_has_changed(app, monkeypatch, change):
    read, hidden = direct.GrpcioDirectStream._read, change.split("-")

    def read_changed_call(stream):
        stream._call = Without(stream._call, hidden)
        read(stream)

    monkeypatch.setattr(direct.GrpcioDirectStream, "_read", read_changed_call)
    monkeypatch.setattr(direct, "cygrpc", Without(direct.cygrpc, hidden))
    if change == "version":
        monkeypatch.setattr(direct.grpc, "__version__", "1.999.0")
    count = 0
    while app.client.adds._direct._is_supported:
        app.ref(change, "job").add_sync(count)
        count += 1
        time.sleep(0.01)

    app.ref(change, "job").add_sync(count)

    assert stored_payloads(app, change) == list(range(count + 1))


def test_a_busy_producer_can_fork_and_exit(broker):
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", FORK_AND_EXIT, broker.url]

    result = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)

    assert (result.returncode, result.stdout, result.stderr) == (0, "waiting\nwaiting\n", "")
