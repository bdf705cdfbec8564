"""Permissions for inline handlers and their logs, and charts that share a namespace."""

import json

import pytest
import yaml

from tests.e2e.kubernetes import plugin, pools, resources
from tests.e2e.kubernetes.shared_objects import cluster_objects
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import chart
from tools.cluster.commands import run

pytestmark = pytest.mark.deployed


def pod(script):
    return {"spec": {"containers": [pools.container(script)], "terminationGracePeriodSeconds": 1}}


def template(job):
    return resources.resource(
        "FlowTemplate",
        "example",
        {"steps": [{"name": "a", "signal": {}}, {"name": "b", "job": job}]},
    )


@pytest.fixture(scope="module")
def is_allowed(shared):
    def check(user, manifest):
        result = shared.run(
            "apply", f"--as={user}", "--dry-run=server", "-f", "-", stdin=json.dumps(manifest)
        )
        assert not result.returncode or "permission to create workerpools" in result.stderr, (
            result.stderr
        )
        return not result.returncode

    others = ",flowtemplates,flowruns,queues.anvilmq.io"
    for user, more in (("editor", ""), ("planner", others), ("owner", f"{others},workerpools")):
        shared("create", "role", user, "--verb=get,create,patch", f"--resource=jobschedulers{more}")
        shared("create", "rolebinding", user, f"--role={user}", f"--user={user}")
    return check


def test_only_a_user_who_can_create_pools_can_add_or_change_a_handler(shared, is_allowed):
    for job in ({"pod": pod("true")}, {"http": {"url": "http://shop/"}}):
        cleaning = template(resources.JOB)
        cleaning["spec"]["finally"] = [{"name": "c", "job": job}]
        for manifest in (resources.scheduler(jobTemplate=job), template(job), cleaning):
            assert (is_allowed("planner", manifest), is_allowed("owner", manifest)) == (False, True)
    assert is_allowed("planner", resources.scheduler())
    assert is_allowed("planner", template(resources.JOB))
    existing = resources.scheduler("existing", jobTemplate={"pod": pod("true")})
    shared.apply(existing)
    assert not is_allowed(
        "planner", existing | {"spec": existing["spec"] | {"schedule": "* * * * *"}}
    )
    assert is_allowed(
        "planner", existing | {"metadata": {"name": "existing", "labels": {"team": "a"}}}
    )
    for change in ({"schedule": "* * * * *"}, {"limit": 1}):
        assert not is_allowed(
            "editor", existing | {"spec": existing["spec"] | {"suspend": True} | change}
        )
    shared.patch("jobscheduler/existing", {"spec": {"suspend": True}}, "--as=editor")
    assert not is_allowed("editor", existing | {"spec": existing["spec"] | {"suspend": False}})


def test_a_user_who_can_only_edit_templates_cannot_change_a_pod_through_another_field(
    shared, is_allowed
):
    existing = template({"pod": pod("true")}) | {"metadata": {"name": "existing"}}
    shared.apply(existing)
    fields = {
        "podDefaults": {"spec": {"serviceAccountName": "admin"}},
        "workspace": {"size": "1Gi"},
    }
    edits = [
        *(existing["spec"] | {name: value} for name, value in fields.items()),
        *(template(resources.JOB)["spec"] | {name: value} for name, value in fields.items()),
        template({"pod": pod("true"), "resultFrom": "LastLine"})["spec"],
        existing["spec"] | {"params": [{"name": "key", "default": "admin"}]},
        existing["spec"] | {"result": "$(steps.b.result)"},
    ]
    for spec in edits:
        for manifest in (existing | {"spec": spec}, template({}) | {"spec": spec}):
            assert (is_allowed("planner", manifest), is_allowed("owner", manifest)) == (
                False,
                True,
            ), manifest


def test_restricted_policy_also_guards_derived_queues_and_templates(shared, is_allowed):
    stolen = {"queue": "cronjob-restore", "name": "restore"}
    flow = resources.scheduler("flow", jobTemplate=None, flow={"templateRef": {"name": "absent"}})
    routes = [
        ("editor", resources.scheduler(jobTemplate=stolen)),
        ("editor", flow),
        ("planner", template({"queue": "flowtemplate-etl", "name": "etl/load"})),
        ("planner", resources.template({"name": "root", "job": stolen})),
        (
            "planner",
            resources.resource(
                "FlowTemplate", "outer", {"steps": [{"name": "a", "template": {"name": "b"}}]}
            ),
        ),
        ("planner", resources.run("stolen")),
        ("planner", resources.queue(deadLetter={"queue": stolen["queue"]})),
        ("planner", resources.queue(queueName=stolen["queue"])),
        ("planner", resources.queue(stolen["queue"])),
    ]
    assert all(is_allowed(*route) for route in routes)
    # A copy of the policy for this namespace leaves the other tests alone.
    rendered = chart.render(
        "--set=restrictInlineHandlers=true", "--show-only=templates/admission-policy.yaml"
    )
    policy, binding = yaml.safe_load_all(
        rendered.replace("anvilmq-inline-handlers", shared.namespace)
    )
    selector = {"matchLabels": {"kubernetes.io/metadata.name": shared.namespace}}
    policy["spec"]["matchConstraints"]["namespaceSelector"] = selector
    with cluster_objects(shared, policy, binding):
        wait_until(lambda: not is_allowed(*routes[0]), "the policy is in force")
        for user, manifest in routes:
            assert (is_allowed(user, manifest), is_allowed("owner", manifest)) == (False, True), (
                manifest
            )
        for manifest in (resources.scheduler(), template(resources.JOB), resources.queue()):
            assert is_allowed("planner", manifest)
        shared.apply(flow)
        trigger = ("annotate", "--overwrite", "jobscheduler/flow", "anvilmq.io/trigger=other/1")
        assert (
            "needs permission to create workerpools" in shared.run(*trigger, "--as=editor").stderr
        )
        shared(*trigger, "--as=owner")
        shared.patch("jobscheduler/flow", {"spec": {"suspend": True}}, "--as=editor")
        shared("annotate", "jobscheduler/flow", "anvilmq.io/trigger-", "--as=editor")


@pytest.mark.thorough
def test_charts_are_upgraded_and_removed_independently_and_a_viewer_can_only_read(shared, tmp_path):
    def install(name, script):
        directory = tmp_path / name
        (directory / "templates").mkdir(parents=True, exist_ok=True)
        (directory / "Chart.yaml").write_text(f"{{apiVersion: v2, name: {name}, version: 1.0.0}}")
        scheduler = resources.scheduler(name, jobTemplate={"pod": pod(script), "maxAttempts": 1})
        (directory / "templates" / "scheduler.yaml").write_text(yaml.safe_dump(scheduler))
        run(
            "helm",
            "upgrade",
            "--install",
            name,
            directory,
            f"--namespace={shared.namespace}",
            "--wait",
        )

    install("long", "echo started; sleep 900")
    install("short", "echo first")
    with pools.connected(shared) as app:
        running = app.trigger_sync("long")
        wait_until(lambda: "started" in pools.log(app, running), "the long job has started", 240)
        (before,) = shared.list("pods", "anvilmq.io/scheduler=long")

        install("short", "echo second")
        upgraded = app.trigger_sync("short")
        upgraded.result_sync(timeout=pools.WAIT)
        shared(
            "create", "rolebinding", "viewer", "--clusterrole=anvilmq-job-viewer", "--user=viewer"
        )
        assert "second" in plugin.anvilmq(shared, f"--as viewer job logs {upgraded.id}")
        for change in ("schedule run short", "add cronjob-short short", f"job cancel {running.id}"):
            plugin.run(shared, f"--as viewer {change} --timeout 60s", code=6)

        run("helm", "uninstall", "short", f"--namespace={shared.namespace}")
        shared.apply(template({"pod": pod("echo 7 > /dev/termination-log")}))
        shared.apply(resources.run())
        shared.wait("--for=jsonpath={.status.flowId}", "flowrun/example")
        flow_id = shared.get("flowrun/example")["status"]["flowId"]
        plugin.anvilmq(shared, f"flow approve {flow_id} a")
        shared.wait("--for=condition=Succeeded", "flowrun/example")
        wait_until(lambda: running.state_sync() == "active", "the long job is active")
        (after,) = shared.list("pods", "anvilmq.io/scheduler=long")
        assert (after["metadata"]["uid"], after["status"]["phase"]) == (
            before["metadata"]["uid"],
            "Running",
        )
        assert pools.stored(app, running).attempt == 1

        run("helm", "uninstall", "long", f"--namespace={shared.namespace}")
        wait_until(
            lambda: not shared.list("pods", "anvilmq.io/scheduler"), "the charts' pods are gone"
        )
        wait_until(
            lambda: running.state_sync() in ("cancelled", "failed"), "the long job has ended"
        )
