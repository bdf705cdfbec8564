"""Floods of ClaimJobs calls with large responses."""

import asyncio

from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.attempts import Claim
from anvilmq_broker.domain.state import State
from anvilmq_broker.engine.calls.claim_backlog import MAX_CLAIMED_BYTES, ClaimBacklog
from anvilmq_broker.engine.iteration import Item, Iteration
from anvilmq_broker.ipc.server import CONGESTED_BYTES, SATURATED_BYTES, Peer
from tests.support import bundles

LARGE_CLAIM = Claim(bundles.identity("flood"), ["large"], 3, 0, "repeated")
LONG_POLL = Claim(bundles.identity("poller"), [bundles.QUEUE], 1, 10_000, "poll")


async def start_flood(rig):
    await rig.add(*(bundles.new_job("large", data=b"x" * 1_000_000) for _ in range(3)))
    return [rig.broker.ask(LARGE_CLAIM) for _ in range(20)]


async def test_add_overtakes_large_claims_which_all_return_the_same_jobs(rig):
    flood = await start_flood(rig)
    await rig.broker.submit(AddJobs([bundles.new_job()]))
    assert sum(claim.done() for claim in flood) <= 3
    (tokens,) = {
        tuple(job.token for job in claimed.deliveries) for claimed in await asyncio.gather(*flood)
    }
    assert len(tokens) == 3


async def test_long_poll_behind_a_flood_receives_a_later_job(rig):
    flood = await start_flood(rig)
    poll = rig.broker.ask(LONG_POLL)
    await asyncio.gather(*flood)
    await rig.engine.settle()
    job = await rig.add_one()
    assert [delivery.number for delivery in (await poll).deliveries] == [job.number]


async def test_claim_cancelled_in_the_backlog_takes_no_job(rig):
    job = await rig.add_one()
    flood = await start_flood(rig)
    poll = asyncio.ensure_future(rig.broker.submit(LONG_POLL))
    await flood[0]
    poll.cancel()
    await asyncio.gather(*flood)
    await rig.engine.settle()
    assert await rig.state(job) is State.WAITING
    assert not rig.broker._calls


def test_claim_waits_for_unsent_claims_and_saturation_but_not_for_other_output():
    backlog, peer, size = ClaimBacklog(), Peer(1), MAX_CLAIMED_BYTES + 1
    item = Item(peer, 1, LARGE_CLAIM)
    peer.record_claim(size)
    peer.send(bytes(size))
    assert backlog.hold(peer, item, Iteration(0))
    assert not backlog.pending()
    peer.sent(size)
    peer.send(bytes(SATURATED_BYTES + 1))
    assert backlog.take(Iteration(0)) is None
    peer.sent(SATURATED_BYTES - CONGESTED_BYTES)
    assert backlog.take(Iteration(0)) is item
