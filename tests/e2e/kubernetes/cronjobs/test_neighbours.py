"""A healthy schedule runs on time whatever the other resources in its namespace do."""

import pytest

from tests.e2e.kubernetes import pools, resources
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import chart

pytestmark = [pytest.mark.deployed, pytest.mark.exclusive, pytest.mark.thorough]

SHARE, EVERY_S = 3, 15
CAUSES = {
    "hangs": "has used its share",
    "wrong-image": "ErrImageNeverPull",
    "typo": "comand",
    "refused": "violates PodSecurity",
    "bad-hour": "hour '25'",
}


@pytest.fixture(autouse=True)
def _small_share(cluster):
    with chart.upgraded(f"--set=runnerDefaults.concurrency={SHARE}"):
        yield


def scheduler(name, script="true", every=None, schedule="0 2 29 2 *", **container):
    pod = {
        "spec": {
            "containers": [pools.container(script, **container)],
            "terminationGracePeriodSeconds": 1,
        }
    }
    timing = {"schedule": None if every else schedule, "everySeconds": every}
    return resources.scheduler(name, **timing, history={"completed": 100}, jobTemplate={"pod": pod})


def runners(kubectl):
    pods = pools.workers(kubectl, "anvilmq-runner")
    return [
        (pod["metadata"]["uid"], pod["status"]["containerStatuses"][0]["restartCount"])
        for pod in pods
    ]


@pytest.mark.timeout(900)
def test_healthy_schedule_is_not_affected_by_its_neighbours(kubectl):
    kubectl.apply(scheduler("hangs", "sleep 900", every=5))
    with pools.connected(kubectl) as app:

        def completed():
            return app.ref("cronjob-healthy", "healthy").jobs_sync(
                states=["completed"], oldest_first=True
            )

        def shows_causes():
            rows = {
                line.split()[0]: line
                for line in kubectl("get", "jobschedulers", *CAUSES).splitlines()
            }
            return all(cause in rows[name] for name, cause in CAUSES.items())

        kubectl.wait("--for=condition=Ready", "jobscheduler/hangs")
        kubectl.wait("--for=condition=Ready", "workerpool/anvilmq-runner")
        before = runners(kubectl)
        kubectl.apply(
            scheduler("healthy", every=EVERY_S),
            scheduler("wrong-image", every=5, image="e2e.local/absent:1", imagePullPolicy="Never"),
            scheduler("typo", comand=["true"]),
            scheduler("refused", securityContext={}),
            scheduler("bad-hour", schedule="0 25 * * *"),
        )
        wait_until(shows_causes, "each broken scheduler shows its cause", 240)

        added = [scheduler(f"added-{number}") for number in range(98)]
        kubectl.apply(*added)
        kubectl.wait("--for=condition=Ready", *map(resources.reference, added))
        app.trigger_sync("added-97").result_sync(timeout=pools.WAIT)
        kubectl("delete", "--wait=false", *map(resources.reference, added))
        wait_until(
            lambda: len(kubectl.get("workerpool/anvilmq-runner")["spec"]["handlers"]) == 4,
            "they are removed",
        )
        count = len(completed())
        wait_until(lambda: len(completed()) > count + 1, "the healthy schedule runs again")
        wait_until(shows_causes, "the causes are still shown")

        runs = [pools.stored(app, handle) for handle in completed()]
        ticks = [job.tick_at_ms for job in runs]
        print(
            kubectl("get", "jobschedulers"),
            "delays in ms:",
            [job.started_at_ms - job.tick_at_ms for job in runs],
        )
        # A run that had not started by the next tick would have been replaced.
        assert ticks == list(range(ticks[0], ticks[-1] + 1, EVERY_S * 1_000))
        assert "problem" not in kubectl.get("jobscheduler/healthy")["status"]
        for name in ("hangs", "wrong-image"):
            assert len(kubectl.list("jobs", f"anvilmq.io/scheduler={name}")) == SHARE
        assert runners(kubectl) == before
