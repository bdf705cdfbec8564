"""Compare pod handlers with native CronJobs and Jobs on the kind cluster (see
docs/contributing/cluster.md).

Each container prints the time at which it started. The native CronJob is due at the start of each
minute, and the JobScheduler 30 seconds later, so that they do not compete. The benchmark also
measures how fast a pool wakes from zero, and the memory of a runner whose pods each print a line
every five seconds.
"""

from __future__ import annotations

import argparse
import re
import secrets
import time
from functools import partial
from typing import Any

from kubernetes import client, config

from anvilmq import Anvil
from anvilmq.handles import Handle
from anvilmq.pods.handlers import MANAGED_POOL
from bench import report
from tests.e2e.kubernetes import pools, resources
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import chart, images, lifecycle, settings
from tools.cluster.kubectl import Kubectl

NAME = "pools"
ABOUT = "Pod handlers beside native CronJobs and Jobs, waking from zero, and a runner's memory"

_CLOCK = pools.container("date +%s.%N")
_TEMPLATE = {"spec": {"containers": [_CLOCK], "restartPolicy": "Never"}}
_PARTS = ("start", "wake", "pods", "schedulers")
_SCHEDULER_SECOND = 30
_MEMORY_COLUMNS = [report.Column("VmRSS", "RSS, MiB"), report.Column("VmHWM", "peak RSS, MiB")]
_RUNNER_STATUS = "cat $(grep -l '^Name:.python3' /proc/[0-9]*/status)"


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--pods", type=int, default=100, help="pods for the memory measurement (default 100)"
    )
    parser.add_argument(
        "--schedulers",
        type=int,
        default=200,
        help="scheduled pods that share a runner (default 200)",
    )
    parser.add_argument(
        "--only", choices=_PARTS, action="append", help="run only this measurement; can be repeated"
    )


def run(options: argparse.Namespace) -> list[report.Result]:
    with lifecycle.running():
        kubectl = chart.create_namespace(f"bench-{secrets.token_hex(4)}")
        handlers = [
            pools.pod_handler("clock", _CLOCK),
            pools.pod_handler(
                "chatter", pools.container("trap exit TERM; while date; do sleep 5; done")
            ),
        ]
        try:
            kubectl.apply(pools.pool("pods", handlers=handlers, concurrency=options.pods))
            with pools.connected(kubectl) as app:
                kubectl.wait("--for=condition=Ready", "workerpool/pods")
                parts = (
                    partial(_start_latency, kubectl, app, options.runs),
                    partial(_wake, kubectl, app, options.runs),
                    partial(_memory, kubectl, app, options.pods),
                    partial(_managed_memory, kubectl, app, options.schedulers),
                )
                return [
                    part()
                    for name, part in zip(_PARTS, parts, strict=True)
                    if name in (options.only or _PARTS)
                ]
        finally:
            kubectl("delete", "namespace", kubectl.namespace, "--wait=false")


def _start_latency(kubectl: Kubectl, app: Anvil, runs: int) -> report.Result:
    native_jobs, added = _on_demand(kubectl, app, runs * 3)
    cron_jobs, scheduled = _scheduled(kubectl, runs)
    cases = []
    for name, ours, native_name, native in (
        ("JobScheduler", scheduled, "CronJob", cron_jobs),
        ("added job", added, "Job", native_jobs),
    ):
        pairs = zip(ours, native, strict=True)
        cases.append(report.Case(native_name, [{"seconds": seconds} for seconds in native]))
        cases.append(
            report.Case(name, [{"seconds": one, "ratio": one / other} for one, other in pairs])
        )
    columns = [report.Column("seconds", "seconds", 2), report.Column("ratio", "ratio to native", 2)]
    return report.Result(NAME, "Time from due to container start", columns, cases)


def _on_demand(kubectl: Kubectl, app: Anvil, runs: int) -> tuple[list[float], list[float]]:
    """Alternate between creating a Job and adding a job. Both use a connection that is already
    open.
    """
    native, ours = [], []
    connect: Any = config.new_client_from_config
    batch: Any = client.BatchV1Api(connect(str(settings.KUBECONFIG)))
    for number in range(runs + 1):
        name, began = f"native-{number}", time.time()
        batch.create_namespaced_job(
            kubectl.namespace, {"metadata": {"name": name}, "spec": {"template": _TEMPLATE}}
        )
        time.sleep(5)  # Polling would compete with the pod's start.
        kubectl.wait("--for=condition=Complete", f"job/{name}")
        native.append(float(kubectl("logs", f"job/{name}")) - began)
        began = time.time()
        handle = app.ref("pods", "clock").add_sync(None)
        time.sleep(5)
        handle.result_sync(timeout=pools.WAIT)
        ours.append(float(pools.log(app, handle)[-1]) - began)
    return native[1:], ours[1:]


def _scheduled(kubectl: Kubectl, runs: int) -> tuple[list[float], list[float]]:
    spec = {"schedule": "* * * * *", "successfulJobsHistoryLimit": runs + 2}
    spec["jobTemplate"] = {
        "spec": {"template": {"metadata": {"labels": {"cron": "native"}}, **_TEMPLATE}}
    }
    job = {"pod": _TEMPLATE}
    kubectl.apply(resources.scheduler("clock", jobTemplate=job))
    kubectl.wait("--for=condition=Ready", "jobscheduler/clock")
    kubectl.wait("--for=condition=Ready", f"workerpool/{MANAGED_POOL}")
    kubectl.apply(
        {"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "clock"}, "spec": spec},
        resources.scheduler("clock", schedule=f"{_SCHEDULER_SECOND} * * * * *", jobTemplate=job),
    )
    native: list[float] = []
    ours: list[float] = []
    for _ in range(runs):
        for samples, selector, second in (
            (native, "cron=native", 0),
            (ours, "anvilmq.io/scheduler-hash", _SCHEDULER_SECOND),
        ):
            due = time.time() + 60 - (time.time() - second) % 60
            time.sleep(due + 20 - time.time())
            samples.append(max(map(float, kubectl("logs", f"--selector={selector}").split())) - due)
            assert samples[-1] > 0, "the pod did not start within 20 seconds"
    kubectl("delete", "cronjob/clock", "jobscheduler/clock")
    return native, ours


def _wake(kubectl: Kubectl, app: Anvil, runs: int) -> report.Result:
    command = ["anvilmq", "worker", "exec", "--queues=idle", "--", "date", "+%s.%N"]
    replicas = {"min": 0, "max": 1, "scaleDownSeconds": 0}
    kubectl.apply(pools.pool("idle", image=images.IMAGE, command=command, replicas=replicas))
    samples = []
    for number in range(runs):
        kubectl.wait_for_reason("workerpool/idle", "Idle")
        wait_until(lambda: not pools.workers(kubectl, "idle"), "the pool is empty")
        with kubectl.popen(
            "get", "pods", "--selector=anvilmq.io/pool=idle", "--watch", "--output=name"
        ) as watch:
            # Spread the runs over the operator's polling interval.
            time.sleep(3 + 2 * number / runs)
            began = time.time()
            handle = app.ref("idle", "clock").add_sync(None)
            assert watch.stdout is not None
            watch.stdout.readline()
            created_s = time.time() - began
        samples.append(
            {"created": created_s, "started": handle.result_sync(timeout=pools.WAIT) - began}
        )
    columns = [
        report.Column("created", "pod created, s", 1),
        report.Column("started", "job started, s", 1),
    ]
    return report.Result(NAME, "Waking from zero", columns, [report.Case("one added job", samples)])


def _runner_memory(kubectl: Kubectl, pool: str) -> list[dict[str, float]]:
    status = kubectl.exec(f"deployment/anvilmq-pool-{pool}", "sh", "-c", _RUNNER_STATUS).stdout
    return [
        {key: int(value) / 1_024 for key, value in re.findall(r"(VmRSS|VmHWM):\s+(\d+)", status)}
    ]


def _managed_memory(kubectl: Kubectl, app: Anvil, count: int) -> report.Result:
    names = [f"scheduled-{number}" for number in range(count)]
    kubectl.apply(*(resources.scheduler(name, jobTemplate={"pod": _TEMPLATE}) for name in names))
    wait_until(
        lambda: kubectl("get", "jobschedulers").count("Applied") == count,
        "the schedulers are ready",
        600,
    )
    kubectl.wait("--for=condition=Reconciling=False", f"workerpool/{MANAGED_POOL}", timeout=600)
    for handle in [app.trigger_sync(name) for name in names[:: max(1, count // 10)]]:
        handle.result_sync(timeout=pools.WAIT)
    wait_until(lambda: len(pools.workers(kubectl, MANAGED_POOL)) == 1, "one runner remains")
    case = report.Case(f"{count} schedulers, after 10 runs", _runner_memory(kubectl, MANAGED_POOL))
    return report.Result(
        NAME, "Memory of the runner that a namespace's schedulers share", _MEMORY_COLUMNS, [case]
    )


def _memory(kubectl: Kubectl, app: Anvil, count: int) -> report.Result:
    def has_logged(handle: Handle[Any]) -> bool:
        return sum("UTC" in line for line in pools.log(app, handle)) > 5

    idle = _runner_memory(kubectl, "pods")
    for handle in [app.ref("pods", "chatter").add_sync(None) for _ in range(count)]:
        wait_until(partial(has_logged, handle), "a log", 900)
    cases = [
        report.Case("idle", idle),
        report.Case(f"{count} running pods", _runner_memory(kubectl, "pods")),
    ]
    return report.Result(NAME, "Memory of a runner", _MEMORY_COLUMNS, cases)
