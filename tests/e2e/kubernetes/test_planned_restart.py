"""Every kind of long job starts once while the broker is stopped gracefully for three minutes."""

import json
import shutil
import subprocess
import time

import pytest

from tests.e2e.kubernetes import nodejs, pools
from tests.e2e.kubernetes.resources import BROKER, POD
from tests.e2e.kubernetes.waiting import wait_until
from tests.support import long_jobs
from tools.cluster import images, lifecycle, settings

pytestmark = [
    pytest.mark.deployed,
    pytest.mark.exclusive,
    pytest.mark.timeout(1_200),
    pytest.mark.thorough,
]

OUTAGE_S = 180
LEASE_S = 30
RECONNECT_S = 5
IMAGE = "e2e.local/long-jobs:e2e"
JOURNAL_URL = "http://journal:8000"
CLIENT = settings.ROOT / "clients/node"
PACKAGES = settings.ROOT / "build/celery-packages"
"""The part in tests/thorough.yaml prepares these two, because the cluster's network may have no
external route.
"""
DOCKERFILE = f"""\
ARG BASE
FROM ${{BASE}}
COPY node /usr
COPY client /client
COPY app /app
ENV PYTHONPATH=/app CLIENT_DIRECTORY=/client JOURNAL_URL={JOURNAL_URL}
"""
PROBE = """
import socket, time
while True:
    try:
        socket.create_connection(("anvilmq", 50051), timeout=0.5)
        break
    except OSError:
        time.sleep(0.1)
print(time.time())
"""


def build_image(engine, context):
    """Add Celery, this machine's Node.js, the Node.js client and the handlers to the AnvilMQ
    image.
    """
    shutil.copytree(PACKAGES, context / "app")
    shutil.copytree(long_jobs.DIRECTORY, context / "app", dirs_exist_ok=True)
    nodejs.copy(context / "node")
    shutil.copytree(CLIENT / "dist", context / "client/dist")
    listed = subprocess.check_output(
        ["npm", "ls", "--omit=dev", "--all", "--parseable"], cwd=CLIENT, text=True
    )
    for package in listed.splitlines()[1:]:
        shutil.copytree(
            package, context / "client" / package.removeprefix(f"{CLIENT}/"), dirs_exist_ok=True
        )
    (context / "Dockerfile").write_text(DOCKERFILE)
    engine.build("--tag", IMAGE, context, base=images.IMAGE)


@pytest.fixture
def image(cluster, tmp_path):
    engine = lifecycle.select_engine()
    build_image(engine, tmp_path)
    engine.load_into_node(IMAGE)


def container(name, command):
    return pools.container("", name, image=IMAGE, command=command, resources=settings.POD_REQUESTS)


def pod(name, command):
    """Return a pod that runs a command with the namespace's broker."""
    main = container("main", command)
    main["env"] = [
        {
            "name": f"ANVILMQ_{variable}",
            "valueFrom": {"secretKeyRef": {"name": "anvilmq-binding", "key": key}},
        }
        for variable, key in (("URL", "uri"), ("TOKEN", "token"))
    ]
    spec = {"restartPolicy": "Never", "enableServiceLinks": False, "containers": [main]}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "labels": {"app": name}},
        "spec": spec,
    }


def journal_objects():
    ports = {"selector": {"app": "journal"}, "ports": [{"port": 8000}]}
    return [
        pod("journal", ["python", "/app/journal.py", "serve", "8000"]),
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "journal"}, "spec": ports},
    ]


def journal(kubectl, path="/starts"):
    """Call the journal from a worker's pod, through the Service, as the jobs do.

    In the journal's own pod, the name "journal" is the host name, so a call from there succeeds
    before the Service has an endpoint.
    """
    script = f"import urllib.request; print(urllib.request.urlopen('{JOURNAL_URL}{path}').read().decode())"
    return json.loads(kubectl("exec", "python", "--", "python", "-c", script))


def suspend(kubectl, *, is_suspended):
    kubectl(
        "patch", BROKER, "--type=merge", "--patch", json.dumps({"spec": {"suspend": is_suspended}})
    )


@pytest.mark.usefixtures("image")
def test_every_kind_of_job_starts_once_and_a_drained_workers_job_does_not_wait(kubectl):
    kubectl.wait("--for=create", "serviceaccount/default")
    # The pod handler and the HTTP handler share a runner, and only the second one needs the period.
    pod_handler = pools.pod_handler(
        "pod", container("main", ["python", "/app/journal.py", "pod", "after"])
    )
    http_handler = {
        "name": "http",
        "http": {"url": f"{JOURNAL_URL}/run/http"},
        "attemptTimeoutSeconds": 900,
    }
    drained_command = ["anvilmq", "worker", "run", "handlers:app", "--queues=drained"]
    kubectl.apply(
        pools.pool(
            "runner", queues=["http", "pod"], concurrency=4, handlers=[pod_handler, http_handler]
        ),
        *journal_objects(),
        pod("drained", drained_command),
        *(
            pod(name, command)
            for name, command in long_jobs.worker_commands("python", "anvilmq").items()
        ),
    )

    with pools.connected(kubectl) as app:
        wait_until(lambda: journal(kubectl) == {}, "the journal responds", 240)
        handles = {
            f"{kind} {gate}": long_jobs.add(app, kind, gate)
            for kind in long_jobs.KINDS
            for gate in long_jobs.GATES
        }
        handles["pod after"] = long_jobs.add(app, "pod", "after")
        drained = long_jobs.add(app, "drained", "after")
        once = dict.fromkeys([*handles, "drained after"], 1)
        wait_until(lambda: journal(kubectl) == once, "every job has started", 300)

        kubectl("delete", "pod", "drained", "--wait=false")
        suspend(kubectl, is_suspended=True)
        kubectl.wait("--for=delete", POD)
        stopped_at = time.monotonic()
        journal(kubectl, "/open/during")
        kubectl.apply(pod("replacement", drained_command))
        time.sleep(stopped_at + OUTAGE_S - time.monotonic())
        suspend(kubectl, is_suspended=False)
        kubectl.wait("--for=create", POD)
        kubectl.wait("--for=condition=Ready", POD)

        # The worker had 25 seconds left, so its period is no longer than the lease.
        job = pools.stored(app, drained)
        assert job.lease_expires_at_ms <= (time.time() + LEASE_S) * 1_000
        wait_until(
            lambda: journal(kubectl)["drained after"] == 2,
            "the drained worker's job has resumed",
            90,
        )

        journal(kubectl, "/open/after")
        for handle in [*handles.values(), drained]:
            handle.result_sync(timeout=pools.WAIT)
        assert journal(kubectl) == once | {"drained after": 2}
        # The runner delivers the pod's job to itself again, and adopts the running pod.
        del handles["pod after"]
        assert {
            name: pools.stored(app, handle).starts for name, handle in handles.items()
        } == dict.fromkeys(handles, 1)


def wait_for_service(kubectl):
    """Return the Unix time at which the broker's Service first accepts a connection from a pod.

    On a busy node, that is several seconds after the broker becomes ready.
    """
    with kubectl.popen("exec", "journal", "--", "python", "-c", PROBE) as probe:
        return float(probe.stdout.readline())


@pytest.mark.usefixtures("image")
def test_jobs_of_a_pool_that_is_drained_with_its_broker_start_once(kubectl):
    kubectl.wait("--for=create", "serviceaccount/default")
    # The pod "python" stands for a worker on another node, so the drain leaves it alone.
    kubectl.apply(
        pools.pool(
            "drained", image=IMAGE, app="handlers:app", concurrency=4, replicas={"min": 1, "max": 1}
        ),
        *journal_objects(),
        pod("python", long_jobs.worker_commands("python", "anvilmq")["python"]),
    )
    with pools.connected(kubectl) as app:
        wait_until(lambda: journal(kubectl) == {}, "the journal responds", 240)
        handles = [app.ref("drained", "order").add_sync(gate) for gate in long_jobs.GATES]
        handles.append(long_jobs.add(app, "plain", "during"))
        once = {"order during": 1, "order after": 1, "plain during": 1}
        wait_until(lambda: journal(kubectl) == once, "every job has started", 300)
        due_meanwhile = long_jobs.add(app, "async", "during", delay="2m")

        node = kubectl.get(POD)["spec"]["nodeName"]
        selector = "--pod-selector=app.kubernetes.io/component in (broker,worker)"
        with kubectl.popen("drain", node, "--delete-emptydir-data", selector) as drain:
            try:
                wait_until(
                    lambda: "nodeName" not in kubectl.get(POD)["spec"], "the broker is evicted", 120
                )
                journal(kubectl, "/open/during")
                time.sleep(OUTAGE_S)
                workers = pools.workers(kubectl, "drained")
                assert any("deletionTimestamp" in worker["metadata"] for worker in workers)
            finally:
                kubectl("uncordon", node)
            returned_at_s = wait_for_service(kubectl)
            due_meanwhile.result_sync(timeout=pools.WAIT)
            # Without a period, the replacement worker would get the jobs after one lease.
            wait_until(lambda: "receipt during" in journal(kubectl), "the pool is back", 240)
            time.sleep(LEASE_S)
            journal(kubectl, "/open/after")
            assert drain.wait(240) == 0

        for handle in handles:
            handle.result_sync(timeout=pools.WAIT)
        wait_until(lambda: "receipt after" in journal(kubectl), "the last receipt is sent", 240)
        assert journal(kubectl) == once | {
            "async during": 1,
            "receipt during": 1,
            "receipt after": 1,
        }
        assert [pools.stored(app, handle).starts for handle in handles] == [1, 1, 1]
        started_at_s = pools.stored(app, due_meanwhile).started_at_ms / 1_000
        delay_s = started_at_s - returned_at_s
        print(f"The worker took a job {delay_s:.1f} s after the broker returned.")
        assert delay_s <= RECONNECT_S
