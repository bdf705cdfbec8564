"""A definition is removed only when its resource is known to be gone."""

import copy

import pytest

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_operator import definitions, model
from anvilmq_proto.v1.scheduler_service_pb2 import TriggerSchedulerRequest
from tests.unit.operator_.builders import make_template
from tests.unit.operator_.harness import MANAGER, NAMESPACE, make_scheduler
from tests.unit.operator_.runs import COMPLETE, resync, work

NIGHTLY = ("JobScheduler", "nightly")
KEY = model.Key("JobScheduler", NAMESPACE, "nightly")


@pytest.fixture(autouse=True)
async def applied(harness):
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler())


async def stored_names(harness):
    return sorted(definition.name for definition in await harness.definitions())


async def test_resync_removes_nothing_until_the_resources_have_been_listed(harness):
    harness.api.drop(*NIGHTLY)
    harness.ctx.registry.forget(KEY)
    await resync(harness)
    assert await stored_names(harness) == ["nightly"]

    await harness.reconciler.resync.audit()
    await resync(harness)
    assert await stored_names(harness) == []


async def test_resync_keeps_the_scheduler_of_a_recreated_resource_that_the_watch_missed(harness):
    await harness.reconciler.resync.audit()
    harness.api.drop(*NIGHTLY)
    harness.ctx.registry.forget(KEY)
    recreated = harness.api.put("JobScheduler", make_scheduler())
    await resync(harness)
    assert "DeleteScheduler" not in harness.link.calls
    assert (await harness.scheduler("nightly")).owner.uid == recreated["metadata"]["uid"]


async def test_deleted_template_stays_until_no_scheduler_uses_it(harness):
    await harness.reconciler.resync.audit()
    await harness.apply("FlowTemplate", make_template())
    spec = {"schedule": "@manual", "flow": {"templateRef": {"name": "import"}}}
    await harness.apply("JobScheduler", {"metadata": {"name": "importer"}, "spec": spec})
    await harness.delete("FlowTemplate", "import")
    await resync(harness)
    assert await stored_names(harness) == ["import", "importer", "nightly"]

    await harness.remove("JobScheduler", "importer")
    await resync(harness)
    assert await stored_names(harness) == ["nightly"]


async def test_event_of_a_deleted_template_in_use_does_not_blame_the_broker(harness):
    await harness.apply("FlowTemplate", make_template())
    spec = {"schedule": "@manual", "flow": {"templateRef": {"name": "import"}}}
    await harness.apply("JobScheduler", {"metadata": {"name": "importer"}, "spec": spec})
    await harness.delete("FlowTemplate", "import")
    for _ in range(4):
        await harness.settle(within_s=20)
    [message] = [
        event["message"]
        for event in harness.api.objects.values()
        if event.get("reason") == "DeferredToSweep"
    ]
    assert message == (
        "a scheduler still uses the template, so the broker keeps it; "
        "apply the template again, or delete or edit that scheduler"
    )


async def test_outdated_event_does_not_resume_a_suspended_scheduler(harness):
    outdated = copy.deepcopy(harness.api.get(*NIGHTLY))
    del outdated["status"]
    await harness.apply("JobScheduler", make_scheduler(suspend=True))
    harness.ctx.registry.from_watch[KEY] = model.resource("JobScheduler", outdated)
    await harness.work(KEY)
    assert (await harness.scheduler("nightly")).spec.suspended
    assert harness.reason(*NIGHTLY, "Suspended") == "SpecSuspended"


async def test_resync_removes_nothing_if_the_broker_cannot_list_its_definitions(harness):
    await harness.reconciler.resync.audit()
    harness.api.drop(*NIGHTLY)
    harness.ctx.registry.forget(KEY)
    harness.link.failures["ListDefinitions"] = [errors.Unavailable("down")]
    await harness.reconciler.resync.sync_namespace(NAMESPACE)
    assert await stored_names(harness) == ["nightly"]

    await resync(harness)
    assert await stored_names(harness) == []


async def test_late_deletion_event_keeps_the_scheduler_of_a_recreated_resource(harness):
    deleted = harness.api.drop(*NIGHTLY)
    await harness.apply("JobScheduler", make_scheduler())
    harness.reconciler.handle_event("JobScheduler", "DELETED", deleted)
    assert KEY in harness.ctx.registry.entries
    await harness.settle()
    assert await stored_names(harness) == ["nightly"]


async def store_scheduler(harness, name, *, namespace, manager):
    """Give the broker a scheduler whose owner is not a resource in this namespace."""
    body = make_scheduler(name)
    body["metadata"] |= {"namespace": namespace, "uid": name}
    request = definitions.scheduler_request(model.resource("JobScheduler", body), manager)
    await Admin(harness.link._loopback).upsert_scheduler(request)


async def test_resync_keeps_a_scheduler_that_no_operator_has_applied(harness):
    await store_scheduler(harness, "manual", namespace=NAMESPACE, manager="")
    await harness.reconciler.resync.audit()
    await resync(harness)
    assert await stored_names(harness) == ["manual", "nightly"]


async def test_adoption_releases_only_the_definition_with_the_same_name(harness):
    for name in ("daily", "weekly"):
        await store_scheduler(harness, name, namespace="production", manager=MANAGER)
    for schedule in ("0 1 * * *", "0 2 * * *"):
        daily = make_scheduler("daily", schedule=schedule)
        daily["metadata"]["annotations"] = {"anvilmq.io/adopt": "true"}
        await harness.apply("JobScheduler", daily)
    assert (await harness.scheduler("daily")).owner.namespace == "shop"
    assert (await harness.scheduler("weekly")).owner.namespace == "production"
    assert harness.link.calls.count("ReleaseDefinition") == 1


async def test_failed_lookup_of_a_run_does_not_keep_a_deleted_scheduler_firing(harness):
    await harness.apply("JobScheduler", make_scheduler("deleted"))
    await harness.reconciler.resync.audit()
    admin = Admin(harness.link._loopback)
    await admin.trigger_scheduler(TriggerSchedulerRequest(name="nightly"))
    await work(admin, COMPLETE)
    harness.api.drop("JobScheduler", "deleted")
    harness.ctx.registry.forget(model.Key("JobScheduler", NAMESPACE, "deleted"))
    harness.link.failures["GetJob"] = [errors.Unavailable("down")]
    await harness.reconciler.resync.sync_namespace(NAMESPACE)
    assert await stored_names(harness) == ["nightly"]
