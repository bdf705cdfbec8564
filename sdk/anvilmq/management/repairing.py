"""Builds and reads the messages of a repair, for `Anvil.repair` and `anvilmq schedule repair`."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from datetime import datetime
from typing import Final, NamedTuple

import msgspec

from anvilmq import errors
from anvilmq.management import tick_history
from anvilmq.management.run_times import InvalidOption
from anvilmq.management.tick_history import ManualRun, Tick
from anvilmq.rpc import proto_values
from anvilmq_proto.v1 import scheduler_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2

INCLUSIONS: Final = (
    "missed",
    "skipped",
    "cancelled",
    "compensated",
    "restored",
    "manual",
    "old-queue",
)


class Repair(msgspec.Struct, frozen=True):
    """The progress of a scheduler's running or latest repair.

    Attributes:
        state: "running", "completed", "stopped" or "cancelled". It is "stopped" if a tick failed,
            also with `keep_going`.
        tick_count: The number of ticks that it selected.
        completed_count: The number of ticks that it has completed.
        failed_count: The number of ticks whose runs failed, were cancelled or could not start.
        passed_count: The number of ticks that no longer needed a run when their turn came.
        run_id: The run that is in progress, or an empty string.
        waits_for: What the next run is waiting for, or an empty string.
        failure: Why the latest unsuccessful tick did not complete.
        failed_tick_at: The time of that tick.
        skipped_count: The number of regular ticks that it delayed, and that were then skipped.
    """

    state: str
    tick_count: int
    completed_count: int
    failed_count: int
    passed_count: int
    run_id: str
    waits_for: str
    failure: str
    failed_tick_at: datetime | None
    skipped_count: int = 0


class PlannedTick(msgspec.Struct, frozen=True):
    """The plan for a tick, or for a range of them.

    Attributes:
        tick: The tick and its outcome so far.
        action: "retry" its run, "start" a new one, or "none".
        steps: The first 20 steps that a retry runs. It may be empty late in a long plan.
        reason: Why the action is "none", or a warning about another action.
        workspace_expires_at: When the files that a retry needs expire. It must start before then.
    """

    tick: Tick
    action: str
    steps: list[str]
    reason: str
    workspace_expires_at: datetime | None = None


class UnrecordedPeriod(msgspec.Struct, frozen=True):
    """Consecutive scheduled times about which the history knows nothing.

    Attributes:
        tick_at: The first of those times, in the schedule's time zone.
        last_tick_at: The last one.
        cause: Why they have no records.
    """

    tick_at: datetime
    last_tick_at: datetime
    cause: str


class RepairPlan(msgspec.Struct, frozen=True):
    """The result of `Anvil.repair`.

    Attributes:
        ticks: Up to 500 records of the range, oldest first. It is empty if `existing` is true.
        selected_count: The number of ticks that the repair runs.
        repair: The repair. It is None in a dry run, or if no tick was selected.
        existing: Whether an identical call had already started the repair.
        trigger_ids: The IDs of the completed runs among `manual_runs`, newest first.
        manual_runs: The manual runs that may have done the work of a tick that is not done.
        unrecorded: Up to 20 periods of the range that have no records. Only a backfill runs them.
        released: Up to 100 waiting ticks of other schedulers that start if the repair succeeds,
            each as its scheduler's name and its time.
    """

    ticks: list[PlannedTick]
    selected_count: int
    repair: Repair | None
    existing: bool
    trigger_ids: list[str]
    manual_runs: tuple[ManualRun, ...] = ()
    unrecorded: tuple[UnrecordedPeriod, ...] = ()
    released: tuple[tuple[str, datetime], ...] = ()


class SharedNote(NamedTuple):
    """A note of a plan, and the ticks that have it."""

    note: pb.PlanNote
    ticks: list[pb.Tick]


def to_inclusions(names: Iterable[str]) -> list[str]:
    """Convert inclusions such as "missed" to the names of their enum values.

    Raises:
        InvalidOption: An inclusion is unknown.
    """
    optional = [name for name in names if name != "failed"]  # Failed ticks are always included.
    return tick_history.to_enum_names("include", optional, INCLUSIONS, "REPAIR_INCLUSION")


def check_start(from_ms: int, now_ms: int) -> None:
    """Raise InvalidOption unless a repair's range starts in the past."""
    if from_ms > now_ms:
        raise InvalidOption("start", "must be in the past")


@contextmanager
def naming_start() -> Iterator[None]:
    """Raise InvalidOption if the broker rejects a repair's range, for example as too long."""
    try:
        yield
    except errors.InvalidArgument as error:
        if (problem := error.fields.get("from_at_ms")) is None:
            raise
        raise InvalidOption("start", problem.removeprefix("from_at_ms: ")) from error


def read_plan(response: pb.RepairSchedulerResponse) -> RepairPlan:
    """Convert the broker's response to a `RepairPlan`."""
    ticks = [
        PlannedTick(
            tick_history.read(planned.tick, response.time_zone),
            proto_values.enum_name(pb.RepairAction, planned.action),
            list(planned.steps),
            planned.reason,
            proto_values.to_datetime(planned.workspace_expires_at_ms),
        )
        for planned in response.ticks
    ]
    zone = response.time_zone
    unrecorded = tuple(
        UnrecordedPeriod(
            tick_history.local_time(period.at_ms, zone),
            tick_history.local_time(period.last_at_ms, zone),
            period.cause,
        )
        for period in response.unrecorded
    )
    return RepairPlan(
        ticks=ticks,
        selected_count=response.selected_count,
        repair=read(response.repair),
        existing=response.existing,
        trigger_ids=list(response.trigger_ids),
        manual_runs=tuple(tick_history.read_manual_run(run, zone) for run in response.manual_runs),
        unrecorded=unrecorded,
        released=tuple(
            (tick.scheduler, datetime.fromisoformat(tick.local)) for tick in response.released_ticks
        ),
    )


def read(message: types_pb2.Repair) -> Repair | None:
    """Convert a protobuf repair to a `Repair`, or to None if it is unset."""
    if not message.state:
        return None
    return Repair(
        state=proto_values.enum_name(types_pb2.RepairState, message.state),
        tick_count=message.tick_count,
        completed_count=message.completed_count,
        failed_count=message.failed_count,
        passed_count=message.passed_count,
        run_id=message.run_id,
        waits_for=message.waits_for,
        failure=message.failure,
        failed_tick_at=proto_values.to_datetime(message.failed_tick_at_ms),
        skipped_count=message.skipped_count,
    )


def describe_action(planned: pb.PlannedTick) -> str:
    """Return what a repair does with a tick, such as "retry load, publish"."""
    action = "none"
    if planned.action == pb.REPAIR_ACTION_RETRY:
        action = f"retry {', '.join(planned.steps)}".strip()
    elif planned.action == pb.REPAIR_ACTION_START:
        action = "start a new run"
    return f"{action} ({planned.reason})" if planned.reason else action


def is_done(planned: pb.PlannedTick) -> bool:
    """Return whether a plan leaves out a tick because it has completed."""
    is_completed = planned.tick.outcome == pb.TICK_OUTCOME_COMPLETED
    return is_completed and planned.action == pb.REPAIR_ACTION_NONE


def shared_notes(plan: Iterable[pb.PlannedTick]) -> list[SharedNote]:
    """Return the doubts that several retries have in common, which a plan states only once."""
    by_text: dict[str, SharedNote] = {}
    for planned in plan:
        for note in planned.notes:
            if planned.action == pb.REPAIR_ACTION_RETRY and note.from_start:
                by_text.setdefault(note.text, SharedNote(note, [])).ticks.append(planned.tick)
    return [shared for shared in by_text.values() if len(shared.ticks) > 1]


def without_notes(planned: pb.PlannedTick, shared: Iterable[SharedNote]) -> pb.PlannedTick:
    """Return a tick's plan without the notes that it shares with other ticks."""
    texts = {one.note.text for one in shared}
    notes = [note for note in planned.notes if note.text not in texts]
    if len(notes) == len(planned.notes):
        return planned
    shortened = pb.PlannedTick()
    shortened.CopyFrom(planned)
    shortened.ClearField("notes")
    shortened.notes.extend(notes)
    shortened.reason = "; ".join(describe_note(note) for note in notes)
    return shortened


def describe_note(note: pb.PlanNote) -> str:
    """Return a retry's note, followed by its remedy as an option of the CLI."""
    return f"{note.text}; --from-start would start a new run" if note.from_start else note.text


def describe_counts(repair: types_pb2.Repair) -> str:
    """Return text such as "2 of 5 ticks completed, 1 failed"."""
    parts = [f"{repair.completed_count} of {repair.tick_count} ticks completed"]
    if repair.failed_count:
        parts.append(f"{repair.failed_count} failed")
    if repair.passed_count:
        parts.append(f"{repair.passed_count} no longer needed")
    if repair.skipped_count:
        noun = "tick" if repair.skipped_count == 1 else "ticks"
        parts.append(f"{repair.skipped_count} regular {noun} skipped")
    return ", ".join(parts)


def describe(message: types_pb2.Repair, time_zone: str = "") -> str:
    """Return text such as "running, 2 of 5 ticks completed", or "" if there is no repair."""
    repair = read(message)
    if repair is None:
        return ""
    parts = [repair.state, describe_counts(message)]
    if repair.run_id:
        tick_at = tick_history.local_time(message.tick_at_ms, time_zone)
        parts.append(f"now at {tick_at.isoformat()} in run {repair.run_id}")
    if repair.waits_for:
        parts.append(f"waiting for {repair.waits_for}")
    if repair.failed_tick_at:
        tick_at = tick_history.local_time(message.failed_tick_at_ms, time_zone)
        parts.append(f"latest failure at {tick_at.isoformat()}")
    return ": ".join(text for text in (", ".join(parts), repair.failure) if text)
