"""The I/O thread and its use from other threads and event loops."""

import asyncio
import concurrent.futures
import os
import socket
import threading
from collections.abc import Callable, Iterator
from typing import Any, cast

import pytest

from anvilmq import Anvil, errors
from anvilmq._producer.client import Client
from anvilmq._transport.iothread import Io, IoThread, Mailbox, SharedIo
from anvilmq._transport.settings import Settings
from anvilmq.context import Job
from tests.support.faulty_transport import DROP_REQUEST, FaultyTransport
from tests.support.waiting import TIMEOUT_S
from tests.unit.sdk.harness import SdkHarness


class Program(SdkHarness):
    """An app with a real I/O thread, as in production."""

    def __init__(self):
        self.io = IoThread()
        super().__init__(self.io.run(FaultyTransport().__aenter__).result(), self.io)
        # Keep the thread running after the app closes, because the broker also runs on it.
        self.released = []
        self.client._release = self.released.append
        self.job = self.app.ref("images", "resize", bytes, bytes)

    def stored_ids(self):
        return self.io.run(self.ids).result()

    def stop(self):
        if not self.io.loop.is_closed():
            self.on_io(self.transport.release)
            self.app.close_sync()
            self.io.run(self.transport.__aexit__).result()
            self.io.stop()

    def on_io(self, call: Callable[[], object]) -> None:

        async def called() -> None:
            call()

        self.io.run(called).result()

    def until_frames(self, count: int) -> None:
        while len(self.batches) < count:
            self.on_io(lambda: None)


@pytest.fixture
def program() -> Iterator[Program]:
    program = Program()
    yield program
    program.stop()
    assert program.released == [program.io]
    assert not program.io._thread.is_alive()


def test_adds_from_threads_share_a_frame(program: Program) -> None:
    program.on_io(program.transport.hold)
    with concurrent.futures.ThreadPoolExecutor(4) as threads:
        first = threads.submit(program.job.add_sync, b"a")
        program.until_frames(1)
        others = [threads.submit(program.job.add_sync, b"b") for _ in range(3)]
        while program.client.adds.pending < 4:
            program.on_io(lambda: None)
        program.on_io(program.transport.release)
        assert {future.result(TIMEOUT_S).id for future in [first, *others]} == set(
            program.stored_ids()
        )
    assert [len(frame.jobs) for frame in program.batches] == [1, 3]


def test_results_of_a_frame_arrive_in_one_callback(program: Program) -> None:
    async def add_many() -> tuple[list[str], list[Any]]:
        loop, callbacks = asyncio.get_running_loop(), []
        original = loop.call_soon_threadsafe

        def counted(callback: Any, *args: Any, **kwargs: Any) -> asyncio.Handle:
            if threading.current_thread() is not threading.main_thread():
                callbacks.append(callback)
            return original(callback, *args, **kwargs)

        loop.call_soon_threadsafe = counted  # type: ignore[assignment, method-assign]
        handles = await asyncio.gather(*(program.job.add(b"x") for _ in range(64)))
        return [handle.id for handle in handles], callbacks

    ids, callbacks = asyncio.run(add_many())
    assert len(set(ids)) == 64
    assert len(callbacks) == len(program.batches)


def count_wakes(program: Program) -> list[int]:
    """Return a list that gains an item each time the I/O loop is woken."""
    wakes: list[int] = []
    original = program.io.loop.call_soon_threadsafe

    def counted(*args: Any, **kwargs: Any) -> asyncio.Handle:
        wakes.append(1)
        return original(*args, **kwargs)

    program.io.loop.call_soon_threadsafe = counted  # type: ignore[assignment, method-assign]
    return wakes


def test_burst_of_adds_wakes_the_io_loop_once(program: Program) -> None:
    async def add_many() -> None:
        await asyncio.gather(*(program.job.add(b"x") for _ in range(64)))

    wakes = count_wakes(program)
    asyncio.run(add_many())
    assert (len(wakes), len(program.stored_ids())) == (1, 64)


def test_adds_during_an_in_flight_frame_cause_no_wakeup(program: Program) -> None:
    async def add_behind() -> int:
        adding = [asyncio.create_task(program.job.add(b"x"))]
        await asyncio.sleep(0)
        await asyncio.to_thread(program.until_frames, 1)
        wakes = count_wakes(program)
        for _ in range(10):
            adding.append(asyncio.create_task(program.job.add(b"x")))
            await asyncio.sleep(0)
            await asyncio.sleep(0)
        woken = len(wakes)
        await asyncio.to_thread(program.on_io, program.transport.release)
        await asyncio.gather(*adding)
        return woken

    program.on_io(program.transport.hold)
    assert asyncio.run(add_behind()) == 0


def test_stopped_caller_loop_does_not_block_later_adds(program: Program) -> None:
    loop = asyncio.new_event_loop()
    adding = program.job.add(b"a")

    def add_and_stop() -> None:
        adding.send(None)
        loop.stop()

    loop.call_soon(add_and_stop)
    loop.run_forever()
    loop.close()
    adding.close()
    assert asyncio.run(program.job.add(b"b")).id


def test_each_loop_receives_its_own_result(program: Program) -> None:
    async def add(payload: bytes) -> str:
        return (await program.job.add(payload)).id

    with concurrent.futures.ThreadPoolExecutor(2) as threads:
        ids = list(threads.map(lambda payload: asyncio.run(add(payload)), [b"a", b"b"]))
    assert sorted(ids) == program.stored_ids()


def test_result_for_a_closed_loop_is_discarded(program: Program) -> None:
    async def leave() -> None:
        task = asyncio.create_task(program.job.add(b"a"))
        await asyncio.sleep(0)
        await asyncio.to_thread(program.until_frames, 1)
        task.cancel()

    program.on_io(program.transport.hold)
    asyncio.run(leave())
    program.on_io(program.transport.release)
    assert program.job.add_sync(b"b").id == program.stored_ids()[1]


def test_add_bulk_sync_retries_connection_errors(program: Program) -> None:
    program.transport.inject("AddJobBulk", DROP_REQUEST)
    done = program.app.add_bulk_sync([program.job.spec(b"a"), program.job.spec(b"b")])
    assert done.ids == program.stored_ids()


def test_exit_flushes_pending_adds(program: Program) -> None:
    program.on_io(program.transport.hold)
    with concurrent.futures.ThreadPoolExecutor(2) as threads:
        adding = threads.submit(program.job.add_sync, b"a")
        program.until_frames(1)
        exiting = threads.submit(program.client.exit)
        program.on_io(program.transport.release)
        exiting.result(TIMEOUT_S)
        assert adding.result(TIMEOUT_S).id == program.stored_ids()[0]
    assert program.transport.closed


def test_repeated_close_releases_the_io_thread_once() -> None:
    io, released = IoThread(), list[Io]()
    client = Client(Settings(address="fake:1"), io, FaultyTransport, release=released.append)
    closing = [threading.Thread(target=client.close_sync) for _ in range(4)]
    for thread in closing:
        thread.start()
    for thread in closing:
        thread.join()
    client.close_sync()
    client.exit()
    assert released == [io]
    io.stop()


def test_in_process_client_cannot_be_used_after_a_fork(program: Program) -> None:
    program.job.add_sync(b"a")
    pid, program.io._pid = program.io._pid, -1
    for use in (
        lambda: program.job.add_sync(b"b"),
        lambda: program.job.handle("1").state_sync(),
        program.app.close_sync,
    ):
        with pytest.raises(errors.UsedAfterFork, match="fork"):
            use()
    program.io._pid = pid
    program.app.use_client(program.client)
    assert program.job.add_sync(b"c").id == program.stored_ids()[1]


async def test_sync_methods_raise_inside_an_event_loop(app: Anvil) -> None:
    for use, text in (
        (lambda: app.ref("a", "b").add_sync(1), r"add_sync\(\) blocks.*await add\(\)"),
        (app.flush_sync, r"await flush\(\)"),
        (app.close_sync, r"await close\(\)"),
    ):
        with pytest.raises(RuntimeError, match=text):
            use()


def test_unused_app_starts_no_thread() -> None:
    before = threading.active_count()
    app = Anvil()
    app.ref("a", "b").spec(1)
    app.flush_sync()
    app.close_sync()
    assert threading.active_count() == before


def test_shared_thread_stops_after_the_last_release() -> None:
    shared = SharedIo()
    first, second = shared.acquire(), shared.acquire()
    assert first is second
    shared.release(first)
    assert first._thread.is_alive()
    shared.release(second)
    assert not first._thread.is_alive()
    shared.release(second)
    third = shared.acquire()
    assert third is not first
    shared.release(third)


def test_stopping_the_thread_fails_pending_work() -> None:
    io, started = IoThread(), threading.Event()

    async def forever() -> None:
        started.set()
        await asyncio.Event().wait()

    reply = io.run(forever)
    assert started.wait(TIMEOUT_S)
    io.stop()
    io.stop()
    with pytest.raises(errors.Closed):
        reply.result()


def test_stopped_thread_rejects_new_work() -> None:
    io = IoThread()
    io.stop()
    with pytest.raises(errors.Closed):
        io.run(asyncio.Event().wait)


@pytest.mark.parametrize("reports", [True, False])
def test_handler_thread_can_outlive_the_app(
    program, monkeypatch: pytest.MonkeyPatch, reports: bool
) -> None:
    failures: list[threading.ExceptHookArgs] = []
    monkeypatch.setattr(threading, "excepthook", failures.append)
    app = program.app
    io_closed, began, finished = threading.Event(), threading.Event(), list[str]()
    runs_in: list[threading.Thread] = []

    @app.job(queue="images")
    def slow(job: Job, args: None) -> None:
        runs_in.append(threading.current_thread())
        began.set()
        assert io_closed.wait(TIMEOUT_S)
        if reports:
            job.log("late")
            job.progress({"at": 1})
        finished.append("all")

    async def work() -> None:
        worker = app.worker(queues=["images"])
        await worker.start()
        await slow.add(None)
        assert await asyncio.to_thread(began.wait, TIMEOUT_S)
        await worker.stop(grace="0")
        await app.close()

    asyncio.run(work())
    program.stop()
    assert program.io.loop.is_closed()
    io_closed.set()
    runs_in[0].join(TIMEOUT_S)
    assert not runs_in[0].is_alive()
    assert (finished, failures) == (["all"], [])


def test_run_closes_the_probe_server(program) -> None:
    app = program.app
    app.job(queue="images", name="resize")(lambda job, args: None)
    worker = app.worker(http="127.0.0.1:0")

    with concurrent.futures.ThreadPoolExecutor(1) as thread:
        running = thread.submit(worker.run)
        while not worker.ready:
            program.on_io(lambda: None)
        worker.drain()
        running.result(TIMEOUT_S)
    host, _, port = cast("str", worker.http_address).partition(":")
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((host, int(port)))


async def test_cancelling_a_reply_cancels_its_work() -> None:
    io, ended = IoThread(), threading.Event()

    async def forever() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    waiting = asyncio.ensure_future(io.run(forever))
    await asyncio.sleep(0)
    waiting.cancel()
    await asyncio.gather(waiting, return_exceptions=True)
    assert await asyncio.to_thread(ended.wait, TIMEOUT_S)
    await asyncio.to_thread(io.stop)


async def test_mailbox_keeps_order_and_survives_a_failing_callback() -> None:
    loop, seen, reported = asyncio.get_running_loop(), [], []
    loop.set_exception_handler(lambda loop, context: reported.append(context["exception"]))
    box = Mailbox(loop)
    box.post(lambda: seen.append(1))
    box.post(lambda: 1 // 0)
    box.post(lambda: box.post(lambda: seen.append(3)))
    box.post(lambda: seen.append(2))
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    assert seen == [1, 2, 3]
    assert [type(error) for error in reported] == [ZeroDivisionError]


def test_stopping_the_thread_does_not_truncate_user_writes() -> None:
    reading, writing = os.pipe()
    reader = threading.Thread(
        target=lambda: [None for _ in iter(lambda: os.read(reading, 1 << 15), b"")]
    )
    reader.start()
    try:
        # The write exceeds the pipe buffer, so it blocks and can be interrupted partway.
        line = b"x" * 200_000
        for _ in range(10):
            IoThread().stop()
            assert {os.write(writing, line) for _ in range(100)} == {len(line)}
    finally:
        os.close(writing)
        reader.join()
        os.close(reading)
