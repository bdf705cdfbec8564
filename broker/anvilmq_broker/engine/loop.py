"""The engine's main loop.

Each iteration reads the pending commands, applies them in one transaction, commits, and then sends
the responses. DESIGN.md describes the invariants and the failure handling.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from itertools import chain
from typing import Final

from msgspec.structs import replace

from anvilmq_broker import heap
from anvilmq_broker.clock import BrokerTime, Clock
from anvilmq_broker.domain import costs, errors
from anvilmq_broker.domain.commands import Command
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.attempts import Claimed
from anvilmq_broker.domain.messages.broadcasts import Broadcast, ReadBroadcasts
from anvilmq_broker.domain.messages.demand import Demand, GetDemand
from anvilmq_broker.domain.messages.events import ReadEvents
from anvilmq_broker.domain.messages.flows import AddFlows
from anvilmq_broker.domain.messages.jobs import GetJob, WaitJob
from anvilmq_broker.domain.messages.maintenance import FollowClock, Info, Pruned, Reap
from anvilmq_broker.domain.messages.schedulers import Reanchored
from anvilmq_broker.domain.messages.storage import StorageQuery
from anvilmq_broker.domain.state import WaitReason
from anvilmq_broker.engine.calls import admission, claim_responses, event_polls, long_calls
from anvilmq_broker.engine.calls.renderer import Renderer
from anvilmq_broker.engine.calls.waits import Watch
from anvilmq_broker.engine.inbox import GATHER_MS, MAX_BYTES, Inbox
from anvilmq_broker.engine.iteration import Item, Iteration
from anvilmq_broker.engine.lifecycle.storage import FileTasks, NoFileTasks, StorageService
from anvilmq_broker.engine.memory import Memory
from anvilmq_broker.engine.metrics import queue_labels, scheduler_metrics
from anvilmq_broker.engine.metrics.telemetry import Telemetry
from anvilmq_broker.engine.metrics.zero_series import with_zero_series
from anvilmq_broker.engine.reader import Reader
from anvilmq_broker.engine.timers.pruner import Pruner
from anvilmq_broker.engine.workers.gateway_probes import GatewayProbes
from anvilmq_broker.ipc import link
from anvilmq_broker.ipc.server import Hub, Peer
from anvilmq_broker.metrics import Snapshot
from anvilmq_broker.store import protocol
from anvilmq_broker.store.batch import SqlBatch
from anvilmq_broker.store.store import SqlStore

MAX_ITEMS: Final = 1_000
"""Maximum number of jobs and settlements per batch. The last command may exceed this limit."""
MAX_APPLY_MS: Final = 20
"""Time budget for each phase of an iteration: commands, dispatching jobs and queries."""
MAX_JOBS_PER_READ: Final = 8
"""Maximum number of GetJob and WaitJob queries that share statements. Each response can take a few
megabytes.
"""
MAX_WAIT_MS: Final = 10_000
"""An idle engine wakes this often, so that it notices when the wall clock jumps forward."""
IDLE_MS: Final = 1_000
"""How long the engine must be idle before the store runs its heavier maintenance."""
PAUSE_THRESHOLD_MS: Final = 1_000
"""A longer delay of an iteration extends every lease and attempt timeout by that delay."""
PAUSE_CHECK_MS: Final = 500
"""The longest wait while jobs are active. A pause that ends during a wait cannot be measured."""


class _DispatchError(Exception):
    """Starting a job raised an unexpected error, and the batch can be repeated."""


_REPEATABLE_ERRORS: Final = (
    errors.StorageFull,
    errors.OptimisticBatchFailed,
    _DispatchError,
    # PostgreSQL reports these only with the next read or the commit.
    errors.Constraint,
    errors.WrongRowCount,
)


@contextmanager
def _dispatching() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if errors.is_containable(error):
            raise _DispatchError from error
        raise


class Engine:
    """Executes the gateways' commands against a store.

    The caller starts the store. `durability` is the level reported to clients (1 for full, 2 for
    relaxed). See `Inbox` for `linger_ms`. Without a `renderer`, templates are rendered in the loop.
    After a batch that leaves no work pending, the next one starts no sooner than
    `commit_interval_ms` after it began. Without `probes`, the gateways are assumed never to freeze.
    """

    def __init__(
        self,
        store: SqlStore,
        hub: Hub,
        clock: Clock,
        telemetry: Telemetry,
        durability: int = 1,
        linger_ms: int = 0,
        file_tasks: FileTasks | None = None,
        renderer: Renderer | None = None,
        commit_interval_ms: int = 0,
        probes: GatewayProbes | None = None,
    ) -> None:
        self._store = store
        self._hub = hub
        self._clock = clock
        self._telemetry = telemetry
        self._scheduler_labels = scheduler_metrics.SchedulerLabels()
        self._time = BrokerTime(clock)
        self.memory = Memory(clock, telemetry, store, probes)
        self._inbox = Inbox(hub, self.memory, clock, telemetry, store.limits_concurrency, linger_ms)
        self._reader = Reader(
            store, self.memory.leases, self.memory.sessions, telemetry, durability, self._stopped
        )
        self._long_calls = long_calls.LongCalls(store, clock, telemetry, renderer)
        self._pruner = Pruner(clock, store.prune_at_ms)
        self._file_tasks = file_tasks or NoFileTasks()
        self._storage = StorageService(
            store, self._file_tasks, hub, self.memory.dispatcher, telemetry, self.is_disk_full
        )
        self._postponed: admission.Postponed | None = None
        self._was_full = False
        """Whether the last batch did not fit on the disk. The gateways may be holding commands."""
        self._maintenance_ms: float | None = None
        self._commit_interval_ms = commit_interval_ms
        self._trim_delay_ms = GATHER_MS if linger_ms else 0
        self._next_batch_ms: float | None = None
        self._iteration_ms = 0.0
        self.confirm_leadership: Callable[[], None] | None = None
        """Called between receiving requests and handling them. It raises StoreError if another
        engine has taken over.
        """

    def start(self, opening: protocol.Opening) -> None:
        """Rebuild the in-memory state from the store. Call this before the first `step`."""
        self._time = BrokerTime(self._clock, opening.now_ms)
        self._telemetry.read_counts = self._store.counts
        self.memory.restore(opening, self._time.now_ms())
        self._maintenance_ms = self._clock.monotonic_ms() + IDLE_MS
        self._telemetry.serving(self._store.driver, self._store.schema_version, len(opening.leases))

    def wait_ms(self, longest_ms: float = MAX_WAIT_MS) -> float:
        """Return how long the loop can sleep, up to `longest_ms`, or 0 if work is pending."""
        if self._next_batch_ms is not None:
            return min(longest_ms, max(0.0, self._next_batch_ms - self._clock.monotonic_ms()))
        memory = self.memory
        longest_ms = self._file_tasks.wait_ms(longest_ms)
        if (postponed := self._postponed) is not None:
            if memory.queries or (self._inbox.pending() and postponed.bytes < MAX_BYTES):
                return 0
            if self._file_tasks.blocks_writes:
                return longest_ms
            return min(longest_ms, max(0.0, postponed.until_ms - self._clock.monotonic_ms()))
        if (
            memory.is_due
            or self._inbox.pending()
            or memory.dispatcher.has_work(self._time.now_ms())
        ):
            return 0
        if memory.has_trims:
            # Any request wakes the loop and follows the removals, so waiting only lets them share
            # its commit.
            longest_ms = min(longest_ms, self._trim_delay_ms)
        wait, mono = float(self._long_calls.wait_ms(longest_ms)), self._clock.monotonic_ms()
        wall_ms = memory.next_wall_ms()
        if wall_ms is not None:
            wait = min(wait, self._time.until_ms(int(wall_ms)))
        for due_ms in (
            memory.next_monotonic_ms(),
            self._pruner.next_ms(),
            self._maintenance_ms,
            self._inbox.next_ms(),
        ):
            if due_ms is not None:
                wait = min(wait, max(0.0, due_ms - mono))
        return wait

    def max_advance_ms(self, longest_ms: float) -> float:
        """Return how far a manual clock can jump without skipping any work.

        Unlike `wait_ms`, this includes the next retention deadline, which is normally noticed by a
        periodic wake-up.
        """
        prune_at_ms = self._pruner.next_expiry_ms
        return self.wait_ms(
            longest_ms if prune_at_ms is None else min(longest_ms, self._time.until_ms(prune_at_ms))
        )

    def step(self, wait_ms: float | None = 0) -> None:
        """Run one iteration of the loop.

        Args:
            wait_ms: Maximum time to wait for a frame. None waits until the next timer is due.

        Raises:
            StoreError: The outcome of the batch is unknown. Nothing was acknowledged, and the
                engine must be discarded.
        """
        if wait_ms is None:
            wait_ms = self.wait_ms(PAUSE_CHECK_MS if self.memory.leases else MAX_WAIT_MS)
        iteration = Iteration(self._wait(wait_ms))
        lost, self._hub.lost = self._hub.lost, []
        for peer in lost:
            self.memory.drop_peer(peer)
        if self.confirm_leadership is not None:
            self.confirm_leadership()
        if self._next_batch_ms is not None and iteration.started_ms < self._next_batch_ms:
            # The hub keeps transferring frames in the meantime, so that socket buffers do not limit
            # large messages.
            self._iteration_ms = self._clock.monotonic_ms() - iteration.started_ms
            return
        self._next_batch_ms = None
        if self._file_tasks.blocks_writes or (
            self._postponed and iteration.started_ms < self._postponed.until_ms
        ):
            self._postpone_commands(iteration)
        else:
            self._write(iteration)
        self._send_responses(iteration)
        self._file_tasks.step(iteration.wrote)
        self._run_queries()
        self._run_maintenance(iteration.wrote)
        self._iteration_ms = self._clock.monotonic_ms() - iteration.started_ms
        if iteration.wrote and self._iteration_ms < self._commit_interval_ms and self.wait_ms() > 0:
            self._next_batch_ms = iteration.started_ms + self._commit_interval_ms

    def is_disk_full(self) -> bool:
        """Return whether a lack of disk space makes the broker refuse new jobs or other writes."""
        return self._was_full or not self._store.accepts_adds()

    def demand(self, queue: str) -> Demand:
        """Count the jobs in a queue that need a worker."""
        result = self._store.query(GetDemand(queue), self._time.now_ms())
        assert isinstance(result, Demand), result
        return result

    def snapshot(self) -> Snapshot:
        """Return the engine's current metrics."""
        memory = self.memory
        now_ms = self._time.now_ms()
        ages = {
            queue: now_ms - since for queue, since in self._store.waiting_since_ms(now_ms).items()
        }
        state_counts = memory.scheduler.state_counts()
        use = queue_labels.read_use(self._store, memory.sessions, ages, now_ms)
        self._telemetry.reassign_labels(use)
        self._telemetry.templates.reassign_labels(self._store, self._clock.monotonic_ms())
        self._telemetry.expect_defined_names(self._store, self._clock.monotonic_ms())
        return with_zero_series(
            self._file_tasks.snapshot()
            + self._store.metrics()
            + scheduler_metrics.snapshot(self._store, self._scheduler_labels, self._clock.wall_ms())
            + self._telemetry.snapshot(
                self._store.counts(),
                ages,
                self._store.sizes(),
                memory.sessions,
                memory.leases,
                state_counts,
                self._store.group_counts(),
            )
            + self._telemetry.group_waits(self._store.group_wait_ages_ms(now_ms))
            + self._telemetry.queue_limits(self._store.queue_controls(), now_ms)
        )

    def _stopped(self) -> WaitReason | None:
        """Return why no job can start, if that is the case."""
        if self._postponed is not None:
            return WaitReason.STORAGE
        return max(self.memory.dispatcher.suspended, default=None)

    def _write(self, iteration: Iteration) -> None:
        """Write a batch. If the volume is full, retry without the adds, then wait for space."""
        iteration.is_optimistic = self._store.database.defers_writes
        is_written = self._try_transact(iteration, self._chunks(iteration))
        if not is_written:
            self._telemetry.storage_full()
            self._long_calls.pause_deferred_work(iteration)
            iteration.items = admission.reject_adds(iteration, iteration.items)
            is_written = self._try_transact(iteration, [iteration.items])
        if not is_written:
            self._wait_for_space(iteration)
        elif self._was_full:
            self._was_full = False
            for peer in self._hub.peers():
                peer.send(link.encode(0, link.Writable()))

    def _wait_for_space(self, iteration: Iteration) -> None:
        """Postpone or reject the commands that do not fit, and run a deletion by itself."""
        self._was_full = True
        postponed = self._postponed = self._postponed or admission.Postponed(iteration.started_ms)
        postponed.wait_for_space(iteration.started_ms + admission.RETRY_WRITES_MS)
        postponed.reaped += iteration.reaped
        iteration.reaped = []
        deletions, others = admission.split_deletions(iteration.items + self._long_calls.take_all())
        postponed.add(iteration, admission.reject_writes(iteration, others))
        if not deletions:
            free_space = self._store.should_free_space(iteration.now_ms)
            if (prune := self._pruner.due(iteration.now_ms, free_space=free_space)) is None:
                return
            deletions = [Item(None, 0, prune)]
        iteration.items = deletions[:1]
        iteration.only_deletes = True
        if self._try_transact(iteration, [iteration.items]):
            postponed.wait_for_space(iteration.started_ms + admission.RETRY_AFTER_DELETION_MS)
            postponed.add(iteration, deletions[1:])
        else:
            admission.reject_writes(iteration, deletions)

    def _try_transact(self, iteration: Iteration, chunks: Iterable[list[Item]]) -> bool:
        """Return False if the batch was rolled back because the volume is full."""
        try:
            self._transact(iteration, chunks)
        except _REPEATABLE_ERRORS as error:
            self.memory.undo(iteration)
            self._long_calls.undo()
            if isinstance(error, errors.StorageFull):
                self.memory.scheduler.undo(self._time.now_ms())
                return False
            # The same commands run again, so the schedulers that they fire stay as they are.
            if iteration.is_optimistic:
                iteration.is_optimistic = False
                return self._try_transact(iteration, [iteration.items])
            if iteration.is_replay:
                raise
            # Savepoints are too expensive for every claim, so only a second try finds the job at
            # fault.
            self._telemetry.contained("dispatch", error)
            iteration.is_replay = True
            return self._try_transact(iteration, [iteration.items])
        return True

    def _postpone_commands(self, iteration: Iteration) -> None:
        """Keep serving queries and lease renewals while commands that write data wait."""
        self._postponed = self._postponed or admission.Postponed(iteration.started_ms)
        iteration.bytes = self._postponed.bytes
        self._postponed.add(iteration, self._admit(iteration, self._inbox.take(iteration)))

    def _resume(self, iteration: Iteration, postponed: admission.Postponed) -> list[Item]:
        self._postponed = None
        # Extend the leases, because their renewals may have been stuck behind the postponed
        # commands.
        self.memory.leases.postpone(iteration.started_ms - postponed.since_ms)
        iteration.bytes += postponed.bytes
        iteration.reaped += postponed.reaped
        waiting = self._long_calls.take_unblocked(only_oldest=False) + postponed.items
        items = self._long_calls.divert(self._admit(iteration, waiting))
        iteration.items += items
        return items

    def _transact(self, iteration: Iteration, chunks: Iterable[list[Item]]) -> None:
        now_ms = iteration.now_ms = self._time.now_ms()
        if self._time.back_ms:
            # If the volume is full, this raises, and the next transaction continues the work.
            self._store.rewind_times(now_ms, self._time.back_ms)
            follow = [Item(None, 0, FollowClock(self._time.stepped_back()))]
            iteration.items, chunks = follow + iteration.items, chain([follow], chunks)
            self._telemetry.stepped_back()
            self.memory.dispatcher.invalidate_hints()
            self.memory.scheduler.stepped_back(now_ms)
        if self._postponed is None and not iteration.items:
            # Timers that cannot be written yet must not accumulate, so a retry reads no more.
            self.memory.read_job_timers(now_ms)
        batch: SqlBatch | None = None
        try:
            for chunk in chunks:
                for part, dispatch_first in _split_at_dependent_adds(chunk):
                    if (
                        dispatch_first
                        and batch is not None
                        and self.memory.dispatcher.has_work(now_ms)
                    ):
                        # Earlier settlements may have unblocked parents or groups. Dispatch those
                        # first, or the new jobs would have to queue behind them, which costs twice
                        # as much as starting directly.
                        self._dispatch(batch, iteration, now_ms)
                    batch = batch or self._begin(iteration)
                    self._apply(batch, iteration, part)
            may_start_jobs = not iteration.only_deletes
            if may_start_jobs and self.memory.last_starts.is_due():
                batch = batch or self._begin(iteration)
                with _dispatching():
                    self.memory.last_starts.advance(batch, iteration.effects)
            if may_start_jobs and (self.memory.dispatcher.has_work(now_ms) or iteration.is_replay):
                batch = batch or self._begin(iteration)
                self._dispatch(batch, iteration, now_ms)
            if batch is not None:
                self._commit(batch, iteration)
        except _REPEATABLE_ERRORS:
            if batch is not None:
                batch.rollback()
            raise
        if batch is not None:
            iteration.wrote = True
            self.memory.apply_commit(iteration, now_ms)
        self._long_calls.committed(iteration)

    def _begin(self, iteration: Iteration) -> SqlBatch:
        batch = self._store.begin(iteration.now_ms)
        batch.is_optimistic = iteration.is_optimistic
        batch.is_replay = iteration.is_replay
        batch.may_use_reserve = iteration.only_deletes
        return batch

    def _chunks(self, iteration: Iteration) -> Iterator[list[Item]]:
        """Yield the batch's commands in order: pruning, client commands, timer commands and
        expensive commands.

        Pruning goes first so that it cannot delete a job that finishes in this batch before its
        result is read. The caller applies each chunk before it asks for the next, so timing a
        `yield` measures that chunk.
        """
        if self._postponed is not None:
            # An earlier batch could not be written. Retry its commands first, and skip pruning.
            yield self._resume(iteration, self._postponed)
        elif prune := self._pruner.due(
            iteration.now_ms, free_space=self._store.should_free_space(iteration.now_ms)
        ):
            pruning = [Item(None, 0, prune)]
            iteration.items += pruning
            yield pruning
        # A trim deletes the finished jobs that exceed a retention count.
        if trims := self.memory.take_trims():
            yield self._readmit(iteration, [Item(None, 0, trim) for trim in trims])
        began = self._clock.monotonic_ms()
        while iteration.size < MAX_ITEMS and iteration.bytes < MAX_BYTES and self._in_time(began):
            size_before = iteration.size
            chunk = self._long_calls.take_unblocked() or self._inbox.take(iteration)
            if not chunk and iteration.size == size_before:
                break  # There was nothing left to read.
            # Set aside the commands that are expensive or must wait.
            chunk = self._long_calls.divert(self._admit(iteration, chunk))
            if chunk:
                iteration.items += chunk
                yield chunk
        self._pruner.earn(iteration.size)
        # A command that needs a template rendered may now be able to continue.
        if unrendered := self._long_calls.take_unrendered():
            yield self._readmit(iteration, unrendered)
        due = self._due(iteration)
        deferred = self._inbox.pop_deferred() if self._must_write(iteration, due) else []
        # If the disk turns out to be full, the commands in `iteration.items` are retried. Add both
        # lists before applying either, so that a failure in `deferred` does not lose `due`.
        iteration.items += deferred + due
        if deferred:
            yield deferred
        began = self._clock.monotonic_ms()
        if due:
            yield due
        self.memory.scheduler.record_duration(self._clock.monotonic_ms() - began)
        for item in self._long_calls.take_expensive(
            lambda: self._in_time(began) and iteration.bytes < MAX_BYTES
        ):
            # Count an expensive command as many jobs, so that pruning keeps up with it.
            self._pruner.earn(costs.MAX_CHEAP_JOBS)
            yield self._readmit(iteration, [item])

    def _readmit(self, iteration: Iteration, items: list[Item]) -> list[Item]:
        """Add commands that have waited to the batch, unless they must now be rejected."""
        items = self._admit(iteration, items)
        iteration.items += items
        return items

    def _must_write(self, iteration: Iteration, due: list[Item]) -> bool:
        """Return whether the deferred completions are overdue or can share a commit with other
        work.
        """
        deadline_ms = self._inbox.next_ms()
        if deadline_ms is None:
            return False
        return bool(
            due
            or deadline_ms <= self._clock.monotonic_ms()
            or self.memory.dispatcher.has_work(iteration.now_ms)
        )

    def _due(self, iteration: Iteration) -> list[Item]:
        """Return the commands for the timers that are due.

        Use the batch's timestamp, not the current time. Otherwise a timer could fire before the
        store considers it due. The store would ignore the command, and the timer would be lost.
        """
        items: list[Item] = []
        reap = self.memory.reap(iteration)
        if reap is not None:
            items.append(Item(None, 0, reap))
        planned_restart = self.memory.planned_restart
        if planned_restart.command is not None:
            items.append(Item(None, 0, planned_restart.command))
            planned_restart.command = None
        due = self.memory.scheduler.due(
            iteration.now_ms, self._storage.accepts_jobs, busy=iteration.size > 0
        )
        items += [Item(None, 0, command) for command in due]
        return items

    def _apply(self, batch: SqlBatch, iteration: Iteration, chunk: list[Item]) -> None:
        memory = self.memory
        applied = batch.apply([item.command for item in chunk], memory.dispatcher.take_slot)
        for item, (outcome, effects) in zip(chunk, applied, strict=True):
            memory.hint(effects)
            iteration.effects += effects
            if type(outcome) in long_calls.OUTCOMES or outcome is protocol.BLOCKED:
                self._long_calls.record(item, outcome)
            elif item.peer is not None:
                if isinstance(outcome, Claimed):
                    claim_responses.respond_or_wait(
                        memory, self._clock, batch, iteration, item, outcome
                    )
                else:
                    iteration.responses.append((item.peer, item.call, outcome))
            elif isinstance(outcome, Pruned):
                self._pruner.pruned(outcome)
                self._telemetry.pruned_early(outcome, iteration.started_ms)
            elif isinstance(outcome, Reanchored):
                memory.scheduler.reanchored(outcome)
        memory.dispatcher.release_unused()
        if batch.is_full:
            iteration.bytes = MAX_BYTES

    def _dispatch(self, batch: SqlBatch, iteration: Iteration, now_ms: int) -> None:
        # Dispatch has its own time budget so that a continuous stream of adds cannot starve the
        # workers.
        began = self._clock.monotonic_ms()
        with _dispatching():
            self.memory.dispatcher.dispatch(
                batch, now_ms, lambda: self._in_time(began), iteration.effects
            )
        if iteration.is_replay:
            self._apply(batch, iteration, [Item(None, 0, Reap())])

    def _commit(self, batch: SqlBatch, iteration: Iteration) -> None:
        with _dispatching():
            self.memory.dispatcher.apply_handler_limits(batch, iteration.effects)
        if self.memory.claims:
            claim_responses.gather(self.memory, batch, iteration)
        self._telemetry.history.advance(self._clock.wall_ms())
        began = self._clock.monotonic_ms()
        batch.commit()
        if self.memory.event_polls.waiting:
            self.memory.queries += self.memory.event_polls.pop_matching(*batch.committed_events())
        self._telemetry.committed((self._clock.monotonic_ms() - began) / 1000, len(iteration.items))

    def _in_time(self, began_ms: float) -> bool:
        return self._clock.monotonic_ms() - began_ms < MAX_APPLY_MS

    def _admit(self, iteration: Iteration, items: list[Item]) -> list[Item]:
        """Reject the commands that maintenance mode or low disk space rules out, and return the
        others.
        """
        if (reason := self._storage.maintenance_reason) is not None:
            items = admission.reject_for_maintenance(iteration, items, reason)
        return (
            admission.reject_adds(iteration, items)
            if items and not self._store.accepts_adds()
            else items
        )

    def _wait(self, wait_ms: float) -> float:
        """Wait for frames and return the monotonic time. Make up for any pause of the process."""
        began, leases = self._clock.monotonic_ms(), self.memory.leases
        self._hub.poll(wait_ms)
        ended = self._clock.monotonic_ms()
        late_ms = self._iteration_ms + max(0.0, ended - began - wait_ms)
        if late_ms > PAUSE_THRESHOLD_MS:
            self._telemetry.paused(late_ms)
            leases.postpone(late_ms)
        # Workers can renew once a gateway is connected, because a gateway listens for clients
        # before it connects.
        if self._hub.connected:
            leases.resume()
        else:
            leases.suspend(ended)
        return ended

    def _send_responses(self, iteration: Iteration) -> None:
        """Send the iteration's responses and notices, using one write per gateway."""
        for peer, call in self.memory.claims.pop_overdue(self._clock.monotonic_ms()):
            iteration.responses.append((peer, call, Claimed([])))
        if self.memory.broadcasts.waiting:
            self.memory.broadcasts.expire_polls()
        for peer, call, reply in iteration.responses:
            if call:
                peer.send(link.encode_response(call, reply))
        for peer, notice in (*iteration.notices.before, *iteration.notices.after):
            peer.send(link.encode(0, notice))
        self._hub.flush()

    def _run_queries(self) -> None:
        """Run queries against committed state until the time budget is used up.

        The rest wait for the next iteration.
        """
        memory = self.memory
        memory.expire_watches()
        if memory.sessions.setbacks.is_due():
            memory.sessions.setbacks.send(
                lambda query: self._reader.execute(query, self._time.now_ms())
            )
            self._hub.flush()
        if not memory.queries:
            return
        began, now_ms = self._clock.monotonic_ms(), self._time.now_ms()
        for _ in range(len(memory.queries)):
            if not memory.queries or not self._in_time(began):
                break
            peer, call, query = memory.queries.popleft()
            if peer.closed:
                continue
            if peer.saturated:
                memory.queries.append((peer, call, query))
                continue
            if isinstance(query, Broadcast | ReadBroadcasts):
                memory.broadcasts.execute(peer, call, query)
                continue
            if isinstance(query, StorageQuery):
                self._storage.execute(peer, call, query, now_ms)
                continue
            if isinstance(query, WaitJob) and self._reader.waits_for_active_job(query):
                memory.watches.open(Watch(peer, call, query), self._clock.monotonic_ms())
                continue
            if isinstance(query, GetJob | WaitJob):
                self._get_jobs(peer, {call: query}, now_ms)
                continue
            response = self._reader.execute(query, now_ms)
            if isinstance(response, Info):
                response = replace(
                    response,
                    maintenance_reason=self._storage.maintenance_reason,
                    restore_held_at_ms=memory.restore_held_at_ms,
                )
            if isinstance(query, ReadEvents) and event_polls.must_wait(query, response):
                memory.event_polls.open(peer, call, query, began)
            else:
                peer.send(link.encode_response(call, response))
        self._hub.flush()

    def _get_jobs(self, peer: Peer, calls: dict[int, GetJob | WaitJob], now_ms: int) -> None:
        """Run a GetJob or WaitJob query with those that directly follow it from its gateway."""
        waiting = self.memory.queries
        while waiting and len(calls) < MAX_JOBS_PER_READ:
            next_peer, call, query = waiting[0]
            if next_peer is not peer or not isinstance(query, GetJob | WaitJob):
                break
            waiting.popleft()
            calls[call] = query
        responses = self._reader.get_jobs(list(calls.values()), now_ms)
        for (call, query), response in zip(calls.items(), responses, strict=True):
            if isinstance(query, WaitJob) and self._reader.must_wait(query, response):
                self.memory.watches.open(Watch(peer, call, query), self._clock.monotonic_ms())
            else:
                peer.send(link.encode_response(call, response))

    def _run_maintenance(self, wrote: bool) -> None:
        mono = self._clock.monotonic_ms()
        if wrote:
            self._pruner.wrote()
            self._maintenance_ms = mono + IDLE_MS
            self._store.maintain(idle=False)
        elif (
            self._maintenance_ms is not None
            and self._maintenance_ms <= mono
            and not self._inbox.pending()
        ):
            self._maintenance_ms = mono + IDLE_MS if self._store.maintain(idle=True) else None
            heap.trim()


def _split_at_dependent_adds(chunk: list[Item]) -> Iterator[tuple[list[Item], bool]]:
    """Split a chunk at its first add of flows or grouped jobs. Yield each non-empty part and
    whether it starts there.
    """
    first = next(
        (index for index, item in enumerate(chunk) if _adds_dependent_jobs(item.command)),
        len(chunk),
    )
    for part, dispatch_first in ((chunk[:first], False), (chunk[first:], True)):
        if part:
            yield part, dispatch_first


def _adds_dependent_jobs(command: Command) -> bool:
    if isinstance(command, AddJobs):
        return bool(command.jobs and command.jobs[0].group_id)
    return isinstance(command, AddFlows)
