"""The dialogs that retry a flow and mark its steps as done."""

import re

import pytest

from anvilmq_proto.v1.flow_service_pb2 import AddFlowMergeRequest, AddFlowRequest, GetFlowRequest
from anvilmq_proto.v1.flow_template_service_pb2 import (
    RunFlowTemplateRequest,
    UpsertFlowTemplateRequest,
)
from anvilmq_proto.v1.job_service_pb2 import ListJobsRequest
from anvilmq_proto.v1.queue_service_pb2 import UpdateQueueRequest
from anvilmq_proto.v1.types_pb2 import JOB_STATE_FAILED
from anvilmq_proto.v1.worker_service_pb2 import SettleJobsRequest
from tests.support.dashboard_site import text_of
from tests.support.sample_shop import spec
from tests.unit.dashboard.forms import actions_of, confirm, post, submit

ONCE = {"max_attempts": 1}


@pytest.fixture
async def flow_id(site):
    """Provide a run in which `list` has completed, and both items of `pay` have failed."""
    steps = [
        {"name": "list", "job": spec("etl")},
        {
            "name": "pay",
            "depends_on": ["list"],
            "for_each_json": "[1, 2]",
            "job": spec("etl", policy=ONCE),
        },
    ]
    template = {"name": "payroll", "root": {"graph": {"steps": steps}}, "concurrency": {}}
    await site.admin.upsert_flow_template(UpsertFlowTemplateRequest(template=template))
    run = await site.admin.run_flow_template(RunFlowTemplateRequest(template="payroll"))
    await site.work("etl")
    await site.work("etl", 2, error="Error: declined")
    return run.flow_id


async def links(site, flow_id, prefix):
    return re.findall(rf"{prefix}\?id=\w+", (await site.http.get(f"/flows/{flow_id}")).text)


async def test_retry_dialogs_name_the_steps_that_will_run_and_those_that_have_completed(
    site, flow_id
):
    assert "These steps will run: pay.0, pay.1." in text_of(
        await site.http.post(f"/actions/retry-flow?id={flow_id}")
    )
    from_list, *_ = await links(site, flow_id, "/actions/retry-step")
    text = text_of(await site.http.post(from_list))
    assert "These steps will run: list, pay.0, pay.1. These have completed before: list." in text
    assert "A step is skipped if its condition is not met." in text


async def test_other_failed_steps_can_be_marked_in_the_same_request(site, flow_id):
    first, _ = await links(site, flow_id, "/edit/done")
    dialog = await site.http.post(first)
    assert "Also mark pay.1 as done" in text_of(dialog)
    (field,) = re.findall(r'name="(also-\w+)"', dialog.text)
    [save] = actions_of(dialog)
    assert "2 steps were marked as done" in text_of(await site.http.post(save, data={field: "on"}))
    assert (await site.job(flow_id)).finished_at_ms
    assert "already done" in text_of(await site.http.post(save, data={field: "on"}))


async def test_each_step_that_is_marked_as_done_gets_its_own_result(site, flow_id):
    first, second = [link.partition("=")[2] for link in await links(site, flow_id, "/edit/done")]
    dialog = await site.http.post(f"/edit/done?id={first}")
    assert f'name="result-{second}"' in dialog.text
    [save] = actions_of(dialog)
    form = {"result": '"a"', f"also-{second}": "on", f"result-{second}": "{"}
    assert "Step pay.1: The result is not valid JSON" in text_of(
        await site.http.post(save, data=form)
    )
    assert (await site.job(first)).state == JOB_STATE_FAILED
    await site.http.post(save, data=form | {f"result-{second}": '"b"'})
    assert [(await site.job(job_id)).result for job_id in (first, second)] == [b'"a"', b'"b"']


async def test_only_steps_that_the_broker_can_mark_are_offered(site):
    failing = spec("etl", policy=ONCE)
    unresolvable = spec("etl", data=b'"$(steps.list.result.missing)"')
    steps = [
        {"name": "list", "job": spec("lists")},
        {"name": "pay", "job": failing},
        {"name": "bill", "job": failing},
        {"name": "unattempted", "depends_on": ["list"], "job": unresolvable},
        {"name": "report", "depends_on": ["bill"], "run_if": "RUN_IF_FINISHED", "job": failing},
    ]
    graph = {"steps": steps, "finally_steps": [{"name": "tidy", "job": failing}]}
    template = {"name": "closing", "root": {"graph": graph}}
    await site.admin.upsert_flow_template(UpsertFlowTemplateRequest(template=template))
    flow_id = (
        await site.admin.run_flow_template(RunFlowTemplateRequest(template="closing"))
    ).flow_id
    await site.work("lists")
    for count in (2, 1, 1):
        await site.work("etl", count, error="Error: declined")
    root = (await site.admin.get_flow(GetFlowRequest(job_id=flow_id))).root
    failed = {
        child.job.node_key: child.job.job_id
        for child in root.children
        if child.job.state == JOB_STATE_FAILED
    }
    assert failed.keys() == {"pay", "bill", "unattempted", "report", "tidy"}

    dialog = await site.http.post(f"/edit/done?id={failed['pay']}")
    assert re.findall(r"Also mark (\S+) as done", text_of(dialog)) == ["bill"]
    [save] = actions_of(dialog)
    for name in ("unattempted", "report", "tidy"):
        response = await site.http.post(save, data={f"also-{failed[name]}": "on"})
        assert "cannot be marked as done" in text_of(response)
    response = await site.http.post(save, data={f"also-{failed['bill']}": "on"})
    assert "2 steps were marked as done" in text_of(response)


async def test_list_tells_a_waiting_run_from_a_running_one(site, flow_id):
    for _ in range(2):
        await site.admin.run_flow_template(RunFlowTemplateRequest(template="payroll"))
    assert (await site.read("/flows")).count("Awaiting slot") == 1


@pytest.fixture
async def child_ids(site):
    """Provide two failed jobs that a step's handler added, in a limited run that has finished."""
    steps = [{"name": "work", "job": spec("etl")}]
    template = {"name": "migrate", "root": {"graph": {"steps": steps}}, "concurrency": {}}
    await site.admin.upsert_flow_template(UpsertFlowTemplateRequest(template=template))
    run = await site.admin.run_flow_template(RunFlowTemplateRequest(template="migrate"))
    (step,) = await site.claim("etl")
    lease = {"job_id": step.job_id, "lease_token": step.lease_token}
    children = [
        {"key": key, "job": spec("bank", policy=ONCE), "on_failure": "CHILD_FAILURE_POLICY_IGNORE"}
        for key in ("a", "b")
    ]
    added = await site.admin.add_flow_merge(AddFlowMergeRequest(lease=lease, children=children))
    await site.work("bank", 2, error="Error: declined")
    await site.admin.settle_jobs(
        SettleJobsRequest(settlements=[lease | {"outcome": "SETTLE_OUTCOME_COMPLETE"}])
    )
    assert (await site.job(run.flow_id)).finished_at_ms
    return [child.job_id for child in added.children]


async def test_selected_jobs_that_run_without_a_slot_get_one_warning(site, child_ids):
    prompt = text_of(await site.http.post("/selection/retry", data={"job": child_ids}))
    assert prompt.count("runs without a slot of template 'migrate'") == 1
    assert await site.claim("bank") == []
    text = text_of(await site.answer("/selection/retry", {"job": child_ids}))
    assert "Retried 2 jobs." in text
    assert text.count("runs without a slot of template 'migrate'") == 1


@pytest.mark.parametrize("newest_first", [True, False])
@pytest.mark.parametrize(("verb", "queue"), [("retry", "etl"), ("redrive", "dead")])
async def test_selected_parent_waits_for_its_selected_child(site, verb, queue, newest_first):
    config = {"dead_letter_queue": "dead"}
    await site.admin.update_queue(UpdateQueueRequest(queue="etl", config=config))
    child = {"job": spec("etl"), "on_failure": "CHILD_FAILURE_POLICY_FAIL_PARENT"}
    await site.admin.add_flow(AddFlowRequest(root={"job": spec("etl"), "children": [child]}))
    await site.work("etl", error="Error: refused")
    jobs = (await site.admin.list_jobs(ListJobsRequest(filter={"queue": queue}))).jobs
    job_ids = sorted((job.job_id for job in jobs), reverse=newest_first)
    response = await site.answer(f"/selection/{verb}", {"job": job_ids})
    assert "2 jobs." in text_of(response)
    assert "without the result" not in text_of(response)
    assert len(await site.claim("etl", 2)) == 1


async def test_completed_job_is_repeated_only_after_a_dialog_has_said_so(site):
    job_id = await site.add("mail")
    await site.work("mail")
    dialog = await post(site, f"/actions/retry-job?id={job_id}")
    assert f"Job task ({job_id}) has completed, so a retry repeats its work" in text_of(dialog)
    assert await site.claim("mail") == []
    await confirm(site, dialog)
    assert len(await site.claim("mail")) == 1


async def test_selection_repeats_only_the_completed_jobs_that_its_dialog_counted(site):
    completed = await site.add("mail")
    await site.work("mail")
    failed = await site.add_failed("mail")
    dialog = await site.http.post("/selection/retry", data={"job": [completed, failed]})
    assert "This repeats the work of 1 completed job." in text_of(dialog)
    await post(site, f"/actions/retry-job?id={failed}")
    await site.work("mail")
    assert "Retried 1 job. Skipped 1 job." in text_of(await submit(site, dialog))
    assert [job.job_id for job in await site.claim("mail", 2)] == [completed]
