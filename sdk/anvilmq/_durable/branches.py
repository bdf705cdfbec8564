"""Tracks the asyncio tasks that a handler creates, and finds those that can still make progress.

A run may suspend only when none of its tasks can continue. Suspending too early abandons work that
a plain call would have finished, and never suspending keeps a worker slot for days. asyncio cannot
say whether a task is stuck, so `survey` puts each unfinished task in one of three classes:

- An *idle* task is inside a step or a durable wait. The replay knows when it will continue.
- A *joining* task waits only for other tasks of the run, as in `gather`, `wait` or a task group.
- A *busy* task is any other. It may be ready to run, or wait for a socket, a timer or a lock.

A joining task continues only after one of the tasks that it waits for has ended. So if no task is
busy, every chain of waits ends at an idle task, and nothing happens until the replay lets it. If no
step is running either, the run can suspend. This argument needs two things.

First, the survey must see every task. The task factory records each one that is created in the
handler's context outside a step, and the replay adds any other when it reaches a step or wait. A
task that a step creates belongs to that step, which is idle until it returns. A task that runs only
library code, and that the handler does not await, is ignored, because it has no steps to reach.

Second, a task must count as joining only if it is. The survey reads the future that the task
awaits, and looks for tasks whose done callbacks refer to that future. If it finds none, the task is
busy, which only delays the suspension. The converse is an assumption. If something else can also
resolve that future, such as the timer of `asyncio.wait_for`, the run does not wait for it. The
survey reports the timers that it recognizes, so that the job's log can warn about them.

A busy task may never end, so the run waits for it only for one of the limits below. It then
suspends with a warning, and the next run starts that task again.
"""

import asyncio
import contextlib
import functools
import gc
import sysconfig
import zlib
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from contextvars import Context, ContextVar
from types import FrameType, FunctionType, MethodType
from typing import Any, Final, NamedTuple

from anvilmq._durable import set_order
from anvilmq._durable.asyncio_internals import (
    callbacks_of,
    gathered_by,
    is_armed,
    raced_in,
    raise_unwrapped,
    waiter_of,
)
from anvilmq._producer.running_job import RUNNING_JOB

AWAITED_S: Final = 60.0
"""How long a run waits for a branch that is outside any step, such as in a network read."""
BACKGROUND_S: Final = 2.0
"""The same for a task that the handler is not awaiting and that has never used a step or wait, such
as a heartbeat.
"""
LOCKED_S: Final = 0.25
"""The same for a branch that waits for a lock, event or queue. A suspended branch usually holds it.
"""

IN_STEP: Final[ContextVar[Any]] = ContextVar("anvilmq_step", default=None)
"""Describes the step whose function is running. The tasks that it creates are not branches."""

_LIBRARY_PATHS: Final = tuple(sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib"))

_CALLBACK_DEPTH: Final = 4

Task = asyncio.Task[Any]


class Busy(NamedTuple):
    """A task that is waiting for something outside the handler, and how long the run should wait
    for it.
    """

    task: Task
    limit_s: float
    location: str
    is_awaited: bool


class Survey(NamedTuple):
    """The states of the tasks of a run.

    Attributes:
        joining: The tasks that wait only for other branches, each with the members of the task
            group that it is leaving.
        racing: The tasks in `asyncio.wait`.
        timer: The asyncio function that has put a timeout on a wait, if any.
    """

    busy: list[Busy]
    joining: dict[Task, list[Task]]
    racing: list[Task]
    timer: str


class Branches:
    """The unfinished tasks of one run, apart from the one that runs the handler."""

    def __init__(self) -> None:
        self.tasks: set[Task] = set()
        self.on_end: Callable[[Task], None] | None = None
        self.created_count = 0

    def add(self, task: Task) -> None:
        if task not in self.tasks:
            self.tasks.add(task)
            task.add_done_callback(self._remove)

    def _remove(self, task: Task) -> None:
        self.tasks.discard(task)
        if self.on_end is not None:
            self.on_end(task)


def track_tasks(loop: asyncio.AbstractEventLoop) -> None:
    """Record the tasks that handlers create on this loop. Any existing task factory still creates
    them.
    """
    if not isinstance(factory := loop.get_task_factory(), _TaskFactory):
        loop.set_task_factory(_TaskFactory(factory))


class _TaskFactory:
    def __init__(self, previous: Callable[..., Any] | None) -> None:
        self._previous = previous

    def __call__(self, loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> Any:
        context: Context | None = options.get("context")
        job: Any = RUNNING_JOB.get(None) if context is None else context.get(RUNNING_JOB)
        attempt = None if job is None else job._attempt  # noqa: SLF001
        if (
            attempt is None
            or attempt.finished
            or getattr(IN_STEP.get(), "attempt", None) is attempt
        ):
            if self._previous:
                return self._previous(loop, coroutine, **options)
            return asyncio.Task(coroutine, loop=loop, **options)
        branches = attempt.branches = attempt.branches or Branches()
        if self._previous:
            task = self._previous(loop, coroutine, **options)
        else:
            # Every run creates its branches in the same order. The job's ID keeps the tasks of
            # different jobs from colliding in a set that they share.
            branches.created_count += 1
            task_hash = zlib.crc32(attempt.job_id.encode()) + branches.created_count
            task = set_order.Task(task_hash, coroutine, loop=loop, **options)
        branches.add(task)
        return task


def survey(
    coroutines: dict[Task, Any], idle: Iterable[Task], awaited: set[Task], package: str
) -> Survey:
    """Classify a run's tasks.

    Args:
        coroutines: Each unfinished task with its outermost coroutine.
        idle: The tasks that are inside a step or a durable wait.
        awaited: The tasks that are known to matter. Those that they wait for do too.
        package: The handler's top-level package, which is never a library.
    """
    idle, timer = set(idle), ""
    stacks = {task: list(await_frames(coroutine)) for task, coroutine in coroutines.items()}
    wakers = functools.cache(lambda: _wakers(stacks))
    joins = {
        task: _joined(task, frames, wakers) for task, frames in stacks.items() if task not in idle
    }
    relevant, pending = set[Task](), list(awaited)
    while pending:
        if (task := pending.pop()) in stacks and task not in relevant:
            relevant.add(task)
            pending += joins.get(task) or ()
    busy, joining = [], {}
    for task, frames in stacks.items():
        own = [frame for frame in frames if not _is_library(frame, package)]
        if task not in relevant and not own:
            continue  # For example, the maintenance task of a connection pool.
        if task in idle or (
            (joined := joins[task]) is not None and all(future in stacks for future in joined)
        ):
            timer = (
                timer
                or next(filter(None, map(_timer_name, frames)), "")
                or _timeout_block(coroutines[task])
            )
            if task not in idle:
                is_group = any(frame.f_code.co_name == "__aexit__" for frame in frames)
                joining[task] = list(joins[task] or ()) if is_group else []
            continue
        # Network libraries use locks and events too, so only those of the handler's own code count.
        callers = [
            frame for frame in frames if _module(frame) not in ("asyncio.locks", "asyncio.queues")
        ]
        is_locked = 0 < len(callers) < len(frames) and callers[-1] in own
        limit_s = LOCKED_S if is_locked else AWAITED_S if task in relevant else BACKGROUND_S
        location = (
            f"{own[-1].f_code.co_qualname}, line {own[-1].f_lineno}" if own else task.get_name()
        )
        busy.append(Busy(task, limit_s, location, task in relevant))
    racing = [task for task in relevant if stacks[task] and raced_in(stacks[task][-1])]
    return Survey(busy, joining, racing, timer)


def interrupt_race(task: Task, error: BaseException) -> None:
    """Make `asyncio.wait` raise the error, instead of returning as though one of its tasks had
    won.
    """
    if (waiter := waiter_of(task)) is not None and not waiter.done():
        waiter.set_exception(error)


def raise_at_joins(
    joining: dict[Task, list[Task]], tasks: set[Task], kind: type[BaseException]
) -> None:
    """Make each task raise this exception when its wait for other branches ends, instead of
    receiving their results.
    """
    for task, members in joining.items():
        _raise_on_wakeup(task, kind, members)
    owners = (
        getattr(callback, "__self__", None) for task in tasks for callback, _ in callbacks_of(task)
    )
    for group in {owner for owner in owners if isinstance(owner, asyncio.TaskGroup)}:
        raise_unwrapped(group, kind)


def _raise_on_wakeup(task: Task, kind: type[BaseException], members: list[Task]) -> None:
    def wake(resume: Callable[[Any], None], waiter: asyncio.Future[Any]) -> None:
        if waiter.cancelled() and not (members and all(member.done() for member in members)):
            # A task group interrupts its owner, which then waits again for the remaining members.
            resume(waiter)
            if members:
                _raise_on_wakeup(task, kind, members)
            return
        ended = (
            future for future in (waiter, *members) if future.done() and not future.cancelled()
        )
        # The failure of a branch's compensation must reach the handler instead.
        if not any(isinstance(future.exception(), Exception) for future in ended):
            waiter = task.get_loop().create_future()
            waiter.set_exception(kind())
        resume(waiter)

    waiter: Any = waiter_of(task)
    for callback, context in callbacks_of(waiter):
        if getattr(callback, "__self__", None) is task:
            waiter.remove_done_callback(callback)
            waiter.add_done_callback(functools.partial(wake, callback), context=context)


def _wakers(tasks: Iterable[Task]) -> dict[Any, list[Task]]:
    """Map each future to the tasks whose completion may resolve it.

    Functions such as `asyncio.gather` wait for a task by giving it a done callback that resolves a
    future. This finds the futures that a task's callbacks refer to, then those that their callbacks
    refer to, and so on. It does not follow references to other tasks.
    """
    wakers = defaultdict(list)
    for task in tasks:
        futures: list[Any] = [task]
        for future in futures:  # The list grows during the loop.
            callbacks = [callback for callback, _context in callbacks_of(future)]
            for woken in _futures_in(callbacks, _CALLBACK_DEPTH):
                if woken not in futures and not isinstance(woken, asyncio.Task):
                    futures.append(woken)
                    wakers[woken].append(task)
    return wakers


def _futures_in(values: Iterable[Any], depth: int) -> Iterator[Any]:
    for value in values:
        if issubclass(type(value), asyncio.Future):
            yield value
        elif depth and not issubclass(type(value), Branches | asyncio.AbstractEventLoop | type):
            with contextlib.suppress(Exception):  # The application's objects can raise anything.
                yield from _futures_in(_references(value), depth - 1)


def _references(value: Any) -> list[Any]:
    if type(value) is FunctionType:
        return gc.get_referents(*value.__closure__ or ())
    if type(value) is MethodType:
        return [value.__self__]
    if type(value) is functools.partial:
        return [value.func, *value.args, *value.keywords.values()]
    return list(value if type(value) is deque else getattr(value, "__dict__", {}).values())


def await_frames(awaiting: Any) -> Iterator[FrameType]:
    """Yield the frames of a coroutine, down to the coroutine that it is waiting in."""
    while (frame := getattr(awaiting, "cr_frame", None)) is not None:
        yield frame
        awaiting = awaiting.cr_await


def _joined(
    task: Task, frames: list[FrameType], wakers: Callable[[], dict[Any, list[Task]]]
) -> list[Any] | None:
    """Return the unfinished futures that the task is waiting for, or None if it is ready to run."""
    waiter = waiter_of(task)
    if waiter is None or waiter.done():
        return None
    # `wait` and `gather` can also be given futures that are not branches.
    futures = _leaves((frames and raced_in(frames[-1])) or [waiter])
    return [
        joined
        for future in futures
        for joined in (
            [future] if isinstance(future, asyncio.Task) else wakers().get(future, [future])
        )
    ]


def _leaves(futures: Iterable[Any]) -> Iterator[Any]:
    """Replace each result of `gather` with its arguments."""
    for future in futures:
        if (children := gathered_by(future)) is not None:
            yield from _leaves(children)
        elif not future.done():
            yield future


def _timer_name(frame: FrameType) -> str:
    name = frame.f_code.co_name
    is_timer = name in ("wait", "wait_for") and _module(frame) == "asyncio.tasks"
    return f"asyncio.{name}" if is_timer and frame.f_locals.get("timeout") is not None else ""


def _timeout_block(awaiting: Any) -> str:
    """Return "asyncio.timeout" if a coroutine is in such a block. Its frame then refers to the
    context manager.
    """
    while getattr(awaiting, "cr_frame", None) is not None:
        for value in gc.get_referents(awaiting):
            # A variable can refer to a block that has ended.
            if type(value) is asyncio.Timeout and is_armed(value):
                return "asyncio.timeout"
        awaiting = awaiting.cr_await
    return ""


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", ""))


def _is_library(frame: FrameType, package: str) -> bool:
    top = _module(frame).partition(".")[0]
    return top != package and (
        top.startswith("anvilmq") or frame.f_code.co_filename.startswith(_LIBRARY_PATHS)
    )
