"""Lets a worker take over the schedulers that were stored by workers that have gone.

The worker overwrites each such scheduler with its own version of the `beat_schedule` entry. Two
kinds of scheduler are left alone:

- One whose worker is still connected. Otherwise two versions of the app would keep overwriting each
  other's timing, and would miss ticks.
- One that beat has stored or deleted. During a deployment, the new beat may run while old workers
  are still up, and they must not undo its changes.
"""

import logging
import threading
from collections.abc import Collection
from typing import Any, Final

from anvilmq.app import Anvil
from anvilmq.contrib.celery import _control, _schedules

_log = logging.getLogger("anvilmq.celery")

_CHECK_S: Final = 20.0
"""A worker has gone if two successive checks miss it. After a broker's restart, it reconnects
within this time.
"""


def watch(
    anvil: Anvil, celery: Any, queues: Collection[str], worker: str, stopped: threading.Event
) -> None:
    """Periodically overwrite orphaned schedulers with this worker's entries, until `stopped`.

    A scheduler is an orphan if the worker that stored it is not connected. That worker may just be
    reconnecting, so a scheduler is overwritten only if it is an orphan in two successive checks.
    """
    previous_orphans: set[tuple[str, object]] = set()
    last_error_type = ""
    while not stopped.wait(_CHECK_S):
        try:
            orphans = _orphans(anvil, celery)
            names = {name for name, _worker_id in orphans & previous_orphans}
            if names:
                restored = _schedules.declare(anvil, celery, queues, worker, only=names)
                if restored:
                    _log.info(
                        "schedulers_restored: %s, because the worker that stored them has gone",
                        ", ".join(restored),
                    )
            previous_orphans = orphans
            last_error_type = ""
        except Exception as error:  # noqa: BLE001 - the app's routers can raise anything
            is_repeated = type(error).__name__ == last_error_type
            if not is_repeated and not stopped.is_set():
                _log.warning("schedulers_not_restored: %s", error)
            previous_orphans = set()
            last_error_type = type(error).__name__


def _orphans(anvil: Anvil, celery: Any) -> set[tuple[str, object]]:
    """Return each scheduler whose worker is not connected, with that worker's ID."""
    stored = _schedules.stored_by_workers(anvil, celery)
    connected = {
        name
        for queue in {queue for queue, _ in stored.values()}
        for worker in _control.connected_workers(anvil, queue)
        for name in (worker.identity.worker_id, worker.identity.name)
    }
    return {(name, worker) for name, (_, worker) in stored.items() if worker not in connected}
