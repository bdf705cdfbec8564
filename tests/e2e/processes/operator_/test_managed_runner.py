"""The runner that a namespace's resources share. The tests play the operator and the Job
controller.
"""

import asyncio
import copy
from unittest import mock

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from anvilmq import JobFailed
from anvilmq.management import job_reasons
from anvilmq_operator import model
from anvilmq_operator.pools import RunnerConfig
from anvilmq_operator.render import pool
from anvilmq_operator.runner import cleanup, managed, removed_history
from anvilmq_pods import attempt
from anvilmq_pods.handlers import MANAGED_POOL, Handler, Pool
from anvilmq_proto.v1 import job_service_pb2
from tests.e2e.processes.operator_ import runner_rig
from tests.e2e.processes.operator_.runner_rig import LONG_AGO, RUNNING, SOON, TEMPLATE, WAIT
from tests.support.waiting import until

broker, rig = runner_rig.broker, runner_rig.rig


def runner(rig, concurrency=3, handlers=()):
    return rig.running(RunnerConfig(Pool("shop", MANAGED_POOL, "uid"), (), concurrency, handlers))


def publish(rig, name, **fields):
    """Add or replace a scheduler's handler, and return a reference to its job."""
    uid, queue = (
        rig.api.put("JobScheduler", {"metadata": {"name": name}})["metadata"]["uid"],
        f"{rig.queue}-{name}",
    )
    owner = {"kind": "JobScheduler", "name": name, "uid": uid}
    set_handler(
        rig,
        name,
        {"name": name, "queues": [queue], "owner": owner, **(fields or {"pod": TEMPLATE})},
    )
    return rig.app.ref(queue, name)


def set_handler(rig, name, *handler):
    exists = rig.api.has("WorkerPool", MANAGED_POOL)
    before = rig.api.get("WorkerPool", MANAGED_POOL)["spec"]["handlers"] if exists else []
    handlers = [*(item for item in before if item["name"] != name), *handler]
    rig.api.put("WorkerPool", {"metadata": {"name": MANAGED_POOL}, "spec": {"handlers": handlers}})


def jobs_of(rig, name):
    return [job for job in rig.jobs() if job["metadata"]["labels"]["anvilmq.io/handler"] == name]


async def run_once(rig, ref):
    handle = await ref.add(None)
    (job,) = await until(lambda: jobs_of(rig, ref.name))
    rig.complete(job, "done")
    assert await handle.result(timeout=WAIT) == "done"


async def explained(rig, handle, text):
    async def explanation():
        request = job_service_pb2.GetJobRequest(job_id=handle.id)
        sentence = job_reasons.explain_state(
            (await rig.app.client.call(job_service_pb2.GetJobResponse, request)).job, 0
        )
        return text in sentence and sentence

    return await until(explanation)


async def several_sweeps(rig):
    rig.api.forget()
    await until(lambda: [str(call) for call in rig.api.calls].count("GET Job") > 5)


@pytest.mark.thorough
async def test_stuck_resource_fills_only_its_own_share_while_others_come_and_go(rig, monkeypatch):
    monkeypatch.setattr(managed, "RECHECK_S", 1)
    stuck = publish(rig, "stuck")
    async with runner(rig):
        *holders, waiting = [await stuck.add(None) for _ in range(4)]
        await until(lambda: len(rig.jobs()) == 3)
        added = [publish(rig, f"n{number}") for number in range(40)]
        for ref in (added[0], added[-1]):
            await run_once(rig, ref)
        set_handler(rig, "n1")
        await explained(rig, await added[1].add(None), "no worker serves")
        assert ", ".join(holder.id for holder in holders) in await explained(
            rig, waiting, "has used its share"
        )
        assert len(jobs_of(rig, "stuck")) == 3
        rig.complete(jobs_of(rig, "stuck")[0], "done")
        await until(lambda: len(jobs_of(rig, "stuck")) == 4)


async def test_memory_limit_bounds_the_runs_of_stuck_resources_but_not_a_first_run(
    rig, monkeypatch
):
    monkeypatch.setenv(pool.MEMORY_LIMIT, "128")
    for name in "abc":
        stuck = publish(rig, name)
        await asyncio.gather(*(stuck.add(None) for _ in range(10)))
    async with runner(rig, concurrency=10):
        await until(lambda: len(rig.jobs()) >= 10)
        await run_once(rig, publish(rig, "backup"))
        assert len(rig.jobs()) <= 10 + 3 * 4


async def test_handler_that_cannot_be_loaded_fails_alone(rig):
    broken = [
        publish(rig, "url", http={"url": "http://[shop/"}),
        publish(rig, "type", pod=TEMPLATE, podHistory=1),
    ]
    async with runner(rig):
        for ref in broken:
            with pytest.raises(JobFailed, match=f"cannot load handler {ref.name}"):
                await (await ref.add(None, max_attempts=1)).result(timeout=WAIT)
        await run_once(rig, publish(rig, "backup"))


async def test_old_history_of_a_removed_step_is_deleted(rig, monkeypatch):
    monkeypatch.setattr(removed_history, "INTERVAL_S", 0.05)
    uid = rig.api.put("FlowTemplate", {"metadata": {"name": "etl"}})["metadata"]["uid"]
    owner = {"kind": "FlowTemplate", "name": "etl", "uid": uid}
    changes = {
        "current": {},
        "recent": {"creationTimestamp": SOON},
        "orphaned": {"ownerReferences": []},
        "removed": {},
    }
    for name in changes:
        handler = {
            "name": name,
            "queues": [rig.queue],
            "owner": owner,
            "pod": TEMPLATE,
            "podHistory": {},
        }
        set_handler(rig, name, handler)
    async with runner(rig):
        for name in changes:
            await run_once(rig, rig.app.ref(rig.queue, name))
        await until(
            lambda: all(attempt.REPORTED in job["metadata"]["labels"] for job in rig.jobs())
        )
        for name, metadata in changes.items():
            (job,) = jobs_of(rig, name)
            job["metadata"] |= {"creationTimestamp": LONG_AGO} | metadata
        for name in ("recent", "orphaned", "removed"):
            set_handler(rig, name)
        await until(lambda: not jobs_of(rig, "removed"))
        await several_sweeps(rig)
    assert [name for name in changes if jobs_of(rig, name)] == ["current", "recent", "orphaned"]


async def test_run_uses_the_latest_template_and_stops_when_its_job_is_deleted(rig):
    publish(rig, "work")
    async with runner(rig):
        await several_sweeps(rig)
        edited = publish(
            rig, "work", pod={"spec": {"containers": [{"name": "main", "image": "edited"}]}}
        )
        handle = await edited.add(None, max_attempts=3)
        job = await rig.next_job()
        assert job["spec"]["template"]["spec"]["containers"][0]["image"] == "edited"
        rig.api.drop("Job", job["metadata"]["name"])
        with pytest.raises(JobFailed, match="was deleted"):
            await handle.result(timeout=WAIT)
    assert not rig.jobs()


async def test_run_waits_until_the_pool_knows_its_restored_owner(rig):
    ref = publish(rig, "work")
    rig.api.put("JobScheduler", {"metadata": {"name": "work", "uid": "restored"}})
    async with runner(rig):
        await rig.until_blocked(await ref.add(None), "OwnerMissing")
        assert not rig.jobs()
        publish(rig, "work")
        (owner,) = (await rig.next_job())["metadata"]["ownerReferences"]
        assert (owner["uid"], owner["controller"]) == ("restored", False)


async def test_orphaned_job_outlives_the_cancellation_of_its_run(rig):
    async with runner(rig):
        handle = await publish(rig, "work").add(None)
        del (await rig.next_job())["metadata"]["ownerReferences"]
        await handle.cancel()
        await until(lambda: runner_rig.handle_is(handle, "cancelled"))
        await several_sweeps(rig)
        assert rig.jobs()


@pytest.mark.parametrize("policy", ["forbid", "replace"])
async def test_pod_from_replaced_data_is_reported_and_stopped_only_by_replace(rig, policy):
    await rig.app.schedule(
        rig.queue, publish(rig, "work").spec(None), cron="@manual", concurrency_policy=policy
    )
    async with runner(rig):
        removed = await rig.app.trigger(rig.queue)
        job = copy.deepcopy(await rig.next_job())
    await rig.app.client.call(
        job_service_pb2.DeleteJobResponse, job_service_pb2.DeleteJobRequest(job_id=removed.id)
    )
    async with runner(rig):
        await until(lambda: not rig.jobs())
        job["metadata"]["labels"][attempt.STORE_ID] = "earlier"
        rig.set_pod(rig.api.put("Job", job), "Running", RUNNING)
        await until(rig.api.events)
        await several_sweeps(rig)
        assert (rig.api.events(), len(rig.jobs())) == (["StoreReplaced"], 1)
        await rig.until_blocked(await rig.app.trigger(rig.queue), "PodTerminating")
        assert bool(rig.jobs()) == (policy == "forbid")
        rig.set_pod(job, "Succeeded", {"terminated": {"exitCode": 0}})
        await rig.next_job(job)


async def test_running_job_gets_the_store_id_once_the_broker_is_upgraded(rig):
    work = publish(rig, "work")
    async with runner(rig):
        # A broker before 0.4 has no ID.
        with mock.patch.object(cleanup.Cleaner, "store_labels", return_value={}):
            await work.add(None)
            assert attempt.STORE_ID not in (await rig.next_job())["metadata"]["labels"]
        await until(lambda: attempt.STORE_ID in rig.jobs()[0]["metadata"]["labels"])


@pytest.mark.parametrize("has_pods", [True, False])
async def test_hanging_requests_use_their_own_share_and_only_pods_need_kubernetes(rig, has_pods):
    hanging, finish = [], asyncio.Event()

    async def respond(request):
        if request.path == "/hang":
            hanging.append(request)
            await finish.wait()
        return web.json_response("done")

    async with RawTestServer(respond) as server:
        urls = {
            "hang": server.make_url("/hang"),
            "ping": server.make_url("/"),
            "broken": "http://[shop/",
        }
        hang, ping, broken = (
            publish(rig, name, http={"url": str(url)}) for name, url in urls.items()
        )
        handlers = [
            model.parse(item, Handler)
            for item in rig.api.get("WorkerPool", MANAGED_POOL)["spec"]["handlers"]
        ]
        async with runner(rig, handlers=() if has_pods else handlers):
            handles = [await hang.add(None) for _ in range(4)]
            await until(lambda: len(hanging) >= 3)
            assert (await (await ping.add(None)).result(timeout=WAIT), len(hanging)) == ("done", 3)
            with pytest.raises(JobFailed, match="cannot load handler broken"):
                await (await broken.add(None, max_attempts=1)).result(timeout=WAIT)
            finish.set()
            await asyncio.gather(*(handle.result(timeout=WAIT) for handle in handles))
    assert bool(rig.api.calls) == has_pods
