"""Client-chosen IDs are private to an identity, and survive token rotation and restarts."""

import json
from contextlib import asynccontextmanager

import grpc
import pytest

from anvilmq_broker.gateway.methods import METHODS
from anvilmq_proto.v1 import worker_service_pb2 as pb
from tests.e2e.grpc.serving import call, reason_of, stream
from tests.support.broker_process import BrokerProcess

WORKER = {"worker_id": "worker-1"}
ENTRIES = {
    "a": ("a", "a"),
    "a-new": ("a", "a"),
    "a-old": ("a-previous", "a"),
    "a-narrow": ("a", "c"),
    "b": ("b", "b"),
}
"""Entry name and authorized queue, by token."""


class Client:
    """A gRPC client that uses the same producer, worker and claim IDs as every other client."""

    def __init__(self, channel, token):
        self.channel = channel
        self.metadata = [("authorization", f"Bearer {token}")]
        self.queue = ENTRIES[token][1]

    async def call(self, name, **fields):
        return await call(
            self.channel,
            name,
            METHODS[f"/anvilmq.v1.{name}"].request(**fields),
            metadata=self.metadata,
        )

    async def add(self, seq):
        jobs = [{"queue": self.queue, "name": "n"}]
        return (
            await self.call("JobService/AddJobBulk", jobs=jobs, producer_id="p", seq=seq)
        ).job_ids[0]

    async def claim(self):
        fields = {"worker": WORKER, "queues": [self.queue], "claim_id": "1", "max_jobs": 1}
        response = await self.call("WorkerService/ClaimJobs", **fields)
        return [(delivery.job_id, delivery.lease_token) for delivery in response.deliveries]

    async def job(self, job_id):
        return (await self.call("JobService/GetJob", job_id=job_id)).job

    async def open_session(self):
        session = stream(self.channel, "WorkerService/Work", metadata=self.metadata)
        await session.write(
            pb.WorkRequest(open={"worker": WORKER, "pools": [{"id": 1, "queues": [self.queue]}]})
        )
        assert (await session.read()).HasField("opened")
        await session.write(pb.WorkRequest(credits=[{"pool": 1, "jobs": 1}]))
        return session


@asynccontextmanager
async def clients(directory, *, authenticated=True):
    entries = [
        {
            "name": name,
            "token": token,
            "scopes": [{"scope": scope, "queues": [queue]} for scope in ("produce", "work")],
        }
        for token, (name, queue) in ENTRIES.items()
    ]
    tokens_file = directory / "tokens.json"
    tokens_file.write_text(json.dumps(entries))
    settings = (
        {"ANVILMQ_AUTH": "token", "ANVILMQ_TOKENS_FILE": str(tokens_file)} if authenticated else {}
    )
    with BrokerProcess(directory, settings=settings) as broker:
        async with grpc.aio.insecure_channel(broker.url) as channel:
            yield {token: Client(channel, token) for token in ENTRIES}


async def rejection(awaitable):
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await awaitable
    return reason_of(caught.value), caught.value.details()


async def test_adds_and_claims_are_replayed_only_to_the_same_identity(tmp_path):
    async with clients(tmp_path) as client:
        job_id = await client["a"].add(2)
        leases = await client["a"].claim()

        assert leases[0][0] == job_id
        assert await client["b"].claim() == []
        assert job_id not in (await client["b"].add(1), await client["b"].add(2))
        assert (await rejection(client["a-narrow"].claim()))[0] == "SCOPE_MISSING"
        for rotated in ("a-new", "a-old"):
            assert (await client[rotated].add(2), await client[rotated].claim()) == (job_id, leases)
        reason, message = await rejection(client["a"].add(1))
        assert reason == "SEQUENCE_STALE"
        assert "'p'" in message


async def test_sessions_of_two_identities_can_share_a_worker_id(tmp_path):
    async with clients(tmp_path) as client:
        a, b = client["a"], client["b"]
        job_id = await a.add(1)
        session_a = await a.open_session()
        assert (await session_a.read()).deliveries[0].job_id == job_id

        session_b = await b.open_session()
        await b.call("WorkerService/DrainWorker", **WORKER)

        assert (await session_b.read()).go_away.drain
        (worker,) = (await a.call("WorkerService/ListWorkers")).workers
        assert (worker.identity.worker_id, worker.running) == ("worker-1", 1)
        job = await a.job(job_id)
        assert job.worker_id == job.attempts[0].worker_id == "worker-1"
        stale = {"job_id": job_id, "lease_token": "stale", "outcome": pb.SETTLE_OUTCOME_COMPLETE}
        (error,) = (await a.call("WorkerService/SettleJobs", settlements=[stale])).errors
        assert error.metadata["worker_id"] == "worker-1"

        await client["a-new"].open_session()
        reason, message = await rejection(session_a.read())
        assert reason == "SESSION_REPLACED"
        assert "'worker-1'" in message


async def test_ids_stored_without_an_identity_are_still_replayed(tmp_path):
    # A broker without authentication stores IDs in the same form as releases that did not scope
    # them.
    async with clients(tmp_path, authenticated=False) as client:
        await client["a"].add(1)
        leases = await client["a"].claim()
        job_id = await client["a"].add(2)
        session = await client["a"].open_session()
        assert (await session.read()).deliveries[0].job_id == job_id

    async with clients(tmp_path) as client:
        assert await client["a"].add(2) == job_id
        assert await client["b"].claim() == []
        assert await client["a"].claim() == leases
        session = await client["a"].open_session()
        (delivery,) = (await session.read()).deliveries
        assert (delivery.job_id, delivery.attempt, delivery.stalled_count) == (job_id, 1, 0)
