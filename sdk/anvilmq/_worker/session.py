"""Maintains a worker's bidirectional stream to the broker. DESIGN.md describes its states."""

import asyncio
import logging
import math
import random
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing
from typing import Final, Protocol, cast

import msgspec

from anvilmq import errors
from anvilmq._jobs.attempts import Attempt, AttemptResult, Cause
from anvilmq._transport import (
    NetworkTransport,
    Transport,
    failures,
    method_returning,
    retry,
    waiters,
)
from anvilmq._transport.clock import Timer
from anvilmq._transport.iothread import Io, Reply
from anvilmq._transport.silence import SilenceWatch
from anvilmq._worker.frame_hold import FrameHold
from anvilmq._worker.frames import FrameBuffer, PendingSettlement
from anvilmq._worker.leases import RENEW_AT, Lease, LeaseTable
from anvilmq._worker.outages import OutageTracker
from anvilmq._worker.pools import Slots
from anvilmq._worker.quiet_streams import QuietStreamWatch
from anvilmq._worker.reconnect import Reconnect
from anvilmq._worker.restart_grace import RestartGrace
from anvilmq._worker.step_saves import PendingStep
from anvilmq._worker.waiting_calls import WaitingCalls
from anvilmq._worker.watchdog import Pauses
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire

_log = logging.getLogger("anvilmq.session")

WORK: Final = method_returning(wire.WorkResponse)

OPEN_TIMEOUT_S: Final = 10.0
"""Time allowed for the broker to accept a new session. It doubles while the broker is too slow."""
MAX_OPEN_TIMEOUT_S: Final = 40.0
PING_EVERY_S: Final = 10.0
"""Ping interval to use if the broker does not specify one."""
MISSED_PINGS: Final = 3
RENEW_STOPPING_EVERY_S: Final = 10.0
"""In a group, the broker ends a timed-out attempt 30 seconds after its last renewal."""
MAX_FRAME_BYTES: Final = 4 << 20
_ROUND_TRIP_WEIGHT: Final = 1 / 8
_LEASE_EXPIRED: Final = "the lease expired before it could be renewed"

_CAUSES: Final = {
    wire.INTERRUPT_CAUSE_CANCEL_REQUESTED: Cause.CANCEL_REQUESTED,
    wire.INTERRUPT_CAUSE_ATTEMPT_TIMEOUT: Cause.ATTEMPT_TIMEOUT,
    wire.INTERRUPT_CAUSE_CHILD_FAILED: Cause.CHILD_FAILED,
    wire.INTERRUPT_CAUSE_REMOVED: Cause.REMOVED,
}


class Listener(Protocol):
    """Receives session events on the I/O loop. Methods must not block."""

    def on_deliveries(self, deliveries: Sequence[wire.Delivery], now: float) -> None:
        """Accept new jobs. Each lease must be added to `Session.leases` before this returns."""

    def on_interrupt(self, attempt: Attempt, cause: Cause, text: str) -> None:
        """Stop an attempt. Its outcome must still be reported unless `cause.lease_is_dead` is
        true.
        """

    def on_timeout_final(self, attempt: Attempt, *, has_succeeded: bool) -> None:
        """Note that the broker has ended an attempt whose handler is running or succeeded late."""

    def on_settlement_rejected(
        self, pending: PendingSettlement, error: types.ItemError
    ) -> tuple[wire.Settlement, int] | None:
        """Handle a job outcome that the broker has permanently rejected.

        Return another outcome to send and its size, or None to give up the lease.
        """

    def on_drain_requested(self, reason: str) -> None:
        """Begin a graceful shutdown at the broker's request."""

    def on_fatal_error(self, error: Exception) -> None:
        """Handle an error that reconnecting cannot fix."""


class _StreamState(msgspec.Struct, eq=False):
    """The state of one stream. Times are monotonic seconds."""

    wake: asyncio.Event
    last_received_at: float
    ping_at: float
    ping_every_s: float = PING_EVERY_S
    open_sent_at: float = 0.0
    opened: bool = False
    ended: bool = False
    go_away_received: bool = False
    reader: asyncio.Task[None] | None = None
    quiet_watch: QuietStreamWatch | None = None
    abort_error: errors.CallError | None = None
    """Why the worker closed the stream, if it did."""


class Session:
    """Receives jobs, renews leases and reports job outcomes, reconnecting as needed."""

    def __init__(
        self,
        *,
        io: Io,
        connect: Callable[[], Awaitable[Transport]],
        identity: wire.WorkerIdentity,
        pools: Sequence[Slots],
        listener: Listener,
        rng: Callable[[], float] = random.random,
        handler_limits: Mapping[int, Sequence[wire.HandlerLimits]] | None = None,
        jobs_left: Callable[[], int | None] = lambda: None,
    ) -> None:
        """Create a session that is not connected yet.

        Args:
            handler_limits: The attempt limits that each pool's handlers declare to the broker, by
                pool ID.
            jobs_left: Returns how many more jobs the worker may accept, or None if there is no
                limit.
        """
        self._handler_limits = handler_limits or {}
        self._jobs_left = jobs_left
        self.reconnect = Reconnect(rng)
        self.leases_lost = 0
        self.leases: LeaseTable[Attempt] = LeaseTable()
        self.restart_grace = RestartGrace(self.leases)
        self.outage = OutageTracker(self.leases, on_begin=self._on_outage)
        self.round_trip_s = 0.0
        """Moving average of the time that the broker takes to acknowledge a job outcome. It starts
        at 0.
        """
        self._io = io
        self._clock = io.clock
        self._connect = connect
        self._identity = identity
        self._pools = {slots.pool_id: slots for slots in pools}
        self._listener = listener
        self._buffer = FrameBuffer()
        self._hold = FrameHold(io.clock, self.wake)
        self._waiting_calls = WaitingCalls(self.leases)
        self._stream: _StreamState | None = None
        self._open_timeout_s = OPEN_TIMEOUT_S
        self._silence = SilenceWatch(
            io.clock,
            upload_bytes=lambda: self._buffer.oldest_batch_bytes,
            on_silence=self._abort_stream,
        )
        self._inbox: deque[Callable[[], None] | tuple[Attempt, AttemptResult]] = deque()
        self._flush_scheduled = False
        self._batching = False
        self._has_urgent_outcome = False
        self._to_renew: list[Lease[Attempt]] = []
        self._timed_out_leases: dict[str, Lease[Attempt]] = {}
        """The leases of timed-out attempts, until the broker knows that their handlers stopped."""
        self._expired_in_groups: dict[str, Lease[Attempt]] = {}
        """The leases of grouped jobs that expired here while their handlers were running. A broker
        that was down still honours them, so they are renewed until the handlers stop (rule 3.6).
        """
        self._postponed: set[Timer] = set()
        self._timer: Timer | None = None
        self._timer_at = 0.0
        self._pauses = Pauses()
        self._task: asyncio.Task[None] | None = None
        self._drained = asyncio.Event()
        self._all_settled = asyncio.Event()

    # Thread-safe methods

    def end(self, attempt: Attempt, ending: AttemptResult) -> None:
        """Queue an attempt's outcome for the I/O loop, which drops it if the lease has been lost.

        Outcomes are normally sent in batches. One is urgent, and does not wait for a batch, if the
        handler raised, the job will run again, or its group or flow may have jobs waiting for it.
        """
        self._inbox.append((attempt, ending))
        if (
            ending.error is not None
            or not ending.is_final
            or attempt.delivery.group_id
            or attempt.delivery.flow_id
        ):
            self._has_urgent_outcome = True

    def flush_outcomes(self) -> None:
        """Send the queued outcomes, or leave them until the broker has acknowledged the previous
        ones.
        """
        if self._has_urgent_outcome or not self._batching:
            self.schedule_flush()

    def schedule_flush(self) -> None:
        """Ask the I/O loop to send the queued job outcomes, progress updates and log lines."""
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self._io.call_soon(self._flush)

    def report_progress(self, attempt: Attempt, progress_json: str) -> None:
        self._post(lambda: self._put_progress(attempt, progress_json))

    def report_blocked(self, attempt: Attempt, reason: str, message: str) -> None:
        self._post(
            lambda: self._put_blocked(attempt, types.Blocked(reason=reason, message=message))
        )

    def append_log(self, attempt: Attempt, level: str, line: str) -> None:
        entry = types.JobLogLine(at_ms=self._clock.now_ms(), level=level, line=line)
        self._post(lambda: self._put_log(attempt, entry))

    def save_step(self, attempt: Attempt, step: wire.StepResult) -> Reply[int]:
        pending = PendingStep(step, waiters.new())
        self._post(lambda: self._put_step(attempt, pending))
        return Reply(pending.saved)

    def waive_restart_grace(self, attempt: Attempt) -> None:
        """Ask for no restart grace period for this attempt."""
        self._post(lambda: self._put_waiver(attempt))

    def hold_frames(self, attempt: Attempt) -> None:
        """Delay the next frame until `release_frames` is called, or for at most MAX_HOLD_S."""
        # This needs no flush, because the writer drains the inbox before it sends anything.
        self._inbox.append(lambda: self._hold.add(attempt))

    def release_frames(self, attempt: Attempt) -> None:
        self._post(lambda: self._hold.remove(attempt))

    def _post(self, item: Callable[[], None]) -> None:
        self._inbox.append(item)
        self.schedule_flush()

    # Methods that run on the I/O loop

    @property
    def ready(self) -> bool:
        """Whether the session is open and accepting jobs."""
        return self._is_open and not self._buffer.draining and not self._buffer.is_jammed

    @property
    def _is_open(self) -> bool:
        return self._stream is not None and self._stream.opened

    @property
    def unsettled(self) -> int:
        """The number of job outcomes that the broker has not acknowledged."""
        return self._buffer.unsettled + len(self._postponed) + len(self._inbox)

    def wake(self) -> None:
        """Wake the writer to check for messages to send."""
        if self._stream is not None and self._stream.opened:
            self._stream.wake.set()

    def drain(self) -> None:
        """Stop requesting jobs. The session still renews leases and reports outcomes."""
        if not self._buffer.draining:
            self._buffer.drain()
            self.wake()

    def announce_stop(self, stops_at: float) -> None:
        """Drain, and tell the broker that no restart grace period is useful after `stops_at`."""
        self._buffer.stops_at = stops_at
        self._buffer.drain()
        self.wake()

    def reopen(self) -> None:
        """Replace the stream, which withdraws its unused credit. The leases are kept."""
        if self._stream is not None:
            self._stream.go_away_received = True
            self._abort_stream(errors.Unavailable("the worker withdrew its credit"))

    def set_pools(self, pools: Sequence[Slots]) -> None:
        """Declare other pools, which needs a new stream."""
        self._pools = {slots.pool_id: slots for slots in pools}
        self.reopen()

    async def wait_drained(self) -> None:
        """Wait until no more jobs can be delivered. Return immediately if disconnected."""
        if self._stream is not None and self._stream.opened:
            await self._drained.wait()

    async def wait_settled(self) -> None:
        """Wait until the broker has acknowledged every job outcome."""
        while self.unsettled:
            self._all_settled.clear()
            await self._all_settled.wait()

    def start(self) -> None:
        """Connect in the background, and keep reconnecting until `close` is called."""
        self._task = asyncio.create_task(self._run(), name="anvilmq-session")

    @property
    def has_ended(self) -> bool:
        """Whether the session has stopped reconnecting."""
        return self._task is not None and self._task.done()

    async def close(self) -> None:
        """Close the stream and leave any remaining leases to expire. This method is idempotent."""
        if (stream := self._stream) is not None:
            stream.ended = True
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    async def _run(self) -> None:
        try:
            while True:
                seconds = await self._run_stream()
                await retry.pause(seconds, self._clock, await self._connect())
        except Exception as error:  # noqa: BLE001 - the worker must be notified of any failure
            self._listener.on_fatal_error(error)
        finally:
            self._stop_timers()
            self._buffer.steps.fail(errors.LeaseLost())

    async def _run_stream(self) -> float:
        """Run one stream until it ends, and return the delay before reconnecting."""
        now = self._clock.monotonic()
        stream = self._stream = _StreamState(
            wake=asyncio.Event(), last_received_at=now, ping_at=now + self._open_timeout_s
        )
        stream.reader = asyncio.create_task(self._read(stream))
        try:
            await asyncio.wait([stream.reader])
        finally:
            stream.reader.cancel()
            ended = await asyncio.gather(stream.reader, return_exceptions=True)
            self._disconnected(stream)
        if stream.go_away_received:
            return self.reconnect.go_away_delay_s()
        # A worker that exits without reaching the broker leaves its jobs to wait for the period.
        deadline = min(self.restart_grace.until, self._buffer.stops_at)
        error = _failure(stream, ended[0])
        now = self._clock.monotonic()
        return self.reconnect.delay_s(error, now, deadline, holds_jobs=len(self.leases) > 0)

    async def _read(self, stream: _StreamState) -> None:
        transport = await self._connect()
        self._schedule_timer()
        self._silence.start(transport)
        if isinstance(transport, NetworkTransport):
            stream.quiet_watch = QuietStreamWatch(
                self._clock,
                self.outage,
                holds_jobs=lambda: len(self.leases) > 0,
                ping=self._send_ping,
            )
        async with aclosing(transport.stream(WORK, self._write(stream))) as responses:
            async for response in responses:
                self._on_response(stream, response)
                if stream.go_away_received:
                    return

    async def _write(self, stream: _StreamState) -> AsyncIterator[wire.WorkRequest]:
        stream.open_sent_at = self._clock.monotonic()
        self._silence.expect_response()
        yield self._open_frame()
        while True:
            await stream.wake.wait()
            stream.wake.clear()
            self._drain_inbox()
            if not stream.ended and self._hold.must_wait():
                continue
            now = self._clock.monotonic()
            self._sweep(stream, now)
            renew, self._to_renew = self._to_renew, []
            for frame, (seq, leases) in self._buffer.frames(now, self._credits(), renew):
                if stream.ended:
                    return
                if leases:
                    self.leases.renewing(seq, list(leases), now)
                if leases or _needs_response(frame):
                    self._silence.expect_response()
                self._update_batching()
                yield frame
            if stream.ended:
                return
            self._schedule_timer()

    def _open_frame(self) -> wire.WorkRequest:
        """Build the first frame of a new stream, which declares the worker's pools and the leases
        that it resumes.
        """
        self._drain_inbox()
        frame = wire.WorkRequest()
        frame.open.worker.CopyFrom(self._identity)
        frame.open.max_frame_bytes = MAX_FRAME_BYTES
        frame.open.supports_restart_grace = True
        frame.open.reports_stopped_handlers = True
        for slots in self._pools.values():
            slots.open_credit = (
                0  # Credit that was granted on an earlier stream does not carry over.
            )
            frame.open.pools.add(
                id=slots.pool_id,
                queues=slots.queues,
                concurrency=slots.slots,
                handlers=self._handler_limits.get(slots.pool_id),
                max_stalled=slots.max_stalled,
            )
        # Resume the leases of interrupted handlers too, because the broker must not run their jobs
        # again before they have ended.
        stopping = (*self._timed_out_leases.values(), *self._expired_in_groups.values())
        for lease in (*self.leases.held(), *stopping):
            frame.open.resume.add(job_id=lease.job_id, lease_token=lease.token)
        return frame

    def _credits(self) -> list[wire.Credit]:
        if self._buffer.draining or self._buffer.is_behind:
            return []
        grants, jobs_left = [], self._jobs_left()
        for slots in self._pools.values():
            missing = slots.missing_credit(self.round_trip_s)
            if jobs_left is not None:
                # Let each pool request all the jobs that `max_jobs` still allows. If that number
                # were divided between the pools, an idle pool would never use its share.
                missing = min(missing, jobs_left - slots.open_credit)
            if grant := slots.grant(max(0, missing)):
                grants.append(grant)
        return grants

    def _on_response(self, stream: _StreamState, response: wire.WorkResponse) -> None:
        """Process the parts of a frame in field order, as the protocol requires."""
        now = stream.last_received_at = self._clock.monotonic()
        self._silence.responded()
        if stream.quiet_watch is not None:
            stream.quiet_watch.responded(now)
        if not stream.opened:
            self._on_opened(stream, response.opened, now)
        is_paced = self._buffer.pacing.is_active
        for result in response.settled:
            self._on_settled(result, now)
        for saved in response.saved:
            self._buffer.acknowledge_steps(saved)
        if self._buffer.pacing.is_paused and response.HasField("pong"):
            self._buffer.pacing.is_paused = False
        if is_paced:
            self.wake()  # The next batch may have been waiting for this response.
        if response.deliveries:
            self._on_deliveries(response.deliveries, now)
        self._update_batching()
        if response.HasField("renewed"):
            lost = {
                interrupt.lease_token
                for interrupt in response.renewed.interrupts
                if _cause(interrupt).lease_is_dead
            }
            self.leases.renewed(response.renewed.seq, lost)
            self._on_interrupts(response.renewed.interrupts)
        if response.interrupts:
            self._on_interrupts(response.interrupts)
        if response.HasField("drained") and self._buffer.draining:
            self._drained.set()
        if response.HasField("go_away"):
            self._on_go_away(stream, response.go_away, now)

    def _update_batching(self) -> None:
        """Decide whether to delay job outcomes, so that they are sent together.

        Outcomes are delayed until the broker acknowledges the previous ones, unless the worker is
        draining or a pool is short of credit. No timer is needed to end the delay, because the
        broker acknowledges at once if anything is waiting for a job to complete.
        """
        self._batching = (
            self._buffer.awaits_acknowledgement
            and not self._buffer.draining
            and all(slots.has_ample_credit(self.round_trip_s) for slots in self._pools.values())
        )
        if self._inbox and not self._batching:
            self.wake()

    def _on_opened(
        self, stream: _StreamState, opened: wire.WorkResponse.Opened, now: float
    ) -> None:
        stream.opened = True
        self._open_timeout_s = OPEN_TIMEOUT_S
        stream.ping_every_s = opened.ping_every_ms / 1000 or PING_EVERY_S
        stream.ping_at = now + stream.ping_every_s
        self._buffer.frame_bytes = opened.max_frame_bytes or MAX_FRAME_BYTES
        self.restart_grace.end(stream.open_sent_at, now)
        self.outage.end(now)
        self.leases.connected(now)
        self._buffer.waivers = [
            lease.token for lease in self.leases.held() if lease.waives_restart_grace
        ]
        self._on_interrupts(opened.interrupts)
        self.reconnect.opened(now)
        if self._buffer.is_jammed:
            _log.error(
                "session_jammed: several sessions in a row have stored no result, so the worker "
                "takes no more jobs. %s",
                failures.STREAM_LIMIT_REMEDY,
            )
        self._schedule_timer()
        stream.wake.set()

    def _on_deliveries(self, deliveries: Sequence[wire.Delivery], now: float) -> None:
        pools = self._pools
        if len(pools) == 1:
            (slots,) = pools.values()
            slots.open_credit = max(0, slots.open_credit - len(deliveries))
        else:
            for delivery in deliveries:
                if (pool := pools.get(delivery.pool)) is not None and pool.open_credit:
                    pool.open_credit -= 1
        self._listener.on_deliveries(deliveries, now)
        self._schedule_timer()

    def _on_settled(self, result: wire.SettleJobsResponse, now: float) -> None:
        entry = self._buffer.acknowledge(result.seq)
        if entry is None:
            return
        sent_at, settled = entry
        trip_s = now - sent_at
        self.round_trip_s += (trip_s - self.round_trip_s) * (
            _ROUND_TRIP_WEIGHT if self.round_trip_s else 1
        )
        rejections = {error.index: error for error in result.errors} if result.errors else {}
        drop = self.leases.drop
        for index, pending in enumerate(settled):
            if index in rejections:
                self._on_rejected(pending, rejections[index])
            else:
                drop(pending.lease.token)
                if self._timed_out_leases:
                    self._timed_out_leases.pop(pending.lease.token, None)
                if self._expired_in_groups:
                    self._expired_in_groups.pop(pending.lease.token, None)
        if not self.unsettled:
            self._all_settled.set()

    def _on_rejected(self, pending: PendingSettlement, error: types.ItemError) -> None:
        """Handle the broker's rejection of a job's outcome: resend it later, send another, or give
        up the lease.
        """
        if error.retry_after_ms:
            self._settle_later(pending, error.retry_after_ms / 1000)
            return
        if self._expired_in_groups.pop(pending.lease.token, None) is not None:
            return  # The loss of this lease has already been reported.
        if pending.settlement.timed_out:
            # The rejected message only reported that a timed-out handler has ended. The broker
            # records that, but also rejects it because the lease is over. Nothing needs resending.
            self._timed_out_leases.pop(pending.lease.token, None)
        elif error.reason == errors.LeaseLost.reason:
            if self._timed_out_leases.pop(pending.lease.token, None) is not None:
                self._listener.on_timeout_final(pending.lease.owner, has_succeeded=True)
            self._record_lost(pending.lease)
            _log.warning(
                "settlement_came_too_late: the lease on job %s was already lost",
                pending.lease.job_id,
                extra={"job_id": pending.lease.job_id},
            )
        elif replacement := self._listener.on_settlement_rejected(pending, error):
            settlement, size = replacement
            self._buffer.settle(PendingSettlement(pending.lease, settlement, size))
            self.wake()
            return
        self.leases.drop(pending.lease.token)

    def _settle_later(self, pending: PendingSettlement, delay_s: float) -> None:
        def settle() -> None:
            self._postponed.discard(timer)
            self._buffer.settle(pending)
            self.wake()

        timer = self._clock.call_later(delay_s, settle)
        self._postponed.add(timer)

    def _on_interrupts(self, interrupts: Sequence[wire.Interrupt]) -> None:
        if self._inbox:
            # An attempt that has already finished must not be interrupted.
            self._flush()
        for interrupt in interrupts:
            lease = self.leases.find(interrupt.lease_token)
            # The lease may be gone because the broker accepted the job's outcome before a
            # reconnect. In that case, wait for the response to the resent outcome.
            if lease is not None and not lease.settling:
                self._interrupt(lease, _cause(interrupt), interrupt.reason)
            elif _cause(interrupt) is Cause.LEASE_LOST:
                expired = self._expired_in_groups.get(interrupt.lease_token)
                if expired is not None and not expired.settling:
                    del self._expired_in_groups[expired.token]
                timed_out = self._timed_out_leases.get(interrupt.lease_token)
                if timed_out is not None and not timed_out.settling:
                    self._listener.on_timeout_final(timed_out.owner, has_succeeded=False)

    def _interrupt(self, lease: Lease[Attempt], cause: Cause, text: str) -> None:
        """Tell the listener to interrupt a handler.

        If the cause has ended the lease, first discard the attempt's unsent reports and durable
        step results. After a timeout, the broker still stores them while it waits for the handler.
        """
        if cause.lease_is_dead:
            self.leases.drop(lease.token)
            if cause is not Cause.ATTEMPT_TIMEOUT or not self._is_open:
                self._discard_reports(lease.token)
            if cause is Cause.LEASE_LOST:
                self._record_lost(lease)
        if cause is Cause.ATTEMPT_TIMEOUT:
            # `_report_stopped` needs the lease. If a new session omitted it, a broker that had
            # missed the timeout would run the job again without counting this attempt.
            self._timed_out_leases[lease.token] = lease
            self._renew_until_stopped(lease)
        self._listener.on_interrupt(lease.owner, cause, text)

    def _discard_reports(self, token: str) -> None:
        self._buffer.forget(token)
        self._buffer.steps.fail(errors.LeaseLost(), token)

    def _renew_until_stopped(self, lease: Lease[Attempt]) -> None:
        """Renew until the handler stops, which blocks its group and ends a restart grace period."""
        if lease.owner.finished or self.has_ended:
            return
        if lease.token not in self._timed_out_leases and lease.token not in self._expired_in_groups:
            return
        if self._is_open:
            self._to_renew.append(lease)
            self.wake()
        # A restarted broker gives the lease its ordinary duration, which may be short.
        delay_s = min(RENEW_STOPPING_EVERY_S, lease.lease_s * RENEW_AT)
        self._clock.call_later(delay_s, lambda: self._renew_until_stopped(lease))

    def _record_lost(self, lease: Lease[Attempt]) -> None:
        self.leases_lost += 1
        if self._timer is not None:
            self._pauses.record(self._timer_at, self._clock.monotonic())
        self._pauses.explain_loss(lease)

    def _on_go_away(
        self, stream: _StreamState, go_away: wire.WorkResponse.GoAway, now: float
    ) -> None:
        if go_away.drain:
            self._listener.on_drain_requested(go_away.reason)
            return
        stream.go_away_received = True
        if go_away.restart_grace_ms:
            self.restart_grace.begin(go_away.restart_grace_ms / 1000, now)

    def _on_outage(self, now: float) -> None:
        self._waiting_calls.start(now)
        self._schedule_timer()

    def _flush(self) -> None:
        # Clear the flag first. A concurrent message then causes a spurious flush instead of a lost
        # one.
        self._flush_scheduled = False
        self._drain_inbox()
        self.wake()

    def _drain_inbox(self) -> None:
        """Process the callbacks and (attempt, result) pairs that other threads have queued.

        Each callback is run. Each result's settlement (its ack or nack) is added to the send
        buffer, unless the lease has ended, as after a timeout, or already has a settlement.
        """
        self._has_urgent_outcome = False  # Every queued outcome is handled below.
        inbox = self._inbox
        # Returns None if the lease is gone or is already settling.
        mark_settling = self.leases.settle
        buffer_settlement = self._buffer.settle
        while inbox:
            item = inbox.popleft()
            if not isinstance(item, tuple):
                item()
                continue
            attempt, ending = item
            settlement = ending.settlement
            if settlement is not None and (lease := mark_settling(attempt.token)) is not None:
                buffer_settlement(PendingSettlement(lease, settlement, ending.size))
            elif attempt.token in self._expired_in_groups and attempt.finished:
                self._release_expired(self._expired_in_groups[attempt.token])
            elif self._timed_out_leases and attempt.finished:
                # If this attempt timed out, the broker is waiting to hear that its handler ended.
                self._report_stopped(attempt, ending)

    def _release_expired(self, lease: Lease[Attempt]) -> None:
        """Let the group continue, now that the handler of an expired lease has ended."""
        if lease.settling:
            return
        if self._stream is None:
            del self._expired_in_groups[lease.token]  # The next session releases it by omission.
            return
        lease.settling = True
        release = wire.Settlement(
            job_id=lease.job_id,
            lease_token=lease.token,
            outcome=wire.SETTLE_OUTCOME_RELEASE,
            reason=_LEASE_EXPIRED,
        )
        self._buffer.settle(PendingSettlement(lease, release, size=len(_LEASE_EXPIRED)))

    def _report_stopped(self, attempt: Attempt, ending: AttemptResult) -> None:
        """If this attempt had timed out, tell the broker once that its handler has now ended.

        The report is its late success, or else a release with `timed_out` set (rule 1.4).
        """
        lease = self._timed_out_leases.get(attempt.token)
        if lease is None:
            return
        if lease.settling:
            return  # The report has already been queued.
        lease.settling = True
        if ending.settlement is not None and ending.is_success:
            self._buffer.settle(PendingSettlement(lease, ending.settlement, ending.size))
            return
        report = wire.Settlement(
            job_id=lease.job_id,
            lease_token=lease.token,
            outcome=wire.SETTLE_OUTCOME_RELEASE,
            timed_out=True,
        )
        self._buffer.settle(PendingSettlement(lease, report, size=0))

    def _put_progress(self, attempt: Attempt, progress_json: str) -> None:
        if self._is_running(attempt):
            self._buffer.report_progress(attempt.job_id, attempt.token, progress_json)

    def _put_blocked(self, attempt: Attempt, blocked: types.Blocked) -> None:
        if self._is_running(attempt):
            self._buffer.report_blocked(attempt.job_id, attempt.token, blocked)

    def _put_log(self, attempt: Attempt, line: types.JobLogLine) -> None:
        if self._is_running(attempt):
            self._buffer.append_log(attempt.job_id, attempt.token, line)

    def _put_step(self, attempt: Attempt, pending: PendingStep) -> None:
        if not self._is_running(attempt) or (self._task is not None and self._task.done()):
            pending.fail(errors.LeaseLost())
        else:
            self._buffer.steps.unsent.append(pending)

    def _put_waiver(self, attempt: Attempt) -> None:
        if (lease := self.leases.find(attempt.token)) is not None:
            lease.waives_restart_grace = True
            self._buffer.waivers.append(lease.token)

    def _is_running(self, attempt: Attempt) -> bool:
        lease = self.leases.find(attempt.token)
        if lease is None and attempt.may_succeed_late and self._is_open:
            lease = self._timed_out_leases.get(attempt.token)
        return lease is not None and not lease.settling

    def _schedule_timer(self, *, for_reports: bool = True) -> None:
        """Set a single timer for the next lease deadline, ping or report."""
        at = min(self.leases.next_at, self._waiting_calls.next_sample_at)
        if (stream := self._stream) is not None:
            if stream.ping_at < at:
                at = stream.ping_at
            if (
                for_reports
                and stream.opened
                and (report_at := self._buffer.next_report_at()) is not None
                and report_at < at
            ):
                at = report_at
        if self._timer is not None and self._timer_at <= at:
            return
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if at == math.inf:
            return
        self._timer_at = at
        self._timer = self._clock.call_later(max(0.0, at - self._clock.monotonic()), self._tick)

    def _tick(self) -> None:
        self._timer = None
        self._drain_inbox()
        now = self._clock.monotonic()
        self._pauses.record(self._timer_at, now)
        stream = self._stream
        self._sweep(stream, now)
        if stream is not None and now >= stream.ping_at:
            self._ping(stream, now)
        self.wake()
        # Leases must expire even while the writer is blocked. Reports stay due until the writer has
        # sent them, so it sets their timer itself.
        self._schedule_timer(for_reports=False)

    def _sweep(self, stream: _StreamState | None, now: float) -> None:
        """Interrupt attempts whose lease or timeout has expired, and queue the renewals that are
        due.
        """
        if now < self.leases.next_at and now < self._waiting_calls.next_sample_at:
            return
        self._waiting_calls.sample(now)
        due = self.leases.due(now, connected=stream is not None and stream.opened)
        self._to_renew += due.renew
        for lease in due.expired:
            if lease.owner.delivery.group_id and not lease.owner.finished:
                self._expired_in_groups[lease.token] = lease
                self._renew_until_stopped(lease)
            self._interrupt(lease, Cause.LEASE_LOST, _LEASE_EXPIRED)
        for lease in due.timed_out:
            self._interrupt(
                lease, Cause.ATTEMPT_TIMEOUT, "the attempt took longer than its attempt_timeout"
            )

    def _ping(self, stream: _StreamState, now: float) -> None:
        if not stream.opened:
            self._abort_unresponsive(
                f"the broker did not respond within {self._open_timeout_s:g} s"
            )
            self._open_timeout_s = min(2 * self._open_timeout_s, MAX_OPEN_TIMEOUT_S)
        elif now - stream.last_received_at > stream.ping_every_s * MISSED_PINGS:
            self._abort_unresponsive(
                f"no response from the broker for {now - stream.last_received_at:.0f} s"
            )
        else:
            self._send_ping()
        stream.ping_at = now + stream.ping_every_s

    def _send_ping(self) -> None:
        self._buffer.ping(self._clock.now_ms())
        self.wake()

    def _abort_unresponsive(self, problem: str) -> None:
        self._abort_stream(errors.Unavailable(f"{problem}. {failures.NO_RESPONSE_REMEDY}"))

    def _abort_stream(self, error: errors.CallError) -> None:
        if (stream := self._stream) is not None and stream.reader is not None:
            stream.abort_error = stream.abort_error or error
            stream.reader.cancel()

    def _disconnected(self, stream: _StreamState) -> None:
        stream.ended = True
        stream.wake.set()
        self._stream = None
        self._silence.stop()
        if stream.quiet_watch is not None:
            stream.quiet_watch.stop()
        self._to_renew.clear()
        self._buffer.disconnected()
        # A timed-out handler must not wait for the broker to return.
        for token in self._timed_out_leases:
            self._discard_reports(token)
        self._batching = False
        self._drain_inbox()
        self.leases.disconnected()
        if stream.opened:
            self.outage.begin(self._clock.monotonic())
        self._drained.set()
        self._schedule_timer()

    def _stop_timers(self) -> None:
        for timer in (self._timer, *self._postponed):
            if timer is not None:
                timer.cancel()
        self._timer = None
        self._postponed.clear()
        self._hold.cancel_timer()


def _failure(stream: _StreamState, ended: object) -> errors.CallError:
    """Convert the reader's result to a CallError. Raise any other exception."""
    if stream.abort_error is not None:
        return stream.abort_error
    if ended is None:
        return errors.Unavailable("the broker closed the session")
    if isinstance(ended, BaseException) and not isinstance(ended, errors.CallError):
        raise ended
    return cast("errors.CallError", ended)


def _needs_response(frame: wire.WorkRequest) -> bool:
    return frame.HasField("settle") or frame.HasField("save") or frame.HasField("ping")


def _cause(interrupt: wire.Interrupt) -> Cause:
    # Treat an unknown cause from a newer broker as a lost lease.
    return _CAUSES.get(interrupt.cause, Cause.LEASE_LOST)
