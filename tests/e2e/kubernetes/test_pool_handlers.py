"""Pod, HTTP and command handlers in WorkerPools. The tests share one broker."""

import json
from pathlib import Path

import pytest

from anvilmq import JobFailed
from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.pools import WAIT, container, pod_handler, pool
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import images, settings

pytestmark = pytest.mark.deployed

AWKWARD = "--rm -rf $(HOME) $(ANVILMQ_JOB_ID) $$ $(data.text) \"double\" 'single' `date` \\n\nsecond line é\n"
DESCRIBE = """
import json, os, sys
payload = open(os.environ["ANVILMQ_PAYLOAD_FILE"], encoding="utf-8").read()
details = {name: value for name, value in os.environ.items() if name.startswith("ANVILMQ_")}
report = {"payload": payload, "variable": os.environ["TEXT"], "argument": sys.argv[1], "details": details}
json.dump(report, open("/dev/termination-log", "w"))
"""
SERVER = (Path(__file__).with_name("pods") / "echo_server.py").read_text(encoding="utf-8")
HANDLERS = [
    pod_handler(
        "describe",
        container(
            "",
            command=["python3", "-c", DESCRIBE, "$(TEXT)"],
            env=[{"name": "TEXT", "value": "$(data.text)"}],
        ),
    ),
    pod_handler(
        "exit",
        container(
            "echo attempt $ANVILMQ_JOB_ATTEMPT; exit $CODE",
            env=[{"name": "CODE", "value": "$(data.code)"}],
        ),
        permanentExitCodes=[64],
        maxAttempts=2,
        ttlSecondsAfterFinished=0,
    ),
    pod_handler("flood", container("head -c 30000000 /dev/zero | tr '\\0' x; echo; seq 20000")),
    pod_handler(
        "hog",
        container(
            "", command=["python3", "-c", "b'x' * 2**30"], resources={"limits": {"memory": "48Mi"}}
        ),
        maxAttempts=1,
    ),
    pod_handler(
        "no-image",
        container("true", image="e2e.local/missing:1", imagePullPolicy="Never"),
        startTimeoutSeconds=30,
        maxAttempts=1,
    ),
    # It takes a while to stop, and reports when it ran.
    pod_handler(
        "slow",
        container(
            "trap 'sleep 4; exit 1' TERM; echo started; sleep $S & wait",
            env=[{"name": "S", "value": "$(data)"}],
        ),
    ),
    {
        "name": "post",
        "http": {"url": "http://echo:8000/", "headersFrom": {"secretName": "headers"}},
    },
    {"name": "refused", "http": {"url": "http://127.0.0.1:8099/"}, "maxAttempts": 1},
]


def core(kind, name, **fields):
    return {
        "apiVersion": "v1",
        "kind": kind,
        "metadata": {"name": name, "labels": {"app": name}},
        **fields,
    }


@pytest.fixture(scope="module")
def app(shared):
    shared.wait("--for=create", "serviceaccount/default")
    server = container(
        "", command=["python3", "-c", SERVER], readinessProbe={"tcpSocket": {"port": 8000}}
    )
    shared.apply(
        core("Secret", "headers", stringData={"Authorization": "Bearer example\n"}),
        core("Pod", "echo", spec={"containers": [server], "terminationGracePeriodSeconds": 0}),
        core("Service", "echo", spec={"selector": {"app": "echo"}, "ports": [{"port": 8000}]}),
        pool("tasks", handlers=HANDLERS),
        pool(
            "commands",
            image=images.IMAGE,
            command=["anvilmq", "worker", "exec", "--queues=$(ANVILMQ_QUEUES)", "--", "cat"],
            resources=settings.POD_REQUESTS,
        ),
    )
    with pools.connected(shared) as connection:
        shared.wait("--for=condition=Ready", "pod/echo", "workerpool/tasks", "workerpool/commands")
        yield connection


def failure(handle):
    with pytest.raises(JobFailed) as raised:
        handle.result_sync(timeout=WAIT)
    return str(raised.value)


def test_awkward_payload_arrives_unchanged_in_every_kind_of_handler(app):
    payload = {"text": AWKWARD}
    targets = (("tasks", "describe"), ("tasks", "post"), ("commands", "any"))
    handles = [app.ref(*target).add_sync(payload, group_id="$(HOME)") for target in targets]
    in_pod, over_http, in_command = (handle.result_sync(timeout=WAIT) for handle in handles)
    sent = pools.stored(app, handles[0]).data.decode()
    assert json.loads(sent) == payload == in_command
    assert over_http == {"payload": sent, "authorization": "Bearer example"}
    assert (in_pod["payload"], in_pod["variable"], in_pod["argument"]) == (sent, AWKWARD, AWKWARD)
    details = in_pod["details"]
    assert (details["ANVILMQ_JOB_ID"], details["ANVILMQ_JOB_GROUP_ID"]) == (
        handles[0].id,
        "$(HOME)",
    )
    assert not [name for name in details if "TOKEN" in name]


def test_failures_report_their_real_cause(app, shared):
    retried, permanent, no_field = (
        app.ref("tasks", "exit").add_sync(data) for data in ({"code": 3}, {"code": 64}, {})
    )
    hog, no_image, refused = (
        app.ref("tasks", name).add_sync(None) for name in ("hog", "no-image", "refused")
    )
    assert "exited with code 3: attempt 2" in failure(retried)
    assert "exited with code 64: attempt 1" in failure(permanent)
    assert "CODE needs $(data.code), but the payload has no such field" in failure(no_field)
    assert "OOMKilled" in failure(hog)
    assert "POST http://127.0.0.1:8099 failed: connection refused" in failure(refused)

    # A manual retry reuses the attempt number, but must not adopt the Job that failed.
    retried.update_sync(payload={"code": 0})
    retried.retry_sync()
    assert retried.result_sync(timeout=WAIT) is None

    assert "did not start within 30 seconds: container main: ErrImageNeverPull" in failure(no_image)
    selector = f"{pools.JOB_PODS} in ({retried.id},{permanent.id},{no_image.id})"
    wait_until(lambda: not shared.list("jobs,pods", selector), "the Jobs are deleted")


def test_log_keeps_the_end_and_marks_the_gap_in_a_flood_of_output(app):
    handle = app.ref("tasks", "flood").add_sync(None)
    handle.result_sync(timeout=WAIT)
    log = pools.log(app, handle)
    assert log[-500:] == [str(number) for number in range(19_501, 20_001)]
    assert any("lines were omitted" in line for line in log)


def test_next_job_in_a_group_waits_for_the_pod_of_a_cancelled_job(app, shared):
    first, second = (
        app.ref("tasks", "slow").add_sync(seconds, group_id="ordered") for seconds in (600, 0)
    )
    wait_until(lambda: "started" in pools.log(app, first), "the first job has started")
    first.cancel_sync()
    wait_until(
        lambda: shared.list("pods", f"{pools.JOB_PODS}={second.id}"), "the second job has a pod"
    )
    assert not pools.unfinished_pods(shared, f"{pools.JOB_PODS}={first.id}")
    second.result_sync(timeout=WAIT)
    assert first.state_sync() == "cancelled"


def test_handlers_run_as_steps_of_a_flow(app):
    children = {
        "pod": app.ref("tasks", "describe").spec({"text": "leaf"}),
        "command": app.ref("commands", "any").spec([1, 2]),
    }
    root = app.add_flow_sync(app.ref("tasks", "post").spec("root", children=children))
    assert root.result_sync(timeout=WAIT)["payload"] == '"root"'


def test_worker_that_has_no_signal_handler_yet_stops_when_its_pool_is_deleted(app, shared):
    shared.apply(pool("starting", image=images.STOCK, command=["sleep", "3600"]))
    shared.wait("--for=condition=Ready", "workerpool/starting")
    shared("delete", "workerpool/starting")
    wait_until(lambda: not pools.workers(shared, "starting"), "the worker has exited")


def test_invalid_templates_are_reported_before_any_job_needs_them(app, shared):
    handlers = [
        pod_handler("typo", container("true", imagePulPolicy="Never")),
        pod_handler(
            "no-volume", container("true", volumeMounts=[{"name": "data", "mountPath": "/data"}])
        ),
        pod_handler("privileged", {"name": "main", "image": images.STOCK}),
        {"name": "shape", "pod": {"spec": {"containers": "main"}}},
    ]
    shared.apply(pool("invalid", handlers=handlers, podTemplate={"spec": {"nodeSelecter": {}}}))
    shared.wait_for_reason("workerpool/invalid", "InvalidSpec", type="Stalled")
    assert "nodeSelecter: field not declared" in shared.condition("workerpool/invalid")["message"]
    shared.apply(pool("invalid", handlers=handlers))
    shared.wait_for_reason("workerpool/invalid", "InvalidTemplate", type="Stalled")
    message = shared.condition("workerpool/invalid")["message"]
    shared("delete", "workerpool/invalid")
    assert 'unknown field "spec.containers[0].imagePulPolicy"' in message
    assert (
        'handler no-volume: spec.containers[0].volumeMounts[0].name: Not found: "data"' in message
    )
    assert "handler privileged: violates PodSecurity" in message
    assert "handler shape: Expected `array`, got `str` - at `spec.containers`" in message
