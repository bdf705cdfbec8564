"""The trigger annotation starts one run of a JobScheduler."""

import copy

import pytest

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_operator import model
from anvilmq_proto.v1.job_service_pb2 import ListJobsRequest
from tests.support.waiting import until
from tests.unit.operator_.harness import make_scheduler
from tests.unit.operator_.runs import resync

NIGHTLY = ("JobScheduler", "nightly")


@pytest.fixture(autouse=True)
async def _scheduler(harness):
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler(suspend=True))


async def request(harness, request_id):
    metadata = harness.api.get(*NIGHTLY)["metadata"]
    metadata["annotations"] = {model.TRIGGER: f"{metadata['uid']}/{request_id}"}
    await harness.deliver(*NIGHTLY)


async def jobs(harness):
    return (
        await Admin(harness.link._loopback).list_jobs(ListJobsRequest(filter={"queue": "reports"}))
    ).jobs


async def test_each_request_starts_one_run(harness):
    for count, request_id in enumerate(("1", "2"), 1):
        await request(harness, request_id)
        harness.clock.advance(2 * 86_400_000)
        await harness.converge(*NIGHTLY)
        await resync(harness)
        assert harness.status(*NIGHTLY)["trigger"]["jobId"] == (await jobs(harness))[0].job_id
        assert (len(await jobs(harness)), harness.link.calls.count("TriggerScheduler")) == (
            count,
            count,
        )


async def test_edit_and_trigger_that_repeat_a_tick_get_events(harness):
    await harness.apply("JobScheduler", make_scheduler(timeZone="UTC"))
    scheduler = await harness.scheduler("nightly")
    harness.clock.advance(scheduler.next_tick_at_ms - harness.clock.wall_ms())
    await until(lambda: jobs(harness))
    assert "TickWarning" not in harness.api.events()
    await request(harness, "1")
    assert harness.api.events().count("TickWarning") == 1
    await harness.apply("JobScheduler", make_scheduler(timeZone="UTC", schedule="30 23 * * *"))
    await resync(harness)
    assert harness.api.events().count("TickWarning") == 2


async def test_copy_or_restore_starts_no_run(harness):
    await request(harness, "1")
    live = harness.api.get(*NIGHTLY)
    await harness.delete(*NIGHTLY)
    for name in ("nightly", "copy"):
        metadata = {"name": name, "annotations": live["metadata"]["annotations"]}
        await harness.apply(
            "JobScheduler", {"metadata": metadata, "spec": copy.deepcopy(live["spec"])}
        )
    assert len(await jobs(harness)) == 1
    assert "TriggerFailed" not in harness.api.events()


async def test_request_is_not_sent_until_it_has_been_recorded(harness):
    harness.api.fail(500, method="PATCH", subresource="status")
    await request(harness, "1")
    assert not await jobs(harness)
    await harness.settle(within_s=5)
    assert len(await jobs(harness)) == 1


async def test_lost_response_starts_no_second_run(harness):
    harness.link._loopback.lose_answer("TriggerScheduler")
    await request(harness, "1")
    assert "jobId" not in harness.status(*NIGHTLY)["trigger"]
    await harness.settle(within_s=6)
    assert [job.job_id for job in await jobs(harness)] == [
        harness.status(*NIGHTLY)["trigger"]["jobId"]
    ]


async def test_request_waits_for_a_valid_spec_for_an_hour(harness):
    await harness.apply("JobScheduler", make_scheduler(schedule="0 24 * * *"))
    await request(harness, "1")
    harness.clock.advance(3_601_000)
    await harness.settle(within_s=6)
    assert "not confirmed within an hour" in harness.status(*NIGHTLY)["trigger"]["message"]
    await harness.apply("JobScheduler", make_scheduler())
    assert not await jobs(harness)


@pytest.mark.parametrize("cause", ["invalid ID", "outdated CRD", "rejection"])
async def test_request_that_cannot_start_gets_a_warning(harness, cause):
    if cause == "outdated CRD":
        harness.api.undeclared.add("trigger")
    elif cause == "rejection":
        harness.link.failures["TriggerScheduler"] = [
            errors.InvalidArgument("the payload is too large")
        ]
    await request(harness, "a b" if cause == "invalid ID" else "1")
    await harness.settle(within_s=6)
    assert list(await jobs(harness)) == []
    assert "TriggerFailed" in harness.api.events()


@pytest.mark.parametrize("value", ["v1", "/v1"])
async def test_request_without_a_uid_gets_a_remedy_that_starts_it(harness, value):
    harness.api.get(*NIGHTLY)["metadata"]["annotations"] = {model.TRIGGER: value}
    await harness.deliver(*NIGHTLY)
    await harness.settle(within_s=6)
    assert list(await jobs(harness)) == []
    [event] = [item for item in harness.api.objects.values() if item.get("type") == "Warning"]
    assert event["reason"] == "TriggerFailed"
    command = event["message"].split("`")[1].split()
    [(key, corrected)] = [word.split("=") for word in command if "=" in word]
    harness.api.get(*NIGHTLY)["metadata"]["annotations"] = {key: corrected}
    await harness.deliver(*NIGHTLY)
    assert harness.status(*NIGHTLY)["trigger"]["id"] == "v1"
    assert len(await jobs(harness)) == 1
