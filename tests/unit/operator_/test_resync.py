"""Periodic resyncs, audits and the work queue."""

import asyncio
from pathlib import Path

import pytest

from anvilmq_operator import model
from anvilmq_operator.clients import kube
from anvilmq_operator.controllers.workqueue import MAX_CONCURRENCY, Workqueue
from anvilmq_proto.v1 import system_service_pb2
from tests.support.waiting import TIMEOUT_S
from tests.unit.operator_.harness import OperatorHarness, make_scheduler, running

KEY = model.Key("JobScheduler", "shop", "nightly")


async def test_audit_finds_an_edit_that_the_watch_missed(scheduled) -> None:
    scheduled.api.put("JobScheduler", make_scheduler(schedule="0 9 * * *"))
    await scheduled.reconciler.resync.audit()
    assert scheduled.reconciler.resync.dead_watches == 0, "the event may be on its scenario"
    scheduled.clock.advance(61_000)
    await scheduled.reconciler.resync.audit()
    assert scheduled.reconciler.resync.dead_watches == 1
    await scheduled.settle()
    assert (await scheduled.scheduler("nightly")).spec.schedule.cron == "0 9 * * *"
    scheduled.clock.advance(61_000)
    await scheduled.reconciler.resync.audit()
    assert scheduled.reconciler.resync.dead_watches == 1


async def test_dead_watch_is_counted_once_per_audit(ready: OperatorHarness) -> None:
    for number in range(3):
        await ready.apply("JobScheduler", make_scheduler(f"s{number}"))
    for number in range(3):
        ready.api.put("JobScheduler", make_scheduler(f"s{number}", schedule="0 9 * * *"))
    await ready.reconciler.resync.audit()
    ready.clock.advance(61_000)
    await ready.reconciler.resync.audit()
    assert ready.reconciler.resync.dead_watches == 1


async def test_frequent_edits_are_not_mistaken_for_a_dead_watch(scheduled) -> None:
    for hour in range(5):
        scheduled.api.put("JobScheduler", make_scheduler(schedule=f"0 {hour} * * *"))
        await scheduled.reconciler.resync.audit()
        scheduled.clock.advance(61_000)
    assert scheduled.reconciler.resync.dead_watches == 0


async def test_waiting_definition_that_changes_during_resync_is_sent(
    harness: OperatorHarness,
) -> None:
    await harness.apply("Broker", {"metadata": {"name": "default"}, "spec": {}})
    await harness.apply("JobScheduler", make_scheduler())
    assert harness.reason("JobScheduler", "nightly") == "BrokerNotReady"

    def listed(_: object) -> system_service_pb2.ListDefinitionsResponse:
        harness.reconciler.handle_event(
            "JobScheduler", "MODIFIED", harness.api.get("JobScheduler", "nightly")
        )
        return system_service_pb2.ListDefinitionsResponse()

    harness.link.responses["ListDefinitions"] = listed
    await harness.broker_ready()
    assert harness.reason("JobScheduler", "nightly") == "Applied"


async def test_missed_deletion_is_detected_and_cleaned_up(scheduled) -> None:
    scheduled.api.drop("JobScheduler", "nightly")
    await scheduled.reconciler.resync.audit()
    await scheduled.settle()
    assert KEY not in scheduled.ctx.registry.entries
    await scheduled.reconciler.resync.sync_namespace("shop")
    assert await scheduled.definitions() == []


async def test_broker_is_recreated_after_a_missed_deletion(scheduled) -> None:
    scheduled.api.drop("Broker", "default")
    await scheduled.resync()
    await scheduled.settle(within_s=5)
    assert ("Broker", "shop", "default") in scheduled.api.objects


async def test_audit_removes_an_overdue_finalizer(harness: OperatorHarness) -> None:
    meta = {
        "name": "run-1",
        "deletionTimestamp": "2027-01-15T08:00:00Z",
        "finalizers": ["theirs", model.FINALIZER],
    }
    harness.api.put("FlowRun", {"metadata": meta, "spec": {"templateRef": {"name": "import"}}})
    harness.clock.advance(600_000)
    await harness.reconciler.resync.audit()
    assert harness.api.writes() == [], "the finalizer is not overdue yet"
    harness.clock.advance(600_000)
    harness.api.fail(409, method="PATCH", kind="FlowRun")
    await harness.reconciler.resync.audit()
    await harness.reconciler.resync.audit()
    assert harness.api.get("FlowRun", "run-1")["metadata"]["finalizers"] == ["theirs"]


async def test_repeated_resyncs_do_not_accumulate_write_delays(ready: OperatorHarness) -> None:
    for name in ("a", "b"):
        await ready.apply("JobScheduler", make_scheduler(name))
    for name in ("a", "b"):
        ready.api.get("JobScheduler", name)["status"]["nextScheduleTime"] = "2027-01-15T08:00:00Z"
        ready.reconciler.handle_event(
            "JobScheduler", "MODIFIED", ready.api.get("JobScheduler", name)
        )
    for _ in range(100):
        await ready.reconciler.resync.sync_namespace("shop")
    assert ready.reconciler.resync._slot_s() < 1


async def test_list_follows_pagination(
    harness: OperatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kube, "PAGE", 3)
    for number in range(7):
        harness.api.put("JobScheduler", make_scheduler(f"s-{number}"))
    result = [item async for item in harness.ctx.kube.list("JobScheduler", None)]
    assert len(result) == 7
    assert len(harness.api.calls) == 3


async def test_namespaced_installation_lists_only_its_namespaces(tmp_path: Path) -> None:
    async with running(tmp_path, namespaces=("shop", "bank")) as harness:
        harness.api.put("JobScheduler", make_scheduler(), namespace="elsewhere")
        await harness.reconciler.load_brokers()
        await harness.reconciler.resync.audit()
        assert harness.reconciler.resync._behind == {}
        assert harness.ctx.registry.is_listed


async def test_recreated_resource_takes_over_the_definition(scheduled) -> None:
    old = scheduled.api.drop("JobScheduler", "nightly")["metadata"]["uid"]
    await scheduled.apply("JobScheduler", make_scheduler())
    (stored,) = await scheduled.definitions()
    assert (
        stored.owner.uid == scheduled.api.get("JobScheduler", "nightly")["metadata"]["uid"] != old
    )


async def test_broker_lane_is_available_when_the_bulk_lane_is_full(
    harness: OperatorHarness,
) -> None:
    full = [harness.ctx.kube._lanes["bulk"].acquire() for _ in range(10)]
    await asyncio.gather(*full)
    with kube.broker_lane():
        assert await asyncio.wait_for(harness.ctx.kube.find("Namespace", "", "shop"), TIMEOUT_S)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(harness.ctx.kube.find("Namespace", "", "shop"), 0.05)


async def test_audit_and_resync_run_when_the_bulk_lane_is_full(scheduled) -> None:
    scheduled.api.drop("JobScheduler", "nightly")
    scheduled.ctx.registry.forget(KEY)
    await scheduled.ctx.brokers.forget("shop")
    await asyncio.gather(*(scheduled.ctx.kube._lanes["bulk"].acquire() for _ in range(10)))
    await asyncio.wait_for(scheduled.reconciler.resync.audit(), TIMEOUT_S)
    await asyncio.wait_for(scheduled.reconciler.resync.sync_namespace("shop"), TIMEOUT_S)
    assert await scheduled.definitions() == []


# ---------------------------------------------------------------------------------------- the queue


class Work:
    """A work function that blocks until the test sets `go`."""

    def __init__(self) -> None:
        self.started: list[model.Key] = []
        self.go = asyncio.Event()
        self.succeeded = True

    async def __call__(self, key: model.Key) -> bool:
        self.started.append(key)
        await self.go.wait()
        return self.succeeded


@pytest.fixture
def work() -> Work:
    return Work()


@pytest.fixture
async def queue(work: Work):
    queue = Workqueue(work)
    yield queue
    await queue.stop()


async def run_event_loop(count: int = 5) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


async def test_queued_keys_are_deduplicated(work: Work, queue: Workqueue) -> None:
    work.go.set()
    for _ in range(5):
        queue.add(KEY)
    await run_event_loop()
    assert work.started == [KEY]


async def test_key_added_while_running_is_processed_again(work: Work, queue: Workqueue) -> None:
    queue.add(KEY)
    await run_event_loop()
    queue.add(KEY)
    await run_event_loop()
    assert work.started == [KEY], "a key must not run concurrently with itself"
    work.go.set()
    await run_event_loop(10)
    assert work.started == [KEY, KEY]


async def test_key_added_while_waiting_for_capacity_is_processed_once(
    work: Work, queue: Workqueue
) -> None:
    others = [model.Key("JobScheduler", "shop", f"s{number}") for number in range(MAX_CONCURRENCY)]
    for key in (*others, KEY):
        queue.add(key)
    await run_event_loop()
    queue.add(KEY)
    await run_event_loop()
    work.go.set()
    await run_event_loop(10)
    assert work.started == [*others, KEY]


async def test_priority_key_bypasses_a_busy_namespace() -> None:
    work = Work()
    queue = Workqueue(work, priority_kinds=("Broker",))
    for number in range(MAX_CONCURRENCY + 1):
        queue.add(model.Key("JobScheduler", "shop", f"s{number}"))
    await run_event_loop()
    queue.add(model.broker_key("shop"))
    await run_event_loop()
    assert work.started[MAX_CONCURRENCY:] == [model.broker_key("shop")]
    await queue.stop()


async def test_busy_namespace_does_not_block_other_namespaces(work: Work, queue: Workqueue) -> None:
    for number in range(MAX_CONCURRENCY + 1):
        queue.add(model.Key("JobScheduler", "slow", f"s{number}"))
    await run_event_loop()
    queue.add(KEY)
    await run_event_loop()
    assert work.started[MAX_CONCURRENCY:] == [KEY]


async def test_work_does_not_inherit_the_callers_lane() -> None:
    lanes = []

    async def work(_: model.Key) -> bool:
        lanes.append(kube._LANE.get())
        return True

    queue = Workqueue(work)
    with kube.broker_lane():
        queue.add(KEY)
    await run_event_loop()
    assert lanes == ["bulk"]
    await queue.stop()


async def test_earliest_due_time_wins(work: Work, queue: Workqueue) -> None:
    work.go.set()
    queue.add(KEY, 3_600)
    queue.add(KEY)
    queue.add(KEY, 7_200)
    await run_event_loop()
    assert work.started == [KEY]


async def test_retry_backoff_grows_up_to_a_limit_and_resets() -> None:
    queue = Workqueue(Work())
    loop = asyncio.get_running_loop()
    waits = []
    for _ in range(10):
        queue.retry(KEY)
        waits.append(queue._waiting.pop(KEY).when() - loop.time())
    assert waits[0] < 3
    assert all(wait <= 72 for wait in waits)
    assert waits[3] > waits[0]
    queue.succeeded(KEY)
    queue.retry(KEY)
    assert queue._waiting[KEY].when() - loop.time() < 3
    await queue.stop()


async def test_success_resets_the_failure_count(ready: OperatorHarness) -> None:
    ready.api.put("JobScheduler", make_scheduler())
    ready.api.fail(500, kind="JobScheduler", method="PATCH", subresource="status", times=3)
    for _ in range(3):
        await ready.deliver("JobScheduler", "nightly")
    assert ready.ctx.queue._failures == {KEY: 3}
    await ready.deliver("JobScheduler", "nightly")
    assert ready.ctx.queue._failures == {}


async def test_stopped_queue_cancels_work_and_ignores_new_keys(
    work: Work, queue: Workqueue
) -> None:
    queue.add(KEY)
    await run_event_loop()
    await queue.stop()
    queue.add(KEY)
    await run_event_loop()
    assert work.started == [KEY]
