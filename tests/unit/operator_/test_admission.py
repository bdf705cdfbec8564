"""Quotas, admission policies and mutating webhooks."""

import pytest

from tests.unit.operator_.builders import make_claim, make_run, make_template
from tests.unit.operator_.harness import make_scheduler, running
from tests.unit.operator_.replicas import STORAGE, environment, roll_out, template

ENABLED = {"enabled": True}
ON_POSTGRES = {"storage": STORAGE, "replicas": 2}


@pytest.mark.parametrize(
    ("kind", "spec"),
    [
        *((kind, {}) for kind in ("ServiceAccount", "Secret", "Service", "StatefulSet")),
        ("NetworkPolicy", {"networkPolicy": ENABLED}),
        ("PersistentVolumeClaim", {"storage": {"deletionPolicy": "Delete"}}),
        ("Deployment", {"dashboard": ENABLED}),
        ("PodDisruptionBudget", ON_POSTGRES),
    ],
)
async def test_denied_write_is_reported_until_it_is_allowed(harness, kind, spec):
    if kind == "PersistentVolumeClaim":
        harness.api.put(kind, make_claim())
    harness.api.fail(403, "exceeded quota", kind=kind, method="PATCH", times=99)
    await harness.set_broker(**spec)
    status = await harness.broker_status()
    assert status["Stalled"].startswith("True/RequestDenied: cannot ")
    assert status["Stalled"].endswith("exceeded quota")
    assert status["reason"] == "RequestDenied"
    assert harness.api.events() == ["RequestDenied"]
    harness.api.stop_failing()
    await harness.settle(within_s=61)
    assert harness.reason("Broker", "default", "Stalled") == "OK"


@pytest.mark.parametrize(
    ("method", "code", "message", "reason"),
    [
        ("GET", 403, "cannot get resource", "RequestDenied"),
        (
            "DELETE",
            422,
            "ValidatingAdmissionPolicy 'keep' with binding 'keep' denied request",
            "RequestDenied",
        ),
        ("DELETE", 400, 'admission webhook "keep" denied the request', "RequestDenied"),
        ("DELETE", 500, 'Internal error occurred: failed calling webhook "keep"', "RequestDenied"),
        ("DELETE", 403, "status unknown for quota: new", "OK"),
        ("DELETE", 503, "unavailable", "OK"),
    ],
)
async def test_only_lasting_failures_stall_a_broker(harness, method, code, message, reason):
    await harness.set_broker(networkPolicy=ENABLED)
    harness.api.fail(code, message, kind="NetworkPolicy", method=method, times=99)
    await harness.set_broker()
    assert harness.reason("Broker", "default", "Stalled") == reason


async def test_broker_is_not_reported_as_suspended_while_the_write_is_denied(ready):
    ready.api.fail(403, kind="StatefulSet", method="PATCH", times=99)
    await ready.set_broker(suspend=True)
    conditions = ready.conditions("Broker", "default")
    assert (conditions["Ready"], conditions["Suspended"]) == ("True/Available", "False/Active")


async def test_denied_default_broker_is_reported_on_the_resource_that_needs_it(harness):
    harness.api.fail(403, "exceeded quota", kind="Broker", method="POST")
    await harness.apply("JobScheduler", make_scheduler())
    await harness.settle(within_s=6)
    assert "cannot create a default Broker: exceeded quota" in str(
        harness.status("JobScheduler", "nightly")
    )
    await harness.settle(within_s=6)
    await harness.broker_ready()
    assert harness.api.get("Broker", "default")["metadata"]["labels"] == {
        "anvilmq.io/implicit": "true"
    }
    assert harness.reason("JobScheduler", "nightly") == "Applied"


async def test_denied_status_write_is_reported_as_an_event(harness):
    harness.api.fail(403, subresource="status")
    await harness.set_broker()
    assert "RequestDenied" in harness.api.events()


@pytest.mark.parametrize(
    ("method", "spec"), [("PATCH", {}), ("DELETE", {"ttlSecondsAfterFinished": 0})]
)
async def test_denied_write_to_a_finished_run_is_reported_until_it_is_allowed(ready, method, spec):
    await ready.apply("FlowTemplate", make_template())
    ready.api.fail(403, kind="FlowRun", method=method, subresource="", times=99)
    await ready.apply("FlowRun", make_run(params={"unknown": 1}, **spec))
    assert ready.conditions("FlowRun", "run-1")["Reconciling"] == "False/RequestDenied"
    ready.api.stop_failing()
    await ready.settle(within_s=61)
    assert (
        not ready.api.has("FlowRun", "run-1")
        or ready.reason("FlowRun", "run-1", "Reconciling") == "Done"
    )


async def test_denied_dashboard_pod_is_reported(harness):
    await harness.set_broker(dashboard=ENABLED)
    await harness.broker_ready()
    failure = {"type": "ReplicaFailure", "message": "exceeded quota"}
    roll_out(
        harness,
        "anvilmq-dashboard",
        replicas=0,
        updatedReplicas=0,
        readyReplicas=0,
        conditions=[failure],
    )
    progress = (await harness.broker_status())["Reconciling"]
    assert progress.startswith("True/RollingOut: the dashboard")
    assert progress.endswith("exceeded quota")


async def test_webhook_that_rewrites_the_image_does_not_cause_endless_rollouts(harness):
    def use_mirror(body):
        if body["kind"] == "Deployment":
            body["spec"]["template"]["spec"]["containers"][0]["image"] = "mirror.test/broker:1"

    harness.api.mutate = use_mirror
    await harness.set_broker(**ON_POSTGRES)
    roll_out(harness)
    assert (await harness.broker_status())["Reconciling"] == "False/Done: "
    assert environment(harness)["ANVILMQ_GENERATION"] == "1"


async def test_common_labels_reach_every_object_and_never_change_the_claim_template(tmp_path):
    async with running(tmp_path, commonLabels={"cost": "it"}) as harness:
        for team in ("shop", "mail"):
            labels = {"team": team, "app.kubernetes.io/name": "other"}
            await harness.set_broker(commonLabels=labels, networkPolicy=ENABLED, dashboard=ENABLED)
            stateful_set = harness.api.get("StatefulSet", "anvilmq")["spec"]
            created = [
                live
                for key, live in harness.api.objects.items()
                if key[0] not in ("Broker", "Namespace", "Event")
            ]
            expected = {"cost": "it", "team": team, "app.kubernetes.io/name": "anvilmq"}
            for live in (
                *created,
                stateful_set["template"],
                template(harness, "anvilmq-dashboard"),
            ):
                assert expected.items() <= live["metadata"]["labels"].items()
            assert stateful_set["volumeClaimTemplates"][0]["metadata"]["labels"]["team"] == "shop"


async def test_replicas_let_the_autoscaler_remove_their_nodes_unless_the_user_objects(harness):
    name = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"
    await harness.set_broker(**ON_POSTGRES)
    assert template(harness)["metadata"]["annotations"][name] == "tmp,run"
    await harness.set_broker(**ON_POSTGRES, podTemplate={"annotations": {name: ""}})
    assert template(harness)["metadata"]["annotations"][name] == ""
