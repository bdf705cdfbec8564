"""Validation of group options and of the group RPCs."""

import pytest

from tests.unit.gateway.samples import spec

GROUP = {"queue": "q", "group_id": "g"}


@pytest.mark.parametrize(
    ("method", "request_fields", "field"),
    [
        ("AddJob", {"job": spec(order_key=0)}, "job.order_key"),
        ("AddJob", {"job": spec(group_id="g", order_key=-1)}, "job.order_key"),
        ("AddJob", {"job": spec(group_id="g", lifo=True)}, "job.lifo"),
        ("AddJob", {"job": spec(group_id="é" * 128)}, "job.group_id"),
        ("AddJobBulk", {"jobs": [spec(group_id="g"), spec(group_id="a\nb")]}, "jobs[1].group_id"),
        ("PauseGroup", {"queue": "q"}, "group_id"),
        ("UpdateGroup", GROUP | {"concurrency": -1}, "concurrency"),
        ("UpdateGroup", GROUP | {"rate_limit": {"max": 1}}, "rate_limit.window_ms"),
        ("RateLimitFor", GROUP | {"duration_ms": 86_400_001}, "duration_ms"),
    ],
)
async def test_invalid_field_is_named_and_nothing_is_written(
    harness, method, request_fields, field
):
    assert (await harness.rejection(method, **request_fields)).field == field
    assert harness.link.sent == []


async def test_listing_is_paged_and_the_queue_counts_its_groups(harness):
    heads = {group_id: (await harness.add(2, group_id=group_id))[0] for group_id in "cab"}
    pages = await harness.pages("ListGroups", queue="q")
    assert [
        (group.group_id, group.head_job_id) for page in pages for group in page.groups
    ] == sorted(heads.items())
    await harness.claim()
    queue = (await harness.call("GetQueue", queue="q")).queue
    assert (queue.group_count, queue.blocked_group_count) == (3, 1)


async def test_template_parameter_selects_the_group_and_cannot_be_empty(harness):
    parameters = [{"name": "tenant", "type": "PARAMETER_TYPE_STRING"}]
    root = {"job": spec(group_id="$(params.tenant)")}
    await harness.call(
        "UpsertFlowTemplate", template={"name": "t", "parameters": parameters, "root": root}
    )
    for tenant in "aab":
        await harness.call(
            "RunFlowTemplate", template="t", parameters_json=f'{{"tenant": "{tenant}"}}'
        )
    error = await harness.rejection(
        "RunFlowTemplate", template="t", parameters_json='{"tenant": ""}'
    )
    assert "group_id: must not be empty" in error.message
    assert [delivery.group_id for delivery in await harness.claim(9)] == ["a", "b"]


@pytest.mark.parametrize(
    ("method", "request_for", "starts"),
    [
        ("PromoteJob", lambda head: {"job_id": head}, "head"),
        ("UpdateJob", lambda head: {"job_id": head, "delay_ms": 0, "priority": 9}, "head"),
        ("PromoteJobs", lambda _: {"filter": GROUP}, "head"),
        ("CancelJobs", lambda _: {"filter": GROUP | {"name": "head"}}, "next"),
        ("DeleteJobs", lambda _: {"filter": GROUP | {"states": ["JOB_STATE_DELAYED"]}}, "next"),
        ("CleanQueue", lambda _: GROUP | {"states": ["JOB_STATE_DELAYED"]}, "next"),
    ],
)
async def test_changing_a_delayed_head_unblocks_only_its_group(
    harness, method, request_for, starts
):
    for group_id in ("other", "g"):
        (head,) = await harness.add(name="head", group_id=group_id, delay_ms=60_000)
        await harness.add(2, name="next", group_id=group_id)
    await harness.call(method, **request_for(head))
    assert [(job.group_id, job.name) for job in await harness.claim(9)] == [("g", starts)]


async def test_jobs_that_are_retried_by_filter_run_in_their_original_order(harness):
    added = await harness.add(3, group_id="g")
    for _ in range(2):
        await harness.settle(*await harness.claim(9), "FAIL", non_retryable=True)
    await harness.call(
        "RetryJobs", include_overtaken=True, filter=GROUP | {"states": ["JOB_STATE_FAILED"]}
    )
    assert (await harness.call("GetGroup", **GROUP)).group.pending == 3
    assert [job.job_id for job in await harness.claim(9)] == added[:1]
