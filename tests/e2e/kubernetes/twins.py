"""Runs native CronJobs beside their imports, and records what happens to the pods of both."""

import json
import subprocess
import sys
import threading
import time
from collections import defaultdict
from contextlib import contextmanager
from datetime import UTC, datetime

from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster.commands import CommandError

NATIVE, OURS = "native", "ours"
SIDES = (NATIVE, OURS)
CAUSE_S = 60
STATES = ("waiting", "delayed", "active", "completed", "failed", "cancelled")


def cronjob(name, script, *, spec=None, job=None, pod=None, **container):
    """Return a suspended CronJob whose Jobs and pods have the label `twin`."""
    metadata = {"labels": {"twin": name}}
    pod_spec = {
        "restartPolicy": "Never",
        "containers": [pools.container(script, **container)],
        **(pod or {}),
    }
    job_spec = {
        "template": {"metadata": metadata, "spec": pod_spec},
        "backoffLimit": 0,
        **(job or {}),
    }
    template = {"metadata": metadata, "spec": job_spec}
    spec = {"schedule": "* * * * *", "suspend": True, "jobTemplate": template, **(spec or {})}
    return {"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": name}, "spec": spec}


def side_of(item):
    return OURS if pools.JOB_PODS in item["metadata"]["labels"] else NATIVE


class Twins:
    """The pairs in one namespace. Results are indexed by the pair's name and a side."""

    def __init__(self, kubectl, app, cronjobs):
        self.kubectl, self._app, self._cronjobs = kubectl, app, cronjobs
        self._pods, self._overlaps = defaultdict(dict), defaultdict(int)

    def apply(self, **spec):
        """Apply the CronJobs and their imports, with changes to their specs."""
        # A scheduler would wait for an active CronJob that has its name.
        for item in self.apply_imports(**spec):
            self.kubectl.apply(item | {"metadata": {"name": f"native-{item['metadata']['name']}"}})

    def apply_imports(self, **spec):
        changed = [item | {"spec": item["spec"] | spec} for item in self._cronjobs]
        command = [sys.executable, "-m", "anvilmq_cli", "import", "cronjobs", "--history=20"]
        imported = subprocess.run(
            command, input=json.dumps(changed), capture_output=True, text=True, check=True
        )
        self.kubectl("apply", "-f", "-", stdin=imported.stdout)
        return changed

    def run_once(self):
        """Schedule every pair for the same minute, and return its Unix time once it has come."""
        due = (int(time.time() + 15) // 60 + 1) * 60
        self.apply(suspend=False, schedule=f"{datetime.fromtimestamp(due, UTC).minute} * * * *")
        self.kubectl.wait("--for=jsonpath={.status.nextScheduleTime}", "jobschedulers", "--all")
        time.sleep(max(0, due + 2 - time.time()))
        # On a loaded machine, a schedule can reach the broker after that minute has begun. A
        # CronJob catches up.
        for scheduler in self._app.schedules_sync():
            if scheduler.next_tick_at.timestamp() > due and not scheduler.run_count:
                self._app.trigger_sync(scheduler.name)
        return due

    def observe(self):
        running = defaultdict(int)
        for pod in self.kubectl.list("pods", "twin"):
            key = (pod["metadata"]["labels"]["twin"], side_of(pod))
            self._pods[key][pod["metadata"]["name"]] = pod
            running[key] += any(
                "running" in item["state"] for item in pod["status"].get("containerStatuses", ())
            )
        for key, count in running.items():
            self._overlaps[key] = max(self._overlaps[key], count - 1)

    def pods(self, name, side, phase=None):
        """Return the last known state of every pod that a side has had."""
        return [
            pod
            for pod in list(self._pods[name, side].values())
            if phase in (None, pod["status"]["phase"])
        ]

    def wait_for_pods(self, name, phase=None, sides=SIDES):
        wait_until(
            lambda: all(self.pods(name, side, phase) for side in sides), f"{name} has pods", 240
        )
        return [pod for side in sides for pod in self.pods(name, side, phase)]

    def overlaps(self, name):
        return tuple(self._overlaps[name, side] for side in SIDES)

    def runs(self, name, *states):
        return self._app.ref(f"cronjob-{name}", name).jobs_sync(
            states=list(states or STATES), oldest_first=True
        )

    def native_runs(self, name, condition):
        jobs = self.kubectl.list("jobs", f"twin={name},!{pools.JOB_PODS}")
        return [
            job
            for job in jobs
            if condition in [item["type"] for item in job["status"].get("conditions", ())]
        ]

    def wait_for_cause(self, causes, since, within_s=CAUSE_S):
        """Wait until `kubectl get jobschedulers` shows each pair's cause, and return how long that
        took.
        """

        def is_shown():
            rows = {
                line.split()[0]: line for line in self.kubectl("get", "jobschedulers").splitlines()
            }
            return all(cause in rows[name] for name, cause in causes.items())

        wait_until(
            is_shown, f"the schedulers show {causes}", max(1, since + within_s - time.time())
        )
        return time.time() - since


@contextmanager
def running(kubectl, cronjobs, **broker):
    """Provide suspended pairs, once their broker and runner are ready."""
    kubectl.apply(pools.resource("Broker", "default", broker))
    stop = threading.Event()

    def watch():
        while not stop.wait(2):
            try:
                twins.observe()
            except CommandError:
                continue  # The API server may be restarting.

    with pools.connected(kubectl) as app:
        twins = Twins(kubectl, app, cronjobs)
        twins.apply()
        kubectl.wait("--for=condition=Ready", "jobschedulers", "--all")
        kubectl.wait("--for=condition=Ready", "workerpool/anvilmq-runner")
        watcher = threading.Thread(target=watch)
        watcher.start()
        try:
            yield twins, app
        finally:
            stop.set()
            watcher.join()
