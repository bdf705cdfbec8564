"""Reads the history of a scheduler's ticks, for `Anvil.ticks` and `anvilmq schedule history`."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from datetime import MAXYEAR, date, datetime
from typing import Final

import msgspec

from anvilmq.management import run_times
from anvilmq.management.run_times import InvalidOption
from anvilmq.rpc import proto_values
from anvilmq.rpc.paging import all_pages
from anvilmq_proto.v1 import scheduler_service_pb2 as pb
from anvilmq_proto.v1.flow_service_pb2 import RunTime

OUTCOMES: Final = ("unfinished", "completed", "failed", "cancelled", "skipped", "missed", "unknown")
_PAGE_SIZE: Final = 1_000
_HOUR_MS: Final = 3_600_000
_MAX_ZONE_SHIFT_MS: Final = 26 * _HOUR_MS

ListTicks = Callable[[pb.ListTicksRequest], Awaitable[pb.ListTicksResponse]]


class ManualRun(msgspec.Struct, frozen=True):
    """A run that someone started outside the schedule. It never changes a tick's outcome.

    Attributes:
        run_id: The ID of the job or flow, which may have been removed since.
        kind: "trigger", "template" for a run of the scheduler's template, or "rerun" for one that
            repeats a manual run, or a tick's run with other inputs.
        run_at: The source of the run's `$(run.time)`, in the schedule's time zone.
        outcome: "unfinished", "completed", "failed", "cancelled" or "unknown".
        tick_at: For a plain trigger, the tick before it, if that was not done.
    """

    run_id: str
    kind: str
    run_at: datetime
    outcome: str
    tick_at: datetime | None


class Tick(msgspec.Struct, frozen=True):
    """One scheduled time, or a range of them that were all skipped, missed or marked as done.

    Attributes:
        tick_at: The scheduled time, or the first one of a range, in the schedule's time zone.
        last_tick_at: The last time of a range. It equals `tick_at` for one tick.
        count: The number of ticks.
        outcome: "unfinished", "completed", "failed", "cancelled", "skipped", "missed" or "unknown".
        run_id: The ID of the job or flow, which may have been removed since. It is empty if the
            tick had no run.
        source: What started the run: "schedule", "backfill", "retry" or "repair". It is "marked"
            if someone marked the tick as done.
        started_at: When the run was created or retried.
        finished_at: When the run finished.
        failed_step: The step or child that made a flow fail.
        message: The first 200 characters of a failure's error, the cause of a skip, a cancellation
            or a wait, or the note of a marked tick.
        restored: Whether the tick was not done when a backup was restored, and has not run since.
        manual_runs: Manual runs that may have done its work. Only `Anvil.ticks` lists them.
        warning: Why a failed or cancelled run may have done the tick's work, or may still do it.
        manual_run_id: If the tick is not done, the latest manual run that may have done its work.
    """

    tick_at: datetime
    last_tick_at: datetime
    count: int
    outcome: str
    run_id: str
    source: str
    started_at: datetime | None
    finished_at: datetime | None
    failed_step: str
    message: str
    restored: bool
    manual_runs: tuple[ManualRun, ...] = ()
    warning: str = ""
    manual_run_id: str = ""


def to_period(start: date | None, end: date | None, time_zone: str) -> tuple[int, int]:
    """Convert a range to Unix milliseconds. An open end becomes 0.

    Raises:
        InvalidOption: The range is invalid.
    """
    start_ms = 0 if start is None else run_times.to_ms("start", start, time_zone)
    if end is None:
        return max(start_ms, 0), 0
    end_ms = run_times.to_ms("end", end, time_zone)
    if end_ms <= max(start_ms, 0):
        earliest = date(1970, 1, 1) if start is None or start_ms < 0 else start
        raise run_times.empty_range(earliest, end)
    return max(start_ms, 0), end_ms


async def find_period(
    call: ListTicks, name: str, start: date | None, end: date | None, time_zone: str
) -> tuple[int, int]:
    """Like `to_period`, but a date selects the ticks that had it before an edit of the time zone.

    Raises:
        InvalidOption: The range is invalid.
    """
    from_ms, to_ms = to_period(start, end, time_zone)
    moved_from_ms = await _find_bound(call, name, start, from_ms)
    moved_to_ms = await _find_bound(call, name, end, to_ms)
    if not to_ms or moved_from_ms < moved_to_ms:
        return moved_from_ms, moved_to_ms
    return from_ms, to_ms


async def _find_bound(call: ListTicks, name: str, value: date | None, bound_ms: int) -> int:
    """Move a date's midnight to an earlier zone, if a tick of that zone lies between the two."""
    if value is None or isinstance(value, datetime) or not 1970 < value.year < MAXYEAR:
        return bound_ms
    # Records are listed newest first, so a frequent schedule needs a request for each side.
    for reach_ms in (0, _HOUR_MS, _MAX_ZONE_SHIFT_MS):
        request = pb.ListTicksRequest(
            name=name, from_at_ms=bound_ms - _MAX_ZONE_SHIFT_MS, to_at_ms=bound_ms + reach_ms
        )
        for tick in (await call(request)).ticks:
            if not tick.time_zone:
                continue
            midnight_ms = run_times.to_ms("start", value, tick.time_zone)
            first_ms, end_ms = sorted((midnight_ms, bound_ms))
            if first_ms <= tick.last_at_ms and tick.at_ms < end_ms:
                return midnight_ms
    return bound_ms


def to_outcomes(names: Iterable[str]) -> list[str]:
    """Convert outcomes such as "failed" to the names of their enum values.

    Raises:
        InvalidOption: An outcome is unknown.
    """
    return to_enum_names("outcomes", names, OUTCOMES, "TICK_OUTCOME")


def to_enum_names(
    option: str, names: Iterable[str], known: Sequence[str], prefix: str
) -> list[str]:
    """Convert an option's lower-case values to the names of enum values, or raise InvalidOption."""
    values = []
    for name in names:
        if name not in known:
            raise InvalidOption(option, f"must be one of {', '.join(known)}, got {name!r}")
        values.append(f"{prefix}_{name.upper().replace('-', '_')}")
    return values


async def fetch(call: ListTicks, request: pb.ListTicksRequest) -> AsyncIterator[Tick]:
    """Yield every tick that matches a request, newest first."""
    async for page in fetch_pages(call, request):
        for message in page.ticks:
            manual_runs = tuple(
                read_manual_run(run, page.time_zone)
                for run in page.manual_runs
                if run.run_id == message.manual_run_id
                or message.at_ms <= run.possible_tick_at_ms <= message.last_at_ms
            )
            yield msgspec.structs.replace(read(message, page.time_zone), manual_runs=manual_runs)


def fetch_pages(
    call: ListTicks, request: pb.ListTicksRequest
) -> AsyncIterator[pb.ListTicksResponse]:
    """Yield every page of a history."""
    request.page_size = _PAGE_SIZE
    return all_pages(request, lambda: call(request))


def read_manual_run(message: pb.ManualRun, time_zone: str) -> ManualRun:
    """Convert a protobuf manual run to a `ManualRun`."""
    tick_ms = message.possible_tick_at_ms
    return ManualRun(
        run_id=message.run_id,
        kind=proto_values.enum_name(pb.ManualRunKind, message.kind),
        run_at=local_time(message.at_ms, time_zone),
        outcome=proto_values.enum_name(pb.TickOutcome, message.outcome),
        tick_at=local_time(tick_ms, time_zone) if tick_ms else None,
    )


def read(message: pb.Tick, time_zone: str) -> Tick:
    """Convert a protobuf tick to a `Tick`."""
    time_zone = message.time_zone or time_zone
    return Tick(
        tick_at=local_time(message.at_ms, time_zone),
        last_tick_at=local_time(message.last_at_ms, time_zone),
        count=message.count,
        outcome=proto_values.enum_name(pb.TickOutcome, message.outcome),
        run_id=message.run_id,
        source=proto_values.enum_name(pb.TickSource, message.source) if message.source else "",
        started_at=proto_values.to_datetime(message.started_at_ms),
        finished_at=proto_values.to_datetime(message.finished_at_ms),
        failed_step=message.failed_step,
        message=message.message,
        restored=message.restored,
        warning=message.warning,
        manual_run_id=message.manual_run_id,
    )


def duration_ms(tick: pb.Tick) -> int:
    """Return the time from the creation or latest retry of a tick's finished run until its end."""
    return max(tick.finished_at_ms - tick.started_at_ms, 0)


def local_time(at_ms: int, time_zone: str) -> datetime:
    """Return a time in the schedule's zone, or in UTC if that zone is not known here."""
    return run_times.local_time(RunTime(at_ms=at_ms, time_zone=time_zone))


def error_of(tick: pb.Tick) -> str:
    """Return a tick's message without the name of its failed step, which is shown beside it."""
    return tick.message.removeprefix(f"step '{tick.failed_step}' failed: ")
