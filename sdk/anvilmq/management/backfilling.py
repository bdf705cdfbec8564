"""Lists and runs a scheduler's past ticks, for `Anvil.backfill` and `anvilmq schedule backfill`.

The broker knows only the runs of a backfill. Each run key is derived from its tick, so repeating a
backfill finds the runs that already exist.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left, bisect_right
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from datetime import UTC, date, datetime
from functools import partial
from itertools import batched
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from anvilmq import errors
from anvilmq.management import run_times, tick_history
from anvilmq.management.run_times import InvalidOption as InvalidOption  # noqa: PLC0414
from anvilmq.rpc import proto_values
from anvilmq_common import time_text
from anvilmq_proto.v1 import scheduler_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2

if TYPE_CHECKING:
    from anvilmq.admin import Admin

MAX_RUNS: Final = 10_000
MAX_PARALLEL: Final = 100
MAX_RUN_KEY_BYTES: Final = 80
"""Leaves room for the tick within the broker's limit on run keys."""
_PREVIEW_PAGE_SIZE: Final = 100
_REACHES_MS: Final = (60_000, 3_600_000, 86_400_000, 32 * 86_400_000)
"""An edit can give a date another hour, time zone or business day."""
_TAKEN: Final = ("completed", "unfinished")
_KEYS_PER_CALL: Final = 1_000
_DRY_RUNS_IN_FLIGHT: Final = 25

Preview = Callable[[pb.PreviewScheduleRequest], Awaitable[pb.PreviewScheduleResponse]]
Trigger = Callable[[pb.TriggerSchedulerRequest], Awaitable[pb.TriggerSchedulerResponse]]
Wait = Callable[[str], Awaitable[types_pb2.Job]]


class BackfillRun(msgspec.Struct, frozen=True):
    """One run of a backfill.

    Attributes:
        tick_at: The scheduled time, with the UTC offset of the schedule's time zone.
        id: The ID of the job or flow. It is empty in a dry run.
        state: "completed", "failed" or "cancelled". It is "removed" if the job was deleted before
            its result could be read, and "planned" in a dry run.
        existing: Whether an earlier backfill had already started this run.
        message: Why the run failed or was cancelled.
        earlier_outcome: In a dry run, what became of this tick so far, as in `Tick.outcome`.
        manual_run_id: In a dry run, the latest manual run that may have done the tick's work.
        warning: In a dry run, why a new run may repeat work, as in `Tick.warning`.
        overlapped_outcome: In a dry run, if this time was not a tick before an edit, the outcome of
            a tick whose period it overlaps. `warning` names that tick.
        awaited_input: In a dry run, a tick of another scheduler that this run needs, and that is
            not done.
    """

    tick_at: datetime
    id: str = ""
    state: str = "planned"
    existing: bool = False
    message: str = ""
    earlier_outcome: str = "unknown"
    manual_run_id: str = ""
    warning: str = ""
    overlapped_outcome: str = ""
    awaited_input: str = ""


async def plan(
    preview: Preview, schedule: pb.Schedule, start: date, end: date | None, now_ms: int
) -> list[BackfillRun]:
    """Return a planned run for each past tick from `start` up to but excluding `end`.

    Raises:
        InvalidOption: The range is invalid or contains too many ticks.
    """
    start_ms = run_times.to_ms("start", start, schedule.time_zone)
    end_ms = now_ms if end is None else run_times.to_ms("end", end, schedule.time_zone)
    if start_ms >= now_ms:
        raise InvalidOption("start", f"must be in the past, got {start.isoformat()}")
    if end is not None and end_ms <= start_ms:
        raise run_times.empty_range(start, end)
    # `after_at_ms` is exclusive, so subtract 1. It must stay above 0, which the broker reads as the
    # current time.
    request = pb.PreviewScheduleRequest(
        schedule=schedule, after_at_ms=max(start_ms - 1, 1), count=_PREVIEW_PAGE_SIZE
    )
    # Backfilled runs do not count toward the run limit.
    request.schedule.ClearField("limit")
    runs: list[BackfillRun] = []
    while True:
        ticks = [
            tick for tick in (await preview(request)).ticks if tick.at_ms < min(end_ms, now_ms)
        ]
        runs += [BackfillRun(local_time(tick)) for tick in ticks]
        if len(runs) > MAX_RUNS:
            raise InvalidOption(
                "end",
                f"the range has more than {MAX_RUNS} runs; "
                f"end it at {runs[MAX_RUNS].tick_at.isoformat()} and backfill the rest separately",
            )
        if len(ticks) < _PREVIEW_PAGE_SIZE:
            return runs
        request.after_at_ms = ticks[-1].at_ms


async def with_outcomes(
    list_ticks: tick_history.ListTicks, name: str, runs: list[BackfillRun]
) -> list[BackfillRun]:
    """Add the recorded outcome of each planned run's tick."""
    if not runs:
        return runs
    times = [run_times.unix_ms(run.tick_at) for run in runs]
    annotated = list(runs)
    overlapped = []
    recorded = set[int]()
    async for page in _pages_around(list_ticks, name, times[0], times[-1] + 1):
        for tick in page.ticks:
            if tick.overlap_from_at_ms:
                overlapped.append(tick)
            outcome = proto_values.enum_name(pb.TickOutcome, tick.outcome)
            first = bisect_left(times, tick.moved_at_ms or tick.at_ms)
            end = bisect_right(times, tick.last_moved_at_ms or tick.last_at_ms)
            for index in range(first, end):
                if not tick.overlap_from_at_ms or times[index] in (tick.at_ms, tick.last_at_ms):
                    recorded.add(index)
                # After an edit of the hour, a date can have two records.
                if annotated[index].earlier_outcome not in _TAKEN:
                    annotated[index] = replace(annotated[index], earlier_outcome=outcome)
                if tick.warning:
                    annotated[index] = replace(annotated[index], warning=tick.warning)
                if tick.manual_run_id:
                    annotated[index] = replace(annotated[index], manual_run_id=tick.manual_run_id)
        for run in page.manual_runs:
            # A tick has no record until its suspension ends, but a trigger still names it.
            if run.possible_tick_at_ms in times:
                index = times.index(run.possible_tick_at_ms)
                annotated[index] = replace(annotated[index], manual_run_id=run.run_id)
    for tick in overlapped:
        for index in _overlapping(times, tick):
            if index not in recorded:
                annotated[index] = _with_overlap(annotated[index], tick)
    return annotated


def _overlapping(times: list[int], tick: pb.Tick) -> range:
    """Return the indexes of the planned times whose periods overlap that of a tick."""
    first = bisect_right(times, tick.overlap_from_at_ms)
    end = bisect_right(times, tick.last_at_ms)
    if 0 < end < len(times) and times[end - 1] < tick.last_at_ms:
        end += 1  # The period of the next time starts before the tick.
    return range(first, end)


def _with_overlap(run: BackfillRun, tick: pb.Tick) -> BackfillRun:
    """Warn that a run covers a part of another tick's period. A completed tick matters most."""
    if run.overlapped_outcome == "completed":
        return run
    outcome = proto_values.enum_name(pb.TickOutcome, tick.outcome)
    time = datetime.fromtimestamp(tick.at_ms / 1_000, run.tick_at.tzinfo).isoformat()
    warning = f"it was not a tick before an edit, and overlaps the {outcome} tick at {time}"
    if outcome not in ("completed", "unfinished"):
        warning += ", which a repair would still run"
    return replace(run, overlapped_outcome=outcome, warning=warning)


async def with_inputs(
    trigger: Trigger, scheduler: pb.Scheduler, runs: list[BackfillRun]
) -> list[BackfillRun]:
    """Add the input that each planned run lacks, unless the caller may not start runs."""
    if not scheduler.spec.after:
        return runs
    requests = [
        pb.TriggerSchedulerRequest(
            name=scheduler.name, tick_at_ms=run_times.unix_ms(run.tick_at), dry_run=True
        )
        for run in runs
    ]
    responses = []
    try:
        for batch in batched(requests, _DRY_RUNS_IN_FLIGHT, strict=False):
            responses += await asyncio.gather(*map(trigger, batch))
    except errors.PermissionDenied:
        return runs
    return [
        replace(run, awaited_input=response.awaited_input)
        for run, response in zip(runs, responses, strict=True)
    ]


async def _pages_around(
    list_ticks: tick_history.ListTicks, name: str, from_ms: int, to_ms: int
) -> AsyncIterator[pb.ListTicksResponse]:
    """Yield a range's history, and the adjacent records, whose dates may now be in it."""
    new_request = partial(pb.ListTicksRequest, name=name, include_moves=True)
    request = new_request(from_at_ms=from_ms, to_at_ms=to_ms)
    async for page in tick_history.fetch_pages(list_ticks, request):
        yield page
    yield await list_ticks(new_request(to_at_ms=from_ms, page_size=2))
    # Records are listed newest first, so widen the search until it reaches the next ones.
    for reach_ms in _REACHES_MS:
        page = await list_ticks(new_request(from_at_ms=to_ms, to_at_ms=to_ms + reach_ms))
        yield page
        if len(page.ticks) > 1:
            return


def local_time(tick: pb.SchedulePreviewTick) -> datetime:
    """Return the time of a tick with the UTC offset of its schedule."""
    return datetime.fromtimestamp(
        tick.at_ms / 1_000, datetime.fromisoformat(tick.local).tzinfo or UTC
    )


def risks_of(runs: Iterable[BackfillRun]) -> frozenset[str]:
    """Return the ways in which new runs may repeat work, as in `confirmations`."""
    risks: set[str] = set()
    for run in runs:
        if run.existing:
            continue
        outcome = run.earlier_outcome if run.earlier_outcome in _TAKEN else ""
        input_risk = "lacks an input" if run.awaited_input else ""
        causes = (outcome, run.manual_run_id, run.warning, input_risk)
        risks.update(f"{run.tick_at.isoformat()} {cause}" for cause in causes if cause)
    return frozenset(risks)


class Backfill:
    """Starts planned runs in order, with at most `parallel` of them unfinished at a time.

    Args:
        run_key: Distinguishes these runs from those of an earlier backfill of the same ticks.
        force: Whether to run a tick whose inputs are not done. Otherwise, the broker refuses it.

    Attributes:
        started: The number of runs that the broker has acknowledged.
    """

    def __init__(self, scheduler: str, parallel: int, run_key: str, *, force: bool = False) -> None:
        if not 1 <= parallel <= MAX_PARALLEL:
            raise InvalidOption("parallel", f"must be 1 to {MAX_PARALLEL}, got {parallel}")
        if (size := len(run_key.encode(errors="replace"))) > MAX_RUN_KEY_BYTES:
            raise InvalidOption("run_key", f"must be at most {MAX_RUN_KEY_BYTES} bytes, got {size}")
        self._scheduler = scheduler
        self._parallel = parallel
        self._run_key = run_key
        self._force = force
        self.started = 0

    async def run(
        self,
        planned: Sequence[BackfillRun],
        trigger: Trigger,
        wait: Wait,
        on_finish: Callable[[BackfillRun], object],
    ) -> list[BackfillRun]:
        """Return the finished runs, oldest first.

        A failed run does not stop the others, but a failed call to the broker does.
        """
        finished: list[BackfillRun] = []
        waits: set[asyncio.Task[BackfillRun]] = set()

        async def wait_until_at_most(count: int) -> None:
            while len(waits) > count:
                done, _ = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    waits.remove(task)
                    finished.append(task.result())
                    on_finish(finished[-1])

        try:
            for run in planned:
                await wait_until_at_most(self._parallel - 1)
                response = await trigger(self.request(run))
                self.started += 1
                started = BackfillRun(
                    run.tick_at, response.job_id or response.flow_id, existing=response.existing
                )
                waits.add(asyncio.create_task(_finish(started, wait)))
            await wait_until_at_most(0)
        finally:
            for task in waits:
                task.cancel()
            await asyncio.gather(*waits, return_exceptions=True)
        return sorted(finished, key=lambda run: run.tick_at)

    async def preview(
        self, admin: Admin, scheduler: pb.Scheduler, planned: list[BackfillRun]
    ) -> list[BackfillRun]:
        """Return runs with their ticks' current outcomes and inputs, and whether they exist."""
        runs = [BackfillRun(run.tick_at) for run in planned]
        runs = await with_outcomes(admin.list_ticks, self._scheduler, runs)
        runs = await with_inputs(admin.trigger_scheduler, scheduler, runs)
        keys = [self._key(run) for run in runs]
        used = set[str]()
        for batch in batched(keys, _KEYS_PER_CALL, strict=False):
            request = pb.ListTicksRequest(name=self._scheduler, page_size=1, run_keys=batch)
            used.update((await admin.list_ticks(request)).used_run_keys)
        return [replace(run, existing=key in used) for run, key in zip(runs, keys, strict=True)]

    async def start_as_shown(
        self, admin: Admin, run: BackfillRun, shown: frozenset[str]
    ) -> pb.TriggerSchedulerResponse | None:
        """Start a run, or return None if it has a risk that is not among those `shown`.

        The dry run comes before the history is read, so the broker refuses the run after any
        change that the history lacks.
        """
        request = self.request(run)
        request.dry_run = True
        preview = await admin.trigger_scheduler(request)
        if preview.existing:
            return preview
        if preview.warnings:
            planned = [BackfillRun(run.tick_at, awaited_input=preview.awaited_input)]
            (current,) = await with_outcomes(admin.list_ticks, self._scheduler, planned)
            if current.overlapped_outcome:
                # Which overlap a run names depends on the other runs of its plan.
                current = replace(current, warning="")
            if not risks_of([current]) <= shown:
                return None
        request.dry_run = False
        request.confirmed.CopyFrom(types_pb2.Confirmation(warnings=preview.warnings))
        try:
            return await admin.trigger_scheduler(request)
        except errors.RevisionMismatch:
            return None

    def request(self, run: BackfillRun) -> pb.TriggerSchedulerRequest:
        """Return the request that starts a run, or finds it if an earlier backfill started it."""
        # If the plan names a missing input, a person has seen and confirmed that.
        is_forced = self._force or bool(run.awaited_input)
        return pb.TriggerSchedulerRequest(
            name=self._scheduler,
            run_key=self._key(run),
            tick_at_ms=run_times.unix_ms(run.tick_at),
            strict=not is_forced,
        )

    def _key(self, run: BackfillRun) -> str:
        # The broker finds a scheduler's latest manual runs by sorting their run keys, so the key
        # must start with the time.
        return f"{time_text.iso(run_times.unix_ms(run.tick_at))}/backfill/{self._run_key}"


async def _finish(run: BackfillRun, wait: Wait) -> BackfillRun:
    try:
        job = await wait(run.id)
    except errors.JobNotFound:
        return msgspec.structs.replace(run, state="removed")
    state = proto_values.enum_name(types_pb2.JobState, job.state)
    return msgspec.structs.replace(run, state=state, message=job.finish_message)
