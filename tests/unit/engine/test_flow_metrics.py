"""The names and values of the flow metrics."""

from anvilmq_broker.domain.state import FinishReason, State
from anvilmq_broker.engine.metrics.telemetry import Telemetry
from anvilmq_broker.gateway.telemetry import Telemetry as GatewayTelemetry
from anvilmq_broker.store import protocol
from tests.support.rules import rule


@rule("5.8")
def test_flows_merges_and_failed_parents_are_counted() -> None:
    telemetry = Telemetry()
    telemetry.flows_added(protocol.FlowsAdded(2, 21))
    telemetry.flows_added(protocol.FlowsAdded(merged_nodes=3))
    telemetry.ended(protocol.Ended("q", 1, 1, State.FAILED, FinishReason.CHILD_FAILED))
    telemetry.ended(protocol.Ended("q", 2, 1, State.FAILED, FinishReason.STALLED))
    counted = {
        counter.name: counter.values
        for counter in (
            telemetry._flows,
            telemetry._flow_nodes,
            telemetry._parent_failures,
            telemetry._merges,
            telemetry._merge_nodes,
        )
    }
    assert counted == {
        "anvilmq_flows_created_total": {(): 2},
        "anvilmq_flow_nodes_created_total": {(): 21},
        "anvilmq_flow_parent_failures_total": {(): 1},
        "anvilmq_flow_merges_total": {(): 1},
        "anvilmq_flow_merge_nodes_total": {(): 3},
    }


@rule("5.8")
def test_gateway_counts_rejected_flows_by_reason() -> None:
    telemetry = GatewayTelemetry("0")
    telemetry.flow_rejected("FLOW_TOO_DEEP")
    (family,) = (
        metric for metric in telemetry.snapshot() if metric.name == "anvilmq_flows_rejected_total"
    )
    assert [(sample.labels, sample.value) for sample in family.samples] == [(["flow_too_deep"], 1)]


def test_template_runs_are_counted_under_a_bounded_number_of_names():
    telemetry = Telemetry()
    for index in range(203):
        telemetry.templates.run_ended(protocol.TemplateRunEnded(f"t{index}", State.FAILED, 1_500))
    runs, durations = telemetry.templates._runs.values, telemetry.templates._run.samples
    assert (runs["t0", "failed"], runs["t0", "completed"], runs["_other", "failed"]) == (1, 0, 3)
    assert (len(durations), durations["t0",].sum) == (201, 1.5)
