"""Twin scenarios that take several minutes and disturb the whole cluster."""

import time
from datetime import datetime

import pytest

from anvilmq.management import job_reasons
from tests.e2e.kubernetes import pools, twins
from tests.e2e.kubernetes.twins import NATIVE, OURS, cronjob
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import lifecycle, settings
from tools.cluster.kubectl import Kubectl

pytestmark = [pytest.mark.deployed, pytest.mark.exclusive, pytest.mark.thorough]

POOL, RUNNER = "workerpool/anvilmq-runner", "deployment/anvilmq-pool-anvilmq-runner"


def signaller(component):
    """Return a function that signals a container of the test cluster's control plane."""
    (pod,) = Kubectl("kube-system").list("pods", f"component={component}")
    container = pod["status"]["containerStatuses"][0]["containerID"].rpartition("/")[2]
    kill = (
        "exec",
        f"{settings.CLUSTER_NAME}-control-plane",
        "ctr",
        "--namespace=k8s.io",
        "tasks",
        "kill",
    )
    return lambda signal: lifecycle.select_engine()(*kill, f"--signal={signal}", container)


def sleep_until(moment):
    time.sleep(max(0, moment - time.time()))


def start_every_minute(pairs):
    """Resume the pairs, and return the time of their first run. A CronJob would catch up on an
    earlier one.
    """
    due = pairs.run_once()
    sleep_until(due + 5)
    pairs.apply(suspend=False)
    return due


@pytest.mark.timeout(900)
def test_concurrency_policies_across_a_restart_of_the_api_server(kubectl):
    script = "trap 'sleep 3; exit 1' TERM; sleep 70 & wait"
    names = {policy.lower(): policy for policy in ("Allow", "Forbid", "Replace")}
    cronjobs = [
        cronjob(name, script, spec={"concurrencyPolicy": policy}) for name, policy in names.items()
    ]
    with twins.running(kubectl, cronjobs) as (pairs, app):
        due = start_every_minute(pairs)
        for name in names:
            pairs.wait_for_pods(name, "Running")
        signaller("kube-apiserver")("SIGKILL")
        wait_until(lambda: kubectl.list("pods"), "the API server is back")
        sleep_until(due + 165)
        pairs.apply(suspend=True)
        wait_until(
            lambda: not any(pairs.runs(name, "active", "waiting") for name in names),
            "our runs end",
            240,
        )
        wait_until(
            lambda: all(
                pod["status"]["phase"] != "Running" for pod in kubectl.list("pods", "twin")
            ),
            "all pods end",
        )
        time.sleep(5)
        for name in names:
            finished = len(pairs.native_runs(name, "Complete")), len(pairs.runs(name, "completed"))
            native_overlaps, our_overlaps = pairs.overlaps(name)
            print(
                f"{name}: (native, ours) finished {finished}, overlapped {native_overlaps, our_overlaps}"
            )
            assert finished[1] >= finished[0] > 0, name
            assert not pairs.runs(name, "failed"), name
            assert name == "allow" or our_overlaps == 0
            assert all(pools.stored(app, run).attempt == 1 for run in pairs.runs(name, "completed"))


@pytest.mark.timeout(900)
def test_outage_of_the_controllers_leaves_one_waiting_run_unless_its_deadline_has_passed(kubectl):
    cronjobs = [
        cronjob("latest", "true"),
        cronjob("punctual", "true", spec={"startingDeadlineSeconds": 10}),
    ]
    with twins.running(kubectl, cronjobs) as (pairs, app):
        due = start_every_minute(pairs)
        wait_until(
            lambda: all(pairs.runs(name, "completed") for name in ("latest", "punctual")),
            "the first runs",
        )
        kubectl("annotate", POOL, "anvilmq.io/reconcile=paused")
        kubectl.wait_for_reason(POOL, "Paused", type="Reconciling")
        kubectl("scale", RUNNER, "--replicas=0")
        wait_until(lambda: not pools.workers(kubectl, "anvilmq-runner"), "the runner is gone")
        signal = signaller("kube-controller-manager")
        # The kubelet kills a controller manager that stays frozen for about 110 seconds.
        sleep_until(due + 45)
        signal("SIGSTOP")
        try:
            assert time.time() < due + 60
            sleep_until(due + 60)
            took_s = pairs.wait_for_cause({"latest": "the runner is not ready"}, due + 60)
            print(f"outage: the cause was shown after {took_s:.0f} s")
            (waiting,) = pairs.runs("latest", "waiting")
            assert "no worker" in job_reasons.explain_state(
                pools.stored(app, waiting), round(time.time() * 1_000)
            )
            sleep_until(due + 133)
            kubectl("annotate", POOL, "anvilmq.io/reconcile-")
        finally:
            signal("SIGCONT")
        sleep_until(due + 178)

        def late_pods(name, side):
            created = [
                datetime.fromisoformat(pod["metadata"]["creationTimestamp"])
                for pod in pairs.pods(name, side)
            ]
            return sum(due + 60 <= moment.timestamp() < due + 180 for moment in created)

        late = {
            name: (late_pods(name, NATIVE), late_pods(name, OURS))
            for name in ("latest", "punctual")
        }
        print(f"outage: (native, ours) late runs {late}")
        assert late == {"latest": (1, 1), "punctual": (0, 0)}
