"""The images work under the restricted Pod Security Standard and keep their jobs when pods are
replaced.
"""

import json

import pytest

from tests.e2e.kubernetes import standalone
from tests.e2e.kubernetes.resources import CLAIM, POD, STATEFULSET
from tools.cluster import images
from tools.cluster.kubectl import Kubectl

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]
WORKER = "deployment/worker"


@pytest.fixture(scope="module")
def workloads(shared: Kubectl) -> Kubectl:
    shared.apply(*standalone.broker(), *standalone.worker())
    shared.wait_for_rollout(STATEFULSET)
    shared.wait_for_rollout(WORKER)
    return shared


def anvilmq(kubectl: Kubectl, *args: str) -> str:
    """Run the CLI in the worker's pod and return its output."""
    result = kubectl.exec(WORKER, "anvilmq", *args)
    assert result.returncode == 0, result.stderr
    return result.stdout.strip()


def test_worker_reaches_the_broker_by_service_name_and_completes_a_job(workloads: Kubectl) -> None:
    result = workloads.exec(
        WORKER, "anvilmq", "add", "reports", "report", "--data", '{"tenant": "acme"}', "--wait"
    )
    assert (result.returncode, json.loads(result.stdout)) == (0, "report for acme"), result
    assert "attempt 1 {'tenant': 'acme'}" in workloads("logs", WORKER)


def test_broker_runs_as_non_root_and_writes_only_to_its_volumes(workloads: Kubectl) -> None:
    python = (
        "import os, pathlib\n"
        "print(os.getuid(), os.stat('/data/db').st_mode & 0o77)\n"
        "for directory in ('/', '/opt/anvilmq', '/data'):\n"
        "    try: pathlib.Path(directory, 'probe').write_text(''); print('wrote', directory)\n"
        "    except OSError as error: print(error.strerror, directory)\n"
    )
    lines = workloads.exec(POD, "python", "-c", python).stdout.splitlines()
    assert lines == [
        "65532 0",
        "Read-only file system /",
        "Read-only file system /opt/anvilmq",
        "wrote /data",
    ]


def test_broker_logs_json_lines(workloads: Kubectl) -> None:
    lines = workloads("logs", POD).splitlines()
    assert lines
    assert all("event" in json.loads(line) for line in lines), lines


def test_jobs_survive_deletion_of_the_broker_pod(workloads: Kubectl) -> None:
    job = anvilmq(
        workloads, "add", "reports", "report", "--data", '{"tenant": "later"}', "--delay", "1h"
    )
    first = workloads.get(POD)
    workloads("delete", POD, "--wait")
    workloads.wait_for_rollout(STATEFULSET)
    second = workloads.get(POD)
    assert first["metadata"]["uid"] != second["metadata"]["uid"]
    assert second["status"]["containerStatuses"][0]["restartCount"] == 0
    assert (
        json.loads(anvilmq(workloads, "job", "get", job, "--timeout", "30s", "--output", "json"))[
            "state"
        ]
        == "JOB_STATE_DELAYED"
    )
    workloads.wait_for_rollout(WORKER)


def test_deleted_worker_pod_finishes_its_running_job(workloads: Kubectl) -> None:
    (pod,) = [pod["metadata"]["name"] for pod in workloads.list("pods", "app=worker")]
    job = anvilmq(workloads, "add", "slow", "slow", "--data", "4")
    workloads.wait_for_log(pod, f"started {job}")
    workloads("delete", "pod", pod, "--wait")
    workloads.wait_for_rollout(WORKER)
    result = workloads.exec(WORKER, "anvilmq", "job", "wait", job, "--timeout", "30s")
    assert (result.returncode, json.loads(result.stdout)) == (0, 1), result


def test_claim_expands_while_the_broker_is_running(workloads: Kubectl) -> None:
    before = workloads.get(POD)["metadata"]["uid"]
    workloads.patch(CLAIM, {"spec": {"resources": {"requests": {"storage": "2Gi"}}}})
    workloads.wait("--for=jsonpath={.status.capacity.storage}=2Gi", CLAIM)
    assert workloads.get(POD)["metadata"]["uid"] == before


def test_broker_uses_time_zones_from_the_pinned_package(kubectl: Kubectl) -> None:
    program = "import zoneinfo; print(zoneinfo.TZPATH, zoneinfo.ZoneInfo('Europe/Berlin').key)"
    assert (
        standalone.run_python(kubectl, "zones", images.IMAGE, program).strip() == "() Europe/Berlin"
    )
