"""Helpers for declaring options and arguments, and the declarations that several commands use."""

from typing import Annotated, NamedTuple


class Declaration(NamedTuple):
    """Describes a command's parameter in its `Annotated` type. An argument has no flags."""

    flags: tuple[str, ...]
    metavar: str | None
    help: str
    min: int | None = None
    max: int | None = None
    envvar: str | None = None


def option(
    usage: str,
    help: str,
    *,
    min: int | None = None,
    max: int | None = None,
    envvar: str | None = None,
) -> Declaration:
    """Declare an option from its usage, such as "-d --data JSON"."""
    flags = usage.split()
    metavar = None if flags[-1].startswith("-") else flags.pop()
    return Declaration(tuple(flags), metavar, help, min, max, envvar)


def argument(metavar: str, help: str) -> Declaration:
    """Declare a positional argument."""
    return Declaration((), metavar, help)


File = Annotated[str, argument("FILE|-", "YAML or JSON file. Use - for stdin.")]
Files = Annotated[list[str], argument("FILE|-", "YAML or JSON files. Use - for stdin.")]
QueueName = Annotated[str, argument("QUEUE", "Queue name.")]
Wait = Annotated[
    bool, option("--wait", "Wait for the result and print it. Exit with code 1 on failure.")
]
Log = Annotated[bool, option("--log", "Print the job's log to stderr while waiting.")]
Yes = Annotated[bool, option("-y --yes", "Skip the confirmation prompt.")]
DryRun = Annotated[bool, option("--dry-run", "Show what would happen without changing anything.")]
NamePrefix = Annotated[
    str | None, option("--prefix TEXT", "Only list names that start with this text.")
]
CancelReason = Annotated[
    str | None, option("--reason TEXT", "Reason to record on each job, up to 1 KiB.")
]
SkipCompensation = Annotated[
    bool, option("--force", "Skip or stop clean-up steps and the compensation of durable handlers.")
]
ResetAttempts = Annotated[
    bool,
    option(
        "--reset-attempts", "Reset the attempt count. By default, each job gets one more attempt."
    ),
]
Strict = Annotated[bool, option("--strict", "Exit with code 1 for a warning too. Use this in CI.")]
