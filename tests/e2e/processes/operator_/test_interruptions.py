"""The runner tells an interrupted pod from a finished one, even if only its watch saw the pod stop.

Each case is the series of states that the API server reports for a Job's pods.
"""

import asyncio
from dataclasses import dataclass

import pytest

from anvilmq_operator import conditions
from anvilmq_operator.runner.cluster import Cluster
from anvilmq_operator.runner.watches import Watches
from anvilmq_pods import attempt
from tests.e2e.processes.operator_ import runner_rig
from tests.e2e.processes.operator_.runner_rig import RUNNING, SOON, TEMPLATE, handle_is
from tests.support.waiting import until

broker, rig = runner_rig.broker, runner_rig.rig

KUBELET = "TerminationByKubelet"


@dataclass(frozen=True)
class State:
    """One state of a pod. Times are seconds after `SOON`."""

    exited_at: int | None = None
    code: int = 0
    deleted_at: int | None = None
    grace_s: int = 30
    evicted_at: int | None = None
    evicted_by: str = "EvictionByEvictionAPI"
    name: str = "first"
    is_stopping: bool = False
    """Whether the phase is still Running after the exit, as it is while a sidecar stops."""

    def pod(self, job):
        job_name = job["metadata"]["name"]
        metadata = {
            "name": f"{job_name}-{self.name}",
            "labels": job["metadata"]["labels"] | {attempt.JOB_NAME: job_name},
        }
        if self.deleted_at is not None:
            metadata["deletionTimestamp"] = timestamp(self.deleted_at + self.grace_s)
            metadata["deletionGracePeriodSeconds"] = self.grace_s
        phase, state = "Running", RUNNING
        if self.exited_at is not None:
            if not self.is_stopping:
                phase = "Failed" if self.code else "Succeeded"
            ended = {"exitCode": self.code, "finishedAt": timestamp(self.exited_at), "message": "7"}
            state = {"terminated": ended}
        status = {"phase": phase, "containerStatuses": [{"name": "main", "state": state}]}
        if self.evicted_at is not None:
            since = timestamp(self.evicted_at)
            condition = {"type": "DisruptionTarget", "status": "True", "reason": self.evicted_by}
            status["conditions"] = [condition | {"lastTransitionTime": since}]
        return {"metadata": metadata, "spec": TEMPLATE["spec"], "status": status}


def timestamp(seconds):
    return conditions.rfc3339(conditions.parse_ms(SOON) + seconds * 1_000)


def deletion(code):
    """The kubelet ends a deletion with a request of its own, which resets the deletion's time."""
    return [
        State(deleted_at=0),
        State(deleted_at=0, exited_at=1, code=code),
        State(deleted_at=2, grace_s=0, exited_at=1, code=code),
    ]


def deletion_after_exit(code, **fields):
    """Kubernetes fails the Job of a pod that is deleted between its exit and its final phase."""
    return [
        State(exited_at=0, code=code, is_stopping=True),
        State(exited_at=0, code=code, is_stopping=True, deleted_at=3, **fields),
        State(exited_at=0, code=code, deleted_at=3, **fields),
        State(exited_at=0, code=code, deleted_at=9, grace_s=0, **fields),
    ]


class Replay:
    """Shows pod states to the runner's watch, and holds up the runner's reads until the end."""

    def __init__(self, rig, monkeypatch):
        self._rig = rig
        self._monkeypatch = monkeypatch
        self._watched_versions = set()
        apply = Watches._apply

        def apply_and_record(watches, kind, event):
            apply(watches, kind, event)
            self._watched_versions.add(event["object"]["metadata"]["resourceVersion"])

        monkeypatch.setattr(Watches, "_apply", apply_and_record)

    async def play(self, job, states, outcome, *, is_pod_gone=True):
        has_ended = asyncio.Event()

        def held_up(read):
            async def read_late(cluster, name):
                await has_ended.wait()
                return await read(cluster, name)

            return read_late

        self._monkeypatch.setattr(Cluster, "find_job", held_up(Cluster.find_job))
        self._monkeypatch.setattr(Cluster, "find_pod", held_up(Cluster.find_pod))
        api = self._rig.api
        for state in states:
            version = api.put("Pod", state.pod(job))["metadata"]["resourceVersion"]
            await until(lambda version=version: version in self._watched_versions)
        if is_pod_gone:
            for name in {state.pod(job)["metadata"]["name"] for state in states}:
                api.drop("Pod", name)
        live = api.get("Job", job["metadata"]["name"])
        api.put("Job", live | {"status": {"conditions": [{"type": outcome, "status": "True"}]}})
        has_ended.set()

    async def decision(self, handle, job):
        """Wait until the runner has replaced the Job or ended its attempt, and return which."""

        async def decide():
            if any(
                item["metadata"]["name"] != job["metadata"]["name"] for item in self._rig.jobs()
            ):
                return "replaced"
            for state in ("completed", "failed"):
                if await handle_is(handle, state):
                    return state
            return None

        return await until(decide)


@pytest.fixture
def replay(rig, monkeypatch):
    return Replay(rig, monkeypatch)


CASES = {
    "deleted, and exits with 0": (deletion(0), "Complete", "replaced"),
    "deleted, and exits with 143": (deletion(143), "Failed", "replaced"),
    "stopped by its node": (
        [
            State(exited_at=0, evicted_at=1, evicted_by=KUBELET),
            State(exited_at=0, evicted_at=1, evicted_by=KUBELET, deleted_at=9, grace_s=0),
        ],
        "Complete",
        "replaced",
    ),
    "success is reported after the deletion": (
        [State(deleted_at=2), State(deleted_at=2, exited_at=0)],
        "Complete",
        "completed",
    ),
    "deleted in the second of its success": (
        [State(exited_at=0), State(exited_at=0, deleted_at=0, grace_s=0)],
        "Complete",
        "completed",
    ),
    "first seen when finished and deleted": (
        [State(exited_at=0, deleted_at=0, grace_s=0)],
        "Complete",
        "completed",
    ),
    "deleted after its failure": (
        [State(exited_at=0, code=1), State(exited_at=0, code=1, deleted_at=1, grace_s=0)],
        "Failed",
        "failed",
    ),
    "failure is reported after the deletion": (
        [State(deleted_at=2), State(deleted_at=2, exited_at=0, code=1)],
        "Failed",
        "failed",
    ),
    "deleted as it stops after a success": (deletion_after_exit(0), "Failed", "completed"),
    "evicted as it stops after a success": (
        deletion_after_exit(0, evicted_at=3),
        "Failed",
        "completed",
    ),
    "deleted by force as it stops after a success": (
        [State(exited_at=0, is_stopping=True, deleted_at=3, grace_s=0)],
        "Failed",
        "completed",
    ),
    "deleted as it stops after a failure": (deletion_after_exit(1), "Failed", "failed"),
    "deleted, and its exit is reported before its sidecar's": (
        [State(deleted_at=0), State(deleted_at=0, exited_at=0, is_stopping=True)],
        "Failed",
        "replaced",
    ),
    "deleted on a node whose clock is slow": (
        [State(deleted_at=9), State(deleted_at=9, exited_at=0)],
        "Failed",
        "replaced",
    ),
    "second pod succeeds": (
        [*deletion(143)[:2], State(name="second", exited_at=9)],
        "Complete",
        "completed",
    ),
}


@pytest.mark.parametrize("case", CASES)
async def test_pod_that_is_gone_before_a_read_is_replaced_only_if_it_was_interrupted(
    rig, replay, case
):
    states, outcome, expected = CASES[case]
    async with rig.runner():
        handle = await rig.add(None, max_attempts=1)
        job = await rig.next_job()
        await replay.play(job, states, outcome)
        assert await replay.decision(handle, job) == expected


@pytest.mark.parametrize(("code", "outcome"), [(0, "Complete"), (143, "Failed")])
async def test_pod_that_is_read_after_its_deletion_time_was_reset_is_replaced(
    rig, replay, code, outcome
):
    async with rig.runner():
        handle = await rig.add(None, max_attempts=1)
        job = await rig.next_job()
        await replay.play(job, deletion(code), outcome, is_pod_gone=False)
        assert await replay.decision(handle, job) == "replaced"


async def test_next_runner_replaces_an_interrupted_pod_whose_job_is_complete(rig, replay):
    async with rig.runner():
        handle = await rig.add(None, max_attempts=1)
        job = await rig.next_job()
        rig.api.fail(503, times=1_000_000, method="POST", kind="Job")
        await replay.play(job, deletion(0)[:2], "Complete")
        await until(lambda: rig.api.writes().count("POST Job") > 1)
    rig.api.stop_failing()
    async with rig.runner():
        assert await replay.decision(handle, job) == "replaced"


async def test_pod_that_is_first_read_after_an_interruption_does_not_use_an_attempt(rig, replay):
    async with rig.runner():
        handle = await rig.add(None, max_attempts=1)
        job = await rig.next_job()
        await replay.play(job, deletion(0)[2:], "Failed", is_pod_gone=False)
        assert await replay.decision(handle, job) == "replaced"


async def test_pod_that_succeeded_before_its_deletion_keeps_its_result(rig, replay):
    async with rig.runner():
        handle = await rig.add(None, max_attempts=1)
        job = await rig.next_job()
        await replay.play(job, deletion_after_exit(0), "Failed")
        assert await replay.decision(handle, job) == "completed"
        assert await handle.result() == 7


@pytest.mark.parametrize("is_pod_gone", [False, True])
async def test_next_runner_does_not_repeat_a_pod_that_succeeded_before_its_deletion(
    rig, is_pod_gone
):
    async with rig.runner():
        handle = await rig.add(None, max_attempts=1)
        job = await rig.next_job()
        name = job["metadata"]["name"]
        stopping = State(exited_at=0, is_stopping=True, deleted_at=3).pod(job)
        rig.api.put("Pod", stopping)
        await until(lambda: rig.api.get("Job", name)["spec"].get("parallelism") == 0)
        assert await handle_is(handle, "active")  # The sidecar has not stopped.
    rig.api.put("Pod", State(exited_at=0, deleted_at=9, grace_s=0).pod(job))
    if is_pod_gone:
        rig.api.drop("Pod", stopping["metadata"]["name"])
    failed = {"conditions": [{"type": "Failed", "status": "True"}]}
    rig.api.put("Job", rig.api.get("Job", name) | {"status": failed})
    async with rig.runner():
        await until(lambda: handle_is(handle, "completed"))
    assert rig.api.writes().count("POST Job") == 1
