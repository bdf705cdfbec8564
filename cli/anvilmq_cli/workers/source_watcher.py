"""Watches Python files for `anvilmq dev --reload`."""

import asyncio
from pathlib import Path

import watchfiles

from anvilmq_cli import exits


class SourceWatcher:
    """Records changes under a directory, ignoring installed packages and caches."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._changed = asyncio.Event()
        self._task = asyncio.create_task(self._watch())
        self._task.add_done_callback(lambda _: self._changed.set())

    def reset(self) -> None:
        self._changed.clear()

    async def wait(self) -> None:
        """Return once a file has changed since the last reset."""
        if not self._task.done():
            await self._changed.wait()
        if self._task.done():
            raise exits.CommandExit(
                exits.FAILED,
                f"error: cannot watch {self._directory} ({self._task.exception()}); try WATCHFILES_FORCE_POLLING=1",
            )

    def close(self) -> None:
        self._task.cancel()

    async def _watch(self) -> None:
        python_files = watchfiles.PythonFilter()
        async for changes in watchfiles.awatch(
            self._directory, watch_filter=python_files, ignore_permission_denied=True
        ):
            if any("site-packages" not in Path(path).parts for _, path in changes):
                self._changed.set()
