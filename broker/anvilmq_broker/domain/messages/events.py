"""Messages for reading the event log (rule 1.13)."""

import msgspec

from anvilmq_broker.domain.events import EventSeries
from anvilmq_broker.domain.messages.common import JobRef, Value


class Position(Value, frozen=True):
    """The point in the log that follows the event with this number.

    `at_ms` is that event's commit time, or 0 if it is unknown. Numbers are reused after a backup is
    restored, and the time tells the two histories apart.
    """

    number: int
    at_ms: int


class EventFilter(Value, frozen=True):
    """Conditions that an event must all meet. An empty field matches every event."""

    queues: frozenset[str] = frozenset()
    kinds: frozenset[int] = frozenset()
    job: JobRef | None = None
    flow: JobRef | None = None
    scheduler: str = ""
    allowed: list[str] | None = None
    jobs: frozenset[JobRef] = frozenset()


class EventRecord(msgspec.Struct, array_like=True, gc=False):
    """One event. `details.jobs` is empty, and `result` is None unless it was requested and is still
    stored.
    """

    position: Position
    job: JobRef | None
    attempt: int
    details: EventSeries
    result: bytes | None = None
    result_content_type: str = ""
    custom_id: str = ""


class SeekEvents(msgspec.Struct, frozen=True, array_like=True, tag=700):
    """Find where a watch starts: at `after`, at the oldest event, or else at the end. Returns an
    empty EventPage.
    """

    after: Position | None = None
    oldest: bool = False


class ReadEvents(msgspec.Struct, frozen=True, array_like=True, tag=701):
    """Read the events after a position. At the end of the log, wait up to `wait_ms` for a commit.
    Returns EventPage.
    """

    after: Position
    filter: EventFilter = EventFilter()
    include_payload: bool = False
    wait_ms: int = 0


class EventPage(msgspec.Struct, frozen=True, array_like=True, tag=702):
    """The matching events, and the position to continue from. With `gap`, the events before that
    position were lost.
    """

    events: list[EventRecord]
    position: Position
    gap: bool = False
