"""The record of a FlowRun stays until the FlowRun is known to have been deleted."""

import pytest

from anvilmq import errors
from anvilmq_broker.domain import ids
from anvilmq_operator import model
from tests.support.rules import rule
from tests.unit.operator_.harness import NAMESPACE
from tests.unit.operator_.restores.sites import in_git, site
from tests.unit.operator_.runs import RUN

STEPS = [{"name": "pay", "job": {"queue": "reports", "name": "pay"}}]
TEMPLATE = in_git("FlowTemplate", "refund", steps=STEPS)
# The broker records this FlowRun only for as long as it exists, because no tool manages it.
REFUND = {
    "kind": "FlowRun",
    "metadata": {"name": "run-1", "annotations": {"anvilmq.io/recreate-policy": "RunAgain"}},
    "spec": {"templateRef": {"name": "refund"}},
}


@pytest.fixture
async def original(tmp_path):
    async with site(tmp_path) as started:
        await started.apply(TEMPLATE)
        yield started


@rule("8.8")
async def test_record_stays_if_only_the_cache_lacks_its_run(original):
    await original.apply(REFUND)
    original.harness.ctx.registry.forget(model.Key("FlowRun", NAMESPACE, "run-1"))
    await original.harness.reconciler.resync.sync_namespace(NAMESPACE)
    assert list(await original.records()) == ["run-1"]


@rule("8.8")
async def test_record_stays_while_its_namespace_is_being_deleted(original):
    await original.apply(REFUND)
    namespace = original.harness.api.get("Namespace", NAMESPACE)
    namespace["metadata"]["deletionTimestamp"] = "2027-01-15T08:00:00Z"
    await original.harness.delete(*RUN)
    await original.resync()
    assert list(await original.records()) == ["run-1"]


@rule("8.8")
async def test_record_of_a_deleted_run_is_removed_after_a_failed_listing(original):
    await original.apply(REFUND)
    await original.harness.delete(*RUN)
    original.harness.ctx.registry.run_records.clear()  # As after a restart of the operator.
    original.harness.link.failures["ListRunRecords"] = [errors.Unavailable("down")]
    await original.resync()
    await original.resync()
    assert await original.records() == {}


@rule("8.8")
async def test_invalid_flow_id_in_an_annotation_does_not_keep_other_runs_unrecorded(original):
    for name, flow_id in (("damaged", "no ID"), ("intact", ids.encode(1_000, 1))):
        run = in_git("FlowRun", name, templateRef={"name": "refund"})
        record = f'{{"name": "{name}", "flowId": "{flow_id}", "outcome": "Succeeded"}}'
        run["metadata"]["annotations"]["anvilmq.io/run"] = record
        await original.harness.apply("FlowRun", run)
    await original.resync()
    assert list(await original.records()) == ["intact"]
    assert await original.flows() == []


async def test_run_whose_flow_and_record_are_lost_does_not_start_again(original):
    await original.apply(REFUND)
    await original.serve()
    await original.harness.reconciler.poller.poll()
    await original.harness.settle()
    assert original.harness.reason(*RUN, "Succeeded") == "FlowNotFound"
    await original.resync()
    assert await original.flows() == []
