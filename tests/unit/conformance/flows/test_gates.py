"""A condition that cannot be evaluated never lets later steps run, and a loop's result is limited
only if it is used.
"""

import pytest

from anvilmq_broker.domain.flows.parameters import Parameter
from anvilmq_broker.domain.flows.template import Template
from anvilmq_broker.domain.messages.jobs import CancelJob, DeleteJob
from anvilmq_broker.domain.messages.templates import (
    GetTemplate,
    RunTemplate,
    TemplateSpec,
    UpsertTemplate,
)
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.rows import template_rows
from tests.support.bundles import complete
from tests.support.graphs import add_graph, step, template_nodes
from tests.support.rules import rule

pytestmark = pytest.mark.usefixtures("consistent_store")
IS_DIRTY = ("$(steps.scan.result.clean)", [False])


def gated(store, scan, **gate):
    return add_graph(
        store, step("scan", **scan), step("gate", when=IS_DIRTY, **gate), step("publish", "gate")
    )


@rule("9.4")
@pytest.mark.parametrize("gate", [{"signal": 0}, {}], ids=["approval", "job"])
@pytest.mark.parametrize("end", ["fail", CancelJob, DeleteJob])
def test_gate_fails_if_the_optional_step_in_its_condition_has_no_result(store, gate, end):
    graph = gated(store, {"optional": True}, **gate)
    if end == "fail":
        graph.fail("scan")
    else:
        store.send(end(graph["scan"]))
    assert (store.claim(5), graph.job("").state) == ([], State.FAILED)
    assert graph.job("gate").finish_message.startswith(
        "its condition cannot be evaluated, because step 'scan' "
    )


@rule("9.4")
@pytest.mark.parametrize(
    ("gate", "state"), [({"signal": 0}, State.FAILED), ({}, State.WAITING_CHILDREN)]
)
def test_only_an_approval_fails_if_its_condition_uses_a_skipped_step(store, gate, state):
    assert gated(store, {"when": (1, [2])}, **gate).job("").state == state


@rule("9.4")
@pytest.mark.parametrize(
    ("clean", "started", "state"),
    [
        (True, ["publish"], State.WAITING_CHILDREN),
        ("false", [], State.FAILED),
        (0, [], State.FAILED),
        (None, [], State.FAILED),
        ({}, [], State.FAILED),
    ],
)
def test_approval_is_not_skipped_for_a_value_of_another_type(store, clean, started, state):
    graph = gated(store, {}, signal=0)
    graph.complete("scan", {"clean": clean})
    assert [job.name for job in store.claim(5)] == started
    assert graph.job("").state == state


def release(parameter, value, options):
    return TemplateSpec(
        template_nodes(step("approve", signal=0, when=(value, options)), step("deploy", "approve")),
        [parameter],
    )


@rule("9.1")
@pytest.mark.parametrize(
    ("parameter", "value", "options", "problem"),
    [
        (Parameter("p"), "$(params.p)", [True], "is always a string"),
        (Parameter("p", 4), "$(params.p)", ["true", 1], "is always true or false"),
        (Parameter("p", 2), "$(params.p)", ["1", True, 1.5], "is always an integer"),
        (
            Parameter("p", enum_json=('"prod"', '"dev"')),
            "$(params.p)",
            ["prd"],
            'is always one of "prod", "dev"',
        ),
        (Parameter("p", 2), "v$(params.p)", [1], "is always a string"),
        (Parameter("p"), "$(run.date)", [20300101], "is always a string"),
        (Parameter("p"), "$(params.p)", [True, "true"], ""),
        (Parameter("p", 3), "$(params.p)", [1], ""),
        (Parameter("p", 2), "$(params.p)", [1.0], ""),
        (Parameter("p", 2), "v$(params.p)", ["v1"], ""),
    ],
)
def test_template_is_rejected_if_a_comparison_can_never_match(
    store, parameter, value, options, problem
):
    outcome = store.send(UpsertTemplate("release", release(parameter, value, options)))
    if problem:
        assert (outcome.reason, outcome.field) == (
            "TEMPLATE_INVALID",
            "root.graph.steps[0].when.in_json",
        )
        assert problem in outcome.message
    else:
        assert outcome.template.warnings == []


def test_stored_template_with_such_a_comparison_keeps_running_with_a_warning(store):
    spec = release(Parameter("p"), "$(params.p)", [True])
    batch = store.store.begin(store.now_ms)
    template_rows.save(batch.db, Template("release", spec, "hash", 1, 1))
    batch.commit()
    assert (
        store.send(UpsertTemplate("release", spec)).template
        == store.query(GetTemplate("release")).template
    )
    [warning] = store.query(GetTemplate("release")).template.warnings
    assert "can never match" in warning
    store.send(RunTemplate("release", '{"p":"true"}'))
    assert store.start().name == "deploy"


@rule("9.6")
@pytest.mark.parametrize(
    ("result", "content_type", "problem"),
    [(b'"%s"' % (b"x" * 200_000), "", "items total"), (b"x", "text/plain", "item 0 is not JSON")],
    ids=["large", "binary"],
)
def test_unusable_result_of_a_loop_fails_only_the_steps_that_use_it(
    store, result, content_type, problem
):
    graph = add_graph(
        store,
        step("loop", for_each=[1, 2]),
        step("after", "loop"),
        step("reader", data="$(steps.loop.result)"),
    )
    store.settle(*(complete(item, result, content_type) for item in store.claim(2)))
    assert (graph.job("loop").state, [job.name for job in store.claim(5)]) == (
        State.COMPLETED,
        ["after"],
    )
    assert problem in graph.job("reader").finish_message
