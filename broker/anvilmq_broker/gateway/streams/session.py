"""The Work RPC, a bidirectional stream between a worker and the broker.

A reader task forwards the parts of each frame to the engine without waiting for results. A writer
task sends deliveries and responses. The session ends when the stream closes, when the engine ends
it, or when the worker sends nothing for three ping intervals.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from google.protobuf.message import DecodeError
from msgspec.structs import replace

from anvilmq_broker.domain.client_ids import unscoped
from anvilmq_broker.domain.commands import Command, Notice, Outcome
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.attempts import (
    Interrupt,
    Renewed,
    Report,
    Reported,
    Settled,
    WorkerIdentity,
)
from anvilmq_broker.domain.messages.checkpoints import SavedSteps
from anvilmq_broker.domain.messages.workers import (
    AddCredit,
    CloseSession,
    Deliveries,
    Drained,
    DrainSession,
    GoAway,
    Interrupts,
    Opened,
    OpenSession,
    Pool,
    SessionEnded,
    SessionSeen,
    Setbacks,
    Undeliver,
    WaiveRestartGrace,
)
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.context import Call, Context, Handle, unwrap
from anvilmq_broker.gateway.convert.deliveries import append_interrupts
from anvilmq_broker.gateway.convert.jobs import job_message
from anvilmq_broker.gateway.convert.reports import parse_log_lines, parse_progress
from anvilmq_broker.gateway.convert.workers import parse_pool, parse_worker
from anvilmq_broker.gateway.errors import (
    Rejected,
    invalid,
    malformed,
    not_ready,
    required,
    session_protocol,
    too_many_entries,
)
from anvilmq_broker.gateway.overload import expansion
from anvilmq_broker.gateway.services import checkpoints, workers
from anvilmq_broker.gateway.streams.frames import FrameBuffer
from anvilmq_broker.gateway.streams.reports import Reports
from anvilmq_broker.gateway.streams.wire import Wire
from anvilmq_broker.gateway.telemetry import Telemetry
from anvilmq_broker.ipc.link import Backlog, Broker, EngineLost, SessionMessage
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1 import worker_service_pb2 as pb

METHOD: Final = "WorkerService/Work"
MAX_IDLE_INTERVALS: Final = 3
MAX_IN_FLIGHT: Final = 64
"""Reading pauses while this many settle, save and renew requests are awaiting a result."""
MAX_BACKLOG_BYTES: Final = 16 << 20
"""Dispatch to a worker pauses above this many bytes of unsent deliveries, and resumes at half."""
LOW_MEMORY_BACKLOG_BYTES: Final = 64 << 10
MAX_RESUME: Final = limits.MAX_POOLS * limits.MAX_CREDIT
"""Maximum number of leases that a reconnecting worker can resume. It equals the most jobs it can
request at once.
"""


class Session:
    """Serves one worker's stream."""

    def __init__(self, context: Context, call: Call, wire: Wire, telemetry: Telemetry) -> None:
        self._context = context
        self._call = call
        self._wire = wire
        self._telemetry = telemetry
        self._number = context.next_session()
        self._worker = WorkerIdentity("")
        self._pools: dict[int, Pool] = {}
        self._buffer = FrameBuffer(limits.MAX_FRAME_BYTES)
        self._wake_writer = asyncio.Event()
        self._in_flight: set[asyncio.Future[Outcome]] = set()
        self._ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._reports = Reports(context, self._on_lease_lost)
        self._broker: Broker | None = None
        self._malformed_leases: list[types_pb2.Lease] = []
        self._last_frame_ms = self._last_reported_ms = context.clock.monotonic_ms()
        self._idle_timer: Handle | None = None
        self._closing = False
        self._behind = False

    @property
    def worker_id(self) -> str:
        """The ID that the worker sent, or an empty string before the first frame."""
        return unscoped(self._worker.worker_id)

    async def run(self) -> None:
        """Serve until the worker closes the stream.

        Raises:
            Rejected: The broker ended the session.
            Broken: The worker disconnected.
        """
        self._check_idle()
        reading = asyncio.create_task(self._read())
        writing = asyncio.create_task(self._write())
        try:
            await self._first_of(reading, writing)
            # The worker has stopped sending. Respond to its pending requests, and requeue the jobs
            # it has not been sent.
            self._closing = True
            self._requeue_unsent()
            self._wake_writer.set()
            await self._first_of(writing)
        finally:
            closing = asyncio.create_task(self._close(reading, writing))
            # gRPC cancels the call when the client disconnects, even during cleanup. Cleanup must
            # finish, or the engine would keep dispatching jobs to this session.
            while not closing.done():
                with suppress(asyncio.CancelledError):
                    await asyncio.shield(closing)

    def shut_down(self, within_ms: int, restart_graces_ms: Mapping[str, int]) -> None:
        """Ask the worker to reconnect because of a shutdown, and announce its grace period."""
        go_away = pb.WorkResponse.GoAway(
            within_ms=within_ms,
            reason="the broker is shutting down",
            restart_grace_ms=restart_graces_ms.get(self._worker.worker_id, 0),
        )
        self._buffer.go_away(go_away)
        self._wake_writer.set()

    def reauthorize(self) -> None:
        """End the session if its token is no longer authorized for all of its queues."""
        try:
            self._check_queues()
        except Rejected as error:
            self.end(error)

    def end(self, error: Exception) -> None:
        """End the stream with an error. Only the first error is reported."""
        if not self._ended.done():
            self._ended.set_exception(error)

    async def _first_of(self, *tasks: asyncio.Task[None]) -> None:
        """Wait until a task finishes or the session is ended, and propagate any error."""
        await asyncio.wait({*tasks, self._ended}, return_when=asyncio.FIRST_COMPLETED)
        for future in (self._ended, *tasks):
            if future.done():
                future.result()

    async def _close(self, *tasks: asyncio.Task[None]) -> None:
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await self._reports.close()
        # These messages keep the whole opening frame alive, and only the cycle collector frees a
        # session.
        self._malformed_leases = []
        in_flight = list(self._in_flight)
        for future in in_flight:
            future.cancel()
        await asyncio.gather(*in_flight, return_exceptions=True)
        self._requeue_unsent()
        if self._broker is not None:
            self._attach(CloseSession(self._number))
        if self._ended.done():
            # Retrieve the exception so that asyncio does not log it as unhandled.
            self._ended.exception()

    # Reading

    async def _read(self) -> None:
        if (message := await self._wire.read()) is None:
            return
        self._record_activity()
        self._open(_parse(message))
        # An idle stream must not keep its last frame in memory.
        del message
        while (message := await self._wire.read()) is not None:
            self._record_activity()
            await self._handle_frame(_parse(message))
            del message
            if self._context.usage.memory_is_high:
                # Settlements are never rejected, so slow the worker down to one frame per commit
                # instead.
                await self._wait_for_capacity(1)
                await self._reports.wait()

    def _open(self, frame: pb.WorkRequest) -> None:
        if not frame.HasField("open") or len(frame.ListFields()) != 1:
            raise session_protocol("the first frame of a session must contain only `open`")
        opening = frame.open
        if not opening.HasField("worker"):
            raise required("open.worker")
        self._worker = parse_worker(opening.worker, self._call.caller, "open.worker")
        self._pools = _pools(opening)
        self._check_queues()
        validate.number(opening.max_frame_bytes, "open.max_frame_bytes", 0, limits.MAX_INTEGER)
        requested_bytes = min(
            opening.max_frame_bytes or limits.MAX_FRAME_BYTES, limits.MAX_MESSAGE_BYTES
        )
        self._buffer.max_bytes = max(requested_bytes, self._context.limits.min_frame_bytes)
        if len(opening.resume) > MAX_RESUME:
            raise too_many_entries("open.resume", len(opening.resume), MAX_RESUME)
        leases, self._malformed_leases = workers.parse_leases(opening.resume, "open.resume")
        self._broker = self._context.broker
        self._broker.attach(
            OpenSession(
                self._number,
                self._worker,
                list(self._pools.values()),
                leases,
                opening.supports_restart_grace,
                opening.reports_stopped_handlers,
            ),
            self._on_notice,
        )

    async def _handle_frame(self, frame: pb.WorkRequest) -> None:
        # Reporting a job's outcome ends its lease, so first handle the parts of the frame that need
        # the lease.
        if frame.HasField("renew"):
            await self._renew(frame.renew)
        if frame.progress or frame.logs:
            self._report(frame)
        if frame.reports:
            await self._report_with_acknowledgement(frame.reports)
        if frame.HasField("save"):
            await self._save(frame.save)
        if frame.HasField("settle"):
            await self._settle(frame.settle)
        if frame.credits:
            self._credit(frame.credits)
        if frame.without_restart_grace:
            self._waive_restart_grace(frame.without_restart_grace)
        if frame.HasField("drain"):
            self._drain(frame.drain)
        if frame.HasField("ping"):
            self._buffer.pong(
                validate.number(frame.ping.at_ms, "ping.at_ms", 0, limits.MAX_INTEGER)
            )
            self._wake_writer.set()
        if frame.HasField("open"):
            raise session_protocol("`open` is allowed only in the first frame of a session")

    async def _settle(self, request: pb.SettleJobsRequest) -> None:
        batch = workers.settle_batch(request, self._context.limits, "settle.", may_linger=True)
        if batch.command is None:
            self._buffer.settled(batch.response(Settled(b""), self._call))
            self._wake_writer.set()
            return
        self._reports.settling(batch.command.items)
        await self._submit(batch.command, partial(self._settled, batch))
        # The response does not need the results, which can be large.
        batch.command = None

    def _settled(self, batch: workers.SettleBatch, outcome: Outcome) -> None:
        self._buffer.settled(batch.response(unwrap(outcome, Settled), self._call))

    async def _save(self, request: pb.SaveStepsRequest) -> None:
        command, batch = checkpoints.step_batch(request, "save.")
        if command.items:
            await self._submit(command, partial(self._saved, batch))
        else:
            self._saved(batch, SavedSteps())
            self._wake_writer.set()

    def _saved(self, batch: checkpoints.StepBatch, outcome: Outcome) -> None:
        self._buffer.saved(batch.response(unwrap(outcome, SavedSteps)))

    async def _renew(self, request: pb.RenewLeasesRequest) -> None:
        batch = workers.renew_batch(request, self._worker.worker_id, "renew.")
        await self._submit(batch.command, partial(self._renewed, batch))

    def _renewed(self, batch: workers.RenewBatch, outcome: Outcome) -> None:
        self._buffer.renewed(batch.response(unwrap(outcome, Renewed)))

    async def _submit(self, command: Command, on_result: Callable[[Outcome], None]) -> None:
        """Send a command without awaiting its result. Blocks only while too many are in flight."""
        if len(self._in_flight) >= MAX_IN_FLIGHT:
            await self._wait_for_capacity(MAX_IN_FLIGHT)
        future = self._context.broker.ask(command)
        self._in_flight.add(future)
        future.add_done_callback(partial(self._on_result, on_result))

    async def _wait_for_capacity(self, limit: int) -> None:
        while len(self._in_flight) >= limit:
            await asyncio.wait(self._in_flight, return_when=asyncio.FIRST_COMPLETED)
            # Yield so that the done callback can remove the finished command.
            await asyncio.sleep(0)

    def _on_result(
        self, on_result: Callable[[Outcome], None], future: asyncio.Future[Outcome]
    ) -> None:
        self._in_flight.discard(future)
        self._wake_writer.set()
        if future.cancelled():
            return
        try:
            on_result(future.result())
        except EngineLost:
            self.end(not_ready())
        except Exception as error:  # noqa: BLE001  # run() re-raises it, and the gateway logs it.
            self.end(error)

    def _credit(self, credits: Sequence[pb.Credit]) -> None:
        grants: list[tuple[int, int]] = []
        for index, credit in enumerate(credits):
            if credit.pool not in self._pools:
                raise invalid(f"credits[{index}].pool", f"the session has no pool {credit.pool}")
            grants.append(
                (
                    credit.pool,
                    validate.number(credit.jobs, f"credits[{index}].jobs", 0, limits.MAX_CREDIT),
                )
            )
        self._attach(
            AddCredit(
                self._number, grants, {one.pool: one.prefetch for one in credits if one.prefetch}
            )
        )

    def _report(self, frame: pb.WorkRequest) -> None:
        for message in frame.progress:
            self._put_report(parse_progress, message)
        for lines in frame.logs:
            self._put_report(parse_log_lines, lines)

    async def _report_with_acknowledgement(self, reports: Sequence[pb.WorkRequest.Report]) -> None:
        validate.batch(len(reports), "reports", limits.MAX_SETTLE_BATCH)
        for report in reports:
            try:
                if report.HasField("logs"):
                    command = replace(parse_log_lines(report.logs), count_lines=True)
                else:
                    command = parse_progress(report.progress)
            except Rejected as error:
                self._reported(report.seq, error.rejection)
                self._wake_writer.set()
            else:
                await self._submit(command, partial(self._reported, report.seq))

    def _reported(self, seq: int, outcome: Outcome) -> None:
        line_count = outcome.line_count if isinstance(outcome, Reported) else 0
        stored = not isinstance(outcome, Rejection)
        self._buffer.reported(
            pb.WorkResponse.Reported(seq=seq, stored=stored, line_count=line_count)
        )

    def _put_report(self, parse: Callable[[Any], Report], message: Any) -> None:
        try:
            self._reports.put(parse(message))
        except Rejected:
            self._telemetry.report_dropped()

    def _drain(self, request: pb.WorkRequest.Drain) -> None:
        for index, pool in enumerate(request.pools):
            if pool not in self._pools:
                raise invalid(f"drain.pools[{index}]", f"the session has no pool {pool}")
        if request.stops_in_ms < 0:
            raise invalid("drain.stops_in_ms", f"must be at least 0, got {request.stops_in_ms}")
        self._attach(
            DrainSession(self._number, list(request.pools), stops_in_ms=request.stops_in_ms)
        )

    def _waive_restart_grace(self, tokens: Sequence[str]) -> None:
        validate.batch(len(tokens), "without_restart_grace", limits.MAX_SETTLE_BATCH)
        self._attach(WaiveRestartGrace(self._number, list(tokens)))

    def _check_queues(self) -> None:
        for pool in self._pools.values():
            for queue in pool.queues:
                self._call.caller.require(self._call.scopes, queue)

    # Writing

    async def _write(self) -> None:
        while True:
            await self._wake_writer.wait()
            # Yield once so that responses and deliveries that arrive together share a frame. A
            # frame costs far more than a loop iteration.
            await asyncio.sleep(0)
            self._wake_writer.clear()
            while self._buffer:
                # A write that fails or is cancelled may still have reached the worker, so the
                # frame's jobs stay leased. The worker's next session shows whether it has them.
                await self._wire.write(self._buffer.next_frame())
                if self._behind:
                    self._watch_backlog(self._max_backlog_bytes // 2)
            if self._closing and not self._in_flight:
                return

    def _on_notice(self, notice: Notice) -> None:
        buffer = self._buffer
        match notice:
            case Deliveries():
                buffer.deliveries(notice.deliveries)
                if buffer.backlog_bytes > self._max_backlog_bytes:
                    self._watch_backlog(self._max_backlog_bytes)
                if self._closing:
                    self._requeue_unsent()
            case Interrupts():
                buffer.interrupts(notice.interrupts)
            case Setbacks():
                now_ms = self._context.clock.wall_ms()
                buffer.setbacks(
                    [job_message(job, now_ms, full=job.policy is not None) for job in notice.jobs]
                )
                self._watch_backlog(self._max_backlog_bytes)
            case Drained():
                buffer.drained(notice.pools or self._pools)
            case Opened():
                buffer.opened(self._opened(notice))
            case GoAway():
                buffer.go_away(pb.WorkResponse.GoAway(reason=notice.reason, drain=notice.drain))
            case SessionEnded():
                self._broker = None
                self.end(_ended_by_engine(notice.reason, self.worker_id))
        self._wake_writer.set()

    def _opened(self, notice: Opened) -> pb.WorkResponse.Opened:
        message = pb.WorkResponse.Opened(
            ping_every_ms=self._context.ping_every_ms,
            max_frame_bytes=max(limits.MAX_FRAME_BYTES, self._context.limits.min_frame_bytes),
            broker_version=self._context.identity.version,
        )
        append_interrupts(message.interrupts, notice.interrupts)
        workers.append_lost_interrupts(message.interrupts, self._malformed_leases)
        return message

    def _on_lease_lost(self, interrupt: Interrupt) -> None:
        self._buffer.interrupts([interrupt])
        self._wake_writer.set()

    def _requeue_unsent(self) -> None:
        """Return unsent jobs to their queues without using up an attempt."""
        leases = self._buffer.undelivered()
        if leases and self._broker is not None:
            self._attach(Undeliver(self._number, leases))

    @property
    def _max_backlog_bytes(self) -> int:
        return LOW_MEMORY_BACKLOG_BYTES if self._context.usage.memory_is_high else MAX_BACKLOG_BYTES

    def _watch_backlog(self, threshold: int) -> None:
        """Notify the engine when the worker falls behind or catches up."""
        behind = self._buffer.backlog_bytes > threshold
        if behind != self._behind:
            self._behind = behind
            self._attach(Backlog(self._number, behind))

    def _attach(self, message: SessionMessage) -> None:
        if self._broker is not None:
            self._broker.attach(message)

    # Idle timeout

    def _record_activity(self) -> None:
        now = self._last_frame_ms = self._context.clock.monotonic_ms()
        if now - self._last_reported_ms >= self._context.ping_every_ms and self._broker is not None:
            self._last_reported_ms = now
            self._attach(SessionSeen(self._number))

    def _check_idle(self) -> None:
        timeout_ms = self._context.ping_every_ms * MAX_IDLE_INTERVALS
        remaining_ms = self._last_frame_ms + timeout_ms - self._context.clock.monotonic_ms()
        if remaining_ms <= 0:
            self.end(_idle_timeout(self.worker_id, timeout_ms))
        else:
            self._idle_timer = self._context.timers.call_later(
                remaining_ms / 1_000, self._check_idle
            )


def _parse(message: bytes) -> pb.WorkRequest:
    expansion.check_frame(pb.WorkRequest, message)
    try:
        return pb.WorkRequest.FromString(message)
    except DecodeError:
        raise malformed(METHOD) from None


def _pools(opening: pb.WorkRequest.Open) -> dict[int, Pool]:
    validate.batch(len(opening.pools), "open.pools", limits.MAX_POOLS, too_many_entries)
    pools: dict[int, Pool] = {}
    served: set[str] = set()
    for index, message in enumerate(opening.pools):
        path = f"open.pools[{index}]"
        pool = parse_pool(message, path)
        if pool.id in pools:
            raise invalid(f"{path}.id", f"duplicate pool ID {pool.id}")
        for position, queue in enumerate(pool.queues):
            if queue in served:
                raise invalid(
                    f"{path}.queues[{position}]",
                    f"queue {queue!r} is listed twice; assign each queue to one pool",
                )
            served.add(queue)
        pools[pool.id] = pool
    return pools


def _ended_by_engine(reason: str, worker_id: str) -> Rejected:
    if reason == "SESSION_REPLACED":
        message = f"worker {worker_id!r} opened a newer session, which replaces this one; give each worker a unique ID"
        return Rejected(Rejection(reason, message, metadata={"worker_id": worker_id}))
    return not_ready()


def _idle_timeout(worker_id: str, timeout_ms: int) -> Rejected:
    message = f"worker {worker_id!r} sent nothing for {timeout_ms // 1_000} seconds; reconnect with `resume`"
    return Rejected(Rejection("SESSION_TIMEOUT", message, metadata={"worker_id": worker_id}))
