"""Decides when each branch of a durable handler may continue, and when its run suspends.

Every outcome that the handler sees has a *turn*, which is saved with it. Concurrent branches
receive their outcomes one at a time, in the order of their turns, so a race or a `gather` ends the
same way in every run. New work starts only after the saved outcomes have been replayed, because one
of them may cancel it.
"""

import asyncio
import contextlib
import itertools
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent import futures
from typing import Any, Final, NamedTuple, NoReturn, Protocol

from anvilmq._durable import asyncio_internals, branches
from anvilmq._durable.branches import Branches, Task
from anvilmq._durable.history import History
from anvilmq._durable.saved_failures import Failures
from anvilmq._transport import threads
from anvilmq._transport.iothread import Reply
from anvilmq._transport.routines import Routine
from anvilmq.outcomes import CancelRequested, Suspended
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire

_QUIET_ITERATIONS: Final = 5
"""Loop iterations without activity after which every task has reacted to the last outcome."""
_POLL_S: Final = 0.02
_INBOX: Final = (types.CHECKPOINT_KIND_SIGNAL, types.CHECKPOINT_KIND_MESSAGE)


def is_only(error: BaseException, kind: type[BaseException]) -> bool:
    """Return whether the error has this class, or is a task group's collection of nothing else."""
    if isinstance(error, BaseExceptionGroup):
        return all(is_only(member, kind) for member in error.exceptions)
    return isinstance(error, kind)


class Host(Protocol):
    """The parts of an attempt that its replay uses."""

    delivery: wire.Delivery
    definition: Any
    task: asyncio.Task[None] | None
    first_task: asyncio.Task[None] | None
    coroutine: Any
    branches: Branches | None
    codec_error: BaseException | None
    cause: Any
    thread_id: int

    @property
    def may_succeed_late(self) -> bool: ...


class _Start(NamedTuple):
    """A branch that wants to start new work, or to see a wait that ended at `order`."""

    order: int
    exclusive: bool


class Replay:
    """The state that a run's steps and waits share. Branches in threads are not ordered, but can
    use it safely.

    Attributes:
        inbox: The job's signals and messages by sequence number, oldest first.
        seen: The latest turn that the handler has seen.
        has_advanced: Whether the run has started new work or seen a new outcome.
        waits: The waits that the run suspended for.
        suspended: Whether the run is ending. No step starts after this is set.
        abort_error: The error that ends the run, whatever the handler does.
        hold_reason: Why the job must be held, whatever the handler does.
        failed_try: The error of a try in this run whose backoff suspends the job.
        cancel_calls_ms: How long to wait for the calls in `waits`, if the suspension cancels them.
        compensation: The checkpoint of a cancelled job that is compensating.
        cancelling: Whether that cancellation has yet to reach the handler.
        cancel_turn: The turn at which it does.
    """

    is_stub = False

    def __init__(
        self, host: Host, checkpoints: Iterable[types.Checkpoint], warn: Callable[[str], None]
    ) -> None:
        self._host, self._warn = host, warn
        self._stored = {
            (checkpoint.kind, checkpoint.name): checkpoint for checkpoint in checkpoints
        }
        stored = list(self._stored.values())
        sent = [checkpoint for checkpoint in stored if checkpoint.kind in _INBOX]
        self.inbox = dict(
            sorted(
                (checkpoint.sequence or index, checkpoint)
                for index, checkpoint in enumerate(sent, 1)
            )
        )
        self.seen = 0
        self.has_advanced = False
        self.waits: list[wire.Wait] = []
        self.suspended = False
        self.abort_error: Exception | None = None
        self.hold_reason = ""
        self.failed_try: BaseException | None = None
        self.cancel_calls_ms = 0
        self.has_ended = False
        self.history = History(host.delivery.job_id, stored, is_strict=host.definition.strict)
        self.failures = Failures(
            max(
                (old.after_turn for old in stored if old.kind != types.CHECKPOINT_KIND_PATCH),
                default=0,
            )
        )
        opted_in = (
            checkpoint
            for checkpoint in stored
            if checkpoint.kind == types.CHECKPOINT_KIND_COMPENSATION
        )
        self.compensation = next(
            (checkpoint for checkpoint in opted_in if checkpoint.due_at_ms), None
        )
        self.cancelling = self.compensation is not None
        self.cancel_turn = self.compensation.turn if self.compensation else 0
        # Dictionaries keep the turns in order, and can drop any of them.
        self._saved_turns = dict.fromkeys(
            sorted(checkpoint.turn for checkpoint in stored if checkpoint.turn)
        )
        self._new_turns: dict[int, None] = {}
        self._turn_numbers = itertools.count(max(self._saved_turns, default=0) + 1)
        self._lock = threading.Lock()
        self._running = 0
        self._idle: list[futures.Future[None]] = []
        self._loop: asyncio.AbstractEventLoop | None = None
        self._by_turn: dict[int, asyncio.Future[bool]] = {}
        self._starting: dict[asyncio.Future[bool], _Start] = {}
        self._parked: dict[asyncio.Future[bool], wire.Wait | None] = {}
        self._catching_up: dict[asyncio.Future[bool], None] = {}
        self._pauses: list[None] = []
        self._uncancelled: set[Task] = set()
        self._finishing: asyncio.Future[bool] | None = None
        self._waits_for_background = True
        self._inside: dict[Task, int] = {}
        self._durable_tasks: set[Task] = set()
        self._busy_since: dict[Task, float] = {}
        self._quiet = 0
        self._next_check: asyncio.Handle | None = None

    def find(self, kind: types.CheckpointKind, name: str) -> types.Checkpoint | None:
        """Return what an earlier run or a sender stored under this name."""
        return self._stored.get((kind, name))

    @property
    def is_deciding(self) -> bool:
        """Whether a branch is waiting for this object, which lets it continue after a limited real
        time.
        """
        return bool(
            self._by_turn or self._starting or self._parked or self._catching_up or self._finishing
        )

    @property
    def is_repeating(self) -> bool:
        """Whether an earlier run got further than this one has."""
        return not self.has_advanced and self.history.goes_beyond(self.seen)

    def owes_cancellation(self) -> bool:
        """Return whether the job's cancellation has yet to reach the calling branch."""
        if self._uncancelled and self._current_task() in self._uncancelled:
            return (handled := sys.exception()) is None or not is_only(handled, CancelRequested)
        return self.cancelling

    @property
    def is_ordered(self) -> bool:
        """Whether the caller is a task of an async handler or the thread of a sync one, and so
        replays in order.
        """
        if self._host.thread_id:
            return threading.get_ident() == self._host.thread_id and threads.running_loop() is None
        return self._current_task() is not None

    def check_reached(self) -> None:
        """Hold the job if this run has skipped code that an earlier run executed.

        Call this before the run starts new work or suspends. By then, it must have repeated every
        `job.patched()` call that returned True in an earlier run. With `strict=True`, it must also
        have reached the steps, calls and waits that earlier strict runs had begun by this turn.
        That second check applies only if the caller replays in order.
        """
        history = self.history
        reason = history.missing_patch()
        if not reason and history.is_strict and self.is_ordered:
            reason = self._missing_work
        if reason:
            self.hold(reason)

    @property
    def _missing_work(self) -> str:
        return self.history.missing_work(self.seen)

    @property
    def _is_replaying(self) -> bool:
        return bool(
            self._saved_turns or self._catching_up or self.history.patches or self._missing_work
        )

    # Routines for steps and waits

    def receive_turn(self, turn: int) -> Routine[None]:
        """Wait until the handler may see the outcome with this turn, or at once if the turn is
        0.
        """
        try:
            if turn and not self.suspended and self._enter() and self._branches.tasks:
                yield from self._block(self._by_turn, turn)
        finally:
            self.end_turn(turn)

    def start(self, order: int = 0, *, exclusive: bool = False) -> Routine[None]:
        """Wait until the calling branch may start new work or see a new outcome.

        Args:
            order: When the outcome occurred, or 0 for new work. Lower values continue first.
            exclusive: Whether the branch will consume a message. Such a branch continues alone,
                after the earlier ones, because they may cancel it and the message would be lost.
        """
        if not self._enter():
            # The caller is a thread, and threads are not ordered. Only give the other threads time
            # to reach the `job.patched()` calls that earlier runs saved.
            self._wait_for_threads(lambda: self.history.patches)
        elif self._branches.tasks and (order or self._is_replaying):
            # The handler has concurrent tasks, so `_decide` chooses when this one continues.
            yield from self._block(self._starting, _Start(order, exclusive))

    def catch_up(self) -> Routine[None]:
        """Wait until the other branches have replayed as much as they can without this one."""
        if not self._enter():
            self._wait_for_threads(self.history.unreached)
        elif self._branches.tasks and self.history.unreached():
            yield from self._block(self._catching_up, None)

    def park(self, wait: wire.Wait | None) -> Routine[None]:
        """Raise Suspended once no branch can continue. Return only if the branch must receive the
        job's cancellation.
        """
        if self._uncancelled and self.owes_cancellation():
            self._uncancelled.discard(self._current_task())
        elif self._enter():
            yield from self._block(self._parked, wait)
        elif self.cancelling or wait is None:
            self._take_cancel_turn()
        else:
            self._wait_for_threads(lambda: self.history.patches)
            self.check_reached()
            self.waits.append(wait)
            yield from self._wait_for_steps(then_suspend=True)
            raise Suspended

    @contextlib.contextmanager
    def new_turn(self) -> Iterator[int]:
        """Reserve the next turn. Later ones wait until the block has passed it to `receive_turn`,
        or has ended.
        """
        turn = self.reserve_turn()
        try:
            yield turn
        finally:
            self.end_turn(turn)

    def reserve_turn(self) -> int:
        """Return the next turn, which the caller must pass to `receive_turn` or `end_turn`."""
        with self._lock:
            turn = next(self._turn_numbers)
            self._new_turns[turn] = None
        return turn

    @contextlib.contextmanager
    def running(self, *, is_work: bool = True) -> Iterator[None]:
        """Hold back suspension during the block. If it `is_work`, other branches can replay in the
        meantime.
        """
        with self._lock:
            if self.suspended:
                raise Suspended
            self._running += 1
        task = self._current_task() if is_work else None
        self._mark(task)
        try:
            yield
        finally:
            self._unmark(task)
            with self._lock:
                self._running -= 1
                idle, self._idle = ([], self._idle) if self._running else (self._idle, [])
            for future in idle:
                # A waiting task can be cancelled at any moment.
                with contextlib.suppress(futures.InvalidStateError):
                    future.set_result(None)

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Give no branch an outcome during the block, which takes no time in later runs and must
        not decide a race.
        """
        with self.running():
            self._pauses.append(None)
            try:
                yield
            finally:
                self._pauses.pop()

    def hold(self, reason: str) -> NoReturn:
        """End the run and hold the job, because the code does not fit its history."""
        self.hold_reason = self.hold_reason or reason
        self.stop()

    def abort(self, error: Exception, *, permanent: bool) -> NoReturn:
        """End the run with an error that the handler must not catch, because a later run would not
        see it.
        """
        self.abort_error = self.abort_error or error
        if permanent and self.abort_error is error:
            self._host.codec_error = error
        self.stop()

    def stop(self) -> NoReturn:
        """End the run without letting any branch start something new."""
        self.suspended = True
        self._poke()
        raise Suspended from self.abort_error

    def finish(self, *, failed: bool) -> Routine[None]:
        """After the handler has ended, wait until each of its other branches has ended or is in a
        durable wait.
        """
        self._waits_for_background = failed
        try:
            if self._host.cause is not None and (failed or not self._host.may_succeed_late):
                return
            if (
                self._host.branches
                and self._host.branches.tasks
                and self._enter(is_ending=True)
                and self._loop
            ):
                self._finishing = self._loop.create_future()
                self._poke()
                with self._marked(self._current_task()):
                    yield Reply(self._finishing)
            else:
                yield from self._wait_for_steps(then_suspend=False)
        finally:
            self._finishing, self.has_ended = None, True
            if self._current_task() is not None:
                for task in list(self._inside):
                    task.cancel()

    # Blocking and waking branches

    @property
    def _branches(self) -> Branches:
        self._host.branches = self._host.branches or Branches()
        return self._host.branches

    def _current_task(self) -> Task | None:
        """Return the calling task, or None if the caller is in a thread or on another loop."""
        loop = threads.running_loop()
        if loop is not None and (self._loop is None or self._loop.is_closed()):
            self._loop, self._next_check = loop, None
        return asyncio.current_task(loop) if loop is not None and loop is self._loop else None

    def _enter(self, *, is_ending: bool = False) -> bool:
        """Note that the calling task has reached a step or wait. Return False if the caller is not
        such a task.
        """
        if self.suspended and not is_ending:
            raise Suspended
        if (task := self._current_task()) is None:
            return False
        host = self._host
        # An eager branch can get here before the handler has first awaited and has a `task`.
        if task is not (host.task or host.first_task):
            self._branches.add(task)
            self._durable_tasks.add(task)
        self._branches.on_end = self._on_task_end
        self._busy_since.pop(task, None)
        if asyncio_internals.problem and self._branches.tasks and not is_ending:
            self.hold(asyncio_internals.problem)
        return True

    @contextlib.contextmanager
    def _marked(self, task: Task | None) -> Iterator[None]:
        self._mark(task)
        try:
            yield
        finally:
            self._unmark(task)

    def _mark(self, task: Task | None) -> None:
        """Note that a task has entered a step or wait."""
        if task is not None:
            self._inside[task] = self._inside.get(task, 0) + 1

    def _unmark(self, task: Task | None) -> None:
        if task is None:
            return
        self._inside[task] -= 1
        if not self._inside[task]:
            del self._inside[task]
        self._poke()

    def _block(self, blocked: dict[Any, Any], entry: Any) -> Routine[None]:
        future = asyncio.get_running_loop().create_future()
        key, value = (entry, future) if blocked is self._by_turn else (future, entry)
        blocked[key] = value
        self._poke()
        try:
            with self._marked(self._current_task()):
                if not (yield Reply(future)):
                    raise Suspended
        finally:
            blocked.pop(key, None)

    def _wait_for_steps(self, *, then_suspend: bool) -> Routine[None]:
        while True:
            with self._lock:
                if not self._running:
                    self.suspended |= then_suspend
                    return
                idle = threads.new_future()
                self._idle.append(idle)
            yield Reply(idle)

    def _wait_for_threads(self, unreached: Callable[[], object]) -> None:
        """Give the handler's other threads, which cannot be observed, a limited time to replay."""
        if threading.get_ident() != self._host.thread_id:
            for _ in range(round(branches.BACKGROUND_S / _POLL_S)):
                if not unreached():
                    return
                time.sleep(_POLL_S)

    def end_turn(self, turn: int) -> None:
        """Let the outcomes after this turn reach their branches."""
        with self._lock:
            self._saved_turns.pop(turn, None)
            self._new_turns.pop(turn, None)
            self.seen = max(self.seen, turn)
        self._poke()

    def _on_task_end(self, task: Task) -> None:
        self._durable_tasks.discard(task)
        self._busy_since.pop(task, None)
        if (self.suspended or self.compensation) and not task.cancelled():
            # Otherwise asyncio logs that Suspended or CancelRequested was never retrieved.
            task.exception()
        self._poke()

    def _poke(self) -> None:
        """Decide again once the loop is quiet. A change in a thread is found by polling instead."""
        if self.is_deciding and self._loop is not None and threads.running_loop() is self._loop:
            # The next check is a poll.
            if self._next_check is not None and self._quiet >= _QUIET_ITERATIONS:
                self._next_check.cancel()
                self._next_check = None
            self._quiet = 0
            self._next_check = self._next_check or self._loop.call_soon(self._check, self._loop)

    def _check(self, loop: asyncio.AbstractEventLoop) -> None:
        self._quiet += 1
        self._next_check = None
        if self._quiet < _QUIET_ITERATIONS:
            self._next_check = loop.call_soon(self._check, loop)
        elif self.is_deciding:
            self._next_check = loop.call_later(_POLL_S, self._check, loop)
            self._decide(loop)

    def _decide(self, loop: asyncio.AbstractEventLoop) -> None:
        """Let the next branch continue, or end the run if none can."""
        if self.suspended:
            self._suspend_blocked_branches()
            return
        if self._pauses:
            return  # No branch may receive an outcome while one is inside a `paused` block.
        if self._continue_in_order():
            return
        # No branch is waiting for the next turn. A task that is busy with other work may yet ask
        # for it, so give such tasks a limited time to reach a step.
        survey = self._survey()
        if any(self._keeps_waiting_for(busy, loop.time()) for busy in survey.busy):
            return
        # Nothing more can be replayed now, so wake the branches that wait for that in `catch_up`.
        if _wake(self._catching_up):
            return
        if self._missing_work and any(busy.is_awaited for busy in survey.busy):
            # With `strict=True`, a job is held if its run skips a step that an earlier run saved.
            # Turn that check off, because a busy task may only be late, for example behind a lock.
            self.history.is_strict = False
        if not self._awaits_retried_call() and (self._skip_unreachable_turns() or self._admit()):
            return
        if self._running or self._new_turns:
            return  # Work is in progress, or a new outcome has yet to reach its branch.
        self._end_run(survey)

    def _suspend_blocked_branches(self) -> None:
        """Make each branch that is blocked in a step or wait raise Suspended.

        If the handler has ended and is waiting in `finish`, wake it once no step is running.
        """
        blocked = [*self._by_turn.values(), *self._starting, *self._parked, *self._catching_up]
        _wake(blocked, proceed=False)
        if self._finishing and not self._running:
            _wake([self._finishing])

    def _awaits_retried_call(self) -> bool:
        """Return whether a call with a saved turn is running again, so later outcomes must wait."""
        parked = (self.find(wait.kind, wait.name) for wait in self._parked.values() if wait)
        return not self.cancelling and any(stored and stored.turn for stored in parked)

    def _skip_unreachable_turns(self) -> bool:
        """Wake the branch that waits for the earliest saved turn, and return whether there is one.

        Call this when no branch asks for the next saved turn, because the branch that had it was
        cancelled or the handler's code has changed. The replay then skips ahead to a turn that a
        branch does wait for. It never skips the job's cancellation: if that comes first, no branch
        is woken and the result is False.
        """
        awaited_turns = [turn for turn in self._by_turn if turn in self._saved_turns]
        if not awaited_turns:
            return False
        turn = min(awaited_turns)
        # A cancellation is delivered to the parked branches, which are those in a durable wait.
        can_deliver_cancellation = self.cancelling and bool(self._parked)
        if can_deliver_cancellation and 0 < self.cancel_turn < turn:  # 0 means no turn yet.
            return False
        _wake([self._by_turn[turn]])
        return True

    def _continue_in_order(self) -> bool:
        """Wake the branch whose turn it is, or those that can start. Return whether the run is
        making progress.
        """
        with self._lock:
            heads = [next(iter(turns), 0) for turns in (self._saved_turns, self._new_turns)]
        if self._missing_work:
            heads[0] = 0  # The next saved outcome could cancel the branch that is on its way there.
        if self._catching_up:
            # A patch that the job has evidently passed returns before the next outcome, so that a
            # race keeps its winner.
            heads = [] if self.history.is_overdue(self.seen) else heads[:1]
        if any(turn in self._by_turn and _wake([self._by_turn[turn]]) for turn in heads):
            return True
        return not self._is_replaying and (self._admit() or self._running > 0)

    def _admit(self) -> bool:
        """Wake the branches that want to start, in order. Return whether there were any."""
        starting = sorted(self._starting.items(), key=lambda item: item[1].order)
        shared = list(itertools.takewhile(lambda item: not item[1].exclusive, starting))
        return _wake(future for future, _ in shared or ([] if self._new_turns else starting[:1]))

    def _survey(self) -> branches.Survey:
        host = self._host
        coroutines = {task: task.get_coro() for task in self._branches.tasks if not task.done()}
        awaited = set(self._durable_tasks)
        if host.task is not None and not host.task.done():
            coroutines[host.task] = host.coroutine or host.task.get_coro()
            awaited.add(host.task)
        package = str(getattr(host.definition.fn, "__module__", "")).partition(".")[0]
        return branches.survey(coroutines, self._inside, awaited, package)

    def _keeps_waiting_for(self, busy: branches.Busy, now: float) -> bool:
        if busy.limit_s == branches.BACKGROUND_S and not self._waits_for_background:
            return False
        # Waiting must not use up the attempt's own time.
        timeout_s = self._host.delivery.attempt_timeout_ms / 1_000
        limit_s = min(busy.limit_s, timeout_s / 2) if timeout_s else busy.limit_s
        return now < self._busy_since.setdefault(busy.task, now) + limit_s

    def _end_run(self, survey: branches.Survey) -> None:
        """Handle a run in which no branch can continue."""
        waits = [
            wait for future, wait in self._parked.items() if wait is not None and not future.done()
        ]
        if self.cancelling and self._parked:
            self._take_cancel_turn()
            # A branch that is waiting for a semaphore, for example, receives it at its next step or
            # wait.
            self._uncancelled = {busy.task for busy in survey.busy}
            branches.raise_at_joins(survey.joining, self._branches.tasks, CancelRequested)
            _wake(self._parked)
            return
        must_resume = self.compensation or any(
            wait.kind == types.CHECKPOINT_KIND_STEP_FAILURE for wait in waits
        )
        if self._finishing and not (waits and must_resume):
            _wake([self._finishing])
            return
        with self._lock:
            if self._running or not waits:
                return
            self.suspended = True
        self.waits += waits
        if not self._host.thread_id:
            self.hold_reason = (
                self.hold_reason or self.history.missing_patch() or self._missing_work
            )
        self._report_races(survey, waits)
        for racing in survey.racing:
            branches.interrupt_race(racing, Suspended())
        _wake(self._parked, proceed=False)
        if (task := self._host.task) is not None and any(busy.task is task for busy in survey.busy):
            task.cancel()

    def _report_races(self, survey: branches.Survey, waits: list[wire.Wait]) -> None:
        if stalled := [busy for busy in survey.busy if busy.limit_s > branches.LOCKED_S]:
            self._warn(
                f"the job suspended while a task was still busy outside any step ({stalled[0].location}). "
                "If the job needs that work, move it into a step."
            )
        elif survey.timer and any(
            wait.kind != types.CHECKPOINT_KIND_STEP_FAILURE
            and self.find(wait.kind, wait.name) is None
            for wait in waits
        ):
            self._warn(
                f"the timeout of {survey.timer}() cannot cover {waits[0].name!r}, because it does not run while the job "
                "is suspended. Use the wait's own timeout, or race it against job.sleep() with asyncio.wait()."
            )

    def _take_cancel_turn(self) -> None:
        if not self.cancel_turn:
            self.cancel_turn = next(self._turn_numbers)
        self.cancelling = False
        self.end_turn(self.cancel_turn)


def _wake(blocked: Iterable[asyncio.Future[bool]], *, proceed: bool = True) -> bool:
    """Resume branches, or make them raise Suspended. Return whether any were still waiting."""
    waiting = [future for future in blocked if not future.done()]
    for future in waiting:
        future.set_result(proceed)
    return bool(waiting)
