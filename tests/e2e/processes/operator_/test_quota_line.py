"""The Jobs whose pods a quota refuses wait in line. The tests play the Job controller."""

import math
import time
from unittest import mock

import pytest

from anvilmq import Anvil, JobFailed
from anvilmq_operator.clients.kube import Kube
from anvilmq_operator.errors import KubeError
from anvilmq_operator.pools import RunnerConfig
from anvilmq_operator.runner import quota_line
from anvilmq_pods import attempt
from anvilmq_pods.deadline import Deadline
from anvilmq_pods.handlers import Handler, Pool
from tests.e2e.processes.operator_ import runner_rig
from tests.e2e.processes.operator_.runner_rig import RUNNING, TEMPLATE, WAIT
from tests.support.broker_process import BrokerProcess
from tests.support.waiting import until

broker, rig = runner_rig.broker, runner_rig.rig

REFUSAL = "exceeded quota: team, requested: pods=1, used: pods=3, limited: pods=3"
SIZES = [f"size-{number}" for number in range(1, 6)]


def config(rig, **options):
    """Return a pool with the handler `work`, and with five more that request different sizes."""
    handlers = [Handler("work", TEMPLATE, **options)]
    for number, name in enumerate(SIZES, 1):
        container = {"name": "main", "image": "example", "resources": {"requests": {"cpu": number}}}
        handlers.append(Handler(name, {"spec": {"containers": [container]}}))
    return RunnerConfig(Pool("shop", "batch", "uid"), (rig.queue,), 20, tuple(handlers))


async def job_of(rig, handle):
    def find():
        return [job for job in rig.jobs() if job["metadata"]["labels"][attempt.JOB_ID] == handle.id]

    return (await until(find))[0]


def refuse(rig, job, message=REFUSAL):
    metadata = job["metadata"]
    event = {
        "metadata": {"name": metadata["name"]},
        "involvedObject": {"uid": metadata["uid"]},
        "type": "Warning",
        "reason": "FailedCreate",
        "message": f'Error creating: pods "{metadata["name"]}-x" is forbidden: {message}',
    }
    rig.api.put("Event", event)


async def add_refused(rig, names, message=REFUSAL):
    """Add jobs in order, and then refuse their pods. Return the handles and the Jobs' names."""
    handles = [await rig.app.ref(rig.queue, name).add(None, max_attempts=1) for name in names]
    jobs = [await job_of(rig, handle) for handle in handles]
    for job in reversed(jobs):
        refuse(rig, job, message)
    for handle in handles:
        await rig.until_blocked(handle, "PodNotStarting")
    return handles, [job["metadata"]["name"] for job in jobs]


def active(rig):
    return {job["metadata"]["name"] for job in rig.jobs() if not job["spec"].get("suspend")}


async def until_active(rig, names):
    await until(lambda: active(rig) == set(names))


async def test_only_the_oldest_refused_jobs_stay_active_and_each_start_lets_one_follow(rig):
    async with rig.running(config(rig)):
        handles, names = await add_refused(rig, ["work"] * 5)
        await until_active(rig, names[:2])
        for number, handle in enumerate(handles):
            rig.set_pod(rig.api.get("Job", names[number]), "Running", RUNNING)
            await until_active(rig, names[: number + 3])
            await rig.until_blocked(handle, "")
        for name, handle in zip(names, handles, strict=True):
            rig.complete(rig.api.get("Job", name), "done")
            assert await handle.result(timeout=WAIT) == "done"


async def test_new_job_joins_the_end_of_the_line_and_names_the_quota(rig):
    async with rig.running(config(rig)):
        _, names = await add_refused(rig, ["work"] * 3)
        await until_active(rig, names[:2])
        late = await rig.add(None)
        assert (await job_of(rig, late))["spec"]["suspend"]
        assert await rig.until_blocked(late, "PodNotStarting") == (
            f"the pod cannot start yet: {REFUSAL}; the Job is suspended until its turn"
        )


async def test_pod_of_another_size_is_tried_at_once(rig):
    async with rig.running(config(rig)):
        _, names = await add_refused(rig, ["work"] * 3)
        await until_active(rig, names[:2])
        small = await rig.app.ref(rig.queue, SIZES[0]).add(None)
        assert "suspend" not in (await job_of(rig, small))["spec"]


async def test_refused_pods_of_other_sizes_take_turns_beside_those_that_cannot_fit(
    rig, monkeypatch
):
    async with rig.running(config(rig)):
        _, names = await add_refused(rig, ["work", "work", *SIZES])
        await until(lambda: len(active(rig)) == 4)
        monkeypatch.setattr(quota_line, "TURN_S", 0.3)
        for name in names[2:]:
            await until(lambda name=name: name not in active(rig))
            await until(lambda name=name: name in active(rig))
            assert len(active(rig)) <= 4
            assert active(rig) >= set(names[:2])


async def test_size_gets_its_turn_after_newer_jobs_were_refused_first(rig, monkeypatch):
    monkeypatch.setattr(quota_line, "TURN_S", math.inf)
    async with rig.running(config(rig)):
        handlers = ["work", "work", *SIZES[:3]]
        handles = [await rig.app.ref(rig.queue, name).add(None) for name in handlers]
        jobs = [await job_of(rig, handle) for handle in handles]
        names = [job["metadata"]["name"] for job in jobs]
        # Each Job is the oldest in the line when it joins, so it begins a turn.
        for handle, job in zip(reversed(handles), reversed(jobs), strict=True):
            refuse(rig, job)
            await rig.until_blocked(handle, "PodNotStarting")
        await until(lambda: len(active(rig)) == 4)
        [waiting] = set(names) - active(rig)
        monkeypatch.setattr(quota_line, "TURN_S", 0.3)
        await until(lambda: waiting in active(rig))


async def test_job_that_a_policy_refuses_takes_no_place_in_the_line(rig):
    async with rig.running(config(rig)):
        _, denied = await add_refused(rig, ["work"] * 3, "violates PodSecurity")
        _, names = await add_refused(rig, ["work"] * 3)
        await until_active(rig, denied + names[:2])


async def test_job_that_someone_else_has_suspended_stays_suspended(rig):
    async with rig.running(config(rig)):
        _, names = await add_refused(rig, ["work"] * 4)
        await until_active(rig, names[:2])
        first = rig.api.get("Job", names[0])
        rig.api.put("Job", first | {"spec": first["spec"] | {"suspend": True}})
        await until_active(rig, names[1:3])


async def test_job_that_gets_its_pod_during_the_suspension_is_resumed(rig, monkeypatch):
    patch = Kube.patch

    async def patch_as_the_pod_appears(kube, kind, namespace, name, change):
        patched = await patch(kube, kind, namespace, name, change)
        if change.get("spec", {}).get("suspend"):
            rig.set_pod(patched, "Pending", {})
            suspended.append(name)
        return patched

    suspended = []
    monkeypatch.setattr(Kube, "patch", patch_as_the_pod_appears)
    async with rig.running(config(rig)):
        _, names = await add_refused(rig, ["work"] * 2)
        with mock.patch.object(quota_line, "OLDEST_ACTIVE", 1):
            await until(lambda: suspended)
        await until_active(rig, names)


async def test_stopping_runner_suspends_refused_jobs_and_the_next_one_resumes_the_oldest(rig):
    async with rig.running(config(rig)):
        running = await job_of(rig, await rig.add(None))
        rig.set_pod(running, "Running", RUNNING)
        _, names = await add_refused(rig, ["work"] * 3)
        await until_active(rig, [running["metadata"]["name"], *names[:2]])
    assert active(rig) == {running["metadata"]["name"]}
    async with rig.running(config(rig)):
        await until_active(rig, [running["metadata"]["name"], *names[:2]])


async def test_no_refused_job_is_active_while_the_broker_is_away(rig, tmp_path):
    with BrokerProcess(tmp_path) as own_broker:
        async with Anvil(own_broker.url) as app:
            rig = runner_rig.Rig(rig.api, app, own_broker.url, "quota", tmp_path)
            async with rig.running(config(rig)):
                _, names = await add_refused(rig, ["work"] * 3)
                await until_active(rig, names[:2])
                own_broker.kill_all()
                await until_active(rig, [])
                own_broker.start(wait=False)
                await until_active(rig, names[:2])


async def test_deadline_passes_while_a_job_is_suspended(rig):
    async with rig.running(config(rig, active_deadline_seconds=1)):
        handles, _ = await add_refused(rig, ["work"] * 3)
        with pytest.raises(JobFailed, match=r"the pod ran out of time.*exceeded quota"):
            await handles[2].result(timeout=WAIT)


async def test_resumed_job_keeps_the_deadline_that_it_was_created_with(rig):
    # Kubernetes would compare a lower value with the Job's first start, and end the Job at once.
    async with rig.running(config(rig, active_deadline_seconds=600)):
        _, names = await add_refused(rig, ["work"] * 3)
        await until_active(rig, names[:2])
        began_ms = rig.clock.wall_ms()
        await until(lambda: rig.clock.wall_ms() > began_ms + 1_000)
        rig.set_pod(rig.api.get("Job", names[0]), "Running", RUNNING)
        await until_active(rig, names)
        assert rig.api.get("Job", names[2])["spec"]["activeDeadlineSeconds"] == 600


async def test_runner_stops_a_resumed_pod_at_the_original_deadline(rig, monkeypatch):
    async with rig.running(config(rig, active_deadline_seconds=600)):
        handles, names = await add_refused(rig, ["work"] * 3)
        await until_active(rig, names[:2])
        for handle, name in zip(handles[:2], names, strict=False):
            rig.complete(rig.api.get("Job", name), "done")
            await handle.result(timeout=WAIT)
        await until(lambda: names[2] in active(rig))
        job = rig.api.get("Job", names[2])
        rig.set_pod(job, "Running", RUNNING)
        await rig.until_blocked(handles[2], "")
        monkeypatch.setattr(Deadline, "_now_s", lambda _: time.time() + 600)
        rig.set_pod(job, "Running", RUNNING, annotations={"changed": "true"})
        await until(lambda: rig.api.get("Job", names[2])["spec"].get("parallelism") == 0)
        rig.fail(rig.api.get("Job", names[2]))
        with pytest.raises(JobFailed, match="exceeded its deadline of 600 seconds"):
            await handles[2].result(timeout=WAIT)


async def test_pod_that_never_waited_in_line_keeps_the_limit_of_its_job(rig, monkeypatch):
    # Kubernetes starts that limit again when another controller, such as Kueue, admits the Job.
    async with rig.running(config(rig, active_deadline_seconds=600)):
        handle = await rig.add(None)
        job = await job_of(rig, handle)
        rig.set_pod(job, "Pending", {"waiting": {"reason": "ErrImagePull"}})
        await rig.until_blocked(handle, "PodNotStarting")
        monkeypatch.setattr(Deadline, "_now_s", lambda _: time.time() + 600)
        rig.set_pod(job, "Running", RUNNING)
        await rig.until_blocked(handle, "")
        assert "parallelism" not in rig.api.get("Job", job["metadata"]["name"])["spec"]
        rig.complete(job, "done")
        assert await handle.result(timeout=WAIT) == "done"


def sized_by_payload(rig):
    resources = {"requests": {"cpu": "$(data.cpu)"}}
    container = {"name": "main", "image": "example", "resources": resources}
    handler = Handler("work", {"spec": {"containers": [container]}})
    return RunnerConfig(Pool("shop", "batch", "uid"), (rig.queue,), 20, (handler,))


@pytest.mark.parametrize(("cpu", "is_held"), [("1", False), ("8", True), ("8000m", True)])
async def test_size_follows_the_values_of_references(rig, cpu, is_held):
    async with rig.running(sized_by_payload(rig)):
        for model in ("first", "second"):
            large = await rig.add({"cpu": "8", "model": model})
            refuse(rig, await job_of(rig, large))
            await rig.until_blocked(large, "PodNotStarting")
        job = await job_of(rig, await rig.add({"cpu": cpu}))
        assert (attempt.QUOTA in job["metadata"].get("annotations", {})) is is_held


async def test_job_whose_suspension_was_not_confirmed_gets_its_turn(rig, monkeypatch):
    patch = Kube.patch
    lost = []

    async def lose_first_suspension(kube, kind, namespace, name, change):
        patched = await patch(kube, kind, namespace, name, change)
        if change.get("spec", {}).get("suspend") and not lost:
            lost.append(name)
            monkeypatch.setattr(quota_line, "OLDEST_ACTIVE", 3)  # Its turn comes before the retry.
            raise KubeError(0, "", "the connection was reset")
        return patched

    monkeypatch.setattr(Kube, "patch", lose_first_suspension)
    async with rig.running(config(rig)):
        _, names = await add_refused(rig, ["work"] * 3)
        await until(lambda: lost)
        await until_active(rig, names)


async def test_job_that_gets_its_pod_after_a_failed_suspension_stays_active(rig):
    patch = Kube.patch
    suspensions = []

    async def fail_as_the_pod_appears(kube, kind, namespace, name, change):
        if change.get("spec", {}).get("suspend"):
            suspensions.append(name)
            rig.api.silent_watches = rig.api.opened_watches
            rig.set_pod(rig.api.get("Job", name), "Running", RUNNING)
            rig.api.fail(409, method="PATCH", kind="Job", name=name)
        return await patch(kube, kind, namespace, name, change)

    async with rig.running(config(rig)):
        handles, names = await add_refused(rig, ["work"] * 2)
        with (
            mock.patch.object(Kube, "patch", fail_as_the_pod_appears),
            mock.patch.object(quota_line, "OLDEST_ACTIVE", 1),
        ):
            await rig.until_blocked(handles[1], "")
        assert suspensions == [names[1]]
        assert active(rig) == set(names)


async def test_job_that_someone_else_suspends_first_is_left_alone(rig):
    async with rig.running(config(rig)):
        _, names = await add_refused(rig, ["work"] * 3)
        await until_active(rig, names[:2])
        # No watch event reports this, so the line finds it when it wants to suspend the Job.
        rig.api.get("Job", names[1])["spec"]["suspend"] = True
        rig.api.forget()
        with mock.patch.object(quota_line, "OLDEST_ACTIVE", 1):
            await until(lambda: f"GET Job/{names[1]}" in map(str, rig.api.calls))
    assert f"PATCH Job/{names[1]}" not in rig.api.writes()


def suspend_for_quota(job):
    """Apply a runner's request to suspend a Job, after the runner has given up on it."""
    job["spec"]["suspend"] = True
    job["metadata"].setdefault("annotations", {})[attempt.QUOTA] = REFUSAL


async def test_job_whose_late_suspension_the_line_finds_keeps_its_place(rig):
    async with rig.running(config(rig)):
        _, names = await add_refused(rig, ["work"] * 3)
        await until_active(rig, names[:2])
        suspend_for_quota(rig.api.get("Job", names[1]))  # No watch event reports this.
        rig.api.forget()
        with mock.patch.object(quota_line, "OLDEST_ACTIVE", 1):
            await until(lambda: f"GET Job/{names[1]}" in map(str, rig.api.calls))
        await until_active(rig, names[:2])


async def test_job_whose_suspension_takes_effect_during_its_turn_is_resumed(rig):
    async with rig.running(config(rig)):
        _, names = await add_refused(rig, ["work"] * 3)
        await until_active(rig, names[:2])
        job = rig.api.get("Job", names[1])
        suspend_for_quota(job)
        rig.api.put("Job", job)
        await until_active(rig, names[:2])
