"""The loop, the audit and the queue: what no watch tells, and keys that wait."""

import asyncio
from pathlib import Path

import pytest

from anvilmq_operator import model
from anvilmq_operator.clients import kube
from anvilmq_operator.controllers.context import broker_key
from anvilmq_operator.controllers.workqueue import MAX_CONCURRENCY, Workqueue
from anvilmq_proto.v1 import system_service_pb2
from tests.unit.operator_.harness import Harness, make_scheduler, running

KEY = model.Key("JobScheduler", "shop", "nightly")


async def test_an_edit_that_no_watch_told_of_is_found_by_the_audit(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    harness.api.put("JobScheduler", make_scheduler(schedule="0 9 * * *"))
    await harness.reconciler.resync.audit()
    assert harness.reconciler.resync.dead_watches == 0, "the event may be on its way"
    harness.clock.advance(61_000)
    await harness.reconciler.resync.audit()
    assert harness.reconciler.resync.dead_watches == 1
    await harness.settle()
    assert (await harness.scheduler("nightly")).spec.schedule.cron == "0 9 * * *"
    harness.clock.advance(61_000)
    await harness.reconciler.resync.audit()
    assert harness.reconciler.resync.dead_watches == 1


async def test_one_dead_watch_is_one_however_many_objects_it_has_missed(harness: Harness) -> None:
    await harness.broker_ready()
    for number in range(3):
        harness.api.put("JobScheduler", make_scheduler(f"s{number}"))
        await harness.converge("JobScheduler", f"s{number}")
    for number in range(3):
        harness.api.put("JobScheduler", make_scheduler(f"s{number}", schedule="0 9 * * *"))
    await harness.reconciler.resync.audit()
    harness.clock.advance(61_000)
    await harness.reconciler.resync.audit()
    assert harness.reconciler.resync.dead_watches == 1


async def test_edits_that_keep_coming_are_no_dead_watch(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    for hour in range(5):
        harness.api.put("JobScheduler", make_scheduler(schedule=f"0 {hour} * * *"))
        await harness.reconciler.resync.audit()
        harness.clock.advance(61_000)
    assert harness.reconciler.resync.dead_watches == 0


async def test_what_says_that_it_waits_while_the_broker_is_listed_is_sent(harness: Harness) -> None:
    harness.api.put("Broker", {"metadata": {"name": "default"}, "spec": {}})
    await harness.converge("Broker", "default")
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    assert harness.reason("JobScheduler", "nightly") == "BrokerNotReady"

    def listed(_: object) -> system_service_pb2.ListDefinitionsResponse:
        harness.reconciler.handle_event("JobScheduler", "MODIFIED", harness.api.get("JobScheduler", "nightly"))
        return system_service_pb2.ListDefinitionsResponse()

    harness.link.responses["ListDefinitions"] = listed
    await harness.broker_ready()
    assert harness.reason("JobScheduler", "nightly") == "Applied"


async def test_a_deletion_that_no_watch_told_of_is_found_and_swept(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    harness.api.drop("JobScheduler", "nightly")
    await harness.reconciler.resync.audit()
    await harness.settle()
    assert KEY not in harness.ctx.registry.entries
    await harness.reconciler.resync.sync_namespace("shop")
    assert await harness.definitions() == []


async def test_a_broker_that_vanished_unseen_is_made_again(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    harness.api.drop("Broker", "default")
    await harness.reconciler.resync.sync_namespace("shop")
    await harness.settle()
    await harness.settle(within_s=5)
    assert ("Broker", "shop", "default") in harness.api.objects


async def test_a_deleted_run_does_not_keep_its_finalizer_for_ever(harness: Harness) -> None:
    meta = {"name": "run-1", "deletionTimestamp": "2027-01-15T08:00:00Z", "finalizers": ["theirs", model.FINALIZER]}
    harness.api.put("FlowRun", {"metadata": meta, "spec": {"templateRef": {"name": "import"}}})
    harness.clock.advance(600_000)
    await harness.reconciler.resync.audit()
    assert harness.api.writes() == [], "its flow may still be waited for"
    harness.clock.advance(600_000)
    harness.api.fail(409, method="PATCH", kind="FlowRun")
    await harness.reconciler.resync.audit()
    await harness.reconciler.resync.audit()
    assert harness.api.get("FlowRun", "run-1")["metadata"]["finalizers"] == ["theirs"]


async def test_times_that_wait_to_be_written_are_not_put_off_by_each_round(harness: Harness) -> None:
    await harness.broker_ready()
    for name in ("a", "b"):
        harness.api.put("JobScheduler", make_scheduler(name))
        await harness.converge("JobScheduler", name)
    for name in ("a", "b"):
        harness.api.get("JobScheduler", name)["status"]["nextScheduleTime"] = "2027-01-15T08:00:00Z"
        harness.reconciler.handle_event("JobScheduler", "MODIFIED", harness.api.get("JobScheduler", name))
    for _ in range(100):
        await harness.reconciler.resync.sync_namespace("shop")
    assert harness.reconciler.resync._slot_s() < 1


async def test_an_audit_reads_page_after_page(harness: Harness) -> None:
    for number in range(7):
        harness.api.put("JobScheduler", make_scheduler(f"s-{number}"))
    result = [item async for item in harness.ctx.kube.list("JobScheduler", None)]
    assert len(result) == 7
    assert kube.PAGE == 500


async def test_a_namespaced_installation_lists_its_namespaces_alone(tmp_path: Path) -> None:
    async with running(tmp_path, namespaces=("shop", "bank")) as harness:
        harness.api.put("JobScheduler", make_scheduler(), namespace="elsewhere")
        await harness.reconciler.load_brokers()
        await harness.reconciler.resync.audit()
        assert harness.reconciler.resync._behind == {}
        assert harness.reconciler.resync.is_listed


async def test_a_resource_of_the_same_name_takes_the_definition_over(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    old = harness.api.drop("JobScheduler", "nightly")["metadata"]["uid"]
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    (stored,) = await harness.definitions()
    assert stored.owner.uid == harness.api.get("JobScheduler", "nightly")["metadata"]["uid"] != old


async def test_brokers_do_not_wait_behind_definitions(harness: Harness) -> None:
    full = [harness.ctx.kube._lanes["bulk"].acquire() for _ in range(10)]
    await asyncio.gather(*full)
    with kube.broker_lane():
        assert await asyncio.wait_for(harness.ctx.kube.find("Namespace", "", "shop"), 5)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(harness.ctx.kube.find("Namespace", "", "shop"), 0.05)


async def test_the_audit_the_sweep_and_the_way_to_a_broker_do_not_wait_behind_definitions(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    harness.api.drop("JobScheduler", "nightly")
    harness.ctx.registry.forget(KEY)
    await harness.ctx.brokers.forget("shop")
    await asyncio.gather(*(harness.ctx.kube._lanes["bulk"].acquire() for _ in range(10)))
    await asyncio.wait_for(harness.reconciler.resync.audit(), 5)
    await asyncio.wait_for(harness.reconciler.resync.sync_namespace("shop"), 5)
    assert await harness.definitions() == []


# ------------------------------------------------------------------------------------------- the queue


class Work:
    """Runs that a test lets end."""

    def __init__(self) -> None:
        self.started: list[model.Key] = []
        self.go = asyncio.Event()
        self.succeeded = True

    async def __call__(self, key: model.Key) -> bool:
        self.started.append(key)
        await self.go.wait()
        return self.succeeded


async def run_event_loop(count: int = 5) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


async def test_a_key_that_waits_is_worked_on_once() -> None:
    work = Work()
    queue = Workqueue(work)
    work.go.set()
    for _ in range(5):
        queue.add(KEY)
    await run_event_loop()
    assert work.started == [KEY]
    await queue.stop()


async def test_a_key_that_is_added_during_its_own_work_is_worked_on_again_after_it() -> None:
    work = Work()
    queue = Workqueue(work)
    queue.add(KEY)
    await run_event_loop()
    queue.add(KEY)
    await run_event_loop()
    assert work.started == [KEY], "never two at a time"
    work.go.set()
    await run_event_loop(10)
    assert work.started == [KEY, KEY]
    await queue.stop()


async def test_a_key_that_is_added_while_it_waits_for_room_is_worked_on_once() -> None:
    work = Work()
    queue = Workqueue(work)
    others = [model.Key("JobScheduler", "shop", f"s{number}") for number in range(MAX_CONCURRENCY)]
    for key in (*others, KEY):
        queue.add(key)
    await run_event_loop()
    queue.add(KEY)
    await run_event_loop()
    work.go.set()
    await run_event_loop(10)
    assert work.started == [*others, KEY]
    await queue.stop()


async def test_a_key_that_others_wait_for_goes_ahead_of_them() -> None:
    work = Work()
    queue = Workqueue(work, priority_kinds=("Broker",))
    for number in range(MAX_CONCURRENCY + 1):
        queue.add(model.Key("JobScheduler", "shop", f"s{number}"))
    await run_event_loop()
    queue.add(broker_key("shop"))
    await run_event_loop()
    assert work.started[MAX_CONCURRENCY:] == [broker_key("shop")]
    await queue.stop()


async def test_a_namespace_does_not_wait_behind_the_work_of_another() -> None:
    work = Work()
    queue = Workqueue(work)
    for number in range(MAX_CONCURRENCY + 1):
        queue.add(model.Key("JobScheduler", "slow", f"s{number}"))
    await run_event_loop()
    queue.add(KEY)
    await run_event_loop()
    assert work.started[MAX_CONCURRENCY:] == [KEY]
    await queue.stop()


async def test_work_does_not_take_the_lane_of_who_asked_for_it() -> None:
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


async def test_the_earlier_time_of_a_key_counts() -> None:
    work = Work()
    work.go.set()
    queue = Workqueue(work)
    queue.add(KEY, 3_600)
    queue.add(KEY)
    queue.add(KEY, 7_200)
    await run_event_loop()
    assert work.started == [KEY]
    await queue.stop()


async def test_failures_in_a_row_wait_longer_and_not_for_ever() -> None:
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


async def test_an_event_that_is_worked_on_well_ends_a_row_of_failures(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    harness.api.fail(500, kind="JobScheduler", method="PATCH", subresource="status", times=3)
    for _ in range(3):
        await harness.deliver("JobScheduler", "nightly")
    assert harness.ctx.queue._failures == {KEY: 3}
    await harness.deliver("JobScheduler", "nightly")
    assert harness.ctx.queue._failures == {}


async def test_a_queue_that_is_stopped_ends_its_work_and_takes_no_more() -> None:
    work = Work()
    queue = Workqueue(work)
    queue.add(KEY)
    await run_event_loop()
    await queue.stop()
    queue.add(KEY)
    await run_event_loop()
    assert work.started == [KEY]
    await queue.stop()
