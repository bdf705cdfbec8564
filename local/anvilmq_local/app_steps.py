"""Reports the attempts of the user's own handlers as the runner reports those of pods."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterator
from typing import Any, cast

from anvilmq._jobs import retry_rules
from anvilmq._jobs.attempts import Attempt, Reports
from anvilmq.app import Anvil
from anvilmq.context import Job
from anvilmq.middleware import Middleware
from anvilmq_local import step_names
from anvilmq_local.attempts import Listener, fetch_lineage
from anvilmq_local.bundle import Bundle


class HandlerReporter(Middleware):
    """Tells a listener when a handler starts, logs and fails. Create it on the app's loop."""

    def __init__(self, app: Anvil, bundle: Bundle, listener: Listener) -> None:
        self._app = app
        self._bundle = bundle
        self._listener = listener
        self._loop = asyncio.get_running_loop()

    @contextlib.contextmanager
    def attempt(self, job: Job) -> Iterator[None]:
        """Report an attempt of a sync handler, which runs in a thread."""
        path = asyncio.run_coroutine_threadsafe(self._start(job), self._loop).result()
        with self._reporting(job, path):
            yield

    @contextlib.asynccontextmanager
    async def attempt_async(self, job: Job) -> AsyncIterator[None]:
        """Report an attempt of an async handler, unless the runner has it and reports it itself."""
        attempt = job._attempt  # noqa: SLF001
        if attempt.definition is not self._app.registry.find(job.queue, job.name):
            yield
            return
        with self._reporting(job, await self._start(job)):
            yield

    async def _start(self, job: Job) -> str:
        """Report the start of an attempt, and return its step's path."""
        names = step_names.of_job(job, await fetch_lineage(self._app, job), self._bundle)
        self._listener.started(names, job, stub=None)
        return names.path

    @contextlib.contextmanager
    def _reporting(self, job: Job, path: str) -> Iterator[None]:
        attempt = job._attempt  # noqa: SLF001
        reports = attempt.reports
        attempt.reports = cast("Reports", _EchoingReports(reports, self._listener, path))
        try:
            yield
        except asyncio.CancelledError:
            self._listener.stopped(path, job)
            raise
        except Exception as error:
            if retry_rules.postponement(error) is None:
                self._listener.failed(path, job, error)
            raise
        finally:
            attempt.reports = reports


class _EchoingReports:
    """Passes each log line to a listener too, because the broker's log drops some of a burst."""

    def __init__(self, reports: Reports, listener: Listener, path: str) -> None:
        self._reports = reports
        self._listener = listener
        self._path = path

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reports, name)

    def append_log(self, attempt: Attempt, level: str, line: str) -> None:
        self._reports.append_log(attempt, level, line)
        self._listener.logged(self._path, line, level)
