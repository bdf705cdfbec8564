"""Builds the responses to ClaimJobs calls while their batch is still open."""

from anvilmq_broker.clock import Clock
from anvilmq_broker.domain.messages.attempts import Claim, Claimed, Delivery
from anvilmq_broker.domain.messages.common import LeaseRef
from anvilmq_broker.domain.messages.maintenance import Reap
from anvilmq_broker.engine.iteration import Item, Iteration, split_deliveries
from anvilmq_broker.engine.memory import Memory
from anvilmq_broker.store import protocol
from anvilmq_broker.store.batch import SqlBatch


def respond_or_wait(
    memory: Memory,
    clock: Clock,
    batch: SqlBatch,
    iteration: Iteration,
    item: Item,
    outcome: Claimed,
) -> None:
    """Respond with the claimed jobs. Without any, keep the call open if it asked to wait."""
    claim, peer = item.command, item.peer
    assert isinstance(claim, Claim)
    assert peer is not None
    if outcome.deliveries or not claim.wait_ms or peer.closed:
        kept = _truncate(memory, batch, iteration, outcome.deliveries)
        for delivery in kept:
            memory.dispatcher.mark_served(delivery.queue)
        size = sum(len(delivery.data) + delivery.checkpoint_bytes for delivery in kept)
        iteration.bytes += size
        iteration.claimed_bytes += size
        peer.record_claim(size)
        iteration.responses.append((peer, item.call, Claimed(kept)))
        return
    slot = memory.sessions.slot(claim.worker, claim.claim_id, claim.leases)
    memory.claims.open(peer, item.call, claim, slot, clock.monotonic_ms())


def gather(memory: Memory, batch: SqlBatch, iteration: Iteration) -> None:
    """Collect the jobs assigned to waiting ClaimJobs calls, to be sent after the commit."""
    for effect in iteration.effects:
        if isinstance(effect, protocol.Started) and effect.slot.claim_id and effect.slot.handle:
            waiting = memory.claims.by_handle(effect.slot.handle)
            if waiting is not None:
                iteration.claims.setdefault(waiting, []).append(effect.delivery)
    for waiting, started in iteration.claims.items():
        iteration.claims[waiting] = _truncate(memory, batch, iteration, started)


def _truncate(
    memory: Memory, batch: SqlBatch, iteration: Iteration, started: list[Delivery]
) -> list[Delivery]:
    """Return the deliveries that fit in one response, and requeue the rest without counting an
    attempt.
    """
    kept = next(split_deliveries(started), [])
    if len(kept) < len(started):
        left = [LeaseRef(d.number, d.created_ms, d.token) for d in reversed(started[len(kept) :])]
        ((_, effects),) = batch.apply([Reap(undelivered=left)], memory.dispatcher.take_slot)
        memory.hint(effects)
        iteration.effects += effects
    return kept
