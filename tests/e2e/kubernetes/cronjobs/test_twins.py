"""Under each fault, an imported CronJob does at least as well as the CronJob itself. The faults
share one minute.

`make thorough PART=cronjobs` adds the slower scenarios in the files beside this one, and requires
each cause to be shown within a minute.
"""

import json
import os
import time

import pytest

from anvilmq.management import job_reasons
from tests.e2e.kubernetes import pools, twins
from tests.e2e.kubernetes.shared_objects import cluster_objects
from tests.e2e.kubernetes.twins import NATIVE, OURS, cronjob
from tests.e2e.kubernetes.waiting import wait_until

pytestmark = pytest.mark.deployed

CAUSE_S = int(os.environ.get("ANVILMQ_TEST_CAUSE_SECONDS", "180"))
ADMISSION = "admissionregistration.k8s.io/v1"
JOBS = {
    "apiGroups": ["batch"],
    "apiVersions": ["v1"],
    "operations": ["CREATE"],
    "resources": ["jobs"],
}
CAUSES = {
    "cpu-quota": "exceeded quota: cpu",
    "policy": "frozen",
    "webhook": "failed calling webhook",
    "secret": 'secret "credentials" not found',
}


def manifest(api_version, kind, name, **fields):
    return {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, **fields}


def cronjobs(node):
    term = {
        "matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]
    }
    prefer_lost_node = {
        "affinity": {
            "nodeAffinity": {
                "preferredDuringSchedulingIgnoredDuringExecution": [
                    {"weight": 100, "preference": term}
                ]
            }
        },
        "tolerations": [{"operator": "Exists", "effect": "NoSchedule"}],
        "terminationGracePeriodSeconds": 1,
    }
    # It exits with 0 on SIGTERM, and finishes its work only once the Secret exists.
    drained = "trap 'sleep 4; exit 0' TERM; [ -n \"$KEY\" ] && exit; sleep 600 & wait"
    optional_secret = [{"secretRef": {"name": "credentials", "optional": True}}]
    return [
        cronjob("job-quota", "true"),
        cronjob("cpu-quota", "true", pod={"priorityClassName": node}),
        cronjob("policy", "true"),
        cronjob("webhook", "true"),
        cronjob("secret", "true", envFrom=[{"secretRef": {"name": "credentials"}}]),
        cronjob("lost-node", "true", job={"backoffLimit": 1}, pod=prefer_lost_node),
        cronjob("drain", drained, job={"backoffLimit": 1}, envFrom=optional_secret),
        cronjob("drain-once", drained, envFrom=optional_secret),
        cronjob(
            "deleted",
            "sleep 600; true",
            job={"backoffLimit": 3},
            pod={"terminationGracePeriodSeconds": 20},
        ),
        cronjob(
            "deadline",
            "sleep 600",
            job={"backoffLimit": 6, "activeDeadlineSeconds": 45},
            pod={"terminationGracePeriodSeconds": 1},
        ),
        cronjob("evidence", "echo the cause; seq 5000; exit 1"),
    ]


def admission_faults(namespace):
    """Return a policy and a webhook without a server, each of which stops the Jobs of one pair."""

    def selecting(twin):
        return {
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
            "objectSelector": {"matchLabels": {"twin": twin}},
        }

    policy = {
        "matchConstraints": {"resourceRules": [JOBS], **selecting("policy")},
        "validations": [{"expression": "false", "message": "frozen"}],
    }
    webhook = {
        "name": "down.example.com",
        "clientConfig": {"service": {"namespace": namespace, "name": "absent"}},
        "rules": [JOBS],
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
        **selecting("webhook"),
    }
    binding = {"policyName": namespace, "validationActions": ["Deny"]}
    return [
        manifest(ADMISSION, "ValidatingAdmissionPolicy", namespace, spec=policy),
        manifest(ADMISSION, "ValidatingAdmissionPolicyBinding", namespace, spec=binding),
        manifest(ADMISSION, "ValidatingWebhookConfiguration", namespace, webhooks=[webhook]),
    ]


def evict(kubectl, pod):
    name = pod["metadata"]["name"]
    path = f"/api/v1/namespaces/{kubectl.namespace}/pods/{name}/eviction"
    kubectl(
        "create",
        "--raw",
        path,
        "-f",
        "-",
        stdin=json.dumps(manifest("policy/v1", "Eviction", name)),
    )


@pytest.mark.thorough
def test_imported_cronjobs_do_at_least_as_well_as_native_ones(kubectl):
    name = kubectl.namespace
    # A Node without a kubelet stands in for a machine that has lost power. Only the pair that
    # prefers it can use it.
    node = manifest(
        "v1",
        "Node",
        name,
        spec={"unschedulable": True, "taints": [{"key": "lost", "effect": "NoSchedule"}]},
    )
    node["metadata"]["labels"] = {"kubernetes.io/hostname": name}
    priority = manifest("scheduling.k8s.io/v1", "PriorityClass", name, value=0)
    scope = {
        "matchExpressions": [{"scopeName": "PriorityClass", "operator": "In", "values": [name]}]
    }

    def set_room(pods):
        room = {"cpu": "64", "memory": "256Gi", "pods": pods}
        kubectl.patch(f"node/{name}", {"status": {"allocatable": room}}, "--subresource=status")

    def check_causes(causes, since):
        took_s = pairs.wait_for_cause(causes, since, CAUSE_S)
        for twin, cause in causes.items():
            (run,) = pairs.runs(twin, "active")
            assert cause in job_reasons.explain_state(
                pools.stored(app, run), round(time.time() * 1_000)
            )
        print(f"{', '.join(causes)}: the cause was shown after {took_s:.0f} s")

    def retry_native_now():
        kubectl(
            "annotate",
            "--overwrite",
            "cronjobs,jobs",
            f"--selector=!{pools.JOB_PODS}",
            f"retry={time.time()}",
        )

    with (
        cluster_objects(kubectl, node, priority),
        twins.running(kubectl, cronjobs(name)) as (pairs, app),
    ):
        set_room("2")
        with cluster_objects(kubectl, *admission_faults(name)):
            kubectl.apply(
                manifest("v1", "ResourceQuota", "jobs", spec={"hard": {"count/jobs.batch": "0"}}),
                manifest(
                    "v1",
                    "ResourceQuota",
                    "cpu",
                    spec={"hard": {"requests.cpu": "0"}, "scopeSelector": scope},
                ),
            )
            due = pairs.run_once()
            check_causes({"job-quota": "exceeded quota: jobs"}, due)
            kubectl("delete", "resourcequota/jobs")
            retry_native_now()
            lifted = time.time()

            wait_until(
                lambda: all(
                    pod["spec"].get("nodeName") for pod in pairs.wait_for_pods("lost-node")
                ),
                "placement",
            )
            set_room("0")
            lost = pairs.wait_for_pods("lost-node")
            assert {pod["spec"]["nodeName"] for pod in lost} == {name}
            for pod in lost:
                evict(kubectl, pod)
            check_causes(CAUSES | {"lost-node": f"on node {name} to terminate"}, lifted)
            drained = [
                pod
                for twin in ("drain", "drain-once")
                for pod in pairs.wait_for_pods(twin, "Running")
            ]
            pairs.wait_for_pods("deleted", "Running")
        kubectl("create", "secret", "generic", "credentials", "--from-literal=KEY=value")
        kubectl("delete", "resourcequota/cpu")
        kubectl("delete", "jobs", "--selector=twin=deleted")
        for pod in drained:
            evict(kubectl, pod)
        retry_native_now()

        for twin in ("job-quota", *CAUSES, "lost-node", "drain"):
            wait_until(
                lambda twin=twin: pairs.runs(twin, "completed"), f"our {twin} completes", 180
            )
            (run,) = pairs.runs(twin)
            assert pools.stored(app, run).attempt == 1, twin
        for twin, error in {
            "drain-once": "was evicted",
            "deleted": "was deleted",
            "deadline": "deadline of 45 seconds",
            "evidence": "exited with code 1",
        }.items():
            pairs.wait_for_cause({twin: error}, time.time(), CAUSE_S)
            assert len(pairs.pods(twin, OURS)) <= 1, twin
        pairs.observe()
        assert len(pairs.pods("drain", OURS)) == 2
        for twin in ("drain", "lost-node"):
            (job,) = kubectl.list("jobs", f"anvilmq.io/scheduler={twin}")
            kubectl.wait("--for=jsonpath={.status.succeeded}=1", f"job/{job['metadata']['name']}")
        for item in cronjobs(name):
            twin = item["metadata"]["name"]
            finished = len(pairs.native_runs(twin, "Complete")), len(pairs.runs(twin, "completed"))
            native_overlaps, our_overlaps = pairs.overlaps(twin)
            print(
                f"{twin}: (native, ours) finished {finished}, overlapped {native_overlaps, our_overlaps}"
            )
            # A Job controller that is slow to notice an eviction counts the interrupted run as
            # complete.
            assert finished[1] >= finished[0] or twin == "drain-once", twin
            assert our_overlaps == 0, twin

        failed = kubectl.list("pods", "twin=evidence")
        assert sorted(map(twins.side_of, failed)) == [NATIVE, OURS]
        log = pools.log(app, pairs.runs("evidence")[0])
        assert "the cause" in log
        assert log[-1] == "5000"
        assert any("lines were omitted" in line for line in log)
        (job,) = kubectl.list(
            "jobs", "anvilmq.io/scheduler=evidence,anvilmq.io/queue=cronjob-evidence"
        )
        assert "ttlSecondsAfterFinished" not in job["spec"]
