"""Holds one scheduler's state during a FireDue command."""

from collections import deque
from collections.abc import Sequence

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.schedules.facts import Finding, OpenRun, Tick
from anvilmq_broker.domain.schedules.scheduler import Plan
from anvilmq_broker.domain.schedules.tick_records import TickRecord
from anvilmq_broker.store.rows.scheduler_rows import Stored


class Line:
    """A scheduler and its due ticks.

    Attributes:
        stored: The scheduler as it is in the database.
        after: The scheduler to save.
        recorded_until_ms: Its last tick that has a record.
        serving_since_ms: The end of its last downtime.
        plan: The move of its cursor. It is None if the command had no work left.
        arrivals: The ticks that have just become due.
        ticks: The due ticks that have yet to be decided, oldest first.
        records: The records of those that have one, by time.
        waiting: The waiting list, by time.
        missing_inputs: What each due tick lacks, by time, if the scheduler has `after`.
        is_held: Whether a repair has held the regular ticks back until now.
        is_repairs_turn: Whether it still does so, although its next run could not start yet.
        awaits_render: Whether the repair waits for its template to be rendered.
        waits_for: NOT_RENDERED or BLOCKED if a run must be started by a later command.
    """

    def __init__(self, stored: Stored, recorded_until_ms: int, serving_since_ms: int) -> None:
        self.stored = stored
        self.after = stored.definition
        self.recorded_until_ms = recorded_until_ms
        self.serving_since_ms = serving_since_ms
        self.plan: Plan | None = None
        self.arrivals: Sequence[int] = ()
        self.ticks = deque[Tick]()
        self.records: dict[int, TickRecord] = {}
        self.waiting: dict[int, TickRecord] = {}
        self.missing_inputs: dict[int, list[Finding]] = {}
        self.open_runs: list[OpenRun] = []
        self.is_held = False
        self.is_repairs_turn = False
        self.awaits_render = False
        self.waits_for: Rejection | None = None
