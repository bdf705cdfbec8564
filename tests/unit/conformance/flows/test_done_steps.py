"""A step that was repaired by hand can be recorded as completed."""

import pytest

from anvilmq_broker.domain.state import State
from anvilmq_broker.gateway import validate
from anvilmq_broker.gateway.status import Failure
from tests.support.bundles import QUEUE
from tests.support.graphs import step
from tests.support.rules import rule
from tests.unit.conformance.limited_runs import fail_by_call


async def mark(api, flow_id, name, result="1"):
    return await api.call("RetryFlow", flow_id=flow_id, done_step=name, done_result_json=result)


async def rejection_for(api, flow_id, name):
    before = await api.stored()
    rejection = await api.rejection("RetryFlow", flow_id=flow_id, done_step=name)
    assert await api.stored() == before
    return rejection.message


async def job_named(api, name):
    (job,) = await api.stored(name=name)
    return (await api.call("GetJob", job_id=job.job_id)).job


@rule("9.15")
async def test_later_steps_get_the_result_and_other_failures_and_cleanup_run_again(api):
    steps = step("load"), step("other"), step("report", data="$(steps.load.result)")
    flow_id = await api.add_graph(*steps, finally_steps=[step("unlock")])
    await api.work(fail=["load", "other"])
    await mark(api, flow_id, "load", '{"rows":3}')
    await api.restart()
    assert sorted(await api.work()) == ["other", "report", "unlock"]
    assert await api.states([flow_id]) == [State.COMPLETED]
    assert (await job_named(api, "report")).data == b'{"rows":3}'
    load = await job_named(api, "load")
    assert (load.state, load.starts, len(load.attempts) > 0) == (State.COMPLETED, 1, True)
    assert load.finish_message.startswith("marked as done")


@rule("9.15")
async def test_reader_of_a_missing_result_fails_until_the_result_is_given(api):
    flow_id = await api.add_graph(step("load"), step("report", data="$(steps.load.result)"))
    await api.work(fail=["load"])
    await mark(api, flow_id, "load", "")
    assert (await api.work(), await api.states([flow_id])) == ([], [State.FAILED])
    assert "without a result" in (await job_named(api, "report")).finish_message
    await mark(api, flow_id, (await job_named(api, "load")).job_id)
    assert (await api.work(), await api.states([flow_id])) == (["report"], [State.COMPLETED])
    assert "already completed" in await rejection_for(api, flow_id, "report")


@pytest.mark.parametrize(
    ("options", "path"),
    [
        ({"for_each": [1]}, "work.0"),
        ({"template": "inner"}, "work.work"),
        ({"template": "inner", "for_each": [1]}, "work.0.work"),
    ],
)
async def test_item_or_nested_step_can_be_marked_but_not_its_container(api, options, path):
    await api.put_template("inner", step("work"))
    flow_id = await api.add_graph(step("work", **options), step("after", "work"))
    await api.work(fail=["work"])
    assert "no job of its own" in await rejection_for(api, flow_id, "work")
    await mark(api, flow_id, path)
    assert (await api.work(), await api.states([flow_id])) == (["after"], [State.COMPLETED])


@rule("9.15")
async def test_approval_cannot_be_bypassed(api):
    flow_id = await api.add_graph(
        step("plan"), step("approve", "plan", signal=60_000), step("apply", "approve")
    )
    assert "has not finished" in await rejection_for(api, flow_id, "plan")
    await api.work()
    await api.call("DecideApproval", job_id=flow_id, step="approve", approve_json="true")
    await api.work(fail=["apply"])
    await api.call("RetryJob", job_id=(await job_named(api, "plan")).job_id, force=True)
    await api.work()
    await api.call("CancelFlow", flow_id=flow_id)
    assert "no job of its own" in await rejection_for(api, flow_id, "approve")
    assert "was not attempted" in await rejection_for(api, flow_id, "apply")
    assert "has no step 'aply'" in await rejection_for(api, flow_id, "aply")


async def test_cleanup_step_can_be_marked_once_no_other_step_has_failed(api):
    flow_id = await api.add_graph(step("load"), finally_steps=[step("unlock")])
    await api.work(fail=["load", "unlock"])
    assert "repair that step first" in await rejection_for(api, flow_id, "unlock")
    await mark(api, flow_id, "load")
    assert await api.work(fail=["unlock"]) == ["unlock"]
    await mark(api, flow_id, "unlock")
    assert (await api.work(), await api.states([flow_id])) == ([], [State.COMPLETED])


async def test_later_steps_wait_for_a_slot(api):
    await api.put_template(
        "migrate", step("schema"), step("seed", "schema"), concurrency={"limit": 1}
    )
    failed = (await api.call("RunFlowTemplate", template="migrate")).flow_id
    await api.work(fail=["schema"])
    await api.call("RunFlowTemplate", template="migrate")
    (holder,) = await api.claim(1, QUEUE)
    await mark(api, failed, "schema")
    assert await api.work() == []
    await api.settle(holder, "COMPLETE")
    assert (await api.work(), await api.states([failed])) == (["seed", "seed"], [State.COMPLETED])


async def test_pinned_run_does_not_need_the_step_in_its_template(api):
    await api.put_template("release", step("build"), step("ship", "build"), pinned=True)
    flow_id = (await api.call("RunFlowTemplate", template="release")).flow_id
    await api.work(fail=["build"])
    await api.put_template("release", step("ship"), pinned=True)
    assert (await mark(api, flow_id, "build")).pinned_templates == ["release"]
    assert await api.work() == ["ship"]


async def test_failed_call_of_the_step_does_not_run_again(api):
    flow_id = await api.add_graph(step("load"), step("after", "load"))
    (caller,) = await api.claim(1, QUEUE)
    await api.call_child(caller, job={"queue": QUEUE, "name": "charge"})
    assert await api.work(fail=["charge"]) == ["charge"]
    await api.settle(caller, "FAIL", non_retryable=True, discarded_failures=["call"])
    await mark(api, flow_id, "load")
    assert (await api.work(), await api.states([flow_id])) == (["after"], [State.COMPLETED])


@pytest.mark.parametrize(
    "fields", [{"done_result_json": "1"}, {"done_step": "load", "done_result_json": "{"}]
)
async def test_invalid_result_is_rejected(api, fields):
    flow_id = await api.add_graph(step("load"))
    assert (
        "done_result_json" in (await api.rejection("RetryFlow", flow_id=flow_id, **fields)).message
    )


async def fail_two_payments(api):
    flow_id = await api.add_graph(
        step("pay", for_each=[0, 1, 2]), step("audit"), step("publish", "pay", "audit")
    )
    for delivery in await api.claim(10, QUEUE):
        is_paid = (await api.job(delivery.job_id)).node_key == "0"
        await api.settle(delivery, "COMPLETE" if is_paid else "FAIL", non_retryable=True)
    return flow_id


@rule("9.15")
async def test_several_steps_are_marked_together_and_the_other_failures_are_named(api):
    flow_id = await fail_two_payments(api)
    response = await api.call("RetryFlow", flow_id=flow_id, done_steps=["pay.1", "pay.2", "pay.1"])
    assert (response.other_failed_steps, response.other_failed_count) == (["audit"], 1)
    assert await api.work() == ["audit", "publish"]


@rule("9.15")
async def test_one_step_that_cannot_be_marked_refuses_the_whole_request(api):
    flow_id = await fail_two_payments(api)
    before = await api.stored()
    rejection = await api.rejection("RetryFlow", flow_id=flow_id, done_steps=["pay.1", "pay.0"])
    assert (
        rejection.message
        == "step 'pay.0' cannot be marked as done, because it has already completed"
    )
    assert await api.stored() == before


@rule("9.15")
@pytest.mark.parametrize("result", ["", "1"])
async def test_repeated_repair_changes_nothing(api, result):
    flow_id = await api.add_graph(step("load"), step("other"), step("publish", "load"))
    await api.work(fail=["load", "other"])
    await mark(api, flow_id, "load", result)
    assert sorted(await api.work(fail=["other"])) == ["other", "publish"]
    before = await api.stored()
    response = await mark(api, flow_id, "load", result)
    assert (response.retried_count, response.already_done_steps) == (0, ["load"])
    assert await api.stored() == before


@rule("9.15")
async def test_steps_that_are_already_done_are_ignored_among_others(api):
    flow_id = await api.add_graph(step("load"), step("other"), step("publish", "load"))
    await api.work(fail=["load", "other"])
    await mark(api, flow_id, "load", "")
    await api.work(fail=["other"])
    response = await api.call("RetryFlow", flow_id=flow_id, done_steps=["load", "other"])
    assert response.already_done_steps == ["load"]
    assert (await api.work(), await api.states([flow_id])) == ([], [State.COMPLETED])


async def test_repeated_repair_with_another_result_is_rejected(api):
    flow_id = await api.add_graph(step("load"))
    await api.work(fail=["load"])
    await mark(api, flow_id, "load", "1")
    rejection = await api.rejection(
        "RetryFlow", flow_id=flow_id, done_step="load", done_result_json="2"
    )
    assert "already completed with another result" in rejection.message


@rule("9.15")
async def test_wait_for_the_repair_is_not_run_time(api):
    flow_id = await api.add_graph(step("load"))
    (delivery,) = await api.claim(1, QUEUE)
    await api.engine.advance(2_000)
    await api.settle(delivery, "FAIL")
    await api.engine.advance(600_000)
    await mark(api, flow_id, "load")
    load = await job_named(api, "load")
    assert load.finished_at_ms == api.clock.wall_ms()
    assert load.finished_at_ms - load.started_at_ms == 2_000


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        (
            {"done_steps": ["a", "b"], "done_result_json": "1"},
            "done_result_json: applies to one step",
        ),
        (
            {"done_steps": ["a"], "done_results_json": {"b": "1"}},
            "done_results_json: has a result for 'b'",
        ),
        (
            {"done_steps": ["a"], "done_results_json": {"a": "{"}},
            "done_results_json.a: must be valid JSON",
        ),
        (
            {"done_step": "a", "done_result_json": "1", "done_results_json": {"a": "1"}},
            "done_results_json: cannot be combined",
        ),
        ({"done_steps": ["a"], "done_step": "b"}, "done_steps: cannot be combined"),
        ({"done_steps": ["a", ""]}, "done_steps[1]: is required"),
        ({"done_steps": ["a"] * 1_001}, "done_steps: must have at most 1000 steps"),
    ],
)
async def test_invalid_list_of_steps_is_rejected(api, fields, message):
    flow_id = await api.add_graph(step("load"))
    assert (await api.rejection("RetryFlow", flow_id=flow_id, **fields)).message.startswith(message)


@rule("9.15")
async def test_one_retry_takes_a_result_for_each_item_and_cleans_up_once(api):
    steps = step("pay", for_each=[0, 1]), step("sum", data="$(steps.pay.result)")
    flow_id = await api.add_graph(*steps, finally_steps=[step("notify")])
    await api.work(fail=["pay"])
    request = {
        "flow_id": flow_id,
        "done_steps": ["pay.0", "pay.1"],
        "done_results_json": {"pay.0": "5"},
    }
    assert (await api.call("PlanRetry", flow=request)).warnings == [
        "step 'sum' will fail if it runs, because it needs a result for 'pay.1'; mark that step as done with a result"
    ]
    request["done_results_json"]["pay.1"] = "6"
    assert (await api.call("RetryFlow", **request)).warnings == []
    (total,) = await api.claim(10, "mail")
    assert total.data == b"[5,6]"
    await api.settle(total)
    assert await api.work() == ["notify"]


async def test_long_list_of_steps_is_rejected_without_checking_each_name(api, monkeypatch):
    checked = []
    monkeypatch.setattr(validate, "without_nul", lambda _value, field: checked.append(field))
    with pytest.raises(Failure, match="must have at most 1000 steps, got 5000"):
        await api.call("RetryFlow", flow_id="any", done_steps=["a"] * 5_000)
    assert checked == ["flow_id"]


@rule("9.15")
async def test_step_that_is_named_twice_is_marked_once(api):
    flow_id = await api.add_graph(step("load"), step("report", "load"))
    await api.work(fail=["load"])
    names = ["load", (await job_named(api, "load")).job_id]
    await api.call("RetryFlow", flow_id=flow_id, done_steps=names)
    assert await api.work() == ["report"]


@rule("9.15")
async def test_step_cannot_get_two_results(api):
    flow_id = await api.add_graph(step("load"), step("report", "load"))
    await api.work(fail=["load"])
    results = {"load": "1", (await job_named(api, "load")).job_id: "2"}
    error = await api.rejection(
        "RetryFlow", flow_id=flow_id, done_steps=list(results), done_results_json=results
    )
    assert error.reason == "JOB_STATE"
    assert await api.work() == []


@rule("9.15")
async def test_step_of_another_flow_cannot_be_marked(api):
    await api.add_graph(step("other"))
    flow_id = await api.add_graph(step("load"))
    await api.work(fail=["other", "load"])
    assert "no step" in await rejection_for(api, flow_id, (await job_named(api, "other")).job_id)


@rule("9.15")
async def test_step_with_an_unfinished_child_cannot_be_marked(api):
    flow_id = await api.add_graph(step("load"))
    (load,) = await api.claim(1, QUEUE)
    await api.call_child(load, job={"queue": "other", "name": "child"})
    await api.settle(load, "FAIL", non_retryable=True)
    assert "unfinished children" in await rejection_for(api, flow_id, "load")


@rule("9.15")
async def test_step_of_a_called_graph_cannot_be_marked(api):
    await api.put_template("inner", step("charge"))
    flow_id = await api.add_graph(step("caller"))
    (caller,) = await api.claim(1, QUEUE)
    await api.call_child(caller, template={"name": "inner"})
    await api.work(fail=["charge"])
    await fail_by_call(api, caller)
    charge = await job_named(api, "charge")
    assert "a handler called its graph" in await rejection_for(api, flow_id, charge.job_id)


@rule("9.15")
async def test_job_of_a_tree_cannot_be_marked(api):
    child = {"key": "load", "job": {"queue": QUEUE, "name": "load"}}
    tree = {"job": {"queue": QUEUE, "name": "report"}, "children": [child]}
    flow_id = (await api.call("AddFlow", root=tree)).flow_id
    await api.work(fail=["load"])
    assert "not a graph" in await rejection_for(api, flow_id, "load")
