"""Run grouped jobs from JobSchedulers on several worker pods, under a rate limit declared in a
Queue resource.
"""

from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.e2e.kubernetes import resources
from tests.e2e.kubernetes.resources import JOB, reference, scheduler
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import examples

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]

CODE = Path(__file__).with_name("pods") / "ordered_handlers.py"
GROUPS = ("north", "south", "east", "west")
STARTS_PER_SECOND = 2
RUNS = 40


class Run(NamedTuple):
    started: float
    ended: float
    tick: float
    group: str
    pod: str


def logged_runs(kubectl):
    log = kubectl("logs", "--selector=app.kubernetes.io/name=reports-worker", "--tail=-1")
    lines = [line.split()[1:] for line in log.splitlines() if line.startswith("ran ")]
    return sorted(Run(*map(float, times), group, pod) for *times, group, pod in lines)


def test_scheduled_groups_run_in_order_on_three_pods_under_a_rate_limit(kubectl):
    # The queue stays paused until all pods are ready, so that each group starts with a backlog.
    queue = resources.queue(
        "reports", paused=True, rateLimit={"max": STARTS_PER_SECOND, "windowSeconds": 1}
    )
    schedulers = [
        scheduler(
            group,
            schedule=None,
            everySeconds=1,
            jobTemplate=JOB | {"groupId": group, "data": {"region": group}},
        )
        for group in GROUPS
    ]
    kubectl.apply(queue, *schedulers)
    kubectl.wait("--for=condition=Ready", *map(reference, [queue, *schedulers]))
    config_map, deployment = examples.worker(CODE.read_text(encoding="utf-8"))
    deployment["spec"]["replicas"] = 3
    kubectl.apply(config_map, deployment)
    kubectl.wait_for_rollout(examples.WORKER)
    kubectl.patch(reference(queue), {"spec": {"paused": False}})
    wait_until(lambda: len(logged_runs(kubectl)) >= RUNS, f"{RUNS} jobs have run")

    runs = logged_runs(kubectl)
    assert len({run.pod for run in runs}) == 3
    assert {run.group for run in runs} == set(GROUPS)
    for group in GROUPS:
        for earlier, later in pairwise(run for run in runs if run.group == group):
            assert earlier.tick < later.tick
            assert earlier.ended <= later.started
    # The schedulers add twice as many jobs as the limit allows. Allow for the initial burst and for
    # delivery time.
    assert len(runs) <= STARTS_PER_SECOND * (runs[-1].started - runs[0].started + 3)
