"""Drain every worker in turn, with the command in the production guide."""

import re
import shlex
import time
from contextlib import ExitStack

import pytest

from tests.e2e.kubernetes import load, pools, resources
from tests.e2e.kubernetes.nodes import machines
from tests.e2e.kubernetes.nodes.machines import REPLICAS, RUNNER, WORKERS, nodes_of
from tests.e2e.kubernetes.resources import BROKER
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import examples, settings
from tools.cluster.commands import progress
from tools.cluster.kubectl import Kubectl

pytestmark = [pytest.mark.deployed, pytest.mark.exclusive, pytest.mark.thorough]


def drain(node):
    (command,) = re.findall(
        "^kubectl (drain .*)",
        (settings.ROOT / "docs/howto/production.md").read_text(),
        re.MULTILINE,
    )
    started = time.time()
    Kubectl()(*shlex.split(command.replace("NODE", node)), timeout=300)
    progress(f"Drained {node} in {time.time() - started:.0f} s")


def test_rolling_drain_under_load_loses_nothing_and_uses_no_attempt(new_namespace):
    postgres, volume = new_namespace(), new_namespace()
    machines.apply_postgres_broker(postgres, replicas=2)
    # The pod runs until the test creates a file in it, and fails when it is evicted.
    script = "trap 'exit 1' TERM; until [ -e /tmp/finish ]; do sleep 1; done"
    job = {"maxAttempts": 1, "pod": {"spec": {"containers": [pools.container(script)]}}}
    postgres.apply(
        resources.scheduler(jobTemplate=job), *load.fast_worker(**settings.ON_CONTROL_PLANE)
    )
    volume.apply(resources.broker(), *load.fast_worker(**settings.ON_CONTROL_PLANE))
    wait_until(
        lambda: nodes_of(postgres, REPLICAS) == list(WORKERS),
        "the replicas are on separate nodes",
        180,
    )
    postgres.wait("--for=jsonpath={.status.disruptionsAllowed}=1", "pdb/anvilmq")
    postgres.wait("--for=condition=Ready", "jobscheduler/example")
    with pools.connected(postgres, "service/anvilmq") as app:
        app.trigger_sync("example")
    for kubectl in (postgres, volume):
        kubectl.wait_for_rollout(examples.WORKER)

    def wait_for_pods():
        wait_until(
            lambda: nodes_of(postgres, RUNNER) and nodes_of(postgres, pools.JOB_PODS),
            "the job's pod runs",
        )
        wait_until(
            lambda: len(nodes_of(postgres, REPLICAS)) == 2 and nodes_of(volume, REPLICAS),
            "the brokers run",
        )

    wait_for_pods()
    with machines.checks() as check:
        with check("no job is lost"), ExitStack() as stack:
            stack.enter_context(load.under_load(postgres, "postgres"))
            stack.enter_context(load.under_load(volume, "volume"))
            ready_since = postgres.condition(BROKER)["lastTransitionTime"]
            # The second node has both replicas by its turn, so only the disruption budget keeps one
            # of them running.
            for node in WORKERS:
                drain(node)
                wait_for_pods()
                Kubectl()("uncordon", node)
        with check("the replicas were never all down"):
            assert postgres.condition(BROKER)["lastTransitionTime"] == ready_since
        with (
            check("the evicted pods used no attempt"),
            pools.connected(postgres, "service/anvilmq") as app,
        ):
            (pod,) = pools.unfinished_pods(postgres, pools.JOB_PODS)
            assert re.search("-1-d[12]-", pod["metadata"]["name"])
            postgres.exec(pod["metadata"]["name"], "touch", "/tmp/finish")
            (run,) = app.queue("cronjob-example").jobs_sync(states=["active", "completed"])
            wait_until(lambda: pools.stored(app, run).finished_at_ms, "the job has finished", 60)
            assert [
                run.attempt for run in app.queue(run.queue).jobs_sync(states=["completed"])
            ] == [1]
        with check("replicas that share a node are reported, and the remedy spreads them"):
            remedy = "kubectl rollout restart deployment/anvilmq"
            wait_until(
                lambda: remedy in postgres.condition(BROKER)["message"],
                "the Broker gives the remedy",
                75,
            )
            postgres(*remedy.split()[1:])
            postgres.wait_for_rollout("deployment/anvilmq")
            assert nodes_of(postgres, REPLICAS) == list(WORKERS)


def test_parallel_steps_share_the_node_of_their_workspace_and_survive_its_drain(new_namespace):
    kubectl = new_namespace()

    def step(name, script, **fields):
        spec = {"containers": [pools.container(script)], "securityContext": {"fsGroup": 65532}}
        return {"name": name, "job": {"maxAttempts": 1, "pod": {"spec": spec}}, **fields}

    # The first pod of each branch waits to be evicted, and its replacement finds the file that it
    # left.
    branch = "cd /workspace; [ -e {0}.began ] && exec cp input {0}; touch {0}.began; trap 'exit 1' TERM; sleep 900 & wait"
    steps = [
        step("write", "echo data > /workspace/input"),
        *(step(name, branch.format(name), dependsOn=["write"]) for name in "abc"),
        step("read", 'cd /workspace; [ "$(cat a b c | grep -c data)" = 3 ]', dependsOn=list("abc")),
    ]
    template = resources.resource(
        "FlowTemplate", "example", {"workspace": {"size": "1Mi"}, "steps": steps}
    )
    kubectl.apply(resources.broker(), template, resources.run())
    wait_until(lambda: len(nodes_of(kubectl, pools.JOB_PODS)) == 3, "the branches run", 240)
    (node,) = set(nodes_of(kubectl, pools.JOB_PODS))
    pod = pools.unfinished_pods(kubectl, pools.JOB_PODS)[0]["metadata"]["name"]
    wait_until(
        lambda: kubectl.exec(pod, "ls", "/workspace").stdout.count(".began") == 3,
        "the branches have begun",
    )
    drain(node)
    kubectl.wait("--for=condition=Succeeded", "flowrun/example", timeout=240)
