"""An outage of the broker ends the syncs that depend on it, and does not block the others."""

import pytest

from anvilmq import errors
from tests.unit.argocd.health_checks import health as check_health
from tests.unit.operator_.harness import NAMESPACE

pytestmark = pytest.mark.usefixtures("admin")

MINUTE_MS = 60_000
JOB = {"queue": "reports", "name": "report"}
SPECS = {
    "JobScheduler": {"schedule": "0 2 * * *", "jobTemplate": JOB},
    "FlowTemplate": {"steps": [{"name": "only", "job": JOB}]},
    "Queue": {"maxActive": 1},
    "WorkerPool": {
        "queues": ["mail"],
        "image": "shop:1",
        "app": "shop:app",
        "replicas": {"min": 0},
    },
}
EDITS = {
    "JobScheduler": {"schedule": "0 3 * * *"},
    "FlowTemplate": {"steps": [{"name": "other", "job": JOB}]},
    "Queue": {"maxActive": 2},
    "WorkerPool": {"image": "shop:2"},
}
RUN = {"templateRef": {"name": "shop"}}


async def apply(harness, kind, spec):
    await harness.apply(kind, {"metadata": {"name": "shop"}, "spec": spec})


async def set_broker(harness, *, is_up):
    harness.link.is_down = not is_up
    harness.pod_ready(ready=is_up)
    await harness.converge("StatefulSet", "anvilmq")
    await wait(harness, 0)


async def wait(harness, minutes):
    """Let time pass, and run the operator's periodic checks and timers."""
    harness.clock.advance(minutes * MINUTE_MS)
    await harness.reconciler.resync.sync_namespace(NAMESPACE)
    await harness.reconciler.poller.poll()
    await harness.settle(within_s=600)


def health(harness, kind, name="shop"):
    return check_health(kind, harness.api.get(kind, name) | {"kind": kind})


@pytest.mark.parametrize("kind", SPECS)
async def test_unedited_resource_stays_healthy_and_names_the_outage(harness, kind):
    await apply(harness, kind, SPECS[kind])
    await set_broker(harness, is_up=False)
    for minutes in (2, 360):
        await wait(harness, minutes)
        assert health(harness, kind)["status"] == "Healthy"
        assert "Broker is not ready" in health(harness, kind)["message"]

    await set_broker(harness, is_up=True)
    assert health(harness, kind)["status"] == "Healthy"
    assert "not ready" not in health(harness, kind)["message"]


async def test_restart_does_not_rewrite_the_status_of_a_definition(harness):
    await apply(harness, "Queue", SPECS["Queue"])
    harness.api.statuses.clear()
    await set_broker(harness, is_up=False)
    await set_broker(harness, is_up=True)
    assert "Queue" not in {kind for kind, _ in harness.api.statuses}


async def test_unedited_broker_stays_healthy_while_its_conditions_report_the_outage(harness):
    await set_broker(harness, is_up=False)
    await wait(harness, 360)
    assert harness.conditions("Broker", "default")["Stalled"] == "True/DeadlineExceeded"
    assert health(harness, "Broker", "default")["status"] == "Healthy"
    assert health(harness, "Broker", "default")["message"].startswith("the broker is unavailable: ")


async def test_edit_of_a_broker_that_does_not_start_is_degraded(harness):
    await set_broker(harness, is_up=False)
    await harness.set_broker(durability="Relaxed")
    assert health(harness, "Broker", "default")["status"] == "Progressing"
    await wait(harness, 11)
    assert health(harness, "Broker", "default")["status"] == "Degraded"


@pytest.mark.parametrize("kind", SPECS)
async def test_edit_is_degraded_after_ten_minutes_and_recovers_by_itself(harness, kind):
    await apply(harness, kind, SPECS[kind])
    await set_broker(harness, is_up=False)
    await apply(harness, kind, SPECS[kind] | EDITS[kind])
    await wait(harness, 9)
    assert health(harness, kind)["status"] == "Progressing"
    for minutes in (1, 60):
        await wait(harness, minutes)
        assert health(harness, kind)["status"] == "Degraded"

    await set_broker(harness, is_up=True)
    assert harness.conditions(kind, "shop")["Stalled"] == "False/OK"
    assert health(harness, kind)["status"] == "Healthy"


@pytest.mark.parametrize("kind", SPECS)
async def test_suspended_broker_blocks_no_sync(harness, kind):
    await apply(harness, kind, SPECS[kind])
    await harness.set_broker(suspend=True)
    await apply(harness, kind, SPECS[kind] | EDITS[kind])
    await wait(harness, 60)
    assert health(harness, kind) == {"status": "Healthy", "message": "suspended"}


async def test_scheduler_whose_template_never_arrives_is_degraded(harness):
    await apply(harness, "JobScheduler", {"schedule": "@daily", "flow": RUN})
    await wait(harness, 10)
    assert health(harness, "JobScheduler")["status"] == "Degraded"
    await apply(harness, "FlowTemplate", SPECS["FlowTemplate"])
    assert health(harness, "JobScheduler")["status"] == "Healthy"


async def test_new_flow_run_is_degraded_and_starts_when_the_broker_returns(harness):
    await apply(harness, "FlowTemplate", SPECS["FlowTemplate"])
    await set_broker(harness, is_up=False)
    await apply(harness, "FlowRun", RUN)
    assert health(harness, "FlowRun")["status"] == "Progressing"
    await wait(harness, 10)
    assert health(harness, "FlowRun")["status"] == "Degraded"
    await set_broker(harness, is_up=True)
    assert harness.reason("FlowRun", "shop", "Succeeded") == "Running"
    assert health(harness, "FlowRun")["status"] == "Progressing"


async def test_deadline_of_a_running_flow_counts_from_the_start_of_the_outage(harness):
    await apply(harness, "FlowTemplate", SPECS["FlowTemplate"])
    await apply(harness, "FlowRun", RUN)
    await wait(harness, 60)
    await set_broker(harness, is_up=False)
    await wait(harness, 9)
    assert health(harness, "FlowRun")["status"] == "Progressing"
    await wait(harness, 1)
    assert health(harness, "FlowRun")["status"] == "Degraded"
    await set_broker(harness, is_up=True)
    assert health(harness, "FlowRun")["status"] == "Progressing"


def hook(annotation):
    return {"metadata": {"name": "shop", "annotations": dict(annotation)}, "spec": RUN}


HOOKS = [{"argocd.argoproj.io/hook": "PostSync"}, {"helm.sh/hook": "post-upgrade"}]


@pytest.mark.parametrize("annotation", HOOKS)
async def test_started_hook_waits_out_an_outage(harness, annotation):
    await apply(harness, "FlowTemplate", SPECS["FlowTemplate"])
    await harness.apply("FlowRun", hook(annotation))
    await set_broker(harness, is_up=False)
    for minutes in (11, 360):
        await wait(harness, minutes)
        assert health(harness, "FlowRun")["status"] == "Progressing"
    assert harness.reason("FlowRun", "shop", "Succeeded") == "BrokerNotReady"


async def test_hook_whose_submission_is_unconfirmed_waits_out_an_outage(harness):
    await apply(harness, "FlowTemplate", SPECS["FlowTemplate"])
    harness.link.failures["RunFlowTemplate"] = [errors.Unavailable("the response was lost")] * 100
    await harness.apply("FlowRun", hook(HOOKS[0]))
    await set_broker(harness, is_up=False)
    await wait(harness, 11)
    assert health(harness, "FlowRun")["status"] == "Progressing"


async def test_hook_that_has_not_started_ends_its_sync(harness):
    await apply(harness, "FlowTemplate", SPECS["FlowTemplate"])
    await set_broker(harness, is_up=False)
    await harness.apply("FlowRun", hook(HOOKS[0]))
    await wait(harness, 10)
    assert health(harness, "FlowRun")["status"] == "Degraded"


async def test_default_broker_says_when_no_resource_uses_it(harness):
    await harness.reconciler.resync.audit()
    harness.api.get("Broker", "default")["metadata"]["labels"] = {"anvilmq.io/implicit": "true"}
    await apply(harness, "Queue", SPECS["Queue"])
    await wait(harness, 1)
    assert harness.status("Broker", "default")["reason"] == "Available"
    await harness.delete("Queue", "shop")
    await wait(harness, 1)
    assert harness.conditions("Broker", "default")["Ready"] == "True/NoResources"
    assert harness.status("Broker", "default")["reason"] == "NoResources"
