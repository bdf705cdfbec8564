"""Finds out which database driver the engine will use, for the `broker_starting` log event."""

import asyncio
import sys
from typing import Final

from anvilmq_broker.app.settings import Settings, child_environment
from anvilmq_broker.store.db.driver_choice import LIBSQL_PROBE, choose_driver

_PROBE: Final = f"import sqlite3; sqlite3.connect(':memory:').execute({LIBSQL_PROBE!r})"


async def log_fields(settings: Settings) -> dict[str, str]:
    """Name the store, and for a database file its driver, which need not be libSQL."""
    if settings.store != "libsql":
        return {"store": settings.store}
    is_linked = await _engine_loads_libsql(settings)
    return {"store": settings.store, "driver": choose_driver(is_linked_to_libsql=is_linked)}


async def _engine_loads_libsql(settings: Settings) -> bool:
    # Only the engine preloads the library, and a preload can fail silently.
    probe = await asyncio.create_subprocess_exec(
        sys.executable,
        "-P",
        "-S",
        "-c",
        _PROBE,
        stderr=asyncio.subprocess.DEVNULL,
        env=child_environment(settings, "engine"),
    )
    return await probe.wait() == 0
