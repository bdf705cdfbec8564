"""The warning for a step that is skipped after an optional failure, while the run continues."""

import pytest

from anvilmq_broker.domain.messages.jobs import ListJobLogs
from tests.support.graphs import add_graph, step
from tests.support.rules import rule

SCAN = step("scan", optional=True)
GATE = step("gate", data="$(steps.scan.result.critical)")


def log(flow, path):
    return [(line.level, line.line) for line in flow.store.query(ListJobLogs(flow[path])).lines]


@rule("9.4")
def test_run_warns_when_it_continues_past_a_skipped_gate(store):
    flow = add_graph(store, SCAN, GATE, step("publish", "gate"))
    flow.fail("scan")
    assert flow.states()["publish"] == "waiting"
    warning = (
        "step 'gate' was skipped, because the optional step 'scan' failed, but that does not stop step 'publish'; "
        "remove optional from step 'scan', or write $(steps.scan.result?) and handle null"
    )
    assert log(flow, "") == [("warning", warning)]
    assert log(flow, "gate") == [("warning", warning)]


@rule("9.4")
@pytest.mark.parametrize(
    "last",
    [
        step("publish"),
        step("publish", data="$(steps.gate.result)"),
        step("publish", "gate", run_if="finished"),
        step("publish", when=("$(steps.gate.state)", ["completed"])),
    ],
)
def test_run_does_not_warn_if_no_step_relies_on_the_gate_by_accident(store, last):
    flow = add_graph(store, SCAN, GATE, last, finally_steps=[step("report", "gate")])
    flow.fail("scan")
    assert flow.states()["gate"] == "skipped"
    assert log(flow, "") == []


@rule("9.4")
def test_run_does_not_warn_if_a_condition_skipped_the_optional_step(store):
    scan = step("scan", optional=True, when=("$(steps.plan.result)", [True]))
    flow = add_graph(store, step("plan"), scan, GATE, step("publish", "gate"))
    flow.complete("plan", False)
    assert flow.states()["gate"] == "skipped"
    assert log(flow, "") == []
