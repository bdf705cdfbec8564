"""A retry that needs removed jobs or an expired workspace is refused, by every route."""

import json

import pytest

from anvilmq_broker.gateway.status import Failure
from anvilmq_pods import workspace
from tests.support.bundles import QUEUE
from tests.support.graphs import step
from tests.support.rules import rule
from tests.unit.conformance.limited_runs import fail_by_call

HOUR = 3_600_000
BRIEF = {"policy": {"max_attempts": 1, "retain_completed_ms": 1}}


async def job_at(api, flow_id, path):
    node = (await api.call("GetFlow", job_id=flow_id)).root
    for key in path.split("."):
        (node,) = [child for child in node.children if child.job.node_key == key]
    return node.job.job_id


async def error_of(api, rpc, **fields):
    """Return the error of a retry, after checking that its dry run has the same one and that
    nothing changed.
    """
    before = await api.stored()
    with pytest.raises(Failure) as planned:
        await api.call("PlanRetry", **{"job" if rpc == "RetryJob" else "flow": fields})
    with pytest.raises(Failure) as refused:
        await api.call(rpc, **fields)
    assert refused.value.status.message == planned.value.status.message
    assert await api.stored() == before
    return refused.value.status.message


async def pay_with_one_failure(api, *later_steps, **loop_fields):
    flow_id = await api.add_graph(
        step("pay", for_each=[0, 1, 2], job=BRIEF, **loop_fields), *later_steps
    )
    *paid, declined = await api.claim(3, QUEUE)
    for delivery in paid:
        await api.settle(delivery)
    await api.settle(declined, "FAIL")
    return flow_id


@rule("9.9")
async def test_retry_of_an_item_is_refused_once_its_siblings_are_gone_and_the_remedy_says_what_it_repeats(
    api,
):
    flow_id = await pay_with_one_failure(api, step("report", "pay"), max_failures=1)
    await api.work(fail=["report"])
    await api.engine.advance(HOUR)
    message = await error_of(api, "RetryJob", job_id=await job_at(api, flow_id, "pay.2"))
    assert message.endswith(
        "to run those jobs again, retry from step 'pay' (with `flow retry`, use --from pay)"
    )
    response = await api.call("RetryJob", job_id=await job_at(api, flow_id, "pay"), force=True)
    assert response.warnings == ["step 'pay' also repeats 2 of its jobs that have been removed"]
    assert await api.work() == ["pay", "pay", "pay", "report"]


@rule("9.9")
async def test_retry_that_needs_no_removed_item_goes_ahead(api):
    flow_id = await pay_with_one_failure(
        api, step("report", "pay", data="$(steps.pay.result)"), max_failures=1
    )
    await api.work(fail=["report"])
    await api.engine.advance(HOUR)
    await api.call("RetryFlow", flow_id=flow_id)
    assert await api.work() == ["report"]


@rule("9.9")
async def test_retry_of_a_step_that_reads_removed_items_is_refused(api):
    flow_id = await pay_with_one_failure(
        api, step("report", "pay", data="$(steps.pay.items)"), max_failures=1
    )
    await api.work(fail=["report"])
    await api.engine.advance(HOUR)
    assert (await error_of(api, "RetryFlow", flow_id=flow_id)).endswith("use --from pay)")


@rule("9.9")
async def test_deleted_item_of_a_failed_loop_runs_again_only_if_the_retry_names_the_loop(api):
    flow_id = await pay_with_one_failure(api)
    await api.call("DeleteJob", job_id=await job_at(api, flow_id, "pay.0"))
    assert (await error_of(api, "RetryFlow", flow_id=flow_id)).endswith("use --from pay)")
    await api.call("RetryJob", job_id=await job_at(api, flow_id, "pay"))
    assert await api.work() == ["pay", "pay"]


@rule("9.9")
async def test_retry_inside_a_template_that_has_lost_a_step_names_the_template(api):
    await api.put_template("inner", step("build", job=BRIEF), step("publish", "build"))
    flow_id = await api.add_graph(step("site", template="inner"), step("approve", "site", signal=0))
    await api.work()
    await api.engine.advance(HOUR)
    message = await error_of(api, "RetryJob", job_id=await job_at(api, flow_id, "site.publish"))
    assert message.endswith("use --from site)")
    await api.call("RetryJob", job_id=await job_at(api, flow_id, "site"), force=True)
    assert await api.work() == ["build", "publish"]


async def fail_after_download(api, *last_steps, keep_failed_s=3_600, item_fields=None):
    """Fail `connect` after a loop has written files, and record that as a runner does.

    Without `keep_failed_s`, only the item has a record, as with an older runner.
    """
    download = step("download", for_each=[1], job=item_fields or {})
    flow_id = await api.add_graph(download, step("connect", "download"), *last_steps)
    (item,) = await api.claim(1, QUEUE)
    use = {"anvilmq.io/workspace": "uid"}
    records = {item.job_id: use}
    if keep_failed_s is not None:
        of_run = use | {
            "anvilmq.io/workspace-keep-failed-seconds": keep_failed_s,
            "anvilmq.io/workspace-handlers": {QUEUE: ["download", "load"]},
        }
        records |= {flow_id: of_run, await job_at(api, flow_id, "download"): of_run}
    for job_id, record in records.items():
        await api.call(
            "ReportProgress", job_id=job_id, progress_json=json.dumps(record), without_lease=True
        )
    await api.settle(item)
    await api.work(fail=["connect"])
    return flow_id


@rule("9.9")
@pytest.mark.parametrize("item_fields", [None, BRIEF], ids=["item kept", "item removed"])
@pytest.mark.parametrize("load_fields", [{}, {"for_each": [1]}], ids=["step", "loop"])
async def test_retry_is_refused_once_the_workspace_has_expired_and_its_remedy_works(
    api, item_fields, load_fields
):
    flow_id = await fail_after_download(
        api, step("load", "connect", **load_fields), item_fields=item_fields
    )
    await api.engine.advance(HOUR - 1_000)
    assert (await api.call("PlanRetry", flow={"flow_id": flow_id})).warnings == []
    await api.engine.advance(1_000)
    assert await error_of(api, "RetryFlow", flow_id=flow_id) == (
        "the retry needs files from a workspace that was kept for only 3600 seconds after its run ended; "
        "start a new run, or retry from step 'download' (with `flow retry`, use --from download)"
    )
    await api.call("RetryJob", job_id=await job_at(api, flow_id, "download"), force=True)
    assert await api.work() == ["download", "connect", "load"]


@rule("1.12")
async def test_workspace_ends_when_its_run_becomes_an_old_failure(api):
    keep_failed_s = 30 * 86_400
    flow_id = await fail_after_download(api, step("load", "connect"), keep_failed_s=keep_failed_s)
    for days, has_expired in ((6, False), (2, True)):
        await api.engine.advance(days * 24 * HOUR)
        run = (await api.call("GetJob", job_id=flow_id)).job
        assert workspace.has_expired(run, keep_failed_s, api.clock.wall_ms()) == has_expired
    message = await error_of(api, "RetryFlow", flow_id=flow_id)
    assert "a workspace that was deleted when its run became an old failure" in message
    await api.call("RetryJob", job_id=await job_at(api, flow_id, "download"), force=True)
    assert await api.work() == ["download", "connect", "load"]


@rule("9.9")
async def test_filter_skips_a_run_whose_workspace_has_expired(api):
    flow_id = await fail_after_download(api, step("load", "connect"))
    await api.engine.advance(HOUR)
    (run,) = (await api.call("RetryJobs", filter={"queue": QUEUE}, dry_run=True)).planned_runs
    assert run.flow_id == flow_id
    assert run.skip_reason.endswith("use --from download)")
    assert (await api.call("RetryJobs", filter={"queue": QUEUE})).retried_count == 0


@rule("9.9")
async def test_retry_whose_steps_do_not_mount_the_expired_workspace_goes_ahead(api):
    flow_id = await fail_after_download(api, step("notify", "connect"))
    await api.engine.advance(HOUR)
    assert (await api.call("RetryFlow", flow_id=flow_id)).warnings == []
    assert await api.work() == ["connect", "notify"]


@rule("9.9")
@pytest.mark.parametrize(
    "last_step",
    [step("nested", "connect", template="inner"), step("load", "connect", run_if="failed")],
    ids=["template", "runs only after a failure"],
)
async def test_retry_warns_if_a_step_may_need_the_expired_workspace(api, last_step):
    await api.put_template("inner", step("work"))
    flow_id = await fail_after_download(api, last_step)
    await api.engine.advance(HOUR)
    (warning,) = (await api.call("RetryFlow", flow_id=flow_id)).warnings
    assert (
        "if a step fails because it needs the files, start a new run, or retry from step 'download'"
        in warning
    )


@rule("9.9")
async def test_retry_of_an_older_run_warns_after_the_default_keep_time(api):
    flow_id = await fail_after_download(api, step("load", "connect"), keep_failed_s=None)
    await api.engine.advance(24 * HOUR)
    (warning,) = (await api.call("RetryFlow", flow_id=flow_id)).warnings
    assert warning.startswith("the workspace may have expired")


@rule("9.9")
async def test_loop_with_removed_items_is_assumed_to_have_used_the_workspace_of_an_older_run(api):
    flow_id = await api.add_graph(
        step("download", for_each=[1], job=BRIEF), step("load", "download")
    )
    await api.work()
    load_id = await job_at(api, flow_id, "load")
    await api.call(
        "ReportProgress",
        job_id=load_id,
        progress_json='{"anvilmq.io/workspace": "a"}',
        without_lease=True,
    )
    await api.engine.advance(HOUR)
    assert (await error_of(api, "RetryJob", job_id=load_id)).endswith("use --from download)")


@rule("9.9")
async def test_retry_of_a_completed_graph_repeats_nothing(api):
    flow_id = await api.add_graph(step("pay"))
    await api.work()
    assert "retry one of its steps" in await error_of(api, "RetryJob", job_id=flow_id)


@rule("9.9")
async def test_retry_of_a_graph_whose_root_has_been_removed_is_refused(api):
    await api.call("UpdateQueue", queue=QUEUE, config={"defaults": {"retain_completed_ms": 1}})
    flow_id = await api.add_graph(
        step("pay"), step("notify", optional=True, job={"queue": "other"})
    )
    await api.work()
    await api.work(fail=["notify"], queue="other")
    await api.engine.advance(HOUR)
    assert [job.name for job in await api.stored()] == ["notify"]
    assert "removed" in await error_of(api, "RetryFlow", flow_id=flow_id)


@rule("9.9")
async def test_retry_of_a_caller_is_refused_if_its_called_graph_cannot_be_retried(api):
    await api.put_template("inner", step("charge"), pinned=True)
    await api.add(queue=QUEUE)
    (caller,) = await api.claim(1, QUEUE)
    await api.call_child(caller, template={"name": "inner"})
    await api.work(fail=["charge"])
    await fail_by_call(api, caller)
    await api.put_template("inner", step("renamed"), pinned=True)
    assert "no longer has the step" in await error_of(api, "RetryJob", job_id=caller.job_id)


@rule("9.11")
async def test_retry_does_not_delete_the_pending_clean_up_of_a_later_step(api):
    unlock = step("unlock", job={"queue": "other"})
    await api.put_template("inner", step("report"), finally_steps=[unlock])
    later = step("later", "load", template="inner", run_if="finished")
    flow_id = await api.add_graph(step("load"), later)
    await api.work(fail=["load"])
    load_id = await job_at(api, flow_id, "load")
    assert "clean" in await error_of(api, "RetryJob", job_id=load_id)
    assert await api.work(queue="other") == ["unlock"]


@rule("9.5")
async def test_step_that_reads_removed_items_fails_without_running(api):
    report = step("report", "approve", data="$(steps.pay.items)")
    flow_id = await api.add_graph(
        step("pay", for_each=[0], job=BRIEF), step("approve", signal=0), report
    )
    await api.work()
    await api.engine.advance(HOUR)
    await api.call("SignalJob", job_id=flow_id, name="approve")
    assert await api.work() == []
    assert "have been removed" in (await api.job(flow_id)).finish_message


@rule("9.9")
@pytest.mark.parametrize(
    "progress",
    [
        {"anvilmq.io/workspace": 1},
        {"anvilmq.io/workspace": "uid", "anvilmq.io/workspace-scope": "?"},
    ],
)
async def test_progress_that_only_resembles_a_workspace_does_not_prevent_a_retry(api, progress):
    flow_id = await api.add_graph(step("build"), step("publish", "build"))
    (build,) = await api.claim(1, QUEUE)
    lease = {"job_id": build.job_id, "lease_token": build.lease_token}
    await api.call("ReportProgress", **lease, progress_json=json.dumps(progress))
    await api.settle(build)
    await api.work(fail=["publish"])
    await api.engine.advance(3 * 24 * HOUR)
    await api.call("RetryFlow", flow_id=flow_id)
    assert await api.work() == ["publish"]
