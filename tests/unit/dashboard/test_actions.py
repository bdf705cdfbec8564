"""Actions on one item and on all matches."""

from urllib.parse import quote

import pytest

from anvilmq import errors
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.queue_service_pb2 import UpdateQueueRequest
from tests.support.dashboard_site import text_of
from tests.support.sample_shop import spec
from tests.unit.dashboard.forms import confirm, post


async def test_job_can_be_promoted_cancelled_retried_and_deleted(site):
    job_id = await site.add("mail", delay_ms=3_600_000)
    await post(site, f"/actions/promote-job?id={job_id}")
    prompt = await post(site, f"/actions/cancel-job?id={job_id}")
    assert (await site.job(job_id)).state == types.JOB_STATE_WAITING
    await confirm(site, prompt)
    assert (await site.job(job_id)).finish_message == "Cancelled in the dashboard by admin."
    await post(site, f"/actions/retry-job?id={job_id}")
    assert (await site.http.post(f"/actions/retry-job?id={job_id}")).status_code == 409
    await confirm(site, await post(site, f"/actions/delete-job?id={job_id}"))
    with pytest.raises(errors.JobNotFound):
        await site.job(job_id)


async def test_flow_actions_show_the_count_first(site):
    flow_id = await site.add_failed_flow(1, 2)
    for action, question, result in (
        ("retry-flow", "3 failed or cancelled jobs", "Retried 3 jobs"),
        ("cancel-flow", "3 unfinished jobs", "Cancelled 3 jobs"),
        ("delete-job", "and 3 descendants", "Deleted 4 jobs"),
    ):
        prompt = await post(site, f"/actions/{action}?id={flow_id}")
        assert question in text_of(prompt)
        assert result in text_of(await confirm(site, prompt))


async def test_bulk_actions_change_only_matching_jobs(site):
    await site.add("mail", "send", 3, delay_ms=3_600_000)
    await site.add("mail", "other", delay_ms=3_600_000)
    for verb, state, counts in (
        ("promote", "delayed", {"waiting": 3}),
        ("cancel", "waiting", {"cancelled": 3}),
        ("retry", "cancelled", {"waiting": 3}),
        ("delete", "waiting", {}),
    ):
        prompt = await post(site, f"/bulk/job/{verb}?name=send&state={state}")
        assert f"{verb.title()} 3 jobs?" in text_of(prompt)
        await confirm(site, prompt)
        assert (await site.queue("mail")).counts == types.JobCounts(delayed=1, **counts)


async def test_bulk_action_spares_jobs_added_after_the_count(site):
    await site.add("mail", count=1_200)
    prompt = await post(site, "/bulk/job/delete?state=waiting")
    await site.add("mail")
    for _ in range(2):
        assert "Deleted 1,200 jobs" in text_of(await confirm(site, prompt))
    assert (await site.queue("mail")).counts.waiting == 1


async def test_bulk_action_rejects_a_search_instead_of_ignoring_it(site):
    response = await site.http.post("/bulk/job/delete?state=waiting&search=send")
    assert "do not support search" in text_of(response)


async def test_matching_queues_can_be_paused_and_resumed(site):
    names = ("mail-eu", "mail-us", "orders")
    for name in names:
        await site.add(name)
    for verb, paused in (("pause", True), ("resume", False)):
        prompt = await post(site, f"/bulk/queue/{verb}?prefix=mail")
        assert f"{verb.title()} 2 queues?" in text_of(prompt)
        await confirm(site, prompt)
        assert [(await site.queue(name)).config.paused for name in names] == [paused, paused, False]


async def test_matching_groups_can_be_paused_and_resumed(site):
    jobs = [spec("mail", group_id=f"{region}-{n}") for region in ("eu", "us") for n in range(60)]
    await site.admin.add_job_bulk(job_api.AddJobBulkRequest(jobs=jobs))
    for verb, blocked in (("pause", 60), ("resume", 0)):
        prompt = await post(site, f"/bulk/group/{verb}?queue=mail&prefix=eu")
        assert f"{verb.title()} 60 groups?" in text_of(prompt)
        await confirm(site, prompt)
        assert (await site.queue("mail")).blocked_group_count == blocked


async def test_skipping_a_failed_job_starts_the_next_one_in_its_group(site):
    await site.halt_group("billing", "a/b &c")
    await confirm(site, await post(site, f"/actions/skip-job?queue=billing&id={quote('a/b &c')}"))
    assert [job.name for job in await site.claim("billing")] == ["invoice"]


async def test_scheduler_can_be_suspended_and_resumed(site):
    await site.schedule("digest", "mail")
    prompt = await post(site, "/actions/suspend-scheduler?id=digest")
    assert "The ticks of digest are skipped until you resume it." in text_of(prompt)
    await confirm(site, prompt)
    assert "digest Suspended" in await site.read("/scheduler?name=digest")
    resumed = await post(site, "/actions/resume-scheduler?id=digest")
    assert text_of(resumed).endswith("Resumed digest.")
    assert "digest Scheduled" in await site.read("/scheduler?name=digest")


async def test_confirmation_lists_only_the_filters_that_apply(site):
    await site.add("mail")
    prompt = await post(site, "/bulk/job/delete?state=waiting&prefix=orders")
    assert "Delete 1 job? State waiting Queue All queues" in text_of(prompt)


async def test_dead_letters_can_be_sent_back(site):
    await site.admin.update_queue(
        UpdateQueueRequest(queue="mail", config={"dead_letter_queue": "dead"})
    )
    await site.add("mail", count=3)
    await site.work("mail", 3, "SMTPError: refused")
    assert "Redrive" not in await site.read("/jobs?queue=mail&state=failed")
    assert "Redrive all" in await site.read("/jobs?queue=dead&state=waiting")
    letter = (
        (await site.admin.list_jobs(job_api.ListJobsRequest(filter={"queue": "dead"})))
        .jobs[0]
        .job_id
    )
    assert "Redrive" in await site.read(f"/jobs/{letter}")
    assert "Sent back 1 job." in text_of(await post(site, f"/actions/redrive-job?id={letter}"))
    done = await confirm(site, await post(site, "/bulk/job/redrive?queue=dead&state=waiting"))
    assert "Sent back 2 jobs" in text_of(done)
    assert (await site.queue("mail")).counts == types.JobCounts(waiting=3)
    assert (await site.queue("dead")).counts == types.JobCounts()
