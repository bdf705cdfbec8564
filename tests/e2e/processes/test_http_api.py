"""The HTTP API loses no accepted request when it or the broker is killed, and the audit log names
its users.
"""

import asyncio
import json
import os

import httpx
import pytest

from anvilmq._transport.channel import Channel
from anvilmq._transport.settings import Settings
from anvilmq.admin import Admin
from anvilmq_proto.v1.job_service_pb2 import ListJobsRequest
from tests.support.api_server import ApiServer
from tests.support.broker_process import BrokerProcess
from tests.support.dashboard_site import api_client, http_client
from tests.support.sample_shop import Shop

REQUESTS = int(os.environ.get("ANVILMQ_TEST_REQUESTS", "300"))
REQUESTS_PER_KILL = 100


async def stored_jobs(url):
    channel = Channel(Settings(url))
    request, jobs = ListJobsRequest(page_size=1000, view="JOB_VIEW_FULL"), []
    while True:
        page = await Admin(channel, timeout_s=60).list_jobs(request)
        jobs += [(int(job.data), job.job_id) for job in page.jobs]
        if not page.next_page_token:
            await channel.close()
            return jobs
        request.page_token = page.next_page_token


@pytest.mark.thorough
@pytest.mark.timeout(1800)
async def test_every_accepted_request_has_one_job_across_kills(tmp_path):
    """Even numbers have a key, and are repeated until they are accepted twice. Odd numbers are sent
    once.
    """
    accepted, failures, numbers = set(), [], iter(range(REQUESTS))
    progress = asyncio.Queue()

    async def send(number):
        headers = {} if number % 2 else {"idempotency-key": str(number)}
        try:
            response = await api.post("queues/q/jobs/n", json=number, headers=headers)
        except httpx.TransportError as error:
            failures.append(error)
        else:
            if response.status_code == 202:
                accepted.add((number, response.json()["id"]))
                return True
            assert (response.status_code, response.headers["retry-after"]) == (503, "1"), (
                response.text
            )
            failures.append(response)
        await asyncio.sleep(0.2)
        return False

    async def sender():
        for number in numbers:
            await send(number)
            while number % 2 == 0 and not await send(number):
                pass
            if number % REQUESTS_PER_KILL == REQUESTS_PER_KILL // 2:
                progress.put_nowait(None)

    async def killer():
        for turn in range(REQUESTS // REQUESTS_PER_KILL):
            await progress.get()
            (broker.kill_all if turn % 2 else server.kill)()
            await asyncio.to_thread(broker.start if turn % 2 else server.start)

    with BrokerProcess(tmp_path) as broker, ApiServer(broker.url) as server:
        async with api_client(server.url) as api:
            await asyncio.gather(killer(), *(sender() for _ in range(16)))
        jobs = await stored_jobs(broker.url)

    print(f"{len(accepted)} accepted, {len(failures)} failed, {len(jobs)} stored")
    assert failures
    assert accepted <= set(jobs)
    assert len(jobs) == len(dict(jobs))
    assert set(range(0, REQUESTS, 2)) <= dict(accepted).keys()


@pytest.mark.parametrize(
    ("flags", "settings", "users"),
    [
        (["--trusted-proxy=127.0.0.1"], {}, ["ada%C3%AB@example.com"]),
        ([], {}, [None]),
        ([], {"ANVILMQ_AUDIT": "off"}, []),
    ],
)
async def test_retry_in_the_dashboard_is_logged_with_the_user_of_a_trusted_proxy(
    tmp_path, flags, settings, users
):
    with (
        BrokerProcess(tmp_path, settings=settings) as broker,
        ApiServer(broker.url, "--allow-anonymous", *flags) as server,
    ):
        channel = Channel(Settings(broker.url))
        job_id = await Shop(Admin(channel, timeout_s=60)).add_failed("mail")
        await channel.close()
        async with http_client(server.url) as browser:
            headers = {"x-forwarded-user": "adaë@example.com".encode()}
            assert (
                await browser.post(f"/actions/retry-job?id={job_id}", headers=headers)
            ).status_code < 400

    lines = [
        line
        for line in map(json.loads, broker.log.read_text().splitlines())
        if line["event"] == "audit"
    ]
    assert [
        (line["method"], line["target"]["job_id"], line.get("unverified_user")) for line in lines
    ] == [("JobService/RetryJob", job_id, user) for user in users]
