"""Runs an app's startup hooks, lifespans and shutdown hooks."""

import asyncio
import contextlib
import contextvars
import functools
import inspect
import logging
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, Final

_log = logging.getLogger("anvilmq.worker")

Hook = Callable[[], object]
StartupHook = (
    Callable[..., object] | AbstractContextManager[object] | AbstractAsyncContextManager[object]
)

_MANAGERS: Final = (AbstractContextManager, AbstractAsyncContextManager)
_DECORATED: Final = (contextlib.ContextDecorator, contextlib.AsyncContextDecorator)
"""The types that a function with `@contextmanager` or `@asynccontextmanager` returns."""


class Lifespan:
    """Runs each hook once, however often `start` and `stop` are called.

    Attributes:
        error: Set if a lifespan has ended before `stop`, as one does when a task in its task group
            fails.
        on_error: Called as soon as that lifespan begins to close its resources.
    """

    def __init__(self, startup: Sequence[StartupHook], shutdown: Sequence[Hook]) -> None:
        self.error: RuntimeError | None = None
        self.on_error: Hook = lambda: None
        self._startup = startup
        self._shutdown = shutdown
        self._exits: list[Hook] = []
        self._started = False

    async def start(self) -> None:
        """Run the startup hooks. If one fails, leave the lifespans that were entered before it."""
        if self._started:
            return
        try:
            for hook in self._startup:
                if (manager := await _start(hook)) is not None:
                    self._exits.append(await _enter(manager, self._fail))
        except BaseException:
            await self.stop()
            raise
        self._started = True

    async def stop(self) -> None:
        """Run the shutdown hooks if startup succeeded, and then leave the lifespans, all in reverse
        order.
        """
        exits = [*self._exits, *(self._shutdown if self._started else ())]
        self._exits, self._started = [], False
        for hook in reversed(exits):
            try:
                await _call(hook)
            except Exception:  # noqa: BLE001 - the remaining hooks must still run
                _log.exception("shutdown_hook_failed: %s", getattr(hook, "__qualname__", hook))

    def _fail(self, error: RuntimeError) -> None:
        self.error = self.error or error
        self.on_error()


def is_lifespan(hook: Any) -> bool:
    """Return whether a hook is a generator or a context manager, or is declared to return one."""
    if isinstance(hook, type):
        return issubclass(hook, _MANAGERS)
    if isinstance(hook, _DECORATED) or not callable(hook):
        return isinstance(hook, _MANAGERS) or inspect.isgenerator(hook) or inspect.isasyncgen(hook)
    if isinstance(hook, functools.partial):
        return is_lifespan(hook.func)
    functions = (hook, inspect.unwrap(hook), type(hook).__call__)
    return any(map(inspect.isgeneratorfunction, functions)) or any(
        map(inspect.isasyncgenfunction, functions)
    )


def require_runnable(hook: object, option: str, *, allow_lifespan: bool = False) -> None:
    """Raise TypeError for a hook whose body does not run when it is called."""
    if is_lifespan(hook) and not allow_lifespan:
        problem = "is a generator or a context manager. Pass a plain function, or use on_startup for a lifespan"
    elif not is_lifespan(hook) and not callable(hook):
        problem = "is not callable. Pass the function itself, without calling it"
    else:
        return
    name = getattr(hook, "__qualname__", repr(hook))
    raise TypeError(f"{option}: {name} would never run, because it {problem}.")


async def _start(hook: Any) -> Any:
    """Call a startup hook, and return its context manager if it is a lifespan."""
    result = hook if isinstance(hook, _DECORATED) or not callable(hook) else await _call(hook)
    if inspect.isasyncgen(result):
        return contextlib.asynccontextmanager(lambda: result)()
    if inspect.isgenerator(result):
        return contextlib.contextmanager(lambda: result)()
    if not callable(hook) and not isinstance(hook, _MANAGERS):
        raise TypeError(
            f"on_startup needs a function, a generator or a context manager, got {hook!r}"
        )
    # A plain hook can return a connection that happens to be a context manager, and that it has
    # already opened.
    return (
        result
        if isinstance(result, _MANAGERS) and (is_lifespan(hook) or isinstance(result, _DECORATED))
        else None
    )


async def _enter(manager: Any, on_early_end: Callable[[RuntimeError], None]) -> Hook:
    """Enter a context manager, and return a hook that leaves it."""
    context = contextvars.copy_context()
    if not isinstance(manager, AbstractAsyncContextManager):
        await asyncio.to_thread(context.run, manager.__enter__)
        return functools.partial(context.run, manager.__exit__, None, None, None)
    entered, leaving = asyncio.get_running_loop().create_future(), asyncio.Event()

    # A worker starts and stops in different tasks, but a task group must be left by the task that
    # entered it.
    async def hold() -> None:
        early_end = None
        try:
            async with manager:
                entered.set_result(None)
                try:
                    await leaving.wait()
                except asyncio.CancelledError:
                    # Closing can take long, and the worker must take no jobs in the meantime.
                    on_early_end(
                        early_end := RuntimeError("a lifespan ended while its worker was running")
                    )
                    raise
        except Exception as error:
            if not entered.done():
                raise
            if early_end is None:
                _log.exception("shutdown_hook_failed: a lifespan ended with an error")
            else:
                early_end.__cause__ = error
        finally:
            if early_end is not None:
                _log.error(
                    "lifespan_ended: %s, so this process will exit",
                    early_end,
                    exc_info=early_end.__cause__,
                )

    async def leave() -> None:
        leaving.set()
        await asyncio.wait([task])

    task = asyncio.create_task(hold(), context=context)
    try:
        await asyncio.wait([entered, task], return_when=asyncio.FIRST_COMPLETED)
    except asyncio.CancelledError:
        task.cancel()
        raise
    if not entered.done():
        task.result()
    for variable, value in context.items():
        # Handlers see the context variables that a lifespan sets, as with any async hook.
        variable.set(value)
    return leave


async def _call(hook: Hook) -> object:
    result = hook() if inspect.iscoroutinefunction(hook) else await asyncio.to_thread(hook)
    return await result if inspect.isawaitable(result) else result
