"""Reconciliation of Queues against an in-process broker."""

import pytest

from anvilmq import errors
from anvilmq_proto.v1 import queue_service_pb2 as pb
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoResponse
from tests.unit.operator_.restores.sites import site


async def apply(harness, name="mail", annotations=None, **spec):
    await harness.apply(
        "Queue", {"metadata": {"name": name, "annotations": annotations or {}}, "spec": spec}
    )
    return harness.reason("Queue", name)


async def stored(admin, name="mail"):
    return (await admin.get_queue(pb.GetQueueRequest(queue=name))).queue


async def resync(harness):
    await harness.reconciler.resync.audit()
    await harness.settle()
    await harness.resync()


async def test_resource_replaces_all_settings_and_blocks_direct_edits(harness, admin):
    assert await apply(harness, maxActive=3) == "Applied"
    await apply(harness, maxJobs=9)
    config = (await stored(admin)).config
    assert (config.max_active, config.max_jobs) == (0, 9)
    with pytest.raises(errors.OwnedByCrd, match=r"kubectl -n shop edit queue\.anvilmq\.io mail"):
        await admin.update_queue(pb.UpdateQueueRequest(queue="mail", config={"max_active": 1}))
    await resync(harness)
    assert harness.link.calls.count("ApplyQueue") == 2


async def test_manual_pause_survives_edits_and_resyncs(harness, admin):
    await apply(harness, maxActive=3)
    await admin.pause_queue(pb.PauseQueueRequest(queue="mail"))
    await apply(harness, maxActive=4, paused=False)
    await resync(harness)
    assert (await stored(admin)).config.paused
    await admin.resume_queue(pb.ResumeQueueRequest(queue="mail"))
    assert not (await stored(admin)).config.paused


async def test_only_the_resource_can_end_a_declared_pause(harness, admin):
    await apply(harness, paused=True)
    assert harness.conditions("Queue", "mail")["Suspended"].startswith("True/")
    with pytest.raises(errors.OwnedByCrd):
        await admin.resume_queue(pb.ResumeQueueRequest(queue="mail"))
    await apply(harness, paused=False)
    assert not (await stored(admin)).config.paused


async def test_existing_settings_are_replaced_only_with_the_adopt_annotation(harness, admin):
    await admin.update_queue(pb.UpdateQueueRequest(queue="mail", config={"max_active": 1}))
    assert await apply(harness, maxActive=3) == "NameConflict"
    assert await apply(harness, annotations={"anvilmq.io/adopt": "true"}, maxActive=3) == "Applied"


async def test_second_resource_cannot_change_or_reset_the_same_queue(harness, admin):
    await apply(harness, maxActive=3)
    assert await apply(harness, "second", queueName="mail") == "NameConflict"
    await harness.remove("Queue", "second")
    assert (await stored(admin)).config.max_active == 3


@pytest.mark.parametrize("watched", [True, False])
@pytest.mark.parametrize(("policy", "max_active"), [("Delete", 0), ("Retain", 3)])
async def test_deletion_follows_the_policy(harness, admin, policy, max_active, watched):
    await apply(harness, queueName="Mail_EU", maxActive=3, deletionPolicy=policy)
    if watched:
        await harness.remove("Queue", "mail")
    else:
        harness.api.drop("Queue", "mail")
        await resync(harness)
    queue = await stored(admin, "Mail_EU")
    assert (queue.config.max_active, queue.HasField("owner")) == (max_active, False)


@pytest.mark.parametrize(("old", "new"), ["ab", "ba"])
async def test_resync_resets_the_former_queue_of_a_recreated_resource(harness, admin, old, new):
    await apply(harness, queueName=old, maxActive=3, deletionPolicy="Delete")
    harness.api.drop("Queue", "mail")
    await apply(harness, queueName=new, maxActive=4)
    await resync(harness)
    assert [(await stored(admin, name)).config.max_active for name in (old, new)] == [0, 4]


async def test_resync_restores_settings_that_the_broker_lost(harness, admin):
    await apply(harness, maxActive=3)
    await admin.reset_queue(pb.ResetQueueRequest(queue="mail", owner=(await stored(admin)).owner))
    await resync(harness)
    assert (await stored(admin)).config.max_active == 3


@pytest.mark.parametrize("steps", [("prune", "create"), ("create", "prune")], ids="-".join)
async def test_renamed_resource_keeps_its_settings(harness, admin, steps):
    spec = {"queueName": "mail", "paused": True, "maxActive": 2}
    await apply(harness, "old", **spec)
    for step in steps:
        if step == "prune":
            await harness.remove("Queue", "old")
        else:
            await apply(harness, "new", **spec)
        queue = await stored(admin)
        assert (queue.config.paused, queue.config.max_active) == (True, 2)
    assert harness.conditions("Queue", "new")["Ready"].startswith("True/")

    await apply(harness, "new", **spec | {"paused": False})
    assert not (await stored(admin)).config.paused


async def test_deleted_resource_keeps_its_retention_and_its_pause(harness, admin):
    await apply(harness, paused=True, retention={"failedSeconds": 7_776_000})
    await harness.delete("Queue", "mail")
    await resync(harness)
    config = (await stored(admin)).config
    assert config.paused
    assert config.defaults.retain_failed_ms == 7_776_000_000
    await admin.resume_queue(pb.ResumeQueueRequest(queue="mail"))
    assert not (await stored(admin)).config.paused


async def test_returning_resource_replaces_the_settings_that_it_left(tmp_path):
    async with site(tmp_path) as place:
        await apply(place.harness, maxActive=3)
        await place.harness.delete("Queue", "mail")
        await place.resync()
        await place.serve(data_dir=place.data_dir)
        assert await apply(place.harness, maxActive=4) == "Applied"


async def test_returning_resource_does_not_replace_settings_that_were_made_since(harness, admin):
    await apply(harness, maxActive=3)
    await harness.remove("Queue", "mail")
    await admin.update_queue(pb.UpdateQueueRequest(queue="mail", config={"max_active": 1}))
    assert await apply(harness, maxActive=4) == "NameConflict"


async def test_count_that_a_migration_has_cleared_is_applied_again(harness, admin):
    """The migration cannot tell a chosen count of 10,000 from the earlier default."""
    harness.link.responses["GetServerInfo"] = GetServerInfoResponse(version="0.11.0")
    await harness.converge("Broker", "default")
    await apply(harness, retention={"maxCompleted": 10_000})
    await admin.apply_queue(pb.ApplyQueueRequest(queue="mail", owner=(await stored(admin)).owner))
    assert (await stored(admin)).config.max_completed == 1_000_000

    # With several replicas, the Broker stays ready during its upgrade.
    harness.link.responses["GetServerInfo"] = GetServerInfoResponse(version="0.12.0")
    await harness.converge("Broker", "default")
    await resync(harness)
    assert (await stored(admin)).config.max_completed == 10_000


async def test_broker_names_a_queue_that_stays_paused_after_its_resource_is_deleted(harness, admin):
    await admin.pause_queue(pb.PauseQueueRequest(queue="by-hand"))
    await apply(harness, paused=True)
    assert "pausedQueues" not in await harness.broker_status()
    await harness.remove("Queue", "mail")
    assert harness.status("Broker", "default")["pausedQueues"] == ["mail"]
    ready = (await harness.broker_status())["Ready"]
    assert ready.startswith("True/Available: queue mail stays paused")
    assert "`kubectl anvilmq queue resume mail -n shop`" in ready
    await admin.resume_queue(pb.ResumeQueueRequest(queue="mail"))
    assert "pausedQueues" not in await harness.broker_status()
