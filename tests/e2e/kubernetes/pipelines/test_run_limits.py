"""Thirty runs share one slot while they are cancelled, time out or are deleted. Their pods record
when they ran.
"""

import pytest

from anvilmq_proto.v1 import job_service_pb2, types_pb2
from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.plugin import anvilmq
from tests.e2e.kubernetes.resources import resource
from tests.e2e.kubernetes.signals import kill_container
from tests.e2e.kubernetes.waiting import wait_until

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]
RUNS, STOP_S = 30, 20
NOTE = 'note() { echo "$(date +%s.%N) $ANVILMQ_JOB_FLOW_ID $STEP $1" | tee -a /journal/events; }; '
MIGRATE = NOTE + (
    f'[ "$FAULT" = attempt-timeout ] && stop={3 * STOP_S} || stop={STOP_S}; '
    "trap 'note signalled; sleep $stop; note end; exit 1' TERM; note start; "
    'while [ "$FAULT" != none ]; do sleep 1; done; sleep 1; note end'
)
UNLOCK = NOTE + "note start; sleep 1; note end"
JOURNAL = {
    "apiVersion": "v1",
    "kind": "PersistentVolumeClaim",
    "metadata": {"name": "journal"},
    "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}},
}
FAULTS = {
    "cancel": "migrate",
    "delete-flowrun": "migrate",
    "delete-step": "migrate",
    "delete-flow": "migrate",
    "kill-runner": "migrate",
    "kill-broker": "migrate",
    "cancel-bare": "bare",
    "deadline": "deadline",
    "attempt-timeout": "attempt-timeout",
}
"""The template that each fault uses. The last two need no action."""


def step(name, script, **job):
    env = [{"name": "STEP", "value": name}, {"name": "FAULT", "value": "$(params.fault)"}]
    main = pools.container(
        script, env=env, volumeMounts=[{"name": "journal", "mountPath": "/journal"}]
    )
    volumes = [{"name": "journal", "persistentVolumeClaim": {"claimName": "journal"}}]
    spec = {
        "securityContext": {"fsGroup": 1000},
        "terminationGracePeriodSeconds": 4 * STOP_S,
        "volumes": volumes,
    }
    return {
        "name": name,
        "job": {"pod": {"spec": spec | {"containers": [main]}}, "maxAttempts": 1, **job},
    }


def template(name, job=(), *, cleans_up=True, **fields):
    spec = {
        "params": [{"name": "fault", "default": "none"}],
        "concurrency": {"name": "schema", "limit": 1},
        "steps": [step("migrate", MIGRATE, **dict(job))],
    }
    return resource(
        "FlowTemplate",
        name,
        spec | ({"finally": [step("unlock", UNLOCK)]} if cleans_up else {}) | fields,
    )


def flow_run(name, template_name, fault="none"):
    spec = {
        "templateRef": {"name": template_name},
        "params": {"fault": fault},
        "deletionPolicy": "CancelAndWait",
    }
    return resource("FlowRun", name, spec)


def define(kubectl):
    kubectl.apply(
        JOURNAL,
        template("migrate"),
        template("bare", cleans_up=False),
        template("deadline", timeoutSeconds=40),
        # The pod takes longer to stop than its clean-up may take.
        template(
            "attempt-timeout", {"attemptTimeoutSeconds": 40}, finallyTimeoutSeconds=2 * STOP_S
        ),
        resource(
            "FlowTemplate", "outer", {"steps": [{"name": "inner", "template": {"name": "migrate"}}]}
        ),
        resource(
            "FlowTemplate",
            "reader",
            {"params": [{"name": "fault", "default": "none"}], "steps": [reader()]},
        ),
    )
    kubectl.wait("--for=condition=Ready", "flowtemplates", "--all", timeout=300)


def reader():
    return step("read", "paste -s -d, /journal/events", resultFrom="LastLineText")


def start_runs(kubectl):
    """Start 9 runs that meet a fault, and 21 others in five ways."""
    flow, outer = ({"templateRef": {"name": name}} for name in ("migrate", "outer"))
    kubectl.apply(resource("JobScheduler", "nightly", {"schedule": "0 2 29 2 *", "flow": flow}))
    kubectl.apply(resource("JobScheduler", "often", {"everySeconds": 10, "limit": 5, "flow": flow}))
    for number, (fault, name) in enumerate(FAULTS.items()):
        kubectl.apply(flow_run(fault, name, fault))
        kubectl.wait("--for=jsonpath={.status.flowId}", f"flowrun/{fault}")
        if number < 4:
            anvilmq(kubectl, "flow run migrate")
            anvilmq(kubectl, "schedule run nightly")
        elif number < 8:
            kubectl.apply(
                flow_run(f"plain-{number}", "migrate"),
                resource("FlowRun", f"nested-{number}", outer),
            )


def inject(kubectl, fault):
    flow_id = kubectl.get(f"flowrun/{fault}")["status"]["flowId"]
    selector = f"anvilmq.io/flow-id={flow_id},anvilmq.io/step=migrate"
    wait_until(
        lambda: "start" in kubectl.run("logs", f"--selector={selector}").stdout,
        f"run {fault} starts",
        600,
    )
    if fault == "delete-flowrun":
        kubectl("delete", f"flowrun/{fault}", "--timeout=180s")
        assert not pools.unfinished_pods(kubectl, f"anvilmq.io/flow-id={flow_id}")
    elif fault in ("delete-step", "delete-flow"):
        (pod,) = kubectl.list("pods", selector)
        job_id = (
            flow_id if fault == "delete-flow" else pod["metadata"]["labels"]["anvilmq.io/job-id"]
        )
        anvilmq(kubectl, f"job rm {job_id} --force --yes")
    else:
        anvilmq(kubectl, f"flow cancel {flow_id}")
    if fault == "kill-broker":
        kill_container(kubectl)
    elif fault == "kill-runner":
        (runner,) = pools.workers(kubectl, "anvilmq-runner")
        kill_container(kubectl, f"pod/{runner['metadata']['name']}")


def has_unfinished_jobs(app):
    states = [
        types_pb2.JOB_STATE_WAITING,
        types_pb2.JOB_STATE_ACTIVE,
        types_pb2.JOB_STATE_WAITING_CHILDREN,
    ]
    request = job_service_pb2.ListJobsRequest(filter={"states": states})
    return app.client.call(job_service_pb2.ListJobsResponse, request, timeout_s=60).result().jobs


@pytest.mark.timeout(1_800)
def test_no_pod_overlaps_another_run_or_its_own_clean_up(kubectl):
    define(kubectl)
    start_runs(kubectl)
    for fault in list(FAULTS)[:-2]:
        inject(kubectl, fault)
    with pools.connected(kubectl) as app:
        wait_until(lambda: not has_unfinished_jobs(app), "every run finishes", 900)
        reader_id = anvilmq(kubectl, "flow run reader")
        journal = app.handle(reader_id).result_sync(timeout=pools.WAIT)["read"]
    events = sorted((float(at), *rest) for at, *rest in map(str.split, journal.split(",")))
    assert sum(event == "signalled" for *_, event in events) == len(FAULTS)
    edges = [(flow_id, name, event) for _, flow_id, name, event in events if event != "signalled"]
    pods = [(flow_id, name) for flow_id, name, event in edges if event == "start"]
    assert edges == [(*pod, event) for pod in pods for event in ("start", "end")]
    # Each run's clean-up directly follows its migration. The bare run and the deleted flow have
    # none.
    runs = list(dict.fromkeys(flow_id for flow_id, _ in pods))
    bare = {
        kubectl.get(f"flowrun/{name}")["status"]["flowId"]
        for name in ("cancel-bare", "delete-flow")
    }
    assert len(runs) == RUNS
    assert pods == [
        (run, name)
        for run in runs
        for name in (["migrate"] if run in bare else ["migrate", "unlock"])
    ]
