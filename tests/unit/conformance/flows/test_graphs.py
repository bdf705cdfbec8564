"""Graphs: dependencies, results, loops, conditions, signals, cancellation and retries."""

import json

import pytest

from anvilmq_broker.domain.flows import step_rules
from anvilmq_broker.domain.messages.admin import UpdateJob
from anvilmq_broker.domain.messages.checkpoints import SendSignal
from anvilmq_broker.domain.messages.demand import GetDemand
from anvilmq_broker.domain.messages.flows import AddFlows, FlowKey, RetryFlow
from anvilmq_broker.domain.messages.jobs import DeleteJob, RetryJob
from anvilmq_broker.domain.messages.long_calls import RunDeferred
from anvilmq_broker.domain.messages.maintenance import Trim
from anvilmq_broker.domain.messages.schedulers import (
    FlowTarget,
    GetScheduler,
    SchedulerSpec,
    TriggerScheduler,
    UpsertScheduler,
)
from anvilmq_broker.domain.messages.templates import TemplateSpec, UpsertTemplate
from anvilmq_broker.domain.queues import limits
from anvilmq_broker.domain.state import ChildFailure, FinishReason, State, WaitReason
from anvilmq_broker.store import protocol
from tests.support import bundles, trees
from tests.support.bulk_actions import bulk_batches, run_bulk
from tests.support.graphs import add_graph, compiled_nodes, run_deferred_work, step, template_nodes
from tests.support.rules import rule

pytestmark = pytest.mark.usefixtures("consistent_store")
LARGE = "x" * 200_000


def sales(store):
    return add_graph(
        store,
        step("list"),
        step(
            "convert",
            data={"path": "$(item)"},
            for_each="$(steps.list.result.files)",
            parallelism=2,
        ),
        step("check", data={"tables": "$(steps.convert.result)"}),
        step("approve", signal=1_000, when=("$(steps.check.result.suspicious)", [True])),
        step("publish", "check", "approve"),
        step("alert", "publish", run_if="failed"),
    )


def run_until_approval(graph):
    graph.complete("list", {"files": ["a"]})
    graph.complete("convert", "A")
    graph.complete("check", {"suspicious": True})


@pytest.fixture
def graph(store):
    return sales(store)


@rule("9.2")
def test_a_step_waits_for_all_of_its_dependencies(store):
    graph = add_graph(
        store,
        step("last", "left", "right"),
        step("left", "first"),
        step("right", "first"),
        step("first"),
    )
    graph.complete("first")
    graph.complete("left")
    wait = graph.job("last").wait
    assert (wait.reason, wait.steps, wait.holder) == (WaitReason.STEPS, ("right",), graph["right"])
    assert graph.job("last").pending_children == 0
    graph.complete("right")
    graph.complete("last", 7)
    assert graph.result() == {"last": 7}


@rule("9.2")
def test_nodes_without_a_job_are_never_delivered(store):
    graph = add_graph(
        store, step("approve", signal=0), step("work", "approve", job={"queue": "other"})
    )
    assert graph.job("").queue == graph.job("approve").queue == "other"
    assert store.claim(5, "other") == []
    assert store.query(GetDemand("other")).runnable == 0


@rule("9.4")
def test_a_condition_skips_a_step_without_failing_the_flow(graph):
    graph.complete("list", {"files": []})
    assert graph.complete("check", {"suspicious": False}) == {"tables": []}
    graph.complete("publish", "done")
    assert [graph.states()[name] for name in ("", "approve", "alert")] == [
        "completed",
        "skipped",
        "skipped",
    ]
    assert graph.job("approve").finish_message == "skipped because false is not one of [true]"
    assert graph.result() == {"publish": "done"}


@rule("9.3")
def test_a_failure_skips_dependents_runs_the_alert_and_fails_the_flow(graph):
    graph.fail("list")
    assert graph.states()["publish"] == "skipped_by_failure"
    graph.complete("alert")
    root = graph.job("")
    assert (root.state, root.finish_message, root.caused_by) == (
        State.FAILED,
        "step 'list' failed",
        graph["list"],
    )


@rule("9.3")
def test_flow_names_the_cause_of_a_step_that_failed_by_stalling(store, graph):
    while graph.job("list").state != State.FAILED:
        store.stall(store.start())
    graph.complete("alert")
    message = graph.job("").finish_message
    assert (
        message == "step 'list' failed: its lease expired, for example because its worker crashed"
    )


@rule("9.5")
def test_references_keep_types_and_are_never_found_in_results_or_escapes(store):
    data = {
        "whole": "$(steps.a.result.list)",
        "text": "n=$(steps.a.result.list.0), $(steps.a.result.trap)",
        "escaped": "$$(steps.a.result)",
        "$(item)": "$(steps.a.result.dollar)(item)",
    }
    graph = add_graph(store, step("a"), step("b", data=data))
    assert json.loads(graph.job("b").data)["whole"] == "$(steps.a.result.list)"
    graph.complete("a", {"list": [10**30, None], "trap": '"$(item)\x05', "dollar": "$"})
    assert graph.complete("b") == {
        "whole": [10**30, None],
        "text": f'n={10**30}, "$(item)\x05',
        "escaped": "$(steps.a.result)",
        "$(item)": "$(item)",
    }


@rule("9.5")
@pytest.mark.parametrize(
    ("data", "result", "content_type", "problem"),
    [
        (
            "$(steps.a.result.x.y)",
            b'{"x": 1}',
            "",
            "'$(steps.a.result.x.y)': the result of step 'a' has no field 'x.y'",
        ),
        (
            "$(steps.a.result.x)",
            b'"x=1"',
            "",
            "has no field 'x', because it is a string; to return fields from a pod",
        ),
        (
            "$(steps.a.result)",
            b"1",
            "text/plain",
            "'$(steps.a.result)': the result of step 'a' is not JSON",
        ),
        ("$(steps.a.result)", b'1, "admin": true', "", "is not JSON"),
        ("$(steps.a.result)", b'"\x05"', "", "is not JSON"),
        ("$(steps.a.result)", b"[" * 100_000, "", "is not JSON"),
        ("x$(steps.a.result)", b"[]", "", "'$(steps.a.result)' is an array"),
        (
            ["$(steps.a.result)"] * 6,
            f'"{LARGE}"'.encode(),
            "",
            "'$(steps.a.result)' makes the value larger than",
        ),
    ],
    ids=lambda value: str(value)[:20],
)
def test_an_unusable_result_fails_the_step_and_names_the_reference(
    store, data, result, content_type, problem
):
    graph = add_graph(store, step("a"), step("b", data=data))
    store.settle_one(bundles.complete(store.start(), result, content_type))
    assert graph.job("b").finish_reason == FinishReason.INVALID_INPUT
    assert problem in graph.job("b").finish_message
    assert graph.states()[""] == "failed"


def test_the_root_omits_results_that_do_not_fit_or_are_not_json(store):
    graph = add_graph(store, step("a"), step("b"), step("c"), step("d"))
    graph.complete("a", LARGE)
    graph.complete("b", LARGE)
    store.settle_one(bundles.complete(store.start(), b"\xff", "image/png"))
    graph.complete("d")
    assert graph.result() == {"a": LARGE, "d": None}


@rule("9.6")
def test_a_loop_limits_parallelism_and_orders_its_results(store, graph):
    graph.complete("list", {"files": ["a", "b", "c"]})
    first, second = store.claim(5)
    assert graph.job("convert/2").wait.reason is WaitReason.PARALLELISM
    store.settle_one(bundles.complete(second, b'"B"'))
    assert graph.complete("convert", "C") == {"path": "c"}
    store.settle_one(bundles.complete(first, b'"A"'))
    assert graph.complete("check") == {"tables": ["A", "B", "C"]}


@rule("9.6")
@pytest.mark.parametrize("bounds", [limits.Limits(max_flow_nodes=4)])
@pytest.mark.parametrize(
    ("items", "problem"),
    [
        ([1, 2, 3], "the flow would have 5 nodes, but the limit is 4"),
        ([1, 2, 3], "To loop over batches instead, return a list of lists"),
        ({}, "but '$(steps.a.result)' is not"),
    ],
)
def test_too_many_items_or_no_array_fail_the_loop(store, items, problem):
    graph = add_graph(store, step("a"), step("loop", for_each="$(steps.a.result)"))
    graph.complete("a", items)
    assert graph.states() == {"": "failed", "a": "completed", "loop": "failed"}
    assert problem in graph.job("loop").finish_message


@rule("9.6")
def test_results_that_are_too_large_together_are_omitted_from_the_flow(store):
    graph = add_graph(store, step("loop", data="same", for_each=[1, 2]))
    assert [graph.complete("loop", LARGE), graph.complete("loop", LARGE)] == ["same", "same"]
    assert b"the limit is 262144" in graph.job("loop").result
    assert graph.result() == {}


@rule("9.6")
def test_a_removed_item_fails_the_loop(store):
    graph = add_graph(store, step("each", for_each=[1, 2]))
    store.send(DeleteJob(graph["each/0"], force=True))
    graph.complete("each")
    assert graph.job("each").finish_message == "item '0' was removed"


@rule("9.9")
def test_retried_items_are_cancelled_if_their_step_is_then_skipped(store):
    graph = add_graph(store, step("a"), step("each", "a", for_each=[1]))
    graph.complete("a")
    graph.fail("each")
    store.send(DeleteJob(graph["a"], force=True))
    store.send(RetryJob(graph["each"]))
    assert graph.states() == {"": "failed", "each": "skipped_by_failure", "each/0": "cancelled"}


@rule("9.7")
def test_a_signal_completes_its_step_and_can_be_repeated(store, graph):
    run_until_approval(graph)
    wait = graph.job("approve").wait
    assert (wait.reason, wait.steps, wait.until_at_ms) == (
        WaitReason.APPROVAL,
        ("approve",),
        store.now_ms + 1_000,
    )
    assert "send one of these to the flow: approve" in graph.signal("publish").message
    assert graph.signal("approve", {"by": "ops"}).state is State.COMPLETED
    assert graph.signal("approve", {"by": "ops"}).existing
    assert graph.result("approve") == {"by": "ops"}
    graph.complete("publish")


@rule("9.7")
def test_the_timeout_starts_with_the_step_and_survives_a_restart(graph, store, clock):
    clock.advance(5_000)
    run_until_approval(graph)
    timer = protocol.Expires(graph["approve"].number, store.now_ms + 1_000)
    assert timer in store.effects
    store.reopen()
    assert store.timers("expiring") == [(timer.number, timer.at_ms)]
    clock.advance(1_000)
    store.reap(expired=[graph["approve"]])
    assert graph.job("approve").finish_reason == FinishReason.SIGNAL_TIMEOUT
    assert graph.signal("approve").reason == "JOB_STATE"


@rule("9.8")
def test_cancelling_roots_in_bulk_cancels_their_steps_in_other_queues(store):
    graph = add_graph(
        store, step("a"), step("cleanup", "a", run_if="finished", job={"queue": "other"})
    )
    assert run_bulk(store, "cancel", name="flow", allowed=[bundles.QUEUE]).skipped == 1
    assert graph.states()[""] == "waiting_children"
    run_bulk(store, "cancel", name="flow")
    assert set(graph.states().values()) == {"cancelled"}


@rule("9.9")
def test_a_retry_keeps_completed_items_and_waits_for_a_new_approval(store, graph):
    graph.signal("approve")
    graph.complete("list", {"files": ["a", "b"]})
    graph.complete("convert", "A")
    graph.fail("convert")
    alert = graph.start("alert")
    assert store.send(RetryFlow(graph.ref)).reason == "JOB_ACTIVE"
    store.settle_one(bundles.complete(alert))
    store.send(RetryFlow(graph.ref))
    assert graph.complete("convert", "B") == {"path": "b"}
    assert graph.complete("check", {"suspicious": True}) == {"tables": ["A", "B"]}
    assert graph.job("approve").wait.reason is WaitReason.APPROVAL
    assert store.send(RetryJob(graph["list"], force=True)).state is State.WAITING
    assert "convert/0" not in graph.states()


@rule("9.9")
def test_retrying_a_skipped_step_does_not_bypass_the_approval(graph, store, clock):
    run_until_approval(graph)
    store.cancel(graph["approve"])
    assert store.send(RetryJob(graph["publish"])).state is State.CANCELLED
    assert graph.states()["publish"] == "skipped_by_failure"


@rule("9.9")
def test_retrying_one_step_needs_every_queue(store):
    graph = add_graph(store, step("a"), step("loop", "a", for_each=[1], job={"queue": "secret"}))
    graph.fail("a")
    assert store.send(RetryJob(graph["a"], allowed=[bundles.QUEUE])).reason == "SCOPE_MISSING"


def test_a_bulk_retry_resets_graphs_but_leaves_skipped_steps_alone(store):
    finished = add_graph(store, step("a"), step("never", "a", run_if="failed"), step("z", "never"))
    finished.complete("a")
    finished.complete("z")
    plain = store.add_one()
    store.cancel(plain)
    failed = [add_graph(store, step("a"), step("b", "a")) for _ in range(2)]
    for graph in failed:
        graph.fail("a")
    run_bulk(store, "retry", states=[State.FAILED, State.CANCELLED])
    assert (finished.states()[""], store.state(plain)) == ("completed", State.WAITING)
    assert [graph.states() for graph in failed] == [
        {"": "waiting_children", "a": "waiting", "b": "waiting_children"}
    ] * 2


def test_an_edited_payload_survives_a_retry_until_its_inputs_change(store):
    graph = add_graph(store, step("a"), step("b", data="$(steps.a.result.missing)"))
    graph.complete("a", {})
    store.send(UpdateJob(graph["b"], data=b'"fixed"'))
    store.send(RetryFlow(graph.ref))
    assert graph.complete("b") == "fixed"
    store.send(RetryJob(graph["a"], force=True))
    graph.complete("a", {"missing": "new"})
    assert graph.complete("b") == "new"
    assert store.send(UpdateJob(graph[""], data=b"1")).reason == "JOB_STATE"


def test_a_delay_starts_when_the_step_is_released_also_after_a_retry(store, clock):
    graph = add_graph(store, step("a"), step("b", "a", job={"delay_ms": 500}))
    for _ in range(2):
        clock.advance(2_000)
        graph.complete("a")
        assert graph.job("b").due_at_ms == store.now_ms + 500
        store.send(RetryJob(graph["a"], force=True))


def test_a_running_step_can_add_children_but_a_held_one_cannot(store):
    graph = add_graph(store, step("a"), step("b", "a", job={"idempotency_key": "k"}))
    assert (
        trees.merge(store, trees.node("early"), key=FlowKey(bundles.QUEUE, "b", "k")).reason
        == "JOB_STATE"
    )
    parent = graph.start("a")
    trees.merge(
        store, trees.node("child", on_failure=ChildFailure.FAIL_PARENT), lease=bundles.lease(parent)
    )
    store.settle_one(bundles.await_children(parent))
    store.settle_one(bundles.fail(graph.start("child"), non_retryable=True))
    assert graph.states()[""] == "failed"
    store.send(RetryFlow(graph.ref))
    for name in ("child", "a", "b"):
        graph.complete(name)
    assert graph.states()[""] == "completed"


def test_retention_keeps_results_until_the_flow_completes(store, clock):
    graph = add_graph(
        store,
        step("a", job={"policy": {"retain_completed_ms": 0}}),
        step("b", data="$(steps.a.result)"),
    )
    graph.complete("a", 1)
    assert store.prune_all() == 0
    graph.complete("b")
    assert store.prune_all() == 1
    assert "other jobs of its flow have been removed" in store.send(RetryJob(graph["b"])).message
    store.send(DeleteJob(graph.ref))
    assert store.rows()["graph_steps"] == store.rows()["graph_dependencies"] == []


def test_a_retention_count_does_not_remove_a_result_that_a_step_needs(store):
    graph = add_graph(
        store, step("a", job={"policy": {"keep_completed": 0}}), step("b", "a", signal=0)
    )
    graph.complete("a")
    store.send(Trim([], [graph["a"].number]))
    assert graph.states()["a"] == "completed"


def test_a_scheduler_reports_the_queue_in_which_the_items_of_its_run_wait(store):
    nodes = template_nodes(
        step("list"), step("each", for_each="$(steps.list.result)", job={"queue": "items"})
    )
    store.send(UpsertTemplate("t", TemplateSpec(nodes)))
    store.send(UpsertScheduler("s", SchedulerSpec(every_ms=60_000, flow=FlowTarget("t"))))
    store.send(TriggerScheduler("s"))
    store.add(*[bundles.new_job("other")] * 300)
    store.settle_one(bundles.complete(store.start(), b"[1]"))
    assert store.query(GetScheduler("s")).scheduler.health.waiting_queues == ("items",)


def test_only_the_failed_job_gets_a_dead_letter(store):
    store.send(bundles.configure(dead_letter_queue="dead"))
    add_graph(store, step("a"), step("b", "a")).fail("a")
    assert [delivery.name for delivery in store.claim(5, "dead")] == ["a"]


def changes_per_transaction(store, first):
    """Run a command and the deferred tasks, and return the number of jobs that each transaction
    queued or finished.
    """
    counts, command = [], first
    while command is not None:
        store.send(command)
        counts.append(
            sum(isinstance(effect, protocol.Queued | protocol.Ended) for effect in store.effects)
        )
        command = RunDeferred() if store.store.has_deferred_work() else None
    return counts


@pytest.mark.thorough
@rule("9.10")
def test_a_chain_of_1000_skips_is_split_and_survives_a_restart(store):
    graph = add_graph(store, step("s0"), *(step(f"s{n}", f"s{n - 1}") for n in range(1, 1_000)))
    graph.fail("s0")
    store.reopen()
    assert max(changes_per_transaction(store, RunDeferred())) <= 50
    assert list(graph.states().values()) == ["failed", "failed", *["skipped_by_failure"] * 999]


@rule("9.10")
def test_1000_independent_steps_are_released_in_several_transactions(store):
    counts = changes_per_transaction(
        store, AddFlows([compiled_nodes(*(step(f"s{n}") for n in range(1_000)))])
    )
    assert (sum(counts), max(counts) <= 400) == (1_000, True)


@rule("9.10")
@pytest.mark.parametrize("as_loop", [False, True])
def test_a_large_result_is_copied_to_few_jobs_per_transaction(store, as_loop):
    data = "$(steps.a.result)"
    readers = (
        [step("b", data=data, for_each=[0] * 60)]
        if as_loop
        else [step(f"b{n}", data=data) for n in range(60)]
    )
    graph = add_graph(store, step("a"), *readers)
    graph.complete("a", LARGE)
    assert list(graph.states().values()).count("waiting") <= 20
    assert run_deferred_work(store) >= 2
    assert list(graph.states().values()).count("waiting") == 60


@rule("9.10")
def test_deferred_tasks_of_several_graphs_are_merged(store):
    chain = [step("s0"), *(step(f"s{n}", f"s{n - 1}") for n in range(1, 100))]
    graphs = [add_graph(store, *chain) for _ in range(3)]
    for graph in graphs:
        graph.fail("s0")
    run_deferred_work(store)
    assert [graph.states()[""] for graph in graphs] == ["failed"] * 3


@rule("9.9")
def test_restart_of_an_item_repeats_only_that_item(store):
    graph = add_graph(store, step("pay", data="$(item)", for_each=[0, 1]))
    graph.complete("pay")
    graph.fail("pay")
    store.send(RetryJob(graph["pay/1"], restart=True))
    assert graph.complete("pay") == 1
    assert graph.states()[""] == "completed"


@rule("9.9")
def test_retry_of_a_nested_tree_keeps_its_completed_jobs(store):
    tree = trees.flat(trees.node("sum", trees.node("part")))
    store.send(UpsertTemplate("tree", TemplateSpec(tree)))
    graph = add_graph(store, step("nested", template="tree"))
    graph.complete("part")
    store.settle(bundles.fail(graph.start("sum"), non_retryable=True))
    store.send(RetryFlow(graph.ref))
    graph.complete("sum")
    assert graph.states()[""] == "completed"


@rule("9.9")
def test_retry_by_filter_leaves_the_items_that_were_created_after_it_began(store):
    store.add_one(name="older")
    store.settle(bundles.fail(store.start(), non_retryable=True))
    side = step("side", job={"queue": "side"})
    steps = step("first", signal=0), step("each", "first", for_each=[0, 1], job={"queue": "items"})
    graph = add_graph(store, side, *steps)
    store.settle(bundles.fail(store.start("side")))
    batches = bulk_batches(store, "retry", queue="", states=[State.FAILED], limit=1)
    next(batches)
    graph.signal("first")
    store.settle(bundles.fail(store.start("items")))
    list(batches)
    assert graph.states()["side"] == "waiting"
    assert graph.states()["each/0"] == "failed"


@rule("9.5")
@pytest.mark.parametrize("reference", ["result", "items"])
def test_step_whose_inputs_are_too_large_fails_without_running(store, monkeypatch, reference):
    monkeypatch.setattr(step_rules, "MAX_INPUT_BYTES", 1_000)
    report = step("report", data=f"$(steps.each.{reference})")
    graph = add_graph(store, step("each", for_each=[0, 1]), report)
    graph.complete("each", "x" * 600)
    graph.complete("each", "x" * 600)
    assert store.claim(1) == []
    assert graph.job("report").finish_reason == FinishReason.INVALID_INPUT


@rule("9.7")
def test_early_approval_can_be_repeated_but_not_sent_as_a_message(store):
    graph = add_graph(store, step("build"), step("go", "build", signal=0), step("ship", "go"))
    assert store.send(SendSignal(graph.ref, "go", message_id="1")).reason == "INVALID_FIELD"
    assert not graph.signal("go").existing
    assert graph.signal("go").existing
    graph.complete("build")
    assert [job.name for job in store.claim(9)] == ["ship"]


@rule("9.10")
def test_steps_with_large_inputs_each_start_once(store):
    loads = [step(f"load{n}") for n in range(20)]
    readers = [step(f"read{n}", "go", data=f"$(steps.load{n}.result)") for n in range(20)]
    graph = add_graph(store, *loads, step("go", signal=0), *readers)
    for load in loads:
        graph.complete(load.name, LARGE)
    graph.signal("go")
    assert store.store.has_deferred_work()
    run_deferred_work(store)
    assert [job.name for job in store.claim(99)] == [reader.name for reader in readers]


@rule("9.11")
def test_clean_up_begins_when_a_cancelled_step_does_not_stop_in_time(store):
    graph = add_graph(store, step("stuck"), finally_steps=[step("undo")], finally_timeout_ms=1_000)
    graph.start("stuck")
    store.cancel(graph.ref)
    assert store.claim(9) == []
    store.clock.advance(1_000)
    store.reap(expired=[graph.ref])
    assert [job.name for job in store.claim(9)] == ["undo"]


@rule("9.11")
def test_cancelling_one_clean_up_step_does_not_start_the_others_early(store):
    graph = add_graph(store, step("work"), finally_steps=[step("undo"), step("notify")])
    running = graph.start("work")
    store.cancel(graph["notify"])
    assert store.claim(9) == []
    store.settle(bundles.complete(running))
    assert [job.name for job in store.claim(9)] == ["undo"]


@rule("9.5")
def test_step_does_not_run_if_its_input_has_been_removed(store):
    report = step("report", "go", data="$(steps.load.result)")
    graph = add_graph(store, step("load", optional=True), step("go", "load", signal=0), report)
    graph.complete("load", 1)
    store.send(DeleteJob(graph["load"]))
    assert graph.states()["go"] == "waiting_children"
    graph.signal("go")
    assert store.claim(9) == []


@rule("9.6")
def test_items_fail_without_running_if_their_input_is_removed_during_the_loop(store):
    loop = step("each", data="$(steps.load.result)", for_each=[0, 1], parallelism=1)
    graph = add_graph(store, step("load"), loop)
    graph.complete("load", 1)
    store.send(DeleteJob(graph["load"]))
    graph.complete("each")
    assert store.claim(9) == []
    assert graph.states()["each/1"] == "failed"


@rule("9.11")
def test_timer_of_a_graph_that_has_completed_changes_nothing(store):
    graph = add_graph(store, step("work"), timeout_ms=1_000)
    graph.complete("work")
    store.clock.advance(1_000)
    store.reap(expired=[graph.ref])
    assert graph.states() == {"": "completed", "work": "completed"}
