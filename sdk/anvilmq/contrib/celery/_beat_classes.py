"""Decides whether schedulers can replace the class that `beat_scheduler` names."""

from typing import Any, Final

from celery import beat
from celery.utils.imports import import_from_cwd, symbol_by_name

_CHOOSES_ENTRIES: Final = (
    "Entry",
    "add",
    "get_schedule",
    "install_default_entries",
    "merge_inplace",
    "populate_heap",
    "schedule",
    "setup_schedule",
    "update_from_dict",
)
_SENDS_ENTRIES: Final = ("apply_async", "apply_entry", "is_due", "producer", "reserve", "send_task")


def is_replaceable(celery: Any) -> bool:
    """Return whether the class sends the same entries in the same way as Celery's own.

    A subclass that only extends `tick` or `sync`, for example for a liveness probe, is replaceable.
    """
    # Beat has always run the classes with other names, so their deployments do not expect
    # schedulers.
    if not str(celery.conf.beat_scheduler).endswith("PersistentScheduler"):
        return False
    scheduler_class = configured(celery)
    return scheduler_class is None or all(
        getattr(scheduler_class, name, None) is getattr(beat.PersistentScheduler, name)
        for name in (*_CHOOSES_ENTRIES, *_SENDS_ENTRIES)
    )


def configured(celery: Any) -> Any:
    """Return the class, or None if it cannot be imported, as when it was removed together with the
    beat process.
    """
    try:
        return symbol_by_name(celery.conf.beat_scheduler, imp=import_from_cwd)
    except Exception:  # noqa: BLE001 - importing user code can raise anything
        return None
