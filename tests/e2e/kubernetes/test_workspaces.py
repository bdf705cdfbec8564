"""Each run of a pipeline has a volume of its own, and the runner has no power over other
volumes.
"""

import json

import pytest

from anvilmq import errors
from anvilmq_proto.v1.flow_service_pb2 import GetFlowRequest, GetFlowResponse
from tests.e2e.kubernetes import file_pipeline, plugin, pools
from tests.e2e.kubernetes.resources import CLAIM, resource
from tests.e2e.kubernetes.waiting import wait_until

pytestmark = pytest.mark.deployed


def test_concurrent_runs_see_only_their_own_files_and_the_runner_cannot_delete_another_claim(
    kubectl,
):
    runs = {"small": 2, "large": 4}
    kubectl.apply(
        *file_pipeline.templates(),
        *(file_pipeline.run(name, files) for name, files in runs.items()),
    )
    with pools.connected(kubectl) as app:
        flows = [app.handle(file_pipeline.flow_id(kubectl, name)) for name in runs]
        assert [flow.result_sync(timeout=pools.WAIT) for flow in flows] == [
            {"rows": 3},
            {"rows": 10},
        ]

    runner = f"--as=system:serviceaccount:{kubectl.namespace}:anvilmq-pool-anvilmq-runner"
    adoption = {
        "metadata": {
            "ownerReferences": [{"apiVersion": "batch/v1", "kind": "Job", "name": "x", "uid": "x"}]
        }
    }
    assert not kubectl.run("get", CLAIM, runner).returncode
    for change in (
        ["delete", CLAIM],
        ["patch", CLAIM, "--type=merge", f"--patch={json.dumps(adoption)}"],
    ):
        assert (
            f"cannot {change[0]} resource"
            in kubectl.run(*change, runner, "--dry-run=server").stderr
        )
    file_pipeline.wait_until_nothing_remains(kubectl)


def test_each_item_of_a_loop_reads_its_own_file_from_a_private_workspace(kubectl):
    def step(name, script, **fields):
        mount = {
            "name": "anvilmq-workspace",
            "mountPath": "/workspace",
            "subPathExpr": "$(DIRECTORY)",
        }
        env = [{"name": "DAY", "value": "$(params.day)"}, {"name": "DIRECTORY", "value": "sales"}]
        main = pools.container(script, env=env, volumeMounts=[mount])
        pod = {"spec": {"securityContext": {"fsGroup": 65532}, "containers": [main]}}
        return {"name": name, "job": {"pod": pod, "resultFrom": "LastLineText"}, **fields}

    # An item that shared its volume would read the lines of the others too.
    download = step("download", 'echo "$DAY" >> /workspace/days')
    total = step("total", "paste -s /workspace/days", dependsOn=["download"])
    sales = {
        "params": [{"name": "day"}],
        "steps": [download, total],
        "result": "$(steps.total.result)",
    }
    days = ["mon", "tue", "wed"]
    each = {
        "name": "days",
        "forEach": days,
        "template": {"name": "sales", "params": {"day": "$(item)"}},
    }
    kubectl.apply(
        resource("FlowTemplate", "sales", sales | {"workspace": {"size": "1Mi", "private": True}}),
        resource("FlowTemplate", "backfill", {"steps": [each]}),
        resource("FlowRun", "week", {"templateRef": {"name": "backfill"}}),
    )
    with pools.connected(kubectl) as app:
        assert app.handle(file_pipeline.flow_id(kubectl, "week")).result_sync(
            timeout=pools.WAIT
        ) == {"days": days}
    file_pipeline.wait_until_nothing_remains(kubectl)


@pytest.mark.thorough
def test_late_retry_is_refused_instead_of_loading_an_empty_workspace(kubectl):
    def pod(script):
        spec = {"securityContext": {"fsGroup": 65532}, "containers": [pools.container(script)]}
        return {"pod": {"spec": spec}, "resultFrom": "LastLineText"}

    steps = [
        {"name": "download", "forEach": ["eu", "us"], "job": pod("mktemp /workspace/rows.XXXXXX")},
        {"name": "approve", "dependsOn": ["download"], "signal": {}},
        {
            "name": "load",
            "dependsOn": ["approve"],
            "job": pod("echo files: $(ls /workspace | grep -c rows)"),
        },
    ]
    kubectl.apply(
        resource("Queue", "flowtemplate-import", {"retention": {"completedSeconds": 60}}),
        resource(
            "FlowTemplate",
            "import",
            {"steps": steps, "workspace": {"size": "1Mi", "keepFailedSeconds": 1}},
        ),
        resource("FlowRun", "friday", {"templateRef": {"name": "import"}}),
    )
    flow_id = file_pipeline.flow_id(kubectl, "friday")
    with pools.connected(kubectl) as app:
        flow = app.handle(flow_id)

        def wait_for_approval():
            wait_until(
                lambda: plugin.jobs_of(app, flow_id)["approve"].started_at_ms,
                "the approval waits",
                240,
            )

        def items_of(loop_id):
            request = GetFlowRequest(job_id=loop_id, depth=1)
            return app.client.call(GetFlowResponse, request, timeout_s=60).result().root.children

        wait_for_approval()
        plugin.anvilmq(kubectl, "flow reject friday")
        file_pipeline.wait_until_nothing_remains(kubectl)
        loop_id = plugin.jobs_of(app, flow_id)["download"].job_id
        wait_until(lambda: not items_of(loop_id), "retention has removed the items", 180)

        for option in ("--dry-run", ""):
            assert "use --from download" in plugin.run(
                kubectl, f"flow retry friday {option} --timeout 60s", code=4
            )
        with pytest.raises(errors.JobStateConflict, match="needs files from a workspace"):
            flow.retry_sync()

        plugin.anvilmq(kubectl, "flow retry friday --from download")
        wait_for_approval()
        plugin.anvilmq(kubectl, "flow approve friday")
        assert flow.result_sync(timeout=pools.WAIT) == {"load": "files: 2"}
    file_pipeline.wait_until_nothing_remains(kubectl)
