"""Batches concurrent `add` calls into messages, called frames, on one gRPC stream.

Only one frame is in flight at a time, so jobs are added in call order. Jobs that arrive in the
meantime form the next frame, and no batching timer is needed.

If the stream breaks or falls silent, the frame is resent unchanged with the same sequence number.
The broker recognizes it and replays its response. A frame is dropped once all of its callers have
stopped waiting.
"""

import asyncio
import copy
import logging
import math
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from concurrent import futures
from contextlib import AbstractContextManager, aclosing, nullcontext
from functools import partial
from typing import Final

import msgspec

from anvilmq import errors
from anvilmq._producer.backlog import Backlog
from anvilmq._producer.direct_adds import DirectAdds
from anvilmq._producer.entries import (
    ADD_STREAM,
    Added,
    BufferedJob,
    EncodedJob,
    Frame,
    deliver,
    read_outcomes,
)
from anvilmq._transport import Transport, retry, threads
from anvilmq._transport.clock import Timer
from anvilmq._transport.iothread import Io
from anvilmq._transport.restarts import REPLAY_WINDOW_S, Caller
from anvilmq._transport.silence import SilenceWatch
from anvilmq_proto.v1 import job_service_pb2

_log = logging.getLogger("anvilmq.adds")

_NO_CALLER: Final = nullcontext()


class _StreamState(msgspec.Struct):
    """Tracks a stream's unacknowledged frame and whether the stream has received any response."""

    in_flight: Frame | None = None
    responded: bool = False
    silence_error: errors.CallError | None = None


class AddBatcher:
    """Queues jobs from any thread and sends them from the I/O loop, unless `DirectAdds` can send
    them sooner.

    Deadlines are in monotonic seconds.
    """

    def __init__(
        self, io: Io, connect: Callable[[], Transport], *, rng: Callable[[], float]
    ) -> None:
        self._io = io
        self._clock = io.clock
        self._connect = connect
        self._rng = rng
        self._backlog = Backlog()
        self._direct = DirectAdds(self._backlog, io.clock, connect, self._on_direct_response)
        self._frame: Frame | None = None
        self._stream_state: _StreamState | None = None
        self._stream: asyncio.Task[errors.AnvilError] | None = None
        self._silence = SilenceWatch(
            io.clock, upload_bytes=self._frame_bytes, on_silence=self._on_silence
        )
        self._runner: asyncio.Task[None] | None = None
        self._waking: asyncio.AbstractEventLoop | None = None
        self._wakeup = asyncio.Event()
        self._backing_off = False
        self._broken_since: float | None = None
        self._auth_failures = 0
        self._last_error = ""
        self._rejection: errors.CallError | None = None
        """Why the broker rejected the latest try, if it did."""
        self._closed = False
        self._pause: Timer | None = None
        self._timer: Timer | None = None
        self._timer_at = math.inf
        self._flushes: list[tuple[int, asyncio.Event]] = []

    # Thread-safe methods

    @property
    def full(self) -> bool:
        """Whether a caller must wait for capacity before it encodes its payload."""
        return self._backlog.full

    @property
    def pending(self) -> int:
        """The number of unacknowledged jobs."""
        return self._backlog.jobs

    async def wait_for_capacity(self, deadline: float, caller: Caller | None = None) -> None:
        """Wait in FIFO order until the backlog has capacity. Raise Unavailable at the deadline."""
        loop = asyncio.get_running_loop()
        future = loop.create_future()
        self._queue(BufferedJob(None, 0, deadline, future, caller), loop)
        with _calling(caller):
            await future

    def wait_for_capacity_sync(self, deadline: float, caller: Caller | None = None) -> None:
        """Blocking version of `wait_for_capacity`, for code that is not running in an event
        loop.
        """
        ticket = BufferedJob(None, 0, deadline, threads.new_future(), caller)
        self._queue(ticket, None)
        with _calling(caller):
            ticket.future.result()

    def add(
        self, job: EncodedJob, size: int, deadline: float, caller: Caller | None = None
    ) -> Awaitable[Added]:
        """Queue a job of about `size` bytes. The future fails with Unavailable at the deadline."""
        loop = asyncio.get_running_loop()
        future: asyncio.Future[Added] = loop.create_future()
        self._io.check()
        if self._backlog.put(BufferedJob(job, size, deadline, future, caller)):
            self._wake(loop)
        return future if caller is None else _await_as(caller, future)

    def add_sync(
        self, job: EncodedJob, size: int, deadline: float, caller: Caller | None = None
    ) -> Added:
        """Blocking version of `add`, for code that is not running in an event loop."""
        future: futures.Future[Added] = threads.new_future()
        self._io.check()
        if self._backlog.put(BufferedJob(job, size, deadline, future, caller)):
            self._wake(None)
        with _calling(caller):
            return future.result()

    def _queue(self, ticket: BufferedJob, loop: asyncio.AbstractEventLoop | None) -> None:
        self._io.check()
        if self._backlog.queue(ticket):
            self._wake(loop)

    def _wake(self, loop: asyncio.AbstractEventLoop | None) -> None:
        """Start to send. Async callers defer this so that all adds from one loop iteration share a
        frame.
        """
        if loop is None:
            self._dispatch()
        elif self._waking is not loop:
            # Do not mark the backlog as notified yet. If this loop stops first, the next caller
            # must send the wakeup.
            self._waking = loop
            loop.call_soon(self._dispatch)

    def _dispatch(self) -> None:
        """Send the next frame directly or wake the I/O loop, which also keeps the timer for the
        earliest deadline.
        """
        self._waking = None
        if not self._direct.send():
            self._backlog.mark_notified()
            self._io.call_soon(self._on_new_entries)
        elif self._backlog.next_deadline < self._timer_at:
            self._io.call_soon(self._schedule_timer)

    def _on_direct_response(
        self, frame: Frame, response: job_service_pb2.AddJobStreamResponse | None
    ) -> None:
        if response is None or response.HasField("refused"):
            self._io.call_soon(partial(self._take_over, frame, response))
        elif self._backlog.repay(frame):
            self._direct.acknowledged += 1
            # Check first, so that a caller that adds its next job at once sends it itself.
            has_waiting = self._backlog.has_waiting()
            deliver(frame.entries, read_outcomes(len(frame.entries), response))
            if has_waiting:
                self._dispatch()
            if self._flushes or self._backlog.full:
                self._io.call_soon(self._on_entries_removed)

    # Methods that run on the I/O loop

    async def flush(self) -> None:
        """Wait until every job queued so far has succeeded or failed."""
        if self._stream_state is None and self._frame is not None and self._frame.abandoned:
            # If every caller has stopped waiting for the current batch, do not wait for a reconnect
            # to send it.
            self._fail_frame(_unavailable(self._frame.outcome, "all callers stopped waiting"))
        # Register before checking, because a direct frame can finish at any moment.
        done = asyncio.Event()
        self._flushes.append((self._backlog.newest(), done))
        self._on_new_entries()
        self._on_entries_removed()
        await done.wait()

    async def close(self) -> None:
        """Reject new adds and close the stream. Unacknowledged adds fail with Unavailable."""
        self._closed = True
        tickets = self._backlog.close()
        if self._runner is not None:
            self._runner.cancel()
            await asyncio.wait([self._runner])
        self._direct.close()
        while frame := self._frame or self._backlog.reclaim() or self._backlog.take():
            self._frame = frame
            self._fail_frame(_unavailable(frame.outcome, "the app was closed"))
        self._notify_callers(tickets, [errors.Closed() for _ in tickets])
        for timer in (self._timer, self._pause):
            if timer is not None:
                timer.cancel()

    def _on_new_entries(self) -> None:
        if self._closed:
            return
        if self._runner is None:
            self._runner = asyncio.get_running_loop().create_task(self._run())
            self._runner.add_done_callback(self._on_runner_done)
        self._wakeup.set()
        self._schedule_timer()

    def _take_over(
        self, frame: Frame, rejection: job_service_pb2.AddJobStreamResponse | None
    ) -> None:
        """Continue with a direct frame that was rejected or whose stream ended."""
        if self._backlog.reclaim(frame) is None:
            return
        self._frame = frame
        if rejection is not None:
            self._on_frame_rejected(frame, errors.from_item_error(rejection.refused))
        self._expire_entries()
        if self._frame is frame and frame.abandoned:
            self._fail_frame(self._timeout_error(frame.outcome))
        self._on_new_entries()

    def _on_runner_done(self, runner: asyncio.Task[None]) -> None:
        if runner.cancelled() or (error := runner.exception()) is None:
            return
        # This is a bug in the SDK or transport. Fail the current frame and restart, so that later
        # adds work.
        _log.error("add_stream_failed", exc_info=error)
        self._runner = None
        self._fail_frame(errors.Internal(f"{type(error).__name__}: {error}"))
        self._on_new_entries()

    async def _run(self) -> None:
        while True:
            while not self._has_frame():
                await self._wakeup.wait()
                self._wakeup.clear()
            state = self._stream_state = _StreamState()
            error = await self._run_stream(state)
            if state.responded:
                self._broken_since, self._auth_failures, self._last_error = None, 0, ""
            # If the stream was idle when it broke, the next add reconnects.
            if self._frame is not None and (pause_s := self._handle_disconnect(error)):
                await retry.pause(pause_s, self._clock, self._connect())

    def _handle_disconnect(self, error: errors.AnvilError) -> float:
        """Fail the current frame if it cannot be retried. Return the delay before reconnecting."""
        assert self._frame is not None
        if isinstance(error, errors.Unauthenticated) and not self._auth_failures:
            # The transport has reloaded the token file, so retry once.
            self._auth_failures += 1
            return 0.0
        if not isinstance(error, errors.CallError) or not retry.is_transient(error):
            self._fail_frame(error)
            return 0.0
        if self._frame.abandoned:
            self._fail_frame(_unavailable("unknown", error.message))
            return 0.0
        self._last_error = str(error)
        self._rejection = error if error.reason else None
        now = self._clock.monotonic()
        if self._broken_since is None:
            self._broken_since = now
            _log.warning("add_stream_broken: %s", error, extra={"reason": error.reason})
        return retry.delay_s(now - self._broken_since, self._rng(), error)

    async def _run_stream(self, state: _StreamState) -> errors.AnvilError:
        """Run one stream and return the error that ended it."""
        self._stream = asyncio.get_running_loop().create_task(self._read(state))
        try:
            await asyncio.wait([self._stream])
        finally:
            self._stream.cancel()
            await asyncio.wait([self._stream])
            self._stream_state = None
            self._silence.stop()
        if not self._stream.cancelled():
            return self._stream.result()
        return state.silence_error or _unavailable("unknown", "the broker did not respond")

    def _frame_bytes(self) -> int:
        return 0 if self._frame is None else self._frame.message.ByteSize()

    def _on_silence(self, error: errors.CallError) -> None:
        if self._stream_state is not None and self._stream is not None:
            self._stream_state.silence_error = error
            self._stream.cancel()

    async def _read(self, state: _StreamState) -> errors.AnvilError:
        try:
            transport = self._connect()
            self._silence.start(transport)
            async with aclosing(transport.stream(ADD_STREAM, self._write(state))) as responses:
                async for response in responses:
                    self._on_response(state, response)
        except errors.AnvilError as error:
            return error
        return _unavailable("unknown", "the broker closed the stream")

    async def _write(
        self, state: _StreamState
    ) -> AsyncGenerator[job_service_pb2.AddJobStreamRequest]:
        while True:
            if self._backing_off or state.in_flight is not None or not self._has_frame():
                await self._wakeup.wait()
                self._wakeup.clear()
                continue
            frame = state.in_flight = self._frame
            assert frame is not None
            if frame.first_sent_at is None:
                frame.first_sent_at = self._clock.monotonic()
            self._silence.expect_response()
            yield frame.message

    def _has_frame(self) -> bool:
        """Prepare the next frame if necessary, and return whether there is one to send."""
        frame = self._frame
        if frame is not None and frame.first_sent_at is None:
            # Callers that timed out received the outcome "not_sent", so their jobs must be removed.
            self._rebuild_frame(frame, [entry for entry in frame.entries if not entry.abandoned])
        elif frame is not None and self._may_be_forgotten(frame):
            self._fail_frame(_unavailable("unknown", "the broker did not respond"))
        if self._frame is None:
            self._frame = self._backlog.take()
        return self._frame is not None

    def _may_be_forgotten(self, frame: Frame) -> bool:
        """Return whether the broker may have stored a frame, and would no longer recognize it."""
        now = self._clock.monotonic()
        if frame.first_sent_at is None or now - frame.first_sent_at < REPLAY_WINDOW_S:
            return False
        error = self._current_error()
        return not any(
            entry.caller.repeats_writes_after(error, now, now)
            for entry in frame.entries
            if entry.caller is not None and not entry.abandoned
        )

    def _waits_for_broker(self, entry: BufferedJob, now: float, *, is_risky: bool = False) -> bool:
        """Return whether a running job keeps waiting for this add after its deadline.

        Args:
            is_risky: Whether resending the add would also store one that has already failed.
        """
        if entry.caller is None or entry.abandoned:
            return False
        if is_risky:
            return entry.caller.repeats_writes_after(self._current_error(), now, now)
        return entry.caller.waits_after(self._current_error(), now, now)

    def _holds_failed_add(self, frame: Frame, now: float) -> bool:
        """Return whether a frame can no longer change, and one of its callers stops waiting."""
        return frame.first_sent_at is not None and any(
            entry.abandoned or (entry.deadline <= now and not self._waits_for_broker(entry, now))
            for entry in frame.entries
        )

    def _current_error(self) -> errors.CallError:
        return self._rejection or _unavailable("unknown", "the broker did not respond")

    def _on_response(
        self, state: _StreamState, response: job_service_pb2.AddJobStreamResponse
    ) -> None:
        self._silence.responded()
        frame, state.in_flight = state.in_flight, None
        if not state.responded:
            state.responded = True
            if self._broken_since is not None:
                _log.info(
                    "add_stream_back: reconnected after %.1f s",
                    self._clock.monotonic() - self._broken_since,
                )
        if frame is None or frame is not self._frame:
            return
        if response.HasField("refused"):
            self._wakeup.set()
            self._on_frame_rejected(frame, errors.from_item_error(response.refused))
            return
        self._frame = None
        self._rejection = None
        self._direct.acknowledged += 1
        self._direct.watch()
        self._finish(frame.entries, read_outcomes(len(frame.entries), response))
        if self._backlog.has_waiting() and not self._direct.send():
            self._wakeup.set()

    def _on_frame_rejected(self, frame: Frame, error: errors.CallError) -> None:
        """Handle the rejection of an entire frame, which does not consume its sequence number."""
        index = error.index
        self._rejection = error if retry.is_transient(error) else None
        if isinstance(error, errors.Overloaded):
            frame.first_sent_at = None
        elif isinstance(error, errors.Unavailable):
            # A broker that is shutting down may not know whether it stored the frame, so resend it
            # unchanged.
            pass
        elif index is not None and index < len(frame.entries) > 1:
            rejected = frame.entries[index]
            self._notify_callers([rejected], [error])
            self._rebuild_frame(frame, [entry for entry in frame.entries if entry is not rejected])
            return
        else:
            self._fail_frame(error)
            return
        self._backing_off = True
        self._pause = self._clock.call_later(
            retry.delay_s(0.0, self._rng(), error), self._end_backoff
        )

    def _end_backoff(self) -> None:
        self._backing_off = False
        self._wakeup.set()

    def _rebuild_frame(self, frame: Frame, entries: list[BufferedJob]) -> None:
        """Keep only `entries` in a frame that the broker has not stored, reusing its sequence
        number.
        """
        if len(entries) == len(frame.entries):
            return
        kept = set(entries)
        self._frame = Frame(entries, frame.message.producer_id, frame.seq) if entries else None
        self._backlog.finished([entry for entry in frame.entries if entry not in kept])
        self._on_entries_removed()

    def _fail_frame(self, error: errors.AnvilError) -> None:
        frame, self._frame = self._frame, None
        if frame is not None:
            # Give each caller a copy, because raising one exception twice mixes the tracebacks.
            self._finish(frame.entries, [copy.copy(error) for _ in frame.entries])

    def _finish(
        self, entries: Sequence[BufferedJob], outcomes: Sequence[Added | Exception]
    ) -> None:
        self._backlog.finished(entries)
        self._notify_callers(entries, outcomes)

    def _notify_callers(
        self, entries: Sequence[BufferedJob], outcomes: Sequence[Added | Exception]
    ) -> None:
        deliver(entries, outcomes)
        self._on_entries_removed()

    def _on_entries_removed(self) -> None:
        if admitted := self._backlog.admit():
            deliver(admitted, [""] * len(admitted))
        if self._flushes:
            for newest, done in self._flushes:
                if self._is_flushed(newest):
                    done.set()
            self._flushes = [flush for flush in self._flushes if not flush[1].is_set()]

    def _is_flushed(self, newest: int) -> bool:
        if self._frame is not None and self._frame.entries[0].serial <= newest:
            return False
        oldest = self._backlog.oldest()
        return oldest is None or oldest > newest

    def _schedule_timer(self) -> None:
        """Keep one timer for the earliest deadline. A timer per job would cost more than the add
        itself.
        """
        first = self._backlog.next_deadline
        if self._timer_at <= first or self._closed:
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = first
        self._timer = self._clock.call_later(
            max(0.0, first - self._clock.monotonic()), self._expire_entries
        )

    def _expire_entries(self) -> None:
        if (overdue := self._backlog.overdue(self._clock.monotonic())) is not None:
            self._direct.close()
            self._take_over(overdue, None)
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_at = None, math.inf
        frame = self._frame
        framed = frame.entries if frame is not None else ()
        now = self._clock.monotonic()
        risky = set(framed) if frame is not None and self._holds_failed_add(frame, now) else set()
        for entry in (*framed, *self._backlog.pending()):
            if entry.deadline > now:
                continue
            if self._waits_for_broker(entry, now, is_risky=entry in risky):
                # Ask again at the next whole second, so that all such entries share one timer.
                entry.deadline = math.floor(now) + 1
        late = [entry for entry in framed if entry.deadline <= now]
        if frame is not None and late:
            deliver(late, [self._timeout_error(frame.outcome) for _ in late])
        expired, tickets = self._backlog.expire(now, framed)
        self._notify_callers(
            [*expired, *tickets], [self._timeout_error("not_sent") for _ in (*expired, *tickets)]
        )
        if (
            frame is not None
            and frame.abandoned
            and self._stream_state is not None
            and self._stream_state.in_flight is frame
        ):
            # The stream is open but unresponsive. Replace it so that later adds are not blocked.
            assert self._stream is not None
            self._stream.cancel()
        self._schedule_timer()

    def _timeout_error(self, outcome: errors.Outcome) -> errors.Unavailable:
        message = (
            "timed out before the job was sent"
            if outcome == "not_sent"
            else "timed out waiting for the broker to acknowledge the job"
        )
        return _unavailable(
            outcome, f"{message}; {self._last_error}" if self._last_error else message
        )


def _calling(caller: Caller | None) -> AbstractContextManager[None]:
    return _NO_CALLER if caller is None else caller.calling()


async def _await_as(caller: Caller, future: asyncio.Future[Added]) -> Added:
    with caller.calling():
        return await future


def _unavailable(outcome: errors.Outcome, message: str) -> errors.Unavailable:
    return errors.Unavailable(message, outcome=outcome)
