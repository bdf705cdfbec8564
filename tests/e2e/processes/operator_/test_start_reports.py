"""A pod that has started is never reported as unable to start, whatever its phase says."""

import asyncio

import pytest

from anvilmq import JobFailed
from anvilmq_operator.runner import cluster, pod_attempt, start_reports
from anvilmq_operator.runner.watches import JobView
from tests.e2e.processes.operator_ import runner_rig
from tests.e2e.processes.operator_.runner_rig import RUNNING, WAIT
from tests.support.clock import FakeClock
from tests.support.waiting import until

broker, rig = runner_rig.broker, runner_rig.rig
NO_SECRET = {"waiting": {"reason": "CreateContainerConfigError"}}
EXITED = {"terminated": {"exitCode": 0}}
FIRST_REPORT = "the pod cannot start yet: container main: CreateContainerConfigError"


class PollingClock(FakeClock):
    """Moves only when the test advances it. Every pause is short, so that the runner sees the new
    time at once.
    """

    async def sleep(self, seconds):
        await asyncio.sleep(min(seconds, 0.05))


@pytest.fixture
def clock(rig):
    rig.clock = PollingClock()
    return rig.clock


@pytest.fixture
def observed(monkeypatch):
    """Provide the pod's container state at each of the runner's decisions."""
    states = []
    check_job = pod_attempt.PodAttempt._check_job

    async def record(self, name, live, job_pods):
        states.extend(pod["status"]["containerStatuses"][0]["state"] for pod in job_pods)
        return await check_job(self, name, live, job_pods)

    monkeypatch.setattr(pod_attempt.PodAttempt, "_check_job", record)
    return states


async def blocked_job(rig):
    handle = await rig.add(None, max_attempts=1)
    job = await rig.next_job()
    rig.set_pod(job, "Pending", NO_SECRET)
    await rig.until_blocked(handle, "PodNotStarting")
    return handle, job


async def finish(rig, handle, job):
    """Complete the pod, and return the job's reports about its start."""
    rig.complete(job, "")
    await handle.result(timeout=WAIT)
    return [line for line in await rig.log(handle) if "cannot start" in line]


@pytest.mark.parametrize("start_timeout_s", [0, 20])
async def test_pod_whose_container_has_exited_while_it_is_pending_has_started(
    rig, clock, observed, start_timeout_s
):
    async with rig.runner(start_timeout_seconds=start_timeout_s):
        handle, job = await blocked_job(rig)
        rig.set_pod(job, "Pending", EXITED)
        await until(lambda: EXITED in observed)
        clock.advance(31_000)
        observed.clear()
        await until(lambda: len(observed) > 1)
        assert await finish(rig, handle, job) == [FIRST_REPORT]


async def test_pod_that_starts_while_the_runner_reads_events_has_started(rig, clock, monkeypatch):
    is_reading = asyncio.Event()
    has_seen_start = asyncio.Event()
    update = JobView.update

    def note_start(self, kind, live):
        update(self, kind, live)
        if live.get("status", {}).get("phase") == "Running":
            has_seen_start.set()

    async def read_slowly(*_):
        is_reading.set()
        await has_seen_start.wait()
        return "FailedMount: an earlier warning"

    monkeypatch.setattr(JobView, "update", note_start)
    monkeypatch.setattr(cluster.Cluster, "last_warning", read_slowly)
    async with rig.runner():
        handle, job = await blocked_job(rig)
        clock.advance(31_000)
        rig.set_pod(job, "Pending", {})
        await until(is_reading.is_set)
        rig.set_pod(job, "Running", RUNNING)
        await until(has_seen_start.is_set)
        assert await finish(rig, handle, job) == [FIRST_REPORT]


async def test_outdated_state_does_not_undo_a_start(rig, clock, observed):
    outdated = {"waiting": {"reason": "ErrImagePull"}}
    async with rig.runner():
        handle, job = await blocked_job(rig)
        rig.set_pod(job, "Running", RUNNING)
        await until(lambda: RUNNING in observed)
        # A watch that lags delivers such a state after a read has returned a later one.
        rig.set_pod(job, "Pending", outdated)
        await until(lambda: observed.count(outdated) > 1)
        assert await finish(rig, handle, job) == [FIRST_REPORT]


async def queued_in_kueue(rig):
    """Add a job, and label and suspend its Job as Kueue's webhook does."""
    handle = await rig.add(None, max_attempts=1)
    job = await rig.next_job()
    job["metadata"]["labels"]["kueue.x-k8s.io/queue-name"] = "gpu"
    job["spec"]["suspend"] = True
    rig.api.put("Job", job)
    return handle, job


@pytest.mark.parametrize(
    ("options", "timeout_s"),
    [({}, 300), ({"start_timeout_seconds": 3_600, "has_default_start_timeout": True}, 3_600)],
)
async def test_default_start_timeout_counts_from_the_admission_by_kueue(
    rig, clock, monkeypatch, options, timeout_s
):
    reports = []
    report = start_reports.StartReports.report

    async def count(self, *arguments, **keywords):
        await report(self, *arguments, **keywords)
        reports.append(None)

    monkeypatch.setattr(start_reports.StartReports, "report", count)
    async with rig.runner(**options):
        handle, job = await queued_in_kueue(rig)
        assert await rig.until_blocked(handle, "AwaitingAdmission") == (
            "Kueue has not admitted the Job from its queue gpu; "
            "to see why, run: kubectl describe workloads -n shop"
        )
        clock.advance(7_200_000)
        reports.clear()
        await until(lambda: len(reports) > 2)

        job["spec"]["suspend"] = False
        rig.api.put("Job", job)
        rig.set_pod(job, "Pending", {"waiting": {"reason": "ErrImagePull"}})
        await rig.until_blocked(handle, "PodNotStarting")
        assert await handle.state() == "active"
        clock.advance(timeout_s * 1_000)
        await until(lambda: rig.jobs()[0]["spec"].get("parallelism") == 0)
        rig.set_pod(job, "Failed", {"terminated": {"exitCode": 137}})
        with pytest.raises(JobFailed, match=f"within {timeout_s} seconds: .*ErrImagePull"):
            await handle.result(timeout=WAIT)


async def test_explicit_start_timeout_includes_the_wait_for_kueue(rig, clock):
    async with rig.runner(start_timeout_seconds=300):
        handle, _ = await queued_in_kueue(rig)
        await rig.until_blocked(handle, "AwaitingAdmission")
        clock.advance(300_000)
        with pytest.raises(JobFailed, match="within 300 seconds: Kueue has not admitted"):
            await handle.result(timeout=WAIT)
