"""The options that select jobs, and their conversion to a JobFilter."""

from typing import Annotated, Final, TypedDict

from anvilmq_cli import pb
from anvilmq_cli.exits import UsageError
from anvilmq_cli.input import times, values
from anvilmq_cli.input.options import option

_TERMINAL: Final = ("completed", "failed", "cancelled")


class FilterFlags(TypedDict):
    """Job filter options. A job must match every option that is set."""

    queue: Annotated[str | None, option("--queue QUEUE", "Match jobs in this queue.")]
    state: Annotated[
        list[str] | None,
        option(
            "--state A,B",
            "Match jobs in any of these states: waiting, delayed, active, waiting_children, completed, failed, "
            "cancelled. Can be repeated.",
        ),
    ]
    name: Annotated[str | None, option("--name NAME", "Match jobs with this name.")]
    label: Annotated[
        list[str] | None,
        option("--label KEY=VALUE", "Match jobs with this label. Can be repeated."),
    ]
    group_id: Annotated[str | None, option("--group-id ID", "Match jobs in this group.")]
    custom_id: Annotated[
        str | None, option("--custom-id ID", "Match the jobs with exactly this custom ID.")
    ]
    scheduler: Annotated[
        str | None, option("--scheduler NAME", "Match jobs created by this schedule.")
    ]
    since: Annotated[
        str | None, option("--since TIME", "Match jobs newer than this time or age, such as 2h.")
    ]
    before: Annotated[
        str | None, option("--before TIME", "Match jobs older than this time or age, such as 7d.")
    ]
    finish_reason: Annotated[
        str | None,
        option(
            "--finish-reason REASON",
            "Match jobs that finished for this reason, such as attempts_exhausted.",
        ),
    ]
    finished_after: Annotated[
        str | None,
        option(
            "--finished-after TIME",
            "Match jobs that finished after this time, such as 2030-01-31T09:30Z or 2h (ago).",
        ),
    ]
    finished_before: Annotated[
        str | None, option("--finished-before TIME", "Match jobs that finished before this time.")
    ]
    error: Annotated[
        str | None, option("--error TEXT", "Match jobs whose last error contains this text.")
    ]
    error_group: Annotated[
        str | None,
        option("--error-group PATTERN", "Match the jobs of one group from `job errors`."),
    ]
    retrying: Annotated[
        bool | None, option("--retrying", "Match jobs that are waiting for a retry after an error.")
    ]
    worker: Annotated[
        str | None, option("--worker ID", "Match jobs whose last attempt ran on this worker.")
    ]


def from_flags(flags: FilterFlags, now_ms: int) -> pb.job.JobFilter:
    """Build a filter from the options. Raises UsageError if one is invalid."""

    def instant_ms(flag: str, text: str | None) -> int:
        return times.bound_ms(flag, text, now_ms) if text else 0

    reason = flags["finish_reason"]
    return pb.job.JobFilter(
        queue=flags["queue"] or "",
        name=flags["name"] or "",
        group_id=values.group_id(flags["group_id"]),
        scheduler=flags["scheduler"] or "",
        states=[values.enum_name("--state", pb.types.JobState, state) for state in _states(flags)],
        labels=values.pairs("--label", flags["label"]),
        created_after_at_ms=instant_ms("--since", flags["since"]),
        created_before_at_ms=instant_ms("--before", flags["before"]),
        finish_reason=values.enum_name("--finish-reason", pb.types.FinishReason, reason)
        if reason
        else None,
        finished_after_at_ms=instant_ms("--finished-after", flags["finished_after"]),
        finished_before_at_ms=instant_ms("--finished-before", flags["finished_before"]),
        error=flags["error"],
        error_group=flags["error_group"],
        retrying=bool(flags["retrying"]),
        worker_id=flags["worker"],
        custom_id=flags["custom_id"],
    )


def is_empty(flags: FilterFlags) -> bool:
    """Return whether no filter is set."""
    return not any(flags.get(name) for name in FilterFlags.__annotations__)


def reject_empty_values(flags: FilterFlags) -> None:
    """Raise UsageError if a filter is an empty string, so that an unset shell variable cannot match
    every job.
    """
    for name in FilterFlags.__annotations__:
        if flags.get(name) == "":
            raise UsageError(
                f"--{name.replace('_', '-')}", "is empty; provide a value or omit the option"
            )


def require_not_terminal(flags: FilterFlags) -> None:
    """Raise UsageError if --state includes a finished state."""
    for state in _states(flags):
        if state in _TERMINAL:
            raise UsageError("--state", f"{state} jobs have already finished; remove this state")


def require_terminal(flags: FilterFlags) -> None:
    """Raise UsageError if --state includes an unfinished state."""
    for state in _states(flags):
        if state not in _TERMINAL:
            raise UsageError("--state", f"{state} jobs have not finished; remove this state")


def require_delayed(flags: FilterFlags) -> None:
    """Raise UsageError if --state includes any state but delayed."""
    if any(state != "delayed" for state in _states(flags)):
        raise UsageError("--state", "only delayed jobs can be promoted; remove this option")


def require_states(flags: FilterFlags) -> None:
    """Raise UsageError if --state is missing."""
    if not _states(flags):
        raise UsageError(
            "--state", "is required when deleting by filter, for example --state failed"
        )


def _states(flags: FilterFlags) -> list[str]:
    return values.split_lists("--state", flags["state"])
