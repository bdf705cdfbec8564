"""A worker's report that its job is blocked."""

import asyncio

import pytest

from anvilmq import Anvil, Job, Retry, testing
from anvilmq.management import job_reasons
from anvilmq_proto.v1 import job_service_pb2, queue_service_pb2, scheduler_service_pb2
from tests.support.broker_process import BrokerProcess
from tests.support.rules import rule
from tests.support.waiting import until


@rule("1.23")
async def test_report_is_shown_everywhere_until_it_is_withdrawn_or_the_attempt_ends(tmp_path):
    async def reports():
        call = app.client.call
        job = await call(
            job_service_pb2.GetJobResponse, job_service_pb2.GetJobRequest(job_id=handle.id)
        )
        queue = await call(
            queue_service_pb2.GetQueueResponse, queue_service_pb2.GetQueueRequest(queue="q")
        )
        request = scheduler_service_pb2.GetSchedulerRequest(name="s")
        scheduler = await call(scheduler_service_pb2.GetSchedulerResponse, request)
        return job.job, [job.job.blocked, queue.queue.blocked, scheduler.scheduler.health.blocked]

    async def reported(reason, attempt):
        def is_reported(state):
            job, blocked = state
            return job.attempt == attempt and {item.reason for item in blocked} == {reason}

        return (await until(reports, is_reported))[0]

    with BrokerProcess(tmp_path) as broker:
        app, proceed = Anvil(broker.url), asyncio.Semaphore(0)

        @app.job(queue="q")
        async def work(job: Job, _: None) -> None:
            if job.attempt == 1:
                job.progress(5)
                job.set_blocked("LockHeld", "waiting for the ledger")
                await proceed.acquire()
                job.clear_blocked()
                await proceed.acquire()
                job.set_blocked("DiskFull")
                await proceed.acquire()
                raise Retry(after="0")
            await proceed.acquire()

        async with app, app.worker():
            await app.schedule("s", work.spec(None), cron="@manual")
            handle = await app.trigger("s")
            job = await reported("LockHeld", 1)
            assert job.progress_json == "5"
            assert job_reasons.explain_state(job, job.blocked.since_at_ms + 60_000).endswith(
                "but blocked for 1m: LockHeld: waiting for the ledger"
            )
            assert 'anvilmq_jobs_blocked{queue="q"} 1' in await asyncio.to_thread(
                broker.get, "/metrics"
            )
            for reason, attempt in (("", 1), ("DiskFull", 1), ("", 2)):
                proceed.release()
                await reported(reason, attempt)
            proceed.release()


def test_stub_records_the_report_and_rejects_an_empty_reason():
    job = Job.stub()
    job.set_blocked("LockHeld", "x" * 5_000)
    assert testing.reports(job).blocked == ("LockHeld", "x" * 1_024)
    with pytest.raises(ValueError, match="clear_blocked"):
        job.set_blocked("")
