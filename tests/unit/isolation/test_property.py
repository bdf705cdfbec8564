"""No sequence of calls with team A's token reads or changes team B's queue.

The calls come from the service descriptors, so a new RPC is covered as soon as it is declared. Set
ISOLATION_SEEDS to run a longer campaign.
"""

import random
from contextlib import asynccontextmanager

import pytest

from anvilmq_broker.gateway import status
from anvilmq_broker.gateway.auth.access import RULES, QueueCheck
from anvilmq_broker.gateway.methods import METHODS
from anvilmq_broker.gateway.status import Failure
from anvilmq_proto.v1.event_service_pb2 import WatchEventsRequest
from anvilmq_proto.v1.worker_service_pb2 import WorkRequest
from tests.support import thorough
from tests.unit.gateway.harness import Streaming
from tests.unit.isolation.requests import Requests
from tests.unit.isolation.teams import Team, authenticator

SEEDS = thorough.size("ISOLATION_SEEDS", 3)
CALLS_PER_RPC = 10
MAX_CALLS_PER_RPC = 200
"""An RPC that has never succeeded gets more calls."""
REACHABLE = {path for path, rule in RULES.items() if rule.queue_check is not QueueCheck.ALL}


@asynccontextmanager
async def session(team):
    async with Streaming(team.harness, "WorkerService/Work", team.metadata) as stream:
        worker = {"worker_id": team.name, "pod": team.secret}
        stream.wire.send(
            WorkRequest(open={"worker": worker, "pools": [{"id": 1, "queues": [team.name]}]})
        )
        await stream.wire.receive()
        yield stream


async def observe(team):
    """Return everything that the team can see of its own queue."""
    view = [
        await team.jobs(),
        await team.call("ListFlowTemplates"),
        await team.call("ListDefinitions"),
    ]
    view += [
        await team.call(rpc, queue=team.name)
        for rpc in ("GetQueue", "ListGroups", "ListReceipts", "ListWorkers")
    ]
    view += [await team.call("GetScheduler", name=name) for name in team.definitions]
    view += [await team.call("ListJobLogs", job_id=lease["job_id"]) for lease in team.leases]
    return [*view, await team.call("GetDeduplication", queue=team.name, deduplication_id="shared")]


async def unread(stream):
    return [await stream.wire.receive() for _ in range(stream.wire.unread)]


async def exchange(team, method, requests):
    """Make one call. Return everything that the client received, and any error's reason."""
    received = []
    try:
        if not method.streams:
            return [
                await team.harness.call(method.label, requests[0], metadata=team.metadata)
            ], None
        async with Streaming(team.harness, method.label, team.metadata) as stream:
            for request in requests:
                stream.wire.send(request)
                await team.harness.engine.settle()
            received = await unread(stream)
            if stream.task.done():
                stream.task.result()
    except Failure as failure:
        assert failure.code != status.INTERNAL, (method.label, requests)  # noqa: PT017
        return [*received, failure.status], status.reason_of(failure)
    return received, None


def random_requests(generator, method):
    fields = generator.fields(method.request.DESCRIPTOR)
    if method.request is not WorkRequest:
        return [method.request(**fields)]
    fields.pop("open", None)
    return [WorkRequest(open=generator.fields(WorkRequest.Open.DESCRIPTOR)), WorkRequest(**fields)]


def assert_nothing_disclosed(team, requests, responses):
    sent, received = (
        b"".join(message.SerializeToString() for message in side) for side in (requests, responses)
    )
    disclosed = [
        text
        for text in (team.secret, *team.job_ids)
        if text.encode() in received and text.encode() not in sent
    ]
    assert not disclosed, f"{type(requests[0]).__name__} read another queue: {requests}"


async def run_sequence(start, seed, untested, token="team-a"):
    """Call every RPC in random order and check the property. Successful ones leave `untested`."""
    harness, rng = await start(authenticator=authenticator()), random.Random(seed)
    a, b = Team(harness, "team-a"), Team(harness, "team-b")
    async with Streaming(harness, "EventService/WatchEvents", a.metadata) as events:
        watch = WatchEventsRequest(include_payload=True)
        events.wire.send(watch)
        await harness.engine.settle()
        await b.populate()
        await a.populate()
        await harness.engine.advance(1_000)
        responses = await unread(events)
        assert a.job_ids[0] in str(responses)
        assert_nothing_disclosed(b, [watch], responses)

    a.metadata = Team(harness, token).metadata
    generator = Requests(rng, a, b)
    async with session(a), session(b) as worker:
        before = await observe(b)
        for method in rng.sample(list(METHODS.values()), len(METHODS)):
            for count in range(MAX_CALLS_PER_RPC):
                if count >= CALLS_PER_RPC and method.path not in untested:
                    break
                requests = random_requests(generator, method)
                responses, reason = await exchange(a, method, requests)
                assert_nothing_disclosed(b, requests, responses)
                if reason is None:
                    untested.discard(method.path)
            assert await observe(b) == before, f"{method.label} changed another queue (seed {seed})"
            assert not worker.wire.unread, (
                f"{method.label} signalled a worker of another queue (seed {seed})"
            )
    # Let team A's schedulers fire, and check that the broker still accepts team B's jobs.
    await harness.engine.advance(2_000)
    assert await b.jobs() == before[0]
    await b.call("AddJob", job=b.job())


async def test_no_sequence_of_calls_reads_or_changes_another_queue(start):
    untested = set(REACHABLE)
    for seed in range(SEEDS + 10):
        # An early call can remove what a later RPC needs, so continue until every RPC has
        # succeeded.
        if seed < SEEDS or untested:
            await run_sequence(start, seed, untested)
    # An RPC that never succeeded was hardly tested. If this fails, teach `Requests` which fields
    # the RPC needs.
    assert untested == set()


async def test_the_property_fails_for_a_token_that_covers_both_queues(start):
    with pytest.raises((AssertionError, Failure), match=r"another queue|team-b"):
        await run_sequence(start, 0, set(), token="root")
