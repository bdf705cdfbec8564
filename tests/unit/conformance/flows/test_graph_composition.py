"""Clean-up steps and nested templates, in the cases that the model does not generate."""

import pytest
from msgspec.structs import replace

from anvilmq_broker.domain.flows import conditions, graph
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.attempts import ErrorInfo, Report
from anvilmq_broker.domain.messages.checkpoints import SendSignal
from anvilmq_broker.domain.messages.flows import AddFlows, CancelFlow, GetFlow, NewNode, RetryFlow
from anvilmq_broker.domain.messages.jobs import CancelJob, DeleteJob, RetryJob
from anvilmq_broker.domain.messages.templates import (
    DeleteTemplate,
    RunTemplate,
    TemplateSpec,
    UpsertTemplate,
)
from anvilmq_broker.domain.state import FinishReason
from tests.support import bundles, graphs
from tests.support.graphs import add_graph, step, store_template
from tests.support.rules import rule

REPORT = step("report", data=["$(flow.state)", "$(flow.error)", "$(flow.errors)"])


@rule("9.11")
def test_clean_up_reads_the_errors_and_its_own_failure_is_reported_beside_them(store):
    flow = add_graph(
        store,
        step("a"),
        step("b", "a"),
        finally_steps=[step("undo", data="$(steps.b.result)"), REPORT, step("drop")],
    )
    error = "Timeout: no reply"
    store.settle_one(replace(bundles.fail(flow.start("a")), error=ErrorInfo("Timeout", "no reply")))
    assert flow.complete("report") == [
        "failed",
        f"step 'a' failed: {error}",
        [{"step": "a", "error": error}],
    ]
    assert store.send(RetryFlow(flow.ref)).reason == "JOB_STATE"
    flow.fail("drop")
    assert flow.states()["undo"] == "skipped"
    root = flow.job("")
    assert root.finish_reason == FinishReason.CLEANUP_FAILED
    assert root.finish_message == f"step 'a' failed: {error}; clean-up step 'drop' failed"


@rule("9.11")
def test_clean_up_waits_for_the_items_of_a_loop_that_was_cancelled_alone(store):
    flow = add_graph(store, step("each", for_each=[1, 2]), finally_steps=[REPORT])
    running = flow.start("each")
    store.send(CancelJob(flow["each"]))
    assert not flow.job("each").finished_at_ms
    assert flow.states()["report"] == "waiting_children"
    store.settle_one(bundles.fail(running))
    assert flow.states()["each"] == "cancelled"
    assert flow.complete("report")[0] == "failed"


@rule("9.11")
@pytest.mark.parametrize(
    ("reason", "left_ms"), [("CleanupDeferred", 1_000), ("PodTerminating", 100)]
)
def test_clean_up_that_is_deferred_gets_its_whole_time_limit(store, reason, left_ms):
    flow = add_graph(
        store, step("a"), finally_timeout_ms=1_000, finally_steps=[step("each", for_each=[1])]
    )
    flow.complete("a")
    item = flow.start("each")
    store.clock.advance(900)
    store.send(Report(bundles.lease(item), None, blocked=(reason, "waiting for a pod")))
    store.clock.advance(left_ms - 1)
    store.reap(expired=[flow.ref])
    assert not flow.job("").finished_at_ms
    store.clock.advance(1)
    store.reap(expired=[flow.ref])
    assert flow.job("").finish_reason == FinishReason.CLEANUP_FAILED


@rule("9.11")
async def test_clean_up_that_was_deferred_still_times_out(api):
    root = graphs.root(step("a"), finally_steps=[step("drop")], finally_timeout_ms=5_000)
    flow_id = (await api.call("AddFlow", root=root)).flow_id
    await api.settle(*await api.claim(1, bundles.QUEUE))
    (drop,) = await api.claim(1, bundles.QUEUE)
    await api.engine.advance(4_000)
    blocked = {"reason": "CleanupDeferred"}
    await api.call(
        "ReportProgress", job_id=drop.job_id, lease_token=drop.lease_token, blocked=blocked
    )
    await api.engine.advance(4_000)
    assert not (await api.job(flow_id)).finished_at_ms
    await api.engine.advance(1_000)
    assert (await api.job(flow_id)).finish_reason == FinishReason.CLEANUP_FAILED


@rule("9.11")
def test_retrying_a_step_of_a_completed_flow_cleans_up_again(store):
    flow = add_graph(store, step("a"), finally_steps=[REPORT])
    for _ in range(2):
        flow.complete("a", 1)
        assert flow.complete("report") == ["completed", None, []]
        assert flow.result() == {"a": 1}
        store.send(RetryJob(flow["a"], force=True))


@rule("9.11")
def test_clean_up_runs_once_although_the_flow_is_cancelled_repeatedly_across_restarts(store):
    flow = add_graph(store, step("a"), timeout_ms=1_000, finally_steps=[REPORT])
    for _ in range(3):
        assert store.send(CancelFlow(flow.ref, "not needed")).signalled == 1
        store.reopen()
        store.clock.advance(1_000)
        store.reap(expired=[flow.ref])
    assert flow.complete("report") == ["cancelled", "not needed", []]
    assert (flow.states()[""], store.claim()) == ("cancelled", [])


@pytest.mark.parametrize(
    ("steps", "cleanups", "field", "problem"),
    [
        (
            [step("a", data="$(flow.state)")],
            [],
            "steps[0].job.data",
            "only in the steps under 'finally'",
        ),
        ([step("a", "b")], [step("b")], "steps[0].depends_on", "runs last"),
        ([step("a")], [step("a")], "finally_steps[0].name", "already used"),
        (
            [step("a")],
            [step("b", "a", run_if="failed")],
            "finally_steps[0].run_if",
            "$(flow.state)",
        ),
        ([step("a"), step("b", data="$(steps.a.items)")], [], "steps[1].job.data", "not a loop"),
        (
            [step("a", template="t", data={"n": "$(item)"})],
            [],
            "steps[0].template.parameters_json",
            "loops over items",
        ),
    ],
)
def test_an_invalid_graph_is_rejected_with_the_field(steps, cleanups, field, problem):
    rejection = graph.check(graphs.template_nodes(*steps, finally_steps=cleanups), None, "root")
    assert rejection.field == f"root.graph.{field}"
    assert problem in rejection.message


def test_a_misspelled_state_can_never_match():
    nodes = graphs.template_nodes(
        step("a"), finally_steps=[step("b", when=("$(flow.state)", ["Failed"]))]
    )
    (rejection,) = conditions.impossible_states(nodes, "root")
    assert rejection.field == "root.graph.finally_steps[0].when.in_json"


@rule("9.4")
def test_an_optional_reference_does_not_open_a_gate(store):
    gate = step("approve", signal=0, when=("$(steps.scan.result?.clean)", [False]))
    flow = add_graph(store, step("scan", optional=True), gate, step("publish", "approve"))
    flow.fail("scan")
    assert (flow.states()["approve"], flow.states()["publish"]) == ("failed", "skipped_by_failure")


@rule("9.6")
def test_retrying_the_item_that_stopped_a_loop_resumes_it(store):
    flow = add_graph(
        store, step("each", for_each=["x", "y"], data="$(item)", parallelism=1, max_failures=0)
    )
    flow.fail("each")
    assert flow.states()["each/1"] == "skipped_by_failure"
    store.send(RetryJob(flow["each/0"]))
    assert [flow.complete("each"), flow.complete("each")] == ["x", "y"]
    assert [item.item for item in store.query(GetFlow(flow["each"])).root.children] == [
        '"x"',
        '"y"',
    ]


@rule("9.12")
def test_a_missing_or_recursive_template_and_wrong_parameters_are_rejected_when_stored(store):
    assert store_template(store, "a", step("call", template="b")).reason == "TEMPLATE_NOT_FOUND"
    store_template(store, "b", step("work"), params=["n"])
    assert "n is required" in store_template(store, "a", step("call", template="b")).message
    assert (
        "m is not a parameter"
        in store_template(store, "a", step("call", template="b", data={"m": 1})).message
    )
    store_template(store, "a", step("call", template="b", data={"n": 1}))
    rejection = store_template(store, "b", step("back", template="a"))
    assert rejection.message.startswith(
        "root.graph.steps[0].template: in step 'back', the template runs itself (b -> a -> b)"
    )


@rule("9.12")
def test_the_limits_apply_to_the_expanded_flow(store):
    store_template(store, "deep-0", step("work"))
    store_template(store, "wide", *(step(f"s{index}") for index in range(400)))
    outcomes = [
        store_template(store, f"deep-{n + 1}", step("call", template=f"deep-{n}")) for n in range(9)
    ]
    assert [getattr(outcome, "reason", "") for outcome in outcomes] == [""] * 8 + ["FLOW_TOO_DEEP"]
    rejection = store.send(
        AddFlows([graphs.compiled_nodes(*(step(name, template="wide") for name in "abc"))])
    )
    assert (rejection.reason, rejection.field) == ("FLOW_TOO_LARGE", "root.graph.steps[2].template")
    flow = add_graph(store, step("each", template="wide", for_each=[1, 2, 3]))
    graphs.run_deferred_work(store)
    assert (
        "cannot run template 'wide': the flow would have 1204 nodes"
        in flow.job("each/2").finish_message
    )


@rule("9.12")
def test_a_nested_template_is_authorized_when_the_flow_is_added_and_when_the_step_starts(store):
    secret, allowed = step("work", job={"queue": "secret"}), [bundles.QUEUE]
    store_template(store, "inner", step("work"))
    store_template(store, "outer", step("first"), step("call", "first", template="inner"))
    flow = graphs.RunningGraph(store, store.send(RunTemplate("outer", allowed=allowed)).flow)
    store_template(store, "inner", secret)
    assert store.send(RunTemplate("outer", allowed=allowed)).reason == "SCOPE_MISSING"
    add = AddFlows([graphs.compiled_nodes(step("call", template="inner"))])
    assert store.send(replace(add, allowed=allowed)).reason == "SCOPE_MISSING"
    flow.complete("first")
    assert "not authorized for queue 'secret'" in flow.job("call").finish_message
    assert store.claim(queue="secret") == []


@rule("9.12")
def test_a_template_that_was_deleted_fails_its_step_until_it_is_stored_again(store):
    store_template(store, "inner", step("work", data="$(params.n)"), params=["n"])
    flow = add_graph(
        store, step("first"), step("call", template="inner", data={"n": "$(steps.first.result)"})
    )
    store.send(DeleteTemplate("inner"))
    flow.complete("first", 7)
    assert "flow template 'inner' not found" in flow.job("").finish_message
    store_template(store, "inner", step("work", data="$(params.n)"), params=["n"])
    for retry in (RetryFlow(flow.ref), RetryJob(flow["call"], force=True)):
        store.send(retry)
        assert flow.complete("work", 8) == 7
        assert flow.result() == {"call": {"work": 8}}
    store.send(RetryJob(flow["call/work"], force=True))
    flow.complete("work", 9)
    assert flow.result() == {"call": {"work": 9}}


@rule("9.12")
def test_one_signal_never_approves_several_items(store):
    store_template(store, "gated", step("approve", signal=0), step("deploy", "approve"))
    single = add_graph(store, step("one", template="gated"))
    single.signal("approve")
    single.complete("deploy")
    flow = add_graph(store, step("each", template="gated", for_each=[1, 2]))
    assert "several steps of the flow are named 'approve'" in flow.signal("approve").message
    store.send(SendSignal(flow["each/1/approve"], "approve", b"true"))
    assert (flow.states()["each/0/deploy"], flow.states()["each/1/deploy"]) == (
        "waiting_children",
        "waiting",
    )


@rule("9.12")
def test_restarting_the_root_of_a_nested_tree_recreates_its_children(store):
    nodes = [
        NewNode(NewJob(bundles.QUEUE, "top")),
        NewNode(NewJob(bundles.QUEUE, "leaf"), 0, "leaf"),
    ]
    store.send(UpsertTemplate("tree", TemplateSpec(nodes)))
    flow = add_graph(store, step("call", template="tree"))
    for result in (1, 2):
        flow.complete("leaf")
        flow.complete("top", result)
        assert flow.result() == {"call": result}
        store.send(RetryJob(flow["call/tree"], restart=True))


@rule("9.11")
def test_deleting_a_flow_before_its_clean_up_needs_force(store):
    flow = add_graph(store, step("a"), finally_steps=[REPORT])
    assert "clean-up step that has yet to finish" in store.send(DeleteJob(flow.ref)).message
    assert store.send(DeleteJob(flow.ref, force=True)).count == 3


@rule("9.11")
def test_a_flow_whose_optional_clean_up_ran_out_of_time_can_be_retried(store):
    flow = add_graph(
        store, step("a"), finally_steps=[step("tidy", optional=True)], finally_timeout_ms=1_000
    )
    flow.complete("a")
    store.clock.advance(1_000)
    store.reap(expired=[flow.ref])
    assert flow.job("").finish_reason == FinishReason.CLEANUP_FAILED
    assert store.send(RetryFlow(flow.ref)).count == 1
    assert flow.states()[""] == "completed"
