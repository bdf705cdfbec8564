"""A sync handler that times out keeps running, and its job stays active until it has stopped."""

import asyncio
import contextlib
import queue
import threading
import time

import pytest

from anvilmq import Middleware, fixed
from anvilmq._jobs import step_timeouts
from anvilmq._worker import embedding
from anvilmq.context import Interrupted
from anvilmq.options import StepOptions
from anvilmq_proto.v1.worker_service_pb2 import RenewLeasesRequest, RenewLeasesResponse
from tests.support.job_logs import log_lines
from tests.support.rules import rule
from tests.support.waiting import until, wait_until
from tests.unit.sdk.harness import WorkHarness

pytestmark = rule("1.4")


@pytest.fixture
async def harness(transport):
    return WorkHarness(transport)


class Gate:
    """Blocks a handler until the test lets it continue."""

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
        self.announced = []

        @harness.app.job(
            queue="images",
            attempt_timeout="10s",
            max_attempts=1,
            on_final_failure=lambda _job, _plan, error: self.announced.append(type(error)),
        )
        def set_plan(job, plan):
            if plan == "trial":
                slow(job)
            self.writes.append(plan)
            return plan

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
async def test_check_ends_a_loop_and_frees_its_job_at_once(harness, in_step):
    causes, is_polling = [], queue.SimpleQueue()

    def poll(job):
        try:
            is_polling.put(None)
            while True:
                job.check()
                time.sleep(0.001)
        except Interrupted as error:
            causes.append(error.cause)
            raise

    account = Account(
        harness, lambda job: job.step_sync("poll", poll, job) if in_step else poll(job)
    )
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
        assert await account.trial.state() == "completed"
    assert account.writes == ["trial", "paid"]


@contextlib.asynccontextmanager
async def blocked_group(harness):
    """Yield an account whose first handler has outlived its timeout, and its second job."""
    gate = Gate()
    account = Account(harness, gate.wait)
    async with harness.app.worker():
        try:
            await account.start(group_id="account-1")
            paid = await account.set_plan.add("paid", group_id="account-1")
            await gate.reached()
            await account.advance(12)
            yield account, paid
        finally:
            gate.open()


async def test_cancelling_a_hung_job_by_its_id_frees_its_group_with_a_warning(harness, caplog):
    async with blocked_group(harness) as (account, paid):
        assert await account.trial.cancel() == "cancelled"
        assert "its handler may still be running" in caplog.text
        await account.wait_for(paid, "completed")
        assert account.writes == ["paid"]


class SlowProvider:
    """Blocks in a C function, which an exception from another thread would follow at once."""

    def __init__(self):
        self._is_called = queue.SimpleQueue()
        self._may_return = queue.SimpleQueue()
        self.charges = 0

    def charge(self, _job=None):
        self.charges += 1
        self._is_called.put(None)
        self._may_return.get()

    async def called(self):
        await asyncio.to_thread(self._is_called.get, timeout=60)

    def respond(self):
        self._may_return.put(None)


@contextlib.asynccontextmanager
async def overdue(account, provider, *, seconds=15, **options):
    """Run the trial job past its timeout, and let the provider respond after the block."""
    async with account.harness.app.worker():
        try:
            await account.start(**options)
            await provider.called()
            await account.advance(seconds)
            yield
        finally:
            provider.respond()


def failures_in(caplog):
    return [record.message for record in caplog.records if "attempt_failed" in record.message]


@pytest.mark.parametrize("in_step", [False, True])
async def test_success_during_the_wait_completes_the_job(harness, caplog, in_step):
    provider = SlowProvider()

    def charge(job):
        if in_step:
            job.step_sync("charge", provider.charge)
        else:
            provider.charge()
        job.log("charged")

    account = Account(harness, charge)
    async with overdue(account, provider):
        provider.respond()
        await account.wait_for(account.trial, "completed")
        assert await account.trial.result() == "trial"
        assert await log_lines(harness.app, account.trial.id) == [("info", "charged")]
    assert (provider.charges, account.writes) == (1, ["trial"])
    assert (account.announced, failures_in(caplog)) == ([], [])


async def test_late_success_of_a_child_completes_its_flow(harness):
    provider = SlowProvider()
    account = Account(harness, provider.charge)
    children = {"first": account.set_plan.spec("trial")}
    async with harness.app.worker():
        flow = await harness.app.add_flow(account.set_plan.spec("paid", children=children))
        await provider.called()
        await account.advance(15)
        provider.respond()
        await account.wait_for(flow, "completed")
    assert account.writes == ["trial", "paid"]


@pytest.mark.parametrize("attribute", ["cancelled", "cause"])
async def test_handler_that_has_seen_the_timeout_fails_even_if_it_returns(
    harness, caplog, attribute
):
    provider = SlowProvider()

    def stop_early(job):
        provider.charge()
        assert getattr(job, attribute)

    account = Account(harness, stop_early)
    async with overdue(account, provider):
        provider.respond()
        await account.wait_for(account.trial, "failed")
    assert (account.writes, account.announced) == (["trial"], [TimeoutError])
    assert len(failures_in(caplog)) == 1


async def test_async_handler_that_ignores_its_cancellation_fails(harness):
    is_running = asyncio.Event()

    @harness.app.job(queue="images", attempt_timeout="10s", max_attempts=1)
    async def export(job):
        is_running.set()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        return "half of the rows"

    async with harness.app.worker():
        handle = await export.add()
        await is_running.wait()
        await harness.advance(11)
        await until(handle.state, "failed")


async def test_middleware_that_suppresses_the_interrupt_does_not_complete_the_job(harness):
    class Suppressing(Middleware):
        def attempt(self, job):
            return contextlib.suppress(Interrupted)

    harness.app.add_middleware(Suppressing())
    provider = SlowProvider()
    account = Account(harness, lambda job: provider.charge() or job.check())
    async with overdue(account, provider):
        provider.respond()
        await account.wait_for(account.trial, "failed")


async def test_cancellation_overrides_a_late_success(harness):
    provider = SlowProvider()
    account = Account(harness, provider.charge)
    async with overdue(account, provider):
        await account.trial.cancel()
        provider.respond()
        await account.wait_for(account.trial, "cancelled")


# The worker learns of the end of the wait from a renewal, or else when its result is rejected.
@pytest.mark.parametrize("seconds", [41, 55])
async def test_success_after_the_wait_is_reported_as_one_failure(harness, caplog, seconds):
    provider = SlowProvider()
    account = Account(harness, provider.charge)
    async with overdue(account, provider, seconds=seconds):
        assert await account.trial.state() == "failed"
        provider.respond()
        await until(lambda: account.announced)
    assert (account.writes, account.announced) == (["trial"], [TimeoutError])
    assert len(failures_in(caplog)) == 1


async def test_failure_of_a_handler_that_never_returns_is_logged(harness, caplog):
    provider = SlowProvider()
    async with overdue(Account(harness, provider.charge), provider, seconds=55):
        [message] = failures_in(caplog)
    assert "will not be retried: attempt_timeout" in message


async def test_step_that_outlasts_the_timeout_is_saved_and_the_next_one_waits(harness):
    provider = SlowProvider()
    shipped_in = []

    def order(job):
        job.step_sync("charge", provider.charge)
        job.step_sync("ship", shipped_in.append, job.attempt)

    account = Account(harness, order)
    async with overdue(account, provider, max_attempts=2, backoff=fixed("0")):
        provider.respond()
        await account.wait_for(account.trial, "completed")
    assert (provider.charges, shipped_in) == (1, [2])


async def test_sync_step_continues_after_its_own_timeout_until_it_checks(harness):
    provider = SlowProvider()
    events = []

    def charge(job):
        provider.charge()
        events.append("recorded")
        try:
            job.check()
        except Interrupted as error:
            events.append(error.cause)

    step = StepOptions("charge", timeout="100ms", max_attempts=1)
    account = Account(harness, lambda job: job.step_sync(step, charge, job))
    async with harness.app.worker():
        await account.start()
        await account.wait_for(account.trial, "failed")
    provider.respond()
    await until(lambda: events, ["recorded", "attempt_timeout"])


@pytest.mark.parametrize(("checks", "state"), [(False, "completed"), (True, "failed")])
async def test_sync_step_keeps_the_order_of_its_group_after_its_timeout(harness, checks, state):
    def charge(job):
        wait_until(lambda: step_timeouts.CURRENT.get()[-1].has_timed_out)
        time.sleep(0.2)
        account.writes.append("charged")
        return checks and job.cancelled

    step = StepOptions("charge", timeout="1ms", max_attempts=1)
    account = Account(harness, lambda job: job.step_sync(step, charge, job))
    async with harness.app.worker():
        await account.start(group_id="account-1")
        paid = await account.set_plan.add("paid", group_id="account-1")
        await account.wait_for(paid, "completed")
        assert await account.trial.state() == state
    assert (account.writes[0], account.writes[-1]) == ("charged", "paid")
