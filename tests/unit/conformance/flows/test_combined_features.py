"""Older rules also hold for nested templates, clean-up and calls."""

from unittest.mock import Mock

import pytest

from anvilmq.management import job_reasons
from anvilmq_broker.domain.state import FinishReason, State
from anvilmq_broker.gateway.status import Failure
from anvilmq_broker.metrics import MAX_QUEUES
from anvilmq_broker.store.queries import group_queries
from tests.support.bundles import QUEUE
from tests.support.durable import COMPENSATED_STEPS
from tests.support.graphs import root, step
from tests.support.rules import rule

CALL = [{"kind": "CHECKPOINT_KIND_CALL", "name": "call"}]
FAILED = {"filter": {"states": [State.FAILED]}, "all_queues": True}


def grouped(group_id):
    return {"queue": "q", "name": "credit", "group_id": group_id}


@rule("10.5")
async def test_called_graph_cleans_up_after_its_cancelled_caller_is_removed(api):
    (caller,) = await api.start_jobs(policy={"keep_failed": 0})
    graph = await api.call_child(
        caller, graph=root(step("reserve"), finally_steps=[step("release")]).graph
    )
    await api.settle(caller, "SUSPEND", waits=CALL)
    (reserve,) = await api.claim(1, QUEUE)
    await api.call("CancelFlow", flow_id=caller.job_id)
    await api.settle(reserve, "FAIL")
    assert await api.stored(queue="q") == []
    assert await api.work() == ["release"]
    assert await api.states([graph]) == [State.CANCELLED]


@rule("10.5")
async def test_job_whose_root_was_removed_can_call_a_graph_with_an_approval(api):
    (first,) = await api.start_jobs(policy={"keep_completed": 0})
    await api.call_child(first, job={"queue": "q", "name": "second"})
    await api.settle(first)
    (second,) = await api.claim()
    await api.call_child(
        second, graph=root(step("approve", signal=0), step("ship", "approve")).graph
    )
    (approval,) = (await api.call("ListApprovals")).approvals
    assert approval.flow_id == first.job_id
    await api.call("DecideApproval", job_id=approval.job_id, approve_json="true")
    assert await api.work() == ["ship"]


async def test_numeric_key_of_a_call_is_not_mistaken_for_an_item(api):
    (caller,) = await api.start_jobs(data=b"{}")
    await api.call_child(
        caller, key="0", graph=root(step("approve", signal=0), step("ship", "approve")).graph
    )
    assert [(one.step, one.item_json) for one in (await api.call("ListApprovals")).approvals] == [
        ("0.approve", "")
    ]


@rule("9.9")
@pytest.mark.parametrize("tolerance", [{"optional": True}, {"for_each": [1], "max_failures": 1}])
@pytest.mark.parametrize(
    "last_steps", [[], [step("approve", "charge", signal=0)]], ids=["completed", "running"]
)
async def test_bulk_actions_skip_a_failure_that_the_graph_has_tolerated(api, tolerance, last_steps):
    await api.call("UpdateQueue", queue=QUEUE, config={"dead_letter_queue": "dead"})
    await api.add_graph(step("enrich", **tolerance), step("charge", "enrich"), *last_steps)
    assert await api.work(fail=["enrich"]) == ["enrich", "charge"]
    for dry_run in (True, False):
        result = await api.call("RetryJobs", dry_run=dry_run, **FAILED)
        assert (result.retried_count, result.skipped_count) == (0, 1)
    assert (await api.call("RedriveJobs", filter={"queue": "dead"})).skipped_count == 1
    assert await api.work() == []
    (failed,) = await api.stored(states=[State.FAILED])
    await api.call("RetryJob", job_id=failed.job_id)
    assert await api.work() == ["enrich", "charge"]


@rule("9.9")
@pytest.mark.parametrize("has_completed", [True, False])
async def test_bulk_retry_skips_a_call_whose_failure_was_caught(api, has_completed):
    (caller,) = await api.start_jobs()
    await api.call_child(caller, job={"queue": QUEUE, "name": "charge"})
    await api.work(fail=["charge"])
    if has_completed:
        await api.settle(caller)
    else:
        failure = CALL[0] | {"status": "CHECKPOINT_STATUS_FAILED", "error": {"message": "declined"}}
        await api.call(
            "SaveSteps",
            steps=[failure | {"job_id": caller.job_id, "lease_token": caller.lease_token}],
        )
    await api.call("RetryJobs", **FAILED)
    assert await api.work() == []
    page = await api.call("ListQueues", include_failures=True)
    (queue,) = [queue for queue in page.queues if queue.counts.failed]
    assert not queue.recent_failures.sources


async def test_explanations_of_a_nested_template_name_its_own_steps(api):
    await api.put_template("rollout", step("approve", signal=0), step("staging", "approve"))
    await api.add_graph(
        step("build"),
        step("first", "build", template="rollout"),
        step("approve", "first", signal=0),
    )
    await api.engine.advance(5)
    await api.work()
    (approval,) = (await api.call("ListApprovals")).approvals
    job = await api.job(approval.job_id)
    assert f"`anvilmq job signal {job.job_id} approve`" in job_reasons.explain_state(job, 0)
    assert (await api.job(job.parent_ids[0])).wait.holder_job_id == job.job_id


@rule("10.5")
@pytest.mark.parametrize("groups", ["ab", "abcd"])
@pytest.mark.parametrize("suspends", [True, False])
async def test_call_that_closes_a_cycle_of_groups_is_refused(api, groups, suspends):
    *callers, last = [(await api.start_jobs(group_id=group))[0] for group in groups]
    for caller, following in zip(callers, groups[1:], strict=True):
        await api.call_child(caller, job=grouped(following))
        if suspends:
            await api.settle(caller, "SUSPEND", waits=CALL)
    with pytest.raises(Failure, match="deadlock"):
        await api.call_child(last, job=grouped("a"))
    assert await api.call_child(last, job=grouped("other"))


@pytest.mark.parametrize("failing", [[], ["ship"]])
async def test_retrying_the_flow_of_a_deleted_caller_repeats_no_completed_step(api, failing):
    await api.put_template("order", step("charge"), step("ship", "charge"))
    (caller,) = await api.start_jobs(policy={"keep_completed": 0})
    await api.call_child(caller, template={"name": "order"})
    await api.settle(caller)
    assert await api.work(fail=failing) == ["charge", "ship"]
    await api.call("RetryFlow", flow_id=caller.job_id)
    assert await api.work() == failing


@rule("10.5")
async def test_called_template_with_a_step_in_the_callers_group_fails(api):
    await api.put_template("transfer", step("credit", job=grouped("a")))
    (caller,) = await api.start_jobs(group_id="a")
    called = await api.job(await api.call_child(caller, template={"name": "transfer"}))
    assert "would never start" in called.finish_message


@rule("3.8")
@pytest.mark.parametrize("delay_ms", [0, 1_000])
async def test_wait_behind_a_group_is_reported_unless_the_group_is_paused(api, delay_ms):
    (holder,) = await api.start_jobs(group_id="a")
    await api.settle(
        holder,
        "SUSPEND",
        waits=[{"kind": "CHECKPOINT_KIND_SIGNAL_WAIT", "name": "go", "signal": "go"}],
    )
    await api.add(2, group_id="a", delay_ms=delay_ms)
    await api.engine.advance(60_000 + delay_ms)
    wait = (await api.call("GetQueue", queue="q")).queue.group_wait
    assert (wait.group_id, wait.age_ms, wait.holder_job_id) == ("a", 60_000, holder.job_id)
    assert api.metric("anvilmq_queue_oldest_group_wait_seconds") == {("q",): 60}
    await api.call("PauseGroup", queue="q", group_id="a")
    assert api.metric("anvilmq_queue_oldest_group_wait_seconds") == {("q",): 0}


@rule("3.8")
@pytest.mark.parametrize("is_running", [True, False])
async def test_large_paused_group_does_not_hide_the_wait_behind_another_group(
    api, monkeypatch, is_running
):
    monkeypatch.setattr(group_queries, "_MAX_CHECKED_WAITS", 20)
    await api.call("PauseGroup", queue="q", group_id="paused")
    await api.add(30, group_id="paused")
    (holder,) = await api.start_jobs(group_id="a", policy={"lease_ms": 3_600_000})
    if not is_running:
        await api.settle(holder, "RELEASE", delay_ms=3_600_000)
    await api.add(2, group_id="a")
    await api.engine.advance(60_000)
    wait = (await api.call("GetQueue", queue="q")).queue.group_wait
    assert (wait.group_id, wait.age_ms, wait.holder_job_id) == ("a", 60_000, holder.job_id)


async def schedule(api, policy, **target):
    spec = {
        "schedule": {"every_ms": 8_000},
        "concurrency_policy": f"CONCURRENCY_POLICY_{policy}",
        **target,
    }
    await api.call("UpsertScheduler", scheduler={"name": "nightly", "spec": spec})
    await api.engine.advance(8_000)


@rule("6.6")
async def test_replacement_waits_for_the_clean_up_of_the_previous_run(api):
    await api.put_template("tests", step("create"), finally_steps=[step("destroy")])
    await schedule(api, "REPLACE", flow={"template": "tests"})
    (create,) = await api.claim(1, QUEUE)
    await api.engine.advance(17_000)
    await api.restart()
    await api.settle(create, "FAIL")
    assert await api.work() == ["destroy"]
    assert (await api.job(create.flow_id)).finish_reason == FinishReason.REPLACED
    await api.engine.advance(2_000)
    assert await api.work() == ["create", "destroy"]


@rule("6.6")
async def test_replacement_waits_for_a_compensation_and_spares_its_calls(api):
    await schedule(api, "REPLACE", job={"queue": "q", "name": "order"})
    (run,) = await api.claim()
    saved = {"kind": "CHECKPOINT_KIND_COMPENSATION", "name": "cancel", "duration_ms": 60_000}
    await api.call(
        "SaveSteps", steps=[saved | {"job_id": run.job_id, "lease_token": run.lease_token}]
    )
    await api.settle(
        run,
        "SUSPEND",
        waits=[{"kind": "CHECKPOINT_KIND_SLEEP", "name": "nap", "duration_ms": 60_000}],
    )
    await api.engine.advance(8_000)
    (compensation,) = await api.claim(2)
    await api.call_child(compensation, job={"queue": QUEUE, "name": "refund"})
    await api.engine.advance(4_000)
    assert await api.work() == ["refund"]
    await api.settle(compensation)
    await api.engine.advance(2_000)
    assert await api.work(queue="q") == ["order"]


@rule("6.6")
async def test_forbid_keeps_a_run_that_waits_in_the_queue_of_a_nested_template(api):
    await api.put_template("inner", step("deploy", job={"queue": "q"}))
    await api.put_template("outer", step("first", template="inner"), step("report", "first"))
    await schedule(api, "FORBID", flow={"template": "outer"})
    await api.engine.advance(8_000)
    assert [job.state for job in await api.stored(name="deploy")] == [State.WAITING]


@rule("9.11")
@pytest.mark.parametrize("stops", [True, False])
async def test_clean_up_waits_a_limited_time_for_a_nested_template_past_its_deadline(api, stops):
    await api.put_template("inner", step("test"), timeout_ms=1_000)
    await api.add_graph(
        step("first", template="inner"), finally_steps=[step("destroy")], finally_timeout_ms=5_000
    )
    (test,) = await api.claim(1, QUEUE)
    await api.engine.advance(2_000)
    assert await api.work() == []
    await (api.settle(test, "FAIL") if stops else api.engine.advance(4_000))
    assert await api.work() == ["destroy"]


async def test_deleted_queue_frees_its_metric_label(api):
    jobs = [{"queue": f"q{index}", "name": "job", "group_id": "g"} for index in range(MAX_QUEUES)]
    await api.call("AddJobBulk", jobs=jobs)
    await api.run()
    await api.call("ObliterateQueue", queue="q0", confirm="q0")
    await api.run()
    assert api.metric("anvilmq_attempts_total")["q", "completed"] == 1
    assert not [
        family.name
        for family in api.engine.snapshot()
        for one in family.samples
        if "q0" in one.labels
    ]


@pytest.mark.parametrize("oldest_first", [True, False])
async def test_listing_many_queues_by_finish_time_takes_few_statements(
    api, oldest_first, monkeypatch
):
    jobs = [
        {
            "queue": f"q{index % 150 if index % 3 else 0}",
            "name": "job",
            "expires_after_ms": 1 + index % 7,
        }
        for index in range(600)
    ]
    await api.call("AddJobBulk", jobs=jobs)
    await api.engine.advance(10)
    expected = sorted(
        await api.stored(),
        key=lambda job: (job.finished_at_ms, job.job_id),
        reverse=not oldest_first,
    )
    database, listed, token = Mock(wraps=api.store.database, in_transaction=False), [], ""
    monkeypatch.setattr(api.store, "database", database)
    request = {
        "filter": {"states": [State.CANCELLED]},
        "by_finish_time": True,
        "oldest_first": oldest_first,
    }
    for _ in range(2):
        page = await api.call("ListJobs", page_size=300, page_token=token, **request)
        listed, token = [*listed, *page.jobs], page.next_page_token
    assert [job.job_id for job in listed] == [job.job_id for job in expected]
    assert len(database.method_calls) < 60


async def test_editing_a_failed_job_with_its_own_retention_keeps_the_counts(api):
    await api.call(
        "UpdateJob", job_id=await api.run("FAIL", policy={"retain_failed_ms": 60_000}), data=b"1"
    )
    assert api.store.violations() == []


async def test_explanation_of_a_held_job_names_its_paused_group(api):
    (held,) = await api.start_jobs(group_id="a")
    await api.settle(held, "RELEASE", hold=True, reason="the code has changed")
    await api.call("PauseGroup", queue="q", group_id="a")
    await api.engine.advance(60_000)
    why = job_reasons.explain_state(await api.job(held.job_id), 0)
    assert (
        "the code has changed; also, its group is paused (continue with `anvilmq group resume q a`)"
        in why
    )


async def compensate_and_fail(api, delivery):
    lease = {"job_id": delivery.job_id, "lease_token": delivery.lease_token}
    await api.call("SaveSteps", steps=[lease | step for step in COMPENSATED_STEPS])
    await api.settle(delivery, "FAIL", non_retryable=True, discarded_failures=["charge"])


@rule("10.6")
@pytest.mark.parametrize("shape", ["job", "tree", "graph"])
async def test_retry_by_filter_skips_compensated_jobs_and_their_ancestors_by_default(api, shape):
    job = {"job": {"queue": "q", "name": "order"}}
    if shape == "job":
        await api.call("AddJob", **job)
    elif shape == "tree":
        child = job | {"key": "order", "on_failure": "CHILD_FAILURE_POLICY_FAIL_PARENT"}
        await api.call(
            "AddFlow", root={"job": {"queue": "q", "name": "parent"}, "children": [child]}
        )
    else:
        await api.call("AddFlow", root={"graph": {"steps": [job | {"name": "order"}]}})
    (delivery,) = (
        await api.call("ClaimJobs", worker={"worker_id": "w"}, queues=["q"], max_jobs=1)
    ).deliveries
    await compensate_and_fail(api, delivery)
    compensated = sorted(one.job_id for one in await api.stored(queue="q"))
    await api.settle(*await api.start_jobs(), "FAIL", non_retryable=True)
    for dry_run in (True, False):
        result = await api.call("RetryJobs", filter={"queue": "q"}, dry_run=dry_run)
        assert (result.retried_count, result.skipped_count) == (1, 1 if shape == "job" else 2)
        assert (list(result.compensated_job_ids), dict(result.skip_reasons)) == (compensated, {})
    assert set(await api.states(compensated)) == {State.FAILED}
    await api.call("RetryJobs", filter={"queue": "q"}, include_compensated=True)
    assert await api.states([delivery.job_id]) == [State.WAITING]


@rule("10.6")
@pytest.mark.parametrize("by_id", [True, False])
async def test_redrive_by_filter_skips_compensated_jobs_by_default(api, by_id):
    await api.call("UpdateQueue", queue="q", config={"dead_letter_queue": "dead"})
    await api.call("AddJobBulk", jobs=[{"queue": "q", "name": "order"}] * 2)
    compensated, plain = await api.claim(2, "q")
    await compensate_and_fail(api, compensated)
    await api.settle(plain, "FAIL", non_retryable=True)
    for dry_run in (True, False):
        result = await api.call("RedriveJobs", filter={"queue": "dead"}, dry_run=dry_run)
        assert (result.redriven_count, result.skipped_count) == (1, 1)
        assert (list(result.compensated_job_ids), dict(result.skip_reasons)) == (
            [compensated.job_id],
            {},
        )
    assert await api.states([compensated.job_id, plain.job_id]) == [State.FAILED, State.WAITING]
    (letter,) = await api.stored(queue="dead")
    if by_id:
        assert (await api.call("RedriveJob", job_id=letter.job_id, force=True)).later_steps == [
            "release"
        ]
    else:
        await api.call("RedriveJobs", filter={"queue": "dead"}, include_compensated=True)
    assert await api.states([compensated.job_id]) == [State.WAITING]


@rule("9.3")
async def test_clients_get_an_incomplete_result_as_plain_json(api):
    await api.put_template("inner", step("draw"))
    flow_id = await api.add_graph(step("a", template="inner"))
    (delivery,) = await api.claim(1, QUEUE)
    await api.settle(delivery, "COMPLETE", result=b'"%s"' % (b"x" * ((256 << 10) - 2)))
    nested, top = (await api.events("COMPLETED", flow_id=flow_id))[1:]
    for one in (nested, (await api.call("GetJob", job_id=nested.job_id)).job):
        assert (one.result, one.result_content_type) == (b"{}", "application/json")
    assert top.result == b'{"a":{}}'


@rule("10.6")
@pytest.mark.parametrize("shape", ["tree", "graph"])
@pytest.mark.parametrize("retry", ["flow", "root", "restart"])
async def test_retry_of_a_flow_names_the_later_steps_unless_their_job_restarts(api, shape, retry):
    order = {"job": {"queue": "q", "name": "order"}}
    child = order | {"key": "order", "on_failure": "CHILD_FAILURE_POLICY_FAIL_PARENT"}
    roots = {
        "tree": order | {"children": [child]},
        "graph": {"graph": {"steps": [order | {"name": "order"}]}},
    }
    flow_id = (await api.call("AddFlow", root=roots[shape])).flow_id
    (delivery,) = await api.claim(1, "q")
    await compensate_and_fail(api, delivery)
    if retry == "flow":
        response = await api.call("RetryFlow", flow_id=flow_id, force=True)
    else:
        job_id = flow_id if retry == "root" else delivery.job_id
        response = await api.call("RetryJob", job_id=job_id, restart=retry == "restart", force=True)
    assert response.later_steps == ([] if retry == "restart" else ["release"])
