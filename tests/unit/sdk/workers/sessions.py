"""A worker's session on a real broker, with a listener that records its events."""

from collections.abc import Sequence
from typing import Any, cast

from anvilmq._jobs.attempts import Attempt, AttemptResult, Cause
from anvilmq._worker.frames import PendingSettlement
from anvilmq._worker.pools import Slots
from anvilmq._worker.session import Session
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire
from tests.support.faulty_transport import DROP_REQUEST, run_until_idle
from tests.unit.sdk.harness import WorkHarness


class Recorder:
    """A session listener that assigns deliveries to slots and records all other events."""

    def __init__(self) -> None:
        self.attempts: dict[str, Attempt] = {}
        self.interrupts: list[tuple[str, Cause]] = []
        self.rejections: list[str] = []
        self.drains: list[str] = []
        self.failures: list[Exception] = []
        self.session: Session
        self.slots: Slots

    def on_deliveries(self, deliveries: Sequence[wire.Delivery], now: float) -> None:
        for item in deliveries:
            attempt = Attempt(
                delivery=item,
                definition=cast("Any", None),
                slots=self.slots,
                reports=self.session,
                job_id=item.job_id,
                token=item.lease_token,
                received_at=now,
            )
            self.attempts[item.labels["tag"]] = attempt
            self.session.leases.add(
                item.job_id, item.lease_token, item.lease_ms, item.attempt_timeout_ms, attempt, now
            )
            self.slots.offer([attempt])

    def on_interrupt(self, attempt: Attempt, cause: Cause, text: str) -> None:
        self.interrupts.append((attempt.delivery.labels["tag"], cause))

    def on_timeout_final(self, attempt: Attempt, *, has_succeeded: bool) -> None:
        attempt.is_timeout_final = True

    def on_settlement_rejected(
        self, pending: PendingSettlement, error: types.ItemError
    ) -> tuple[wire.Settlement, int] | None:
        self.rejections.append(error.reason)
        if pending.settlement.outcome == wire.SETTLE_OUTCOME_FAIL:
            return None
        return wire.Settlement(
            job_id=pending.lease.job_id,
            lease_token=pending.lease.token,
            outcome=wire.SETTLE_OUTCOME_FAIL,
        ), 0

    def on_drain_requested(self, reason: str) -> None:
        self.drains.append(reason)

    def on_fatal_error(self, error: Exception) -> None:
        self.failures.append(error)


class SessionHarness(WorkHarness):
    def __init__(self, transport, slots=4):
        super().__init__(transport)
        self.listener = Recorder()
        self.listener.slots = self.slots = Slots(1, ["images"], slots, prefetch=0)
        self.session = self.listener.session = Session(
            io=self.client.io,
            connect=self.client.connect,
            identity=wire.WorkerIdentity(worker_id="w1"),
            pools=[self.slots],
            listener=self.listener,
            rng=self.client.rng,
        )

    async def open(self, **limits):
        if limits:
            self.transport.inject(
                "Work", lambda response: response.MergeFrom(wire.WorkResponse(opened=limits))
            )
        self.session.start()
        await run_until_idle()

    async def open_with_jobs(self, *tags, **options):
        await self.open()
        await self.add(*tags, **options)

    def end(self, tag, outcome=wire.SETTLE_OUTCOME_COMPLETE, size=0):
        attempt = self.listener.attempts[tag]
        self.slots.free(attempt, 0.001)
        settlement = wire.Settlement(
            job_id=attempt.job_id, lease_token=attempt.token, outcome=outcome, result=b"1" * size
        )
        self.session.end(
            attempt,
            AttemptResult(settlement, size, is_final=outcome == wire.SETTLE_OUTCOME_COMPLETE),
        )
        self.session.flush_outcomes()

    async def end_and_send(self, tag, outcome=wire.SETTLE_OUTCOME_COMPLETE, size=0):
        self.end(tag, outcome, size)
        await run_until_idle()

    async def reconnect(self):
        self.stream.inject(DROP_REQUEST)
        await run_until_idle()
        self.transport.release()
        await self.advance(0.101)
