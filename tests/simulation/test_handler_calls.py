"""Every call that a handler can make has the same effects with and without an outage."""

import asyncio
import contextvars
import importlib
import inspect
import pkgutil
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from unittest import mock

import pytest

import anvilmq
from anvilmq import Graph, errors
from anvilmq._transport import restarts
from anvilmq.admin import Admin
from anvilmq.context import Job
from anvilmq.options import StepOptions
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.job_service_pb2 import AddJobRequest, CancelJobRequest, GetJobRequest
from tests.simulation.restart_site import QUEUE, Link, NetworkLink, Site
from tests.support.rules import rule

OUTAGE_S = 40
YESTERDAY = datetime(2023, 11, 13, tzinfo=UTC)
TODAY = YESTERDAY + timedelta(days=1)


class Shop:
    """The objects that the calls act on. No worker serves the queue "idle"."""

    def __init__(self, site):
        self.site = site
        self.app = site.connect()
        self.idle = self.app.ref("idle", "idle")
        self.spec = self.idle.spec(None)
        self.queue = self.app.queue("idle")
        self.group = self.queue.group("north")
        self.outcomes = []

    async def fill(self):
        app = self.app
        self.delayed = await self.idle.add(None, delay="1d", group_id="north")
        self.completed = await app.ref(QUEUE, "work").add(0)
        self.failed = await app.ref(QUEUE, "fail").add(None, max_attempts=1)
        self.completed_flow = await app.add_flow(app.ref(QUEUE, "work").spec(0))
        failing = Graph("failing")
        failing.step("fail", app.ref(QUEUE, "fail").spec(None, max_attempts=1))
        self.failed_flow = await app.add_flow(failing)
        await app.add_flow(self.idle.spec(None, children={"a": self.spec}, idempotency_key="tree"))
        self.graph = Graph("release")
        self.graph.step("ship", self.spec, depends_on=[self.graph.signal("review")])
        self.flow = await app.add_flow(self.graph)
        (self.approval,) = await app.approvals()
        await app.store_template("release", self.graph)
        await app.schedule("shop:daily", app.ref(QUEUE, "work").spec(0), cron="0 3 * * *")

    async def start(self, call, **policy):
        """Start a job that makes the call after five seconds."""

        def define(app):
            @app.job(queue=QUEUE)
            async def fail() -> None:
                raise ValueError("out of stock")

            @app.job(queue=QUEUE)
            async def caller(job: Job, payload: int) -> None:
                self.job = job
                if job.starts == 1:
                    await self.site.clock.sleep(5)
                try:
                    await call(self)
                except errors.AnvilError as error:
                    self.outcomes.append(type(error).__name__)
                else:
                    self.outcomes.append("returned")

        await self.site.start_worker(define=define)
        await self.fill()
        self.job_id = await self.site.add(name="caller", max_attempts=1, **policy)

    def jobs(self):
        """Count the stored jobs by name, state and number of starts."""
        return Counter(self.site.store.database.execute("SELECT name, state, starts FROM jobs"))

    def count_added(self):
        return sum(count for (name, *_), count in self.jobs().items() if name == "added")


async def open_events(shop):
    async with shop.app.events():
        pass


CALLS = {
    "Anvil.add_bulk": lambda shop: shop.app.add_bulk([shop.spec, shop.spec]),
    "Anvil.add_flow": lambda shop: shop.app.add_flow(shop.graph),
    "Anvil.add_flow_bulk": lambda shop: shop.app.add_flow_bulk([shop.graph]),
    "Anvil.add_flow_merge": lambda shop: shop.app.add_flow_merge(
        under=shop.idle, idempotency_key="tree", children={"b": shop.spec}
    ),
    "Anvil.approvals": lambda shop: shop.app.approvals(),
    "Anvil.backfill": lambda shop: shop.app.backfill("shop:daily", YESTERDAY, TODAY),
    "Anvil.cancel_repair": lambda shop: shop.app.cancel_repair("shop:daily"),
    "Anvil.flush": lambda shop: asyncio.gather(shop.idle.add(None), shop.app.flush()),
    "Anvil.mark_ticks_done": lambda shop: shop.app.mark_ticks_done("shop:daily", YESTERDAY, TODAY),
    "Anvil.preview": lambda shop: shop.app.preview(cron="0 3 * * *"),
    "Anvil.prune_schedules": lambda shop: shop.app.prune_schedules(prefix="shop:", keep=[]),
    "Anvil.queues": lambda shop: shop.app.queues(),
    "Anvil.repair": lambda shop: shop.app.repair("shop:daily", YESTERDAY, TODAY),
    "Anvil.run_template": lambda shop: shop.app.run_template("release"),
    "Anvil.schedule": lambda shop: shop.app.schedule("other", shop.spec, cron="0 3 * * *"),
    "Anvil.schedules": lambda shop: shop.app.schedules(),
    "Anvil.send": lambda shop: shop.app.send(shop.delayed.id, "note"),
    "Anvil.signal": lambda shop: shop.app.signal(shop.delayed.id, "paid"),
    "Anvil.store_template": lambda shop: shop.app.store_template("other", shop.graph),
    "Anvil.ticks": lambda shop: shop.app.ticks("shop:daily"),
    "Anvil.suspend_schedule": lambda shop: shop.app.suspend_schedule("shop:daily"),
    "Anvil.resume_schedule": lambda shop: shop.app.resume_schedule("shop:daily"),
    "Anvil.trigger": lambda shop: shop.app.trigger("shop:daily"),
    "Anvil.unschedule": lambda shop: shop.app.unschedule("shop:daily"),
    "Approval.approve": lambda shop: shop.approval.approve(),
    "Approval.reject": lambda shop: shop.approval.reject(),
    "BulkActions.cancel_jobs": lambda shop: shop.queue.cancel_jobs(states=["delayed"]),
    "BulkActions.clean": lambda shop: shop.app.queue(QUEUE).clean(
        states=["failed"], older_than="1s"
    ),
    "BulkActions.delete_jobs": lambda shop: shop.queue.delete_jobs(states=["delayed"]),
    "BulkActions.drain": lambda shop: shop.queue.drain(include_delayed=True),
    "BulkActions.obliterate": lambda shop: shop.queue.obliterate(confirm="idle", force=True),
    "BulkActions.promote_jobs": lambda shop: shop.queue.promote_jobs(),
    "BulkActions.redrive_jobs": lambda shop: shop.queue.redrive_jobs(),
    "BulkActions.retry_jobs": lambda shop: shop.app.queue(QUEUE).retry_jobs(),
    "EventStream.close": open_events,
    "FlowHandle.approve": lambda shop: shop.flow.approve("review"),
    "FlowHandle.cancel": lambda shop: shop.flow.cancel(),
    "FlowHandle.plan_retry": lambda shop: shop.failed_flow.plan_retry(),
    "FlowHandle.reject": lambda shop: shop.flow.reject("review"),
    "FlowHandle.result": lambda shop: shop.completed_flow.result(),
    "FlowHandle.retry": lambda shop: shop.failed_flow.retry(),
    "FlowHandle.signal": lambda shop: shop.flow.signal("review"),
    "FlowHandle.state": lambda shop: shop.flow.state(),
    "FlowHandle.tree": lambda shop: shop.flow.tree(),
    "FlowHandle.why": lambda shop: shop.flow.why(),
    "ForeignJob.add": lambda shop: shop.idle.add(None),
    "ForeignJob.jobs": lambda shop: shop.idle.jobs(),
    "Group.info": lambda shop: shop.group.info(),
    "Group.pause": lambda shop: shop.group.pause(),
    "Group.rate_limit_for": lambda shop: shop.group.rate_limit_for("1h"),
    "Group.resume": lambda shop: shop.group.resume(),
    "Group.update": lambda shop: shop.group.update(concurrency=2),
    "Handle.cancel": lambda shop: shop.delayed.cancel(),
    "Handle.info": lambda shop: shop.delayed.info(),
    "Handle.promote": lambda shop: shop.delayed.promote(),
    "Handle.result": lambda shop: shop.completed.result(),
    "Handle.retry": lambda shop: shop.failed.retry(),
    "Handle.send": lambda shop: shop.delayed.send("note"),
    "Handle.signal": lambda shop: shop.delayed.signal("paid"),
    "Handle.state": lambda shop: shop.delayed.state(),
    "Handle.update": lambda shop: shop.delayed.update(priority=3),
    "Handle.why": lambda shop: shop.delayed.why(),
    "Job.add_children": lambda shop: shop.job.add_children({"a": shop.spec}),
    "Job.call": lambda shop: shop.job.call("a", shop.app.ref(QUEUE, "work").spec(0)),
    "Job.children": lambda shop: shop.job.children(),
    "Job.compensate_on_cancel": lambda shop: shop.job.compensate_on_cancel(),
    "Job.deprecate_patch": lambda shop: shop.job.deprecate_patch("tax"),
    "Job.patched": lambda shop: shop.job.patched("tax"),
    "Job.receive": lambda shop: shop.job.receive("a", "note", timeout="1s"),
    "Job.sleep": lambda shop: shop.job.sleep("a", "1s"),
    "Job.step": lambda shop: shop.job.step("a", int),
    "Job.update_payload": lambda shop: shop.job.update_payload(1),
    "Job.wait_for_any": lambda shop: shop.job.wait_for_any("a", ["paid"], timeout="1s"),
    "Job.wait_for_signal": lambda shop: shop.job.wait_for_signal("paid", timeout="1s"),
    "Queue.deduplication": lambda shop: shop.queue.deduplication("a"),
    "Queue.error_groups": lambda shop: shop.queue.error_groups(),
    "Queue.groups": lambda shop: shop.queue.groups(),
    "Queue.info": lambda shop: shop.queue.info(),
    "Queue.jobs": lambda shop: shop.queue.jobs(),
    "Queue.metrics": lambda shop: shop.queue.metrics(),
    "Queue.pause": lambda shop: shop.queue.pause(),
    "Queue.rate_limit_for": lambda shop: shop.queue.rate_limit_for("1h"),
    "Queue.release_deduplication": lambda shop: shop.queue.release_deduplication("a"),
    "Queue.reset": lambda shop: shop.queue.reset(),
    "Queue.resume": lambda shop: shop.queue.resume(),
    "Queue.update": lambda shop: shop.queue.update(max_active=2),
}
LIFECYCLE_METHODS = {"Anvil.close", "Worker.start", "Worker.stop", "Worker.wait"}
OTHER_MODULES = {
    "admin": "all of its unary methods share one path, which has its own tests",
    "testing": "it runs its own broker",
}


def public_calls():
    """Return the name of each public async method. Its blocking version shares its code."""
    names = {}
    for _, module_name, is_package in pkgutil.iter_modules(anvilmq.__path__):
        if is_package or module_name.startswith("_") or module_name in OTHER_MODULES:
            continue
        module = importlib.import_module(f"anvilmq.{module_name}")
        for class_name, owner in vars(module).items():
            if (
                class_name.startswith("_")
                or not inspect.isclass(owner)
                or owner.__module__ != module.__name__
            ):
                continue
            for name, method in inspect.getmembers(owner, inspect.isfunction):
                is_async = inspect.iscoroutinefunction(method) or hasattr(owner, f"{name}_sync")
                if is_async and not name.startswith("_"):
                    names.setdefault(method, f"{class_name}.{name}")
    return set(names.values())


@pytest.fixture
async def shop():
    async with Site() as site:
        yield Shop(site)


def test_every_public_call_is_listed():
    assert public_calls() - LIFECYCLE_METHODS == set(CALLS)


async def effects_of(call, *, is_restarted):
    async with Site() as site:
        shop = Shop(site)
        await shop.start(call)
        if is_restarted:
            await site.restart(OUTAGE_S)
        await site.advance(10)
        return shop.outcomes, shop.jobs()


@rule("1.24")
@pytest.mark.parametrize("name", CALLS)
async def test_call_has_the_same_effects_across_a_restart(name):
    outcomes, jobs = await effects_of(CALLS[name], is_restarted=True)
    assert outcomes == ["returned"]
    assert (outcomes, jobs) == await effects_of(CALLS[name], is_restarted=False)


@rule("1.24")
@pytest.mark.parametrize(
    "call",
    [
        lambda shop: shop.idle.add(None, timeout="30s"),
        lambda shop: shop.site.connect().ref("idle", "a").add(None, custom_id="a", timeout="30s"),
        lambda shop: shop.app.add_bulk([shop.spec], timeout="30s"),
        lambda shop: shop.app.add_flow(shop.graph, timeout="30s"),
        lambda shop: shop.app.add_flow_bulk([shop.graph], timeout="30s"),
        lambda shop: shop.app.add_flow_merge(
            under=shop.idle, idempotency_key="tree", children={"b": shop.spec}, timeout="30s"
        ),
        lambda shop: shop.completed.result(timeout="30s"),
        lambda shop: shop.completed_flow.result(timeout="30s"),
    ],
)
async def test_call_with_its_own_timeout_does_not_wait(shop, call):
    await shop.start(call)
    await shop.site.stop_broker()
    await shop.site.advance(35)
    assert shop.outcomes in (["Unavailable"], ["Unreachable"], ["BulkStopped"], ["WaitTimeout"])


@rule("1.24")
@pytest.mark.parametrize("address", ["test.shop.svc:1", "10.96.0.7:1", "proxy:443"])
@pytest.mark.parametrize(
    "call", [lambda app: app.queues(), lambda app: app.ref("idle", "added").add(None)]
)
async def test_client_with_another_address_of_the_broker_waits_too(shop, address, call):
    await shop.start(lambda shop: call(shop.site.connect(address)))
    await shop.site.restart(OUTAGE_S)
    await shop.site.advance(5)
    assert shop.outcomes == ["returned"]


async def test_add_from_outside_the_handler_keeps_its_timeout_on_the_same_client(shop):
    added = shop.app.ref("idle", "added")
    await shop.start(lambda _: added.add(None))
    await shop.site.stop_broker()
    await shop.site.advance(10)
    outside = asyncio.create_task(added.add(None))
    await shop.site.advance(31)
    assert outside.exception().outcome == "not_sent"
    await shop.site.start_broker()
    await shop.site.advance(5)
    assert shop.outcomes == ["returned"]
    assert shop.count_added() == 1


@pytest.mark.parametrize(
    ("copies_context", "outcome"), [(False, "Unreachable"), (True, "returned")]
)
async def test_call_from_a_thread_pool_waits_only_with_the_handlers_context(
    shop, copies_context, outcome
):
    async def call(shop):
        with ThreadPoolExecutor() as pool:
            if copies_context:
                future = pool.submit(contextvars.copy_context().run, contextvars.copy_context)
            else:
                future = pool.submit(contextvars.copy_context)
        # The manual clock would not wait for the thread, so a task makes the call in its context.
        await asyncio.create_task(shop.queue.info(), context=future.result())

    await shop.start(call)
    await shop.site.restart(OUTAGE_S)
    await shop.site.advance(5)
    assert shop.outcomes == [outcome]


@pytest.mark.parametrize("name", ["ForeignJob.add", "Queue.info"])
@pytest.mark.parametrize(("is_cancelled", "wait_s"), [(True, 36), (False, 123)])
async def test_cancellation_or_lost_lease_ends_the_wait(shop, name, is_cancelled, wait_s):
    """Like a thread, the shielded call is not stopped by the cancellation of the handler."""
    calls = []

    async def call_later():
        await shop.site.clock.sleep(2)
        await CALLS[name](shop)

    async def call(shop):
        calls.append(asyncio.create_task(call_later()))
        try:
            await asyncio.wait(calls)
        finally:
            await asyncio.wait(calls)

    await shop.start(call)
    await shop.site.advance(5)
    if is_cancelled:
        await shop.site.admin.cancel_job(CancelJobRequest(job_id=shop.job_id))
    await shop.site.stop_broker()
    await shop.site.advance(wait_s)
    assert isinstance(calls[0].exception(), errors.Unavailable)


@rule("1.24")
@pytest.mark.parametrize(
    "add",
    [
        lambda app: app.ref("idle", "added").add(None),
        lambda app: app.add_bulk([app.ref("idle", "added").spec(None)]),
        lambda app: app.add_flow(app.ref("idle", "added").spec(None)),
    ],
    ids=["add", "add_bulk", "add_flow"],
)
async def test_request_whose_response_was_lost_is_recognized_after_a_long_restart(shop, add):
    site, link = shop.site, shop.app.client.transport()
    await shop.start(lambda shop: add(shop.app))
    link.is_cut_after_next_request = True
    await site.advance(6)
    assert shop.count_added() == 1
    # The idempotency key of a flow begins to expire when the flow finishes.
    await site.connect().queue("idle").cancel_jobs(name="added")
    site.period_s = 1_800
    await site.restart(700)
    await site.advance(10)  # The broker deletes what has expired.
    link.is_cut = False
    await site.advance(5)
    assert shop.outcomes == ["returned"]
    assert shop.count_added() == 1


@rule("1.24")
@pytest.mark.parametrize("name", ["Job.step", "Job.call", "ForeignJob.add", "Queue.info"])
@pytest.mark.parametrize("group_id", ["", "north"])
async def test_waiting_does_not_use_up_the_timeout(shop, name, group_id):
    await shop.start(CALLS[name], attempt_timeout_ms=6_000, group_id=group_id)
    await shop.site.restart(OUTAGE_S)
    await shop.site.advance(5)
    assert (await shop.site.job(shop.job_id)).state == types.JOB_STATE_COMPLETED


async def test_broker_does_not_time_out_a_waiting_job_whose_worker_returns_late(shop):
    await shop.start(CALLS["Job.step"], attempt_timeout_ms=6_000)
    link = shop.site.nodes[0].link
    await shop.site.stop_broker()
    link.cut()
    await shop.site.start_broker()
    await shop.site.advance(OUTAGE_S)
    link.is_cut = False
    await shop.site.advance(5)
    assert (await shop.site.job(shop.job_id)).state == types.JOB_STATE_COMPLETED


async def test_work_before_and_after_the_wait_counts_toward_the_timeout(shop):
    async def call(shop):
        await shop.job.step("a", int)
        await shop.site.clock.sleep(60)

    await shop.start(call, attempt_timeout_ms=15_000)
    await shop.site.restart(OUTAGE_S)
    await shop.site.advance(9)
    assert shop.job.cause is None
    await shop.site.advance(4)
    assert shop.job.cause == "attempt_timeout"
    await shop.site.advance(10)
    assert (await shop.site.job(shop.job_id)).state == types.JOB_STATE_FAILED


@rule("1.24")
async def test_waiting_does_not_use_up_the_timeout_of_a_step(shop):
    """A step's timer is a real one, so the call must wait for some real time too."""
    added = shop.app.ref("idle", "added")

    async def add() -> None:
        await added.add(None)

    step = StepOptions("a", timeout="10ms", max_attempts=1)
    await shop.start(lambda shop: shop.job.step(step, add))
    await shop.site.stop_broker()
    await shop.site.advance(5)
    await asyncio.sleep(0.05)
    await shop.site.advance(OUTAGE_S)
    await shop.site.start_broker()
    await shop.site.advance(5)
    assert shop.outcomes == ["returned"]
    assert shop.count_added() == 1


async def test_step_that_does_not_wait_for_the_broker_times_out_during_a_restart(shop):
    ended = asyncio.Event()

    async def hang() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    await shop.start(lambda shop: shop.job.step(StepOptions("a", timeout="10ms"), hang))
    await shop.site.stop_broker()
    await shop.site.advance(5)
    await ended.wait()


@pytest.fixture
def link(shop, monkeypatch):
    """A transport for an `Admin` that a handler creates."""
    monkeypatch.setattr(restarts, "SystemClock", lambda: shop.site.clock, raising=False)
    return Link(shop.site, is_released=False)


ADD = AddJobRequest(job=types.JobSpec(queue="idle", name="added"))


@rule("1.24")
async def test_admin_calls_wait(shop, link):
    admin = Admin(link)
    await shop.start(
        lambda shop: asyncio.gather(
            admin.add_job(ADD), admin.get_job(GetJobRequest(job_id=shop.job_id))
        )
    )
    await shop.site.restart(OUTAGE_S)
    await shop.site.advance(5)
    assert shop.outcomes == ["returned"]
    assert shop.count_added() == 1


@pytest.mark.parametrize(
    "call",
    [
        lambda link: Admin(link, timeout_s=5).add_job(ADD),
        lambda link: Admin(link).add_job(ADD, timeout_s=5),
    ],
)
async def test_admin_call_with_its_own_timeout_does_not_wait(shop, link, call):
    await shop.start(lambda _: call(link))
    await shop.site.stop_broker()
    await shop.site.advance(10)
    assert shop.outcomes == ["Unreachable"]


@pytest.mark.parametrize(
    ("is_applied", "error", "outcome"),
    [
        (True, errors.Unreachable("test:1", "connection reset"), "Unreachable"),
        (False, errors.Draining(), "returned"),
    ],
)
async def test_admin_resends_only_a_write_that_was_rejected(shop, link, is_applied, error, outcome):
    send, failures = link.unary, [error]

    async def fail_once(method, request, *, timeout_s):
        if request is not ADD or not failures:
            return await send(method, request, timeout_s=timeout_s)
        if is_applied:
            await send(method, request, timeout_s=timeout_s)
        raise failures.pop()

    link.unary = fail_once
    await shop.start(lambda _: Admin(link).add_job(ADD))
    await shop.site.restart(OUTAGE_S)
    await shop.site.advance(10)
    assert shop.outcomes == [outcome]
    assert shop.count_added() == 1


LONG_LEASE_MS = 3_600_000
KINDS_OF_CALL = {"ForeignJob.add", "Anvil.add_bulk", "Anvil.add_flow", "Handle.retry", "Queue.info"}
ADDS = {
    "add": lambda app: app.ref("idle", "added").add(None),
    "add_bulk": lambda app: app.add_bulk([app.ref("idle", "added").spec(None)]),
    "add_flow": lambda app: app.add_flow(app.ref("idle", "added").spec(None)),
}


async def crash(site, outage_s):
    await site.crash_broker()
    await site.advance(outage_s)
    await site.start_broker()
    await site.advance(10)


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=() if name in KINDS_OF_CALL else pytest.mark.thorough)
        for name in CALLS
    ],
)
async def test_call_has_the_same_effects_across_a_crash_within_the_lease(shop, name):
    await shop.start(CALLS[name], lease_ms=LONG_LEASE_MS)
    await crash(shop.site, OUTAGE_S)
    assert shop.outcomes == ["returned"]
    assert (shop.outcomes, shop.jobs()) == await effects_of(CALLS[name], is_restarted=False)


@pytest.mark.parametrize("name", ADDS)
async def test_write_that_was_never_sent_outlasts_the_brokers_memory_of_repeats(shop, name):
    await shop.start(lambda shop: ADDS[name](shop.app), lease_ms=LONG_LEASE_MS)
    await crash(shop.site, 700)
    assert shop.outcomes == ["returned"]
    assert shop.count_added() == 1


@pytest.mark.parametrize("name", ADDS)
@pytest.mark.parametrize(("outage_s", "has_returned"), [(OUTAGE_S, True), (700, False)])
async def test_write_whose_response_was_lost_is_resent_only_while_the_broker_recognizes_it(
    shop, name, outage_s, has_returned
):
    site, link = shop.site, shop.app.client.transport()
    await shop.start(lambda shop: ADDS[name](shop.app), lease_ms=LONG_LEASE_MS)
    link.is_cut_after_next_request = True
    await site.advance(6)
    await crash(site, outage_s)
    link.is_cut = False
    await site.advance(5)
    assert len(shop.outcomes) == 1
    assert (shop.outcomes == ["returned"]) is has_returned
    assert shop.count_added() == 1


@pytest.mark.parametrize("name", ADDS)
@pytest.mark.parametrize("earlier_adds", [0, 1])
@pytest.mark.parametrize("unnoticed_s", [0.1, 0.4, 1, 3])
async def test_write_is_not_resent_late_if_it_was_lost_before_the_worker_noticed_the_outage(
    shop, name, earlier_adds, unnoticed_s
):
    """After an earlier bulk add, the next one uses a stream."""
    site, link = shop.site, shop.app.client.transport()

    async def add(shop):
        for _ in range(earlier_adds):
            await ADDS[name](shop.app)
        link.is_cut_after_next_request = True
        await ADDS[name](shop.app)

    await shop.start(add, lease_ms=LONG_LEASE_MS)
    await site.advance(5 + unnoticed_s)
    await crash(site, 700)
    link.is_cut = False
    await site.advance(5)
    (outcome,) = shop.outcomes
    assert outcome in ("Unavailable", "Unreachable", "BulkStopped")
    assert shop.count_added() == earlier_adds + 1


async def test_write_that_cannot_be_repeated_is_not_resent_after_a_crash(shop):
    site, link = shop.site, shop.app.client.transport()
    send, retries = link.unary, []

    async def lose_response(method, request, *, timeout_s):
        response = await send(method, request, timeout_s=timeout_s)
        if not method.path.endswith("/RetryJob"):
            return response
        retries.append(request)
        await site.clock.sleep(2)
        raise errors.Unreachable("test:1", "connection reset")

    link.unary = lose_response
    await shop.start(CALLS["Handle.retry"], lease_ms=LONG_LEASE_MS)
    await site.advance(6)
    await crash(site, OUTAGE_S)
    assert shop.outcomes == ["Unreachable"]
    assert len(retries) == 1


@pytest.mark.parametrize("name", ["ForeignJob.add", "Queue.info"])
@pytest.mark.parametrize("policy", [{}, {"attempt_timeout_ms": 60_000}])
async def test_handler_with_a_fallback_finishes_once_if_a_crash_outlasts_its_limits(
    shop, name, policy
):
    async def call_and_continue(shop):
        with pytest.raises(errors.Unavailable):
            await CALLS[name](shop)
        await shop.site.clock.sleep(40)

    await shop.start(call_and_continue, lease_ms=100_000, **policy)
    await shop.site.crash_broker()
    await shop.site.advance(150)
    assert shop.outcomes == ["returned"]
    await shop.site.start_broker()
    await shop.site.advance(10)
    assert shop.jobs()["caller", types.JOB_STATE_COMPLETED, 1] == 1


async def call_and_hang(shop):
    with pytest.raises(errors.Unavailable):
        await shop.queue.info()
    await shop.site.clock.sleep(3_600)


async def test_handler_outlives_its_lease_only_by_the_time_that_it_waited(shop):
    await shop.start(call_and_hang, lease_ms=100_000)
    await shop.site.crash_broker()
    await shop.site.advance(165)
    assert shop.job.cause is None
    await shop.site.advance(10)
    assert shop.job.cause == "lease_lost"


async def test_handler_in_a_group_never_outlives_its_lease(shop):
    await shop.start(call_and_hang, lease_ms=100_000, group_id="north")
    await shop.site.crash_broker()
    await shop.site.advance(101)
    assert shop.job.cause == "lease_lost"


async def test_handler_in_a_group_times_out_with_its_attempt_in_a_partition(shop):
    async def call_late(shop):
        await shop.site.clock.sleep(50)
        await CALLS["Job.step"](shop)

    await shop.start(call_late, lease_ms=200_000, attempt_timeout_ms=60_000, group_id="north")
    shop.site.nodes[0].link.cut()
    await shop.site.advance(66)
    assert (await shop.site.job(shop.job_id)).state == types.JOB_STATE_ACTIVE
    await shop.site.advance(30)  # The group waits that long for the worker to reconnect.
    assert (await shop.site.job(shop.job_id)).state == types.JOB_STATE_FAILED
    assert shop.job.cause == "attempt_timeout"


@pytest.mark.parametrize("name", ["Job.step", "ForeignJob.add"])
async def test_handler_whose_call_still_waits_does_not_outlive_its_lease(shop, name):
    await shop.start(CALLS[name], lease_ms=30_000)
    await shop.site.crash_broker()
    await shop.site.advance(31)
    assert shop.job.cause == "lease_lost"


async def test_waiting_after_a_crash_does_not_use_up_the_timeout_of_a_step(shop):
    async def notify() -> None:
        await shop.idle.add(None)
        await shop.site.clock.sleep(20)

    step = StepOptions("notify", timeout="30s", max_attempts=1)
    await shop.start(lambda shop: shop.job.step(step, notify), lease_ms=LONG_LEASE_MS)
    await crash(shop.site, 150)
    await shop.site.advance(30)
    assert shop.outcomes == ["returned"]


async def test_last_attempt_that_times_out_during_a_crash_does_not_run_again(shop):
    await shop.start(
        lambda shop: shop.site.clock.sleep(3_600), lease_ms=LONG_LEASE_MS, attempt_timeout_ms=20_000
    )
    await crash(shop.site, 60)
    job = await shop.site.job(shop.job_id)
    assert (job.finish_reason, job.starts) == (types.FINISH_REASON_ATTEMPT_TIMEOUT, 1)


async def test_expiring_lease_does_not_shorten_the_timeout_of_a_call(shop):
    await shop.start(CALLS["ForeignJob.add"], lease_ms=42_000)
    await shop.site.crash_broker()
    await shop.site.advance(34)
    assert shop.outcomes == []
    await shop.site.advance(2)
    assert shop.outcomes == ["Unavailable"]


@pytest.mark.parametrize(
    ("is_in_flight", "outcomes", "stored_count"),
    [(False, ["Unavailable", "returned"], 1), (True, ["Unavailable", "Unavailable"], 0)],
)
async def test_rejected_add_is_not_stored_with_the_add_of_another_job(
    shop, is_in_flight, outcomes, stored_count
):
    site, link = shop.site, shop.app.client.transport()
    open_stream, gate = link.stream, asyncio.Event()

    async def lose_request(method, requests):
        link.stream = open_stream
        await anext(requests)
        raise errors.Unreachable("test:1", "connection reset")
        yield

    async def add(shop):
        await gate.wait()
        await ADDS["add"](shop.app)

    await shop.start(add, lease_ms=60_000)
    await site.add(name="caller", lease_ms=LONG_LEASE_MS)
    await site.advance(6)
    await site.crash_broker()
    await site.advance(1)
    if is_in_flight:
        link.stream = lose_request
    gate.set()
    await site.advance(70)
    await site.start_broker()
    await site.advance(10)
    assert shop.outcomes == outcomes
    assert shop.count_added() == stored_count


async def test_call_with_its_own_timeout_does_not_wait_after_a_crash(shop):
    await shop.start(lambda shop: shop.idle.add(None, timeout="10s"), lease_ms=LONG_LEASE_MS)
    await shop.site.crash_broker()
    await shop.site.advance(16)
    assert shop.outcomes == ["Unavailable"]


@pytest.mark.parametrize("name", ["add", "add_flow"])
@pytest.mark.parametrize("reconnects", [False, True])
async def test_call_to_another_unreachable_broker_keeps_its_timeout(shop, link, name, reconnects):
    link.cut()
    other = shop.site.connect("other:1", link)
    await shop.start(lambda _: ADDS[name](other), lease_ms=LONG_LEASE_MS)
    for _ in range(4):
        await shop.site.advance(9)
        if reconnects:
            shop.site.nodes[0].worker.runtime.session.reopen()
    assert shop.outcomes in (["Unavailable"], ["Unreachable"])


@pytest.fixture
async def remote_shop():
    async with Site() as site:
        site.link_type = NetworkLink
        yield Shop(site)


async def drop_packets(shop, outage_s):
    links = [shop.site.nodes[0].link, shop.app.client.transport()]
    for link in links:
        link.cut()
    await shop.site.advance(outage_s)
    for link in links:
        link.is_cut = False


@pytest.mark.parametrize("name", ["Queue.info", "Handle.promote", "Handle.retry", "Anvil.trigger"])
@pytest.mark.parametrize("begins_after_s", [0, 3.5, 4.9])
async def test_call_waits_while_packets_are_dropped(remote_shop, name, begins_after_s):
    shop = remote_shop
    await shop.start(CALLS[name], lease_ms=LONG_LEASE_MS)
    await shop.site.advance(begins_after_s)
    await drop_packets(shop, OUTAGE_S)
    await shop.site.advance(15)
    assert shop.outcomes == ["returned"]
    assert (shop.outcomes, shop.jobs()) == await effects_of(CALLS[name], is_restarted=False)


async def test_handler_with_a_fallback_runs_once_if_packets_are_dropped_beyond_its_lease(
    remote_shop,
):
    shop = remote_shop
    await shop.start(CALLS["Queue.info"], lease_ms=24_000)
    await drop_packets(shop, 23)
    assert shop.outcomes == ["DeadlineExceeded"]
    assert shop.job.cause is None


async def test_call_with_its_own_timeout_does_not_wait_while_packets_are_dropped(remote_shop):
    shop = remote_shop
    await shop.start(lambda _: shop.app.add_flow(shop.graph, timeout="8s"), lease_ms=LONG_LEASE_MS)
    await drop_packets(shop, 14)
    assert shop.outcomes == ["DeadlineExceeded"]


@pytest.mark.parametrize("name", ["Queue.info", "Handle.promote"])
async def test_call_to_another_silent_broker_keeps_its_timeout(remote_shop, name):
    shop = remote_shop
    await shop.start(CALLS[name], lease_ms=LONG_LEASE_MS)
    shop.app.client.transport().cut()
    await shop.site.advance(11)
    assert shop.outcomes == ["DeadlineExceeded"]


async def test_late_response_ends_the_outage_without_a_new_session(remote_shop):
    shop = remote_shop
    await shop.start(lambda _: shop.site.clock.sleep(600), lease_ms=LONG_LEASE_MS)
    session = shop.site.nodes[0].worker.runtime.session
    with mock.patch.object(shop.site.nodes[0].link, "_cuts", 1):
        await shop.site.advance(6)
        assert session.outage.is_active
    await shop.site.add()  # Its delivery is a response.
    assert not session.outage.is_active
    assert session.reconnect.reconnects == 0


async def test_failure_callback_runs_again_if_the_lease_is_lost_before_the_report(shop):
    site, starts = shop.site, []

    def record_failure(job, _payload, _error):
        starts.append(job.starts)

    def define(app):
        @app.job(queue=QUEUE, on_final_failure=record_failure)
        async def fail(_: int) -> None:
            await site.clock.sleep(5)
            raise ValueError("out of stock")

    node = await site.start_worker(define=define)
    job_id = await site.add(name="fail", max_attempts=1)
    node.link.cut()
    await site.advance(60)
    assert starts == [1]
    node.link.is_cut = False
    await site.advance(20)
    assert starts == [1, 2]
    assert (await site.job(job_id)).state == types.JOB_STATE_FAILED


async def test_stopping_worker_keeps_its_result_if_it_notices_an_outage_late(shop):
    site = shop.site
    node = await site.start_worker(shutdown_s=600)
    job_id = await site.add(seconds=2, lease_ms=300_000)
    await node.drain()
    node.link.cut()
    await site.advance(60)
    assert not node.has_exited
    node.link.is_cut = False
    await site.advance(5)
    assert (await site.job(job_id)).state == types.JOB_STATE_COMPLETED
    assert node.has_exited


async def test_stopping_worker_reports_its_result_after_a_crash(shop):
    site = shop.site
    node = await site.start_worker()
    job_id = await site.add(seconds=2)
    await site.crash_broker()
    await node.drain()
    await site.advance(15)
    await site.start_broker()
    await site.advance(5)
    assert (await site.job(job_id)).state == types.JOB_STATE_COMPLETED
    assert node.has_exited
