"""Names the right command for a command or an option of another tool, such as `queue purge`."""

from typing import Final

_ADVICE: Final = {
    "lint": "`anvilmq schedule lint` or `anvilmq flow template lint`",
    "flow lint": "`anvilmq flow template lint`",
    "queue purge": (
        "`anvilmq queue drain` to delete waiting jobs, "
        "or `anvilmq queue clean` to delete jobs by state"
    ),
    "schedule trigger": "`anvilmq schedule run`",
}
_OPTION_ADVICE: Final = {
    ("worker run", "--reload"): (
        "worker run cannot reload. Use `anvilmq dev --app MODULE:APP --reload`, which also runs a broker"
    ),
    ("schedule run", "--at"): (
        "This command runs a schedule now. Use `anvilmq schedule backfill NAME --from START --to END` for past times"
    ),
}


def for_command(words: str) -> str | None:
    """Return the commands to use instead of an unknown one such as `queue purge`."""
    return _ADVICE.get(words)


def for_option(command_path: str, option: str) -> str | None:
    """Return the advice for an unknown option of a command such as `anvilmq schedule run`."""
    command = " ".join(command_path.split()[-2:])
    return _OPTION_ADVICE.get((command, option))
