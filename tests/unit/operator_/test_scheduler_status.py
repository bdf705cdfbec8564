"""A JobScheduler's status reflects what the broker is actually running."""

import pytest

from anvilmq.admin import Admin
from anvilmq_operator import conditions
from anvilmq_operator.clients.statuses import RETRY_MS
from anvilmq_proto.v1 import scheduler_service_pb2, system_service_pb2, types_pb2
from tests.support.sample_shop import Shop
from tests.unit.operator_ import runs
from tests.unit.operator_.builders import make_template
from tests.unit.operator_.harness import make_scheduler

pytestmark = pytest.mark.usefixtures("admin")

NIGHTLY = ("JobScheduler", "nightly")


async def apply(harness, **spec):
    await harness.apply("JobScheduler", make_scheduler(**spec))
    return harness.status(*NIGHTLY)


async def resync(harness):
    harness.api.forget()
    await runs.resync(harness)
    return harness.status(*NIGHTLY)


async def assert_resync_is_idle(harness):
    await resync(harness)
    assert [call for call in harness.api.calls if call.kind == "JobScheduler"] == []


@pytest.mark.parametrize(
    ("schedule", "reason"), [("0 3 * * *", "Applied"), ("0 24 * * *", "InvalidSchedule")]
)
async def test_run_without_a_worker_is_reported_even_after_an_invalid_edit(
    harness, schedule, reason
):
    await apply(harness)
    await apply(harness, schedule=schedule)
    await Admin(harness.link._loopback).trigger_scheduler(
        scheduler_service_pb2.TriggerSchedulerRequest(name="nightly")
    )
    assert "queue reports" in conditions.find(await resync(harness), "RunsHealthy")["message"]
    await assert_resync_is_idle(harness)
    assert harness.reason(*NIGHTLY) == reason
    assert harness.api.events().count("NoWorker") == 1


async def test_failures_and_recovery_each_post_one_event(harness):
    await apply(harness)
    listing = system_service_pb2.ListDefinitionsResponse(definitions=await harness.definitions())
    harness.link.responses["ListDefinitions"] = listing
    health = listing.definitions[0].health
    for failures in (1, 2):
        health.CopyFrom(
            types_pb2.RunHealth(last_result="JOB_STATE_FAILED", consecutive_failures=failures)
        )
        status = await resync(harness)
        assert (status["lastResult"], status["consecutiveFailures"]) == ("Failed", failures)
        assert harness.conditions(*NIGHTLY)["Ready"] == "True/Applied"
    health.CopyFrom(
        types_pb2.RunHealth(last_result="JOB_STATE_COMPLETED", last_success_at_ms=86_400_000)
    )
    assert (await resync(harness))["lastSuccessfulTime"] == "1970-01-02T00:00:00Z"
    assert harness.api.events() == ["Applied", "RunFailed", "RunSucceeded"]


async def test_description_and_warnings_follow_edits(harness):
    assert "45" in (await apply(harness, schedule="*/45 * * * *"))["warnings"][0]
    assert "ScheduleWarning" in harness.api.events()
    status = await apply(harness, schedule="*/5 * * * *")
    assert (status["description"], status.get("warnings")) == ("Every 5 minutes", None)


async def test_suspension_applies_while_the_spec_is_invalid(harness):
    await apply(harness)
    for suspend, state in ((False, "still running"), (True, "suspended"), (False, "still running")):
        status = await apply(harness, schedule="0 24 * * *", suspend=suspend)
        stored = await harness.scheduler("nightly")
        assert (stored.spec.suspended, stored.spec.schedule.cron) == (suspend, "30 2 * * *")
        assert conditions.is_true(status, "Suspended") == suspend
        assert conditions.find(status, "Stalled")["message"].endswith(f"(generation 1 is {state})")


@pytest.mark.parametrize("prunes", [True, False])
async def test_fields_that_the_crd_lacks_are_skipped_until_it_is_upgraded(harness, prunes):
    harness.api.undeclared, harness.api.prunes = {"description", "consecutiveFailures"}, prunes
    assert "description" not in await apply(harness)
    assert harness.reason(*NIGHTLY) == "Applied"
    await assert_resync_is_idle(harness)
    harness.api.undeclared.clear()
    harness.clock.advance(RETRY_MS)
    assert {"description", "consecutiveFailures"} <= (await resync(harness)).keys()


async def test_warnings_are_kept_if_they_cannot_be_refreshed(harness):
    before = await apply(harness, schedule="*/45 * * * *")
    harness.link.is_down = True
    assert await apply(harness, schedule="*/45 * * * *") == before


@pytest.mark.parametrize(
    ("before", "condition"), [(False, "False/Active"), (True, "True/SpecSuspended")]
)
async def test_suspended_changes_only_when_the_broker_has_stored_it(harness, before, condition):
    await apply(harness, suspend=before)
    harness.link.is_down = True
    await apply(harness, suspend=not before)
    assert harness.conditions(*NIGHTLY)["Suspended"] == condition
    harness.link.is_down = False
    await resync(harness)
    assert conditions.is_true(harness.status(*NIGHTLY), "Suspended") != before


async def test_template_shows_its_failed_run_and_stays_ready(harness):
    key = ("FlowTemplate", "import")
    harness.api.put(
        key[0], make_template(nodes=[{"name": "load", "job": {"queue": "files", "name": "load"}}])
    )
    await harness.converge(*key)
    before, shop = harness.conditions(*key), Shop(Admin(harness.link._loopback))
    await shop.run_template("import")
    await shop.work("files", error="Error: down")
    for _ in range(2):
        harness.api.forget()
        await harness.reconciler.resync.sync_namespace("shop")
        await harness.settle(within_s=2)
    assert [call for call in harness.api.calls if call.kind == key[0]] == []
    assert (harness.status(*key)["lastRun"]["result"], harness.conditions(*key)) == (
        "Failed",
        before,
    )


async def test_active_counts_unfinished_runs_and_not_their_jobs(harness):
    steps = [{"name": name, "job": {"queue": "reports", "name": name}} for name in "ab"]
    await harness.apply("FlowTemplate", runs.make_graph(steps))
    scheduler = make_scheduler(concurrencyPolicy="Allow", flow={"templateRef": {"name": "import"}})
    await harness.apply("JobScheduler", scheduler)
    assert (await resync(harness))["active"] == 0

    admin = Admin(harness.link._loopback)
    for _ in range(2):
        await admin.trigger_scheduler(scheduler_service_pb2.TriggerSchedulerRequest(name="nightly"))
    harness.clock.advance(60_000)
    assert (await resync(harness))["active"] == 2

    for _ in range(4):
        await runs.work(admin, runs.COMPLETE)
    harness.clock.advance(60_000)
    assert (await resync(harness))["active"] == 0


async def test_expression_that_misleads_is_rejected(harness):
    await apply(harness, schedule="0 12 * * ? *")
    assert harness.reason("JobScheduler", "nightly") == "InvalidSchedule"


async def test_scheduler_that_had_to_wait_for_its_broker_reports_runs_at_once(harness):
    harness.pod_ready(ready=False)
    await harness.converge("StatefulSet", "anvilmq")
    await apply(harness)
    harness.pod_ready()
    await harness.converge("StatefulSet", "anvilmq")
    assert harness.reason(*NIGHTLY) == "Applied"
    await Admin(harness.link._loopback).trigger_scheduler(
        scheduler_service_pb2.TriggerSchedulerRequest(name="nightly")
    )
    assert conditions.find(await resync(harness), "RunsHealthy")["reason"] == "NoWorker"
