"""The full-size example with files, references in real pods, and the way from a failed run to its
cause.
"""

import json

import pytest

from tests.e2e.kubernetes import file_pipeline, plugin, pools
from tests.e2e.kubernetes.resources import resource
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import settings

pytestmark = [pytest.mark.deployed, pytest.mark.timeout(900), pytest.mark.thorough]


def finish(kubectl, name):
    """Wait for a FlowRun to finish, and return its Succeeded condition."""

    def outcome():
        conditions = kubectl.get(f"flowrun/{name}")["status"].get("conditions", ())
        return next(
            (
                item
                for item in conditions
                if item["type"] == "Succeeded" and item["status"] != "Unknown"
            ),
            None,
        )

    wait_until(outcome, f"run {name} finishes", 600)
    return outcome()


def result(kubectl, name):
    assert (outcome := finish(kubectl, name))["status"] == "True", outcome
    return json.loads(
        plugin.anvilmq(kubectl, f"job wait {kubectl.get(f'flowrun/{name}')['status']['flowId']}")
    )


def test_500_files_are_counted_beside_another_run(kubectl):
    assert len((settings.ROOT / "examples/pipelines/files.yaml").read_text().splitlines()) <= 80
    kubectl.apply(*file_pipeline.templates())
    runs = {"large": {}, "small": {"files": 30, "batch": 15}}
    for name, params in runs.items():
        kubectl.apply(
            resource("FlowRun", name, {"templateRef": {"name": "files"}, "params": params})
        )
    assert [result(kubectl, name) for name in runs] == [{"rows": 125_250}, {"rows": 465}]
    file_pipeline.wait_until_nothing_remains(kubectl)


def test_one_command_shows_the_log_of_a_failed_item_in_a_nested_loop(kubectl):
    env = [
        {"name": "FILE", "value": "$(params.day)/$(item)"},
        {
            "name": "TOKEN",
            "valueFrom": {"secretKeyRef": {"name": "tokens", "key": "$(params.day)"}},
        },
    ]
    script = 'echo "reading $FILE with $TOKEN, and data [$(cat $ANVILMQ_PAYLOAD_FILE)]"; test $FILE != tue/b'
    main = pools.container(script, env=env, resources={"limits": {"memory": "$(params.mib)Mi"}})
    job = {"maxAttempts": 1, "pod": {"spec": {"containers": [{"name": "main"}]}}}
    day = {
        "params": [{"name": "day"}, {"name": "mib", "type": "Integer", "default": 48}],
        "podDefaults": {"spec": {"containers": [main]}},
        "steps": [{"name": "files", "forEach": ["a", "b"], "job": job}],
    }
    days = {
        "name": "days",
        "forEach": ["mon", "tue"],
        "template": {"name": "day", "params": {"day": "$(item)"}},
    }
    kubectl(
        "create",
        "secret",
        "generic",
        "tokens",
        "--from-literal=mon=first",
        "--from-literal=tue=second",
    )
    kubectl.apply(
        resource("FlowTemplate", "day", day), resource("FlowTemplate", "week", {"steps": [days]})
    )
    kubectl.apply(resource("FlowRun", "night", {"templateRef": {"name": "week"}}))
    assert finish(kubectl, "night")["status"] == "False"
    assert kubectl("get", "flowruns", "--no-headers").split()[:3] == ["night", "week", "Failed"]
    lines = plugin.anvilmq(kubectl, "flow logs night --failed").splitlines()
    assert {line.split()[0] for line in lines} == {"days.1.files.1"}
    assert lines[-1].endswith("reading tue/b with second, and data []")
    limits = {
        pod["spec"]["containers"][0]["resources"]["limits"]["memory"]
        for pod in kubectl.list("pods", pools.JOB_PODS)
    }
    assert limits == {"48Mi"}
