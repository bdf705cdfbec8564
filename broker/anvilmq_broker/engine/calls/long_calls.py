"""Schedules expensive commands so that they do not delay the cheap ones. See "Long calls" in
DESIGN.md.
"""

from collections import deque
from collections.abc import Callable, Iterator
from typing import Final, get_args

from msgspec.structs import replace

from anvilmq_broker.clock import Clock
from anvilmq_broker.domain import costs
from anvilmq_broker.domain.commands import Outcome
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.long_calls import (
    AddLetters,
    AwaitingRender,
    BulkAccepted,
    BulkFinished,
    LongCallOutcome,
    RunDeferred,
)
from anvilmq_broker.domain.messages.schedulers import FireDue
from anvilmq_broker.engine.calls import admission
from anvilmq_broker.engine.calls.renderer import Renderer
from anvilmq_broker.engine.iteration import Item, Iteration
from anvilmq_broker.engine.metrics.telemetry import Telemetry
from anvilmq_broker.ipc.server import Peer
from anvilmq_broker.store import protocol
from anvilmq_broker.store.store import SqlStore

OUTCOMES: Final = frozenset(get_args(LongCallOutcome))
"""The types of outcome that must be passed to `LongCalls.record` instead of the client."""
_RENDER_POLL_MS: Final = 5


class LongCalls:
    """Holds the requests that wait for their turn, for the store's deferred tasks, or for a
    template to be rendered.

    The gateways' limits on requests in flight bound these queues.
    """

    def __init__(
        self, store: SqlStore, clock: Clock, telemetry: Telemetry, renderer: Renderer | None
    ) -> None:
        self._store = store
        self._clock = clock
        self._telemetry = telemetry
        self._next_task_ms = 0.0
        self._renderer = store.offload = renderer
        self._expensive: deque[Item] = deque()
        self._unrendered: deque[Item] = deque()
        self._blocked: list[Item] = []
        self._blocked_sequences: set[tuple[str, ...]] = set()
        self._unblocked: deque[Item] = deque()
        self._outcomes: list[tuple[Item, Outcome]] = []
        self._bulk_caller: tuple[Peer, int] | None = None
        self._starting_render: Item | None = None
        self._collecting_render = False

    def wait_ms(self, longest_ms: float) -> float:
        """Return how long the loop can sleep, up to `longest_ms`."""
        if self._expensive or self._unblocked:
            return 0
        has_letters = self._store.waiting_letters() > 0
        if has_letters:
            # Nothing announces that the disk has space again.
            longest_ms = min(longest_ms, admission.RETRY_WRITES_MS)
        if self._store.has_deferred_work() or (has_letters and self._store.accepts_adds()):
            longest_ms = min(longest_ms, max(0.0, self._next_task_ms - self._clock.monotonic_ms()))
        if self._renderer is not None and self._unrendered:
            return min(longest_ms, _RENDER_POLL_MS) if self._renderer.is_running else 0
        return longest_ms

    def divert(self, items: list[Item]) -> list[Item]:
        """Set aside the commands that are expensive or must wait, and return the others."""
        ready, has_tasks = [], self._store.has_deferred_work()
        for item in items:
            if costs.is_expensive(item.command):
                self._expensive.append(item)
            elif not (has_tasks and self._block(item)):
                ready.append(item)
        return ready

    def pause_deferred_work(self, iteration: Iteration) -> None:
        """Remove the deferred task from a batch that did not fit on the disk, so that the rest can
        free some space.
        """
        self._next_task_ms = self._clock.monotonic_ms() + admission.RETRY_WRITES_MS
        iteration.items = [
            item
            for item in iteration.items
            if not isinstance(item.command, RunDeferred | AddLetters)
        ]
        self._blocked, self._blocked_sequences = (
            admission.reject_writes(iteration, self._blocked),
            set(),
        )

    def take_unblocked(self, *, only_oldest: bool = True) -> list[Item]:
        """Return commands that have stopped waiting. They must run before newer commands."""
        if not self._unblocked:
            return []
        return [
            self._unblocked.popleft() for _ in range(1 if only_oldest else len(self._unblocked))
        ]

    def take_unrendered(self) -> list[Item]:
        """Return the oldest command that needs the renderer, if it can start its task or collect
        the result.
        """
        renderer = self._renderer
        if not self._unrendered or renderer is None or renderer.is_running:
            return []
        item = self._unrendered.popleft()
        self._starting_render = item if renderer.is_idle else None
        self._collecting_render = not renderer.is_idle
        return [item]

    def take_expensive(self, in_time: Callable[[], bool]) -> Iterator[Item]:
        """Yield the slow commands that the caller must execute last in its batch.

        First comes one of the store's deferred tasks, if any is due, and the waiting dead letters.
        Expensive commands follow until `in_time` returns False. A command that must wait is set
        aside instead.
        """
        if self._store.has_deferred_work() and self._clock.monotonic_ms() >= self._next_task_ms:
            yield Item(None, 0, RunDeferred())
        if (
            self._store.waiting_letters()
            and self._store.accepts_adds()
            and self._clock.monotonic_ms() >= self._next_task_ms
        ):
            yield Item(None, 0, AddLetters())
        while self._expensive:
            item = self._expensive.popleft()
            is_set_aside = self._block(item)
            if is_set_aside:
                continue
            yield item
            if not in_time():
                return
            # Stop after accepting a bulk add. Until it is committed, the store cannot tell which
            # later commands must wait for it.
            if any(isinstance(outcome, BulkAccepted) for _, outcome in self._outcomes):
                return

    def take_all(self) -> list[Item]:
        """Remove and return every waiting command."""
        self._unblock()
        items = [*self._unblocked, *self._expensive, *self._unrendered]
        for queue in (self._unblocked, self._expensive, self._unrendered):
            queue.clear()
        return items

    def record(self, item: Item, outcome: Outcome) -> None:
        """Keep BLOCKED or one of OUTCOMES until the batch commits."""
        self._outcomes.append((item, outcome))

    def undo(self) -> None:
        """Discard the outcomes of a batch that was rolled back."""
        self._outcomes.clear()

    def committed(self, iteration: Iteration) -> None:
        """Act on the recorded outcomes, and release the requests that no longer have to wait."""
        bulk_finished = False
        for item, outcome in self._outcomes:
            if outcome is protocol.BLOCKED:
                self._blocked.append(item)
            elif isinstance(outcome, AwaitingRender):
                self._await_render(item, outcome)
            elif isinstance(outcome, BulkFinished):
                bulk_finished = True
                self._finish_bulk(iteration, outcome)
            elif item.peer is not None:
                self._bulk_caller = item.peer, item.call
        self._outcomes.clear()
        if self._renderer is not None and (self._collecting_render or not self._unrendered):
            self._renderer.clear()
        self._starting_render, self._collecting_render = None, False
        if bulk_finished:
            self._unblock()

    def _finish_bulk(self, iteration: Iteration, outcome: BulkFinished) -> None:
        if isinstance(outcome.result, Rejection):
            self._telemetry.bulk_incomplete(outcome.result.message)
        if self._bulk_caller is not None:
            iteration.responses.append((*self._bulk_caller, outcome.result))
        self._bulk_caller = None

    def _await_render(self, item: Item, outcome: AwaitingRender) -> None:
        if item is self._starting_render:
            self._unrendered.appendleft(item)
        elif isinstance(item.command, FireDue):
            ticks = [Item(None, 0, replace(item.command, uids=[uid])) for uid in outcome.uids]
            self._unrendered += [tick for tick in ticks if tick not in self._unrendered]
        else:
            self._unrendered.append(item)

    def _block(self, item: Item) -> bool:
        command = item.command
        sequences = _sequences(command) if isinstance(command, AddJobs) else set()
        if self._blocked_sequences.isdisjoint(sequences) and not self._store.must_wait(command):
            return False
        self._blocked.append(item)
        self._blocked_sequences |= sequences
        return True

    def _unblock(self) -> None:
        self._unblocked.extendleft(reversed(self._blocked))
        self._blocked, self._blocked_sequences = [], set()


def _sequences(command: AddJobs) -> set[tuple[str, ...]]:
    """Return the sequences in which an add must keep its place, because streams pipeline adds."""
    groups = {("group", job.queue, job.group_id) for job in command.jobs if job.group_id}
    if command.producer_id:
        return {("producer", command.producer_id), *groups}
    return {*(("queue", job.queue) for job in command.jobs), *groups}
