"""A handler that times out is stopped, and its job stays active until it has."""

import asyncio
import logging
import queue
import threading
import time

import pytest

from anvilmq._jobs import thread_interrupts
from anvilmq._worker import embedding
from anvilmq.context import Interrupted
from anvilmq.options import StepOptions
from anvilmq_proto.v1.worker_service_pb2 import RenewLeasesRequest, RenewLeasesResponse
from tests.support.rules import rule
from tests.unit.sdk.harness import WorkHarness

pytestmark = rule("1.4")


@pytest.fixture
async def harness(transport):
    return WorkHarness(transport)


class Gate:
    """Blocks a handler inside `threading`, where it is not interrupted."""

    def __init__(self):
        self._condition = threading.Condition()
        self._is_reached = threading.Event()
        self._is_open = False

    def wait(self, _job=None):
        with self._condition:
            self._condition.wait_for(lambda: self._is_reached.set() or self._is_open)

    async def reached(self):
        assert await asyncio.to_thread(self._is_reached.wait, 60)

    def open(self):
        with self._condition:
            self._is_open = True
            self._condition.notify_all()


class Account:
    """The job for "trial" calls `slow`, and times out after ten seconds."""

    def __init__(self, harness, slow):
        self.harness = harness
        self.writes = []

        @harness.app.job(queue="images", attempt_timeout="10s", max_attempts=1)
        def set_plan(job, plan):
            if plan == "trial":
                slow(job)
            self.writes.append(plan)

        self.set_plan = set_plan

    async def start(self, **options):
        self.trial = await self.set_plan.add("trial", **options)

    async def advance(self, seconds):
        for _ in range(seconds):
            await self.harness.advance(1)

    async def wait_for(self, handle, state):
        """Wait without moving the clock."""
        async with asyncio.timeout(60):
            while await handle.state() != state:  # noqa: ASYNC110 - the state is in the broker
                await asyncio.sleep(0.01)


@pytest.mark.parametrize("in_step", [False, True])
async def test_sync_handler_is_interrupted_and_frees_its_job_at_once(harness, in_step):
    causes, is_polling = [], queue.SimpleQueue()

    def poll():
        try:
            is_polling.put(None)
            while True:
                time.sleep(0.001)
        except Interrupted as error:
            causes.append(error.cause)
            raise

    account = Account(harness, lambda job: job.step_sync("poll", poll) if in_step else poll())
    async with harness.app.worker():
        await account.start()
        await asyncio.to_thread(is_polling.get, timeout=60)
        await account.advance(11)
        await account.wait_for(account.trial, "failed")
    assert (causes, account.writes) == (["attempt_timeout"], [])


async def test_hung_handler_keeps_its_job_active_for_30_seconds(harness):
    gate = Gate()
    account = Account(harness, gate.wait)
    async with harness.app.worker():
        try:
            await account.start()
            await gate.reached()
            await account.advance(39)
            assert await account.trial.state() == "active"
            await account.advance(2)
            assert await account.trial.state() == "failed"
        finally:
            gate.open()


async def test_renewals_do_not_extend_the_wait_for_a_job_without_a_group(harness):
    """A Node.js worker keeps renewing from another thread while a processor blocks its loop."""
    gate, leases = Gate(), []

    def hang(job):
        leases.append({"job_id": job.id, "lease_token": embedding.lease_token(job)})
        gate.wait()

    account = Account(harness, hang)
    async with harness.app.worker():
        try:
            await account.start()
            await gate.reached()
            await account.advance(30)
            await harness.app.client.call(RenewLeasesResponse, RenewLeasesRequest(leases=leases))
            await account.advance(11)
            assert await account.trial.state() == "failed"
        finally:
            gate.open()


async def test_hung_handler_blocks_its_group_until_it_stops(harness):
    gate = Gate()
    account = Account(harness, gate.wait)
    async with harness.app.worker():
        try:
            await account.start(group_id="account-1")
            paid = await account.set_plan.add("paid", group_id="account-1")
            await gate.reached()
            await account.advance(120)
            assert (await account.trial.state(), account.writes) == ("active", [])
        finally:
            gate.open()
        await account.wait_for(paid, "completed")
        assert await account.trial.state() == "failed"
    assert account.writes[-1] == "paid"


async def test_clean_up_after_check_is_not_interrupted_again(harness):
    gate, is_cleaning, may_end = Gate(), queue.SimpleQueue(), queue.SimpleQueue()
    steps = []

    def work(job):
        try:
            gate.wait()
            job.check()
        finally:
            is_cleaning.put(None)
            may_end.get()
            steps.append("cleaned up")

    account = Account(harness, work)
    async with harness.app.worker():
        await account.start()
        await gate.reached()
        await account.advance(11)
        gate.open()
        await asyncio.to_thread(is_cleaning.get, timeout=60)
        await account.advance(3)
        may_end.put(None)
        await account.wait_for(account.trial, "failed")
    assert steps == ["cleaned up"]


async def test_sync_step_stops_after_its_own_timeout(harness):
    may_return, ending = queue.SimpleQueue(), queue.SimpleQueue()

    def charge():
        try:
            may_return.get()
        except asyncio.CancelledError:
            ending.put("interrupted")
            raise
        ending.put("charged")

    step = StepOptions("charge", timeout="100ms", max_attempts=1)
    account = Account(harness, lambda job: job.step_sync(step, charge))
    async with harness.app.worker():
        await account.start()
        await account.wait_for(account.trial, "failed")
    may_return.put(None)
    assert await asyncio.to_thread(ending.get, timeout=60) == "interrupted"


async def test_handler_without_a_timeout_finishes_its_slow_work(harness):
    """The changelog recommends this to users whose handlers finished after their timeout."""
    gate = Gate()

    @harness.app.job(queue="images")
    def export(job):
        gate.wait()
        return "exported"

    async with harness.app.worker():
        handle = await export.add()
        await gate.reached()
        for _ in range(60):
            await harness.advance(1)
        gate.open()
        assert await handle.result() == "exported"


def run_in_thread(fn):
    """Start an interruptible function, and return its thread and a queue for its exception."""
    raised = queue.SimpleQueue()

    def run():
        try:
            thread_interrupts.call_interruptibly(fn)
        except BaseException as error:  # noqa: BLE001 - the test inspects it
            raised.put(error)
        else:
            raised.put(None)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread, raised


@pytest.mark.parametrize("library", ["anvilmq", "logging"])
def test_thread_is_not_interrupted_inside_protected_code(harness, library):
    entered, may_return = queue.SimpleQueue(), queue.SimpleQueue()

    def block(*_):
        entered.put(None)
        may_return.get()
        return iter(())

    class Slow:
        __iter__ = filter = block

    handler = logging.Handler()
    handler.addFilter(Slow())
    calls = {
        "anvilmq": lambda: harness.app.add_bulk_sync(Slow()),
        "logging": lambda: handler.filter(logging.makeLogRecord({})),
    }
    thread, raised = run_in_thread(calls[library])
    entered.get(timeout=60)
    assert not thread_interrupts.interrupt(thread.ident, KeyError, lambda: True)
    may_return.put(None)
    assert raised.get(timeout=60) is None


def test_interrupt_during_a_failing_call_does_not_escape_into_the_worker():
    entered, may_return = queue.SimpleQueue(), queue.SimpleQueue()

    def fail_after_blocking():
        entered.put(None)
        # Neither unpacking an iterator nor its error delivers a pending exception.
        (_,) = waiting

    waiting = iter(may_return.get, None)
    thread, raised = run_in_thread(fail_after_blocking)
    entered.get(timeout=60)
    assert thread_interrupts.interrupt(thread.ident, KeyError, lambda: True)
    may_return.put(None)
    assert isinstance(raised.get(timeout=60), KeyError)
