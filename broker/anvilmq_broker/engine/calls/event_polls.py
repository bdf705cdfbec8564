"""Event readers that have reached the end of the log and are waiting for a commit."""

from msgspec.structs import replace

from anvilmq_broker.domain.event_filters import may_match
from anvilmq_broker.domain.events import EventSeries
from anvilmq_broker.domain.messages.events import EventPage, Position, ReadEvents
from anvilmq_broker.domain.timers import Timers
from anvilmq_broker.engine.calls.waits import CallKey
from anvilmq_broker.ipc.server import Peer

Poll = tuple[Peer, int, ReadEvents]


def must_wait(query: ReadEvents, response: object) -> bool:
    """Return whether the log has nothing new and the caller asked to wait."""
    return query.wait_ms > 0 and response == EventPage([], query.after)


class EventPolls:
    """Long polls for events. Each waits for new events or its timeout, even if the client has
    cancelled the call.
    """

    def __init__(self) -> None:
        self.waiting: dict[CallKey, Poll] = {}
        self._deadlines: Timers[CallKey] = Timers()

    def open(self, peer: Peer, call: int, query: ReadEvents, now_ms: float) -> None:
        self.waiting[peer.id, call] = (peer, call, replace(query, wait_ms=0))
        self._deadlines.set((peer.id, call), now_ms + query.wait_ms)

    def next_ms(self) -> float | None:
        """Return the earliest timeout on the monotonic clock."""
        return self._deadlines.next_ms() if self.waiting else None

    def pop_overdue(self, now_ms: float) -> list[Poll]:
        return [self.waiting.pop(key) for key in self._deadlines.pop_due(now_ms, len(self.waiting))]

    def pop_matching(self, runs: list[EventSeries], end: Position) -> list[Poll]:
        """Return the waiting queries that may match a commit's events. Advance the other queries'
        cursors past them.
        """
        polls = []
        for key, (peer, call, query) in list(self.waiting.items()) if runs else ():
            if any(may_match(run, query.filter) for run in runs):
                self._deadlines.drop(key)
                polls.append(self.waiting.pop(key))
            else:
                self.waiting[key] = (peer, call, replace(query, after=end))
        return polls
