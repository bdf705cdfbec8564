"""One node holds a leader, a runner, running pods, a broker's volume and the operator, and is then
lost.

Each role has its own namespace, in which CronJobs run beside their imports. No timer of Kubernetes
is shortened.
"""

import itertools
import re
import shlex
import time
from collections import Counter
from datetime import datetime

import pytest

from tests.e2e.kubernetes import load, plugin, pools, resources, twins
from tests.e2e.kubernetes.nodes import machines
from tests.e2e.kubernetes.nodes.machines import FIRST as VICTIM
from tests.e2e.kubernetes.nodes.machines import REPLICAS, RUNNER, nodes_of
from tests.e2e.kubernetes.nodes.machines import SECOND as SURVIVOR
from tests.e2e.kubernetes.resources import BROKER
from tests.e2e.kubernetes.twins import NATIVE, OURS
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import chart, examples, settings
from tools.cluster.commands import progress
from tools.cluster.kubectl import Kubectl

pytestmark = [pytest.mark.deployed, pytest.mark.exclusive, pytest.mark.thorough]

OPERATOR = Kubectl(chart.NAMESPACE)
TAINT = f"kubectl taint node {VICTIM} node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"
HISTORY = {"successfulJobsHistoryLimit": 30, "failedJobsHistoryLimit": 30}
ON_SURVIVOR = {"nodeSelector": {"kubernetes.io/hostname": SURVIVOR}}


def tick():
    return twins.cronjob("tick", "true", spec=HISTORY, pod=ON_SURVIVOR)


def long_run():
    """Return a pair whose first run outlasts the replacement of the runner."""
    return twins.cronjob(
        "long", "sleep 240", spec=HISTORY | {"concurrencyPolicy": "Forbid"}, pod=ON_SURVIVOR
    )


def stranded(name, policy, **job):
    """Return a pair whose pod prefers the victim, and never finishes there."""
    victim = {
        "matchExpressions": [
            {"key": "kubernetes.io/hostname", "operator": "In", "values": [VICTIM]}
        ]
    }
    preference = {
        "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": victim}]
    }
    return twins.cronjob(
        name,
        f'[ "$NODE" != {VICTIM} ] || sleep 3600',
        spec=HISTORY | {"concurrencyPolicy": policy},
        job={"backoffLimit": 1, **job},
        pod={"affinity": {"nodeAffinity": preference}, "terminationGracePeriodSeconds": 1},
        env=[{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}],
    )


def seconds(timestamp):
    return datetime.fromisoformat(timestamp).timestamp()


def pods_of(kubectl, name, side=OURS):
    return [pod for pod in kubectl.list("pods", f"twin={name}") if twins.side_of(pod) == side]


def starts(kubectl, name, side=OURS):
    """Return when each of a twin's remaining pods began to run."""
    statuses = [
        item
        for pod in pods_of(kubectl, name, side)
        for item in pod["status"].get("containerStatuses", ())
    ]
    return sorted(
        seconds(s["startedAt"])
        for item in statuses
        for s in item["state"].values()
        if s.get("startedAt")
    )


def plugin_output(kubectl, command):
    """Return the report of a command that finds a problem."""
    with plugin.start(kubectl, command) as process:
        output, _ = process.communicate()
    progress(output)
    assert process.returncode == 1
    return output


def guide_commands():
    """Return the arguments of the kubectl commands in the guide's procedure."""
    page = (settings.ROOT / "docs/howto/production.md").read_text()
    section = page.partition("\n## Recover from a lost node\n")[2].partition("\n## ")[0]
    lines = re.findall(r"^ *kubectl (.*)", section.replace("NODE", VICTIM), re.MULTILINE)
    return [shlex.split(line, comments=True) for line in lines]


class Outage:
    """The namespaces, each named for the role that it has on the victim."""

    def __init__(self, new_namespace):
        self.leader, self.runner, self.pods, self.volume = (new_namespace() for _ in range(4))
        strict = stranded("strict", "Forbid", podReplacementPolicy="Failed")
        self.cronjobs = {
            self.leader: [tick()],
            self.runner: [tick(), long_run()],
            self.pods: [stranded("allow", "Allow"), stranded("forbid", "Forbid"), strict],
        }
        self.lost_at = 0.0
        self.stranded = {}

    def place_roles(self):
        machines.schedule_on(VICTIM)
        if nodes_of(OPERATOR, chart.OPERATOR_SELECTOR) != [VICTIM]:
            OPERATOR("delete", "pods", f"--selector={chart.OPERATOR_SELECTOR}")
        for kubectl in (self.runner, self.pods):
            machines.apply_postgres_broker(kubectl, podTemplate=settings.ON_CONTROL_PLANE)
        machines.apply_postgres_broker(self.leader)
        self.volume.apply(
            resources.broker(),
            resources.scheduler(),
            *load.fast_worker(**settings.ON_CONTROL_PLANE),
        )
        self.apply_twins(self.runner)
        for kubectl, selector in (
            (self.leader, REPLICAS),
            (self.volume, REPLICAS),
            (self.runner, RUNNER),
        ):
            self.wait_for_nodes(kubectl, selector, [VICTIM], 300)

        machines.schedule_on(SURVIVOR)
        self.leader.patch(BROKER, {"spec": {"replicas": 2}})
        for kubectl in (self.leader, self.pods):
            self.apply_twins(kubectl)
        for kubectl in (self.leader, self.pods):
            self.wait_for_nodes(kubectl, RUNNER, [SURVIVOR], 180)
        self.wait_for_nodes(self.leader, REPLICAS, [VICTIM, SURVIVOR], 120)
        self.volume.wait_for_rollout(examples.WORKER)

        machines.schedule_on(VICTIM, SURVIVOR)
        for kubectl in reversed(self.cronjobs):
            self.apply_twins(kubectl, suspend=False)
        for name, side in itertools.product(("allow", "forbid", "strict"), twins.SIDES):
            wait_until(
                lambda name=name, side=side: starts(self.pods, name, side), f"{name} runs", 120
            )
        wait_until(
            lambda: starts(self.runner, "long") and starts(self.leader, "tick"),
            "the other twins run",
            90,
        )
        machines.schedule_on(SURVIVOR)
        for name in ("allow", "forbid", "strict"):
            self.stranded[name] = min(
                pods_of(self.pods, name), key=lambda pod: pod["metadata"]["creationTimestamp"]
            )
            assert self.stranded[name]["spec"]["nodeName"] == VICTIM
        leader = self.leader.get(BROKER)["status"]["leader"]
        assert self.leader.get(f"pod/{leader}")["spec"]["nodeName"] == VICTIM
        assert nodes_of(OPERATOR, chart.OPERATOR_SELECTOR) == [VICTIM]

    def apply_twins(self, kubectl, **spec):
        twins.Twins(kubectl, None, self.cronjobs[kubectl]).apply(**spec)

    def wait_for_nodes(self, kubectl, selector, nodes, timeout):
        wait_until(
            lambda: nodes_of(kubectl, selector) == nodes, f"{selector} is ready on {nodes}", timeout
        )

    def wait(self, read, description, until_s):
        """Wait until a time that is counted from the loss of the node."""
        wait_until(read, description, max(5, self.lost_at + until_s - time.time()))
        progress(f"{description} after {time.time() - self.lost_at:.0f} s")

    def check_replacements(self, check):
        with check("the runner is replaced within two minutes"):
            self.wait(
                lambda: SURVIVOR in nodes_of(self.runner, RUNNER), "A new runner is ready", 120
            )
        with check("the operator is replaced"):
            self.wait(
                lambda: SURVIVOR in nodes_of(OPERATOR, chart.OPERATOR_SELECTOR),
                "A new operator is ready",
                150,
            )
        with check("the leader's replica is replaced"):
            self.wait(
                lambda: nodes_of(self.leader, REPLICAS) == [SURVIVOR] * 2,
                "Two replicas are ready",
                150,
            )

    def check_reports(self, check):
        volume = self.volume
        with check("the Broker and its scheduler give the remedy"):
            self.wait(
                lambda: TAINT in volume.condition(BROKER)["message"],
                "The Broker names the node",
                180,
            )
            health = ("jobscheduler/example", "RunsHealthy")
            self.wait(
                lambda: TAINT in volume.condition(*health)["message"],
                "The scheduler names the node",
                210,
            )
        with check("the alert's metric names the node"):
            pods = OPERATOR.list("pods", chart.OPERATOR_SELECTOR)
            (name,) = [
                pod["metadata"]["name"] for pod in pods if pod["spec"]["nodeName"] == SURVIVOR
            ]
            path = f"/api/v1/namespaces/{chart.NAMESPACE}/pods/{name}:8080/proxy/metrics"
            sample = (
                f'broker_node_lost{{broker_namespace="{volume.namespace}",lost_node="{VICTIM}"}} 1'
            )
            self.wait(
                lambda: sample in OPERATOR("get", "--raw", path), "The metric names the node", 210
            )
        for command in ("status", "doctor"):
            with check(f"{command} gives the remedy"):
                output = plugin_output(volume, command)
                assert TAINT in output
                assert "Running" not in output
        with check("a job on the node says why it is blocked"):
            health = ("jobscheduler/forbid", "RunsHealthy")
            self.wait(
                lambda: VICTIM in self.pods.condition(*health)["message"],
                "The run names the node",
                240,
            )

    def replacements(self, name):
        label = f"{pools.JOB_PODS}={self.stranded[name]['metadata']['labels'][pools.JOB_PODS]}"
        return [
            pod for pod in self.pods.list("pods", label) if pod["spec"].get("nodeName") == SURVIVOR
        ]

    def check_stranded_pods(self, check):
        for name in ("allow", "forbid"):
            with check(f"under {name}, a pod is given up a minute after its deletion deadline"):
                self.wait(
                    lambda name=name: self.replacements(name), f"The pod of {name} is replaced", 460
                )
                lost = self.pods.get(f"pod/{self.stranded[name]['metadata']['name']}")
                (replacement,) = self.replacements(name)
                deadline = seconds(lost["metadata"]["deletionTimestamp"])
                assert deadline > self.lost_at + 300
                assert seconds(replacement["metadata"]["creationTimestamp"]) >= deadline + 60
                assert replacement["metadata"]["labels"]["anvilmq.io/attempt"] == "1"
                if name == "forbid":
                    created = [
                        seconds(pod["metadata"]["creationTimestamp"])
                        for pod in pods_of(self.pods, name)
                    ]
                    assert not [at for at in created if self.lost_at < at < deadline + 60]
        with check("with lostPodTimeoutSeconds: 0, no second pod starts"):
            assert len(pods_of(self.pods, "strict")) == 1

    def check_gaps(self, check):
        for role, name in (
            ("leader", "tick"),
            ("runner", "tick"),
            ("pods", "allow"),
            ("pods", "forbid"),
        ):
            with check(f"the runs of {role}/{name} resume"):
                for side in (NATIVE, OURS):
                    times, now = starts(getattr(self, role), name, side), time.time()
                    # Kubernetes may have deleted the pod that was on the victim.
                    times = times if times and times[0] <= self.lost_at else [self.lost_at, *times]
                    gap = max(
                        later - earlier for earlier, later in itertools.pairwise([*times, now])
                    )
                    resumed = min(at for at in [*times, now] if at > self.lost_at) - self.lost_at
                    progress(
                        f"{role}/{name} {side}: longest gap {gap:.0f} s, next run {resumed:.0f} s after the loss"
                    )
                assert name == "forbid" or (resumed <= 120 and gap <= 180)

    def check_jobs(self, check):
        for kubectl, cronjobs in self.cronjobs.items():
            with pools.connected(kubectl, "service/anvilmq") as app:
                for name in (cronjob["metadata"]["name"] for cronjob in cronjobs):
                    with check(f"each tick of {name} has one job, and each job one attempt"):
                        jobs = [
                            pools.stored(app, run)
                            for run in twins.Twins(kubectl, app, []).runs(name)
                        ]
                        ticks = sorted(job.tick_at_ms // 60_000 for job in jobs)
                        assert len(set(ticks)) == len(ticks) > 0
                        assert max(job.attempt for job in jobs) == 1
                        if name in ("tick", "allow"):
                            assert ticks == list(range(ticks[0], ticks[-1] + 1))
                        if name in ("tick", "long"):
                            labels = [
                                pod["metadata"]["labels"][pools.JOB_PODS]
                                for pod in pods_of(kubectl, name)
                            ]
                            finished = [job.job_id for job in jobs if job.finished_at_ms]
                            assert {Counter(labels)[job_id] for job_id in finished} == {1}


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("fault", [machines.killed, machines.cut_off])
def test_schedules_and_jobs_survive_the_loss_of_a_node(new_namespace, fault):
    outage = Outage(new_namespace)
    outage.place_roles()
    status, taint, untaint = guide_commands()
    with machines.checks() as check, load.running(outage.volume, "node") as traffic:
        traffic.wait_for_adds(load.ADDS)
        with fault(VICTIM):
            outage.lost_at = time.time()
            progress(f"Lost {VICTIM}")
            outage.check_replacements(check)
            outage.check_reports(check)
            outage.check_stranded_pods(check)
            assert nodes_of(outage.volume, REPLICAS) == [], (
                "only an administrator may release the volume"
            )
            if fault is machines.killed:
                with check("the guide's procedure recovers the broker"):
                    assert TAINT in plugin_output(outage.volume, status[1])
                    outage.volume(*taint)
                    tainted_at = time.time()
                    outage.wait_for_nodes(outage.volume, REPLICAS, [SURVIVOR], 90)
                    progress(
                        f"The broker is ready {time.time() - tainted_at:.0f} s after the taint"
                    )
        with check("the node returns, and stops its old pods"):
            Kubectl().wait("--for=condition=Ready", f"node/{VICTIM}")
            if fault is machines.killed:
                outage.volume(*untaint)
            wait_until(
                lambda: len(outage.runner.list("pods", RUNNER)) == 1, "the old runner is gone", 150
            )
        with check("no acknowledged job on the volume is lost"):
            outage.wait_for_nodes(outage.volume, REPLICAS, [SURVIVOR], 90)
            traffic.wait_for_adds(load.ADDS)
            history = traffic.history()
            progress(f"Checking {len(history.adds)} adds")
            assert history.violations() == []
            outage.volume.wait_for_reason("jobscheduler/example", "NoResult", "RunsHealthy")
        with check("the strict pod is replaced once it is known to have stopped"):
            wait_until(lambda: outage.replacements("strict"), "the pod is replaced", 60)
        outage.check_gaps(check)
        outage.check_jobs(check)
