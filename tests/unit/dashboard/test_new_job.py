"""Adding a job, and a copy of one."""

import pytest

from anvilmq_proto.v1 import types_pb2 as types
from tests.support.dashboard_site import text_of
from tests.unit.dashboard.forms import actions_of, post, submit


async def added(site, response):
    assert response.status_code == 303, text_of(response)
    return await site.job(response.headers["location"].removeprefix("/jobs/"))


async def test_job_gets_the_options_of_the_form(site):
    options = {
        "name": "send",
        "data": '{"to": "Jürgen"}',
        "delay_ms": "10m",
        "priority": "5",
        "policy.max_attempts": "7",
        "policy.attempt_timeout_ms": "30s",
        "group_id": "account-1",
        "custom_id": "order-1",
    }
    form = await post(site, "/edit/new-job?queue=mail")
    job = await added(site, await submit(site, form, **options))
    assert (job.queue, job.name, job.data.decode()) == ("mail", "send", '{"to": "Jürgen"}')
    assert (job.due_at_ms - job.created_at_ms, job.priority) == (600_000, 5)
    assert (job.policy.max_attempts, job.policy.attempt_timeout_ms) == (7, 30_000)
    assert (job.group_id, job.custom_id) == ("account-1", "order-1")

    assert (await added(site, await submit(site, form, **options))).job_id == job.job_id
    duplicate = await submit(site, await post(site, "/edit/new-job?queue=mail"), **options)
    assert f"Job {job.job_id} already has this custom ID" in text_of(duplicate)


async def test_form_adds_a_second_job_only_after_a_warning(site):
    form = await post(site, "/edit/new-job?queue=mail")
    await added(site, await submit(site, form, name="send", data="1"))
    warned = await submit(site, form, name="send", data="2")
    assert "This form has already added a job with other values." in text_of(warned)
    assert (await site.queue("mail")).counts.waiting == 1
    assert (await added(site, await submit(site, warned))).data == b"2"


async def test_copy_keeps_the_options_but_not_the_keys(site):
    original = await site.add_failed(
        "mail",
        labels={"region": "eu"},
        headers={"tenant": "7", "traceparent": "00-1-2-01"},
        custom_id="order-1",
        idempotency_key="order-1",
        policy=types.JobPolicy(max_attempts=9, lease_ms=60_000),
    )
    [button] = [url for url in actions_of(await site.http.get(f"/jobs/{original}")) if "new" in url]
    copy = await added(site, await submit(site, await post(site, button), data='{"order": 2}'))
    assert (copy.name, copy.data, copy.custom_id) == ("task", b'{"order": 2}', "")
    assert (dict(copy.labels), dict(copy.headers)) == ({"region": "eu"}, {"tenant": "7"})
    assert (copy.policy.max_attempts, copy.policy.lease_ms) == (9, 60_000)
    assert (await site.job(original)).state == types.JOB_STATE_FAILED


@pytest.mark.parametrize(
    ("field", "value", "message"),
    [
        ("data", "{", "The data is not valid JSON"),
        ("delay_ms", "soon", "Delay: "),
        ("priority", "high", "Priority must be a whole number"),
        ("priority", "9999999", "Priority: must be"),
        ("policy.max_attempts", "0", "Attempts: must be"),
        ("name", "", "Name: "),
    ],
)
async def test_invalid_input_is_named_by_its_label(site, field, value, message):
    form = await post(site, "/edit/new-job?queue=mail")
    response = await submit(site, form, **{"name": "send", field: value})
    assert response.status_code == 400
    assert message in text_of(response)
