"""The statements of the hot paths."""

from typing import Final

COLD: Final = {
    "active_jobs",
    "all_counts",
    "all_queues",
    "all_restart_graces",
    "count_old_failure_bytes",
    "count_waiting_letters",
    "delete_all_restart_graces",
    "flag_restored_run_records",
    "flag_restored_ticks",
    "list_dependents",
    "rewind_waits",
    "templates_mentioning",
}
"""Statements for startup, shutdown, storage, clock steps, new templates and the list of a
scheduler's dependents, which may scan a table, as checks and exports do.
"""


def hot(name: str) -> bool:
    """Return whether the statement runs while the broker is serving."""
    return name not in COLD and not name.startswith(
        ("structural_", "lost_", "derived_", "recount_", "export_")
    )
