"""Clean-up and the next holder of a slot wait for the pods before them."""

import pytest

from anvilmq import JobCancelled
from anvilmq_proto.v1 import flow_service_pb2 as flows
from anvilmq_proto.v1 import job_service_pb2 as jobs
from tests.e2e.processes.operator_ import pipeline_rig, runner_rig
from tests.e2e.processes.operator_.pipeline_rig import active_step, handle_of, step
from tests.e2e.processes.operator_.runner_rig import LONG_AGO, RUNNING, SOON, WAIT, handle_is
from tests.support.waiting import until

broker, rig, pipelines = runner_rig.broker, runner_rig.rig, pipeline_rig.pipelines
KILLED = {"terminated": {"exitCode": 137}}


def step_of(job):
    return job["metadata"]["labels"]["anvilmq.io/step"]


async def cancel(pipelines, run):
    await pipelines.call(flows.CancelFlowResponse, flows.CancelFlowRequest(flow_id=run.id))


@pytest.mark.parametrize("ending", ["stops", "is lost"])
async def test_cancelled_step_stays_active_until_its_pod_has_ended(pipelines, rig, ending):
    name = await pipelines.define(step("migrate"), **{"finally": [step("unlock")]})
    async with pipelines.runner():
        run = await pipelines.start(name)
        migrate = await pipelines.next_job()
        rig.set_pod(migrate, "Running", RUNNING)
        await cancel(pipelines, run)
        await rig.until_blocked(handle_of(rig, migrate), "PodTerminating")
        rig.set_pod(migrate, "Running", RUNNING, deletionTimestamp=SOON)
        await pipelines.several_sweeps()
        assert (await handle_of(rig, migrate).state(), rig.jobs()) == ("active", [])
        if ending == "stops":
            rig.set_pod(migrate, "Failed", KILLED)
        else:
            rig.set_pod(migrate, "Running", RUNNING, deletionTimestamp=LONG_AGO)
        assert step_of(await pipelines.complete_next()) == "unlock"
        with pytest.raises(JobCancelled):
            await run.result(timeout=WAIT)


@pytest.mark.parametrize("form", ["step", "loop", "template"])
async def test_clean_up_waits_for_a_pod_that_has_outlived_its_lease(pipelines, rig, form):
    inner = await pipelines.define(step("unlock"))
    forms = {"step": step("unlock"), "loop": step("unlock", forEach=[1])}
    unlock = forms.get(form, {"name": "undo", "template": {"name": inner}})
    name = await pipelines.define(step("migrate"), **{"finally": [unlock]})
    async with pipelines.runner():
        run = await pipelines.start(name)
        migrate = await pipelines.next_job()
        rig.set_pod(migrate, "Running", RUNNING, deletionTimestamp=SOON)
        await cancel(pipelines, run)
        await until(lambda: not rig.jobs())
    await until(lambda: handle_is(handle_of(rig, migrate), "cancelled"))
    async with pipelines.runner():
        await rig.until_blocked(await active_step(pipelines, run, "unlock"), "CleanupDeferred")
        assert not rig.jobs()
        rig.set_pod(migrate, "Failed", KILLED)
        assert step_of(await pipelines.complete_next()) == "unlock"


async def test_clean_up_of_an_item_waits_only_for_the_pods_of_that_item(pipelines, rig):
    inner = await pipelines.define(step("migrate"), **{"finally": [step("unlock")]})
    name = await pipelines.define({"name": "each", "forEach": [1, 2], "template": {"name": inner}})
    async with pipelines.runner():
        run = await pipelines.start(name)
        slow, fast = await pipelines.next_job(), await pipelines.next_job()
        rig.set_pod(slow, "Running", RUNNING, deletionTimestamp=SOON)
        rig.complete(fast, "")
        first = await pipelines.complete_next()
        await until(lambda: handle_is(handle_of(rig, first), "completed"))
        request = jobs.DeleteJobRequest(job_id=handle_of(rig, slow).id, force=True)
        await pipelines.call(jobs.DeleteJobResponse, request)
        await rig.until_blocked(await active_step(pipelines, run, "unlock"), "CleanupDeferred")
        rig.set_pod(slow, "Failed", KILLED)
        assert [step_of(job) for job in (first, await pipelines.complete_next())] == [
            "unlock",
            "unlock",
        ]


@pytest.mark.parametrize(("slot", "waits"), [("a", True), ("b", False)])
async def test_holder_of_a_slot_waits_for_the_terminating_pod_of_an_earlier_holder(
    rig, slot, waits
):
    async with rig.runner():
        earlier = await rig.add(None, headers={f"anvilmq-slot-{'a' * 32}": "first"})
        first = await rig.next_job()
        rig.set_pod(first, "Running", RUNNING, deletionTimestamp=SOON)
        await earlier.cancel()
        await until(lambda: not rig.jobs())
        later = await rig.add(
            None, headers={f"anvilmq-slot-{slot * 32}": "second", "anvilmq-slot-x": "a b"}
        )
        if waits:
            await rig.until_blocked(later, "PodTerminating")
            assert not rig.jobs()
            rig.set_pod(first, "Failed", KILLED)
        labels = (await rig.next_job())["metadata"]["labels"]
    assert {key: labels[key] for key in labels if "slot" in key} == {
        f"anvilmq.io/slot-{slot * 32}": "second"
    }
