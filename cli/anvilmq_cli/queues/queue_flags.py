"""Builds queue settings from command-line options."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated, TypedDict

from anvilmq_cli import pb
from anvilmq_cli.exits import UsageError
from anvilmq_cli.input import job_specs
from anvilmq_cli.input.job_specs import PolicyFlags
from anvilmq_cli.input.options import option


class _SettingFlags(TypedDict):
    max_active: Annotated[
        int | None,
        option(
            "--max-active N",
            "Maximum number of running jobs across all workers. Use 0 for no limit.",
        ),
    ]
    rate_limit: Annotated[
        str | None,
        option(
            "--rate-limit RATE",
            "Maximum rate at which jobs start, such as 10/s or 500/15m. Use none for no limit.",
        ),
    ]
    max_jobs: Annotated[
        int | None,
        option(
            "--max-jobs N", "Reject new jobs while this many are unfinished. Use 0 for no limit."
        ),
    ]
    max_completed: Annotated[
        int | None,
        option("--max-completed N", "Number of completed jobs to keep. Use 0 for no limit."),
    ]
    max_failed: Annotated[
        int | None,
        option(
            "--max-failed N",
            "Maximum number of failed jobs to keep. The same limit applies separately to cancelled jobs. Use 0 "
            "for no limit.",
        ),
    ]
    group_concurrency: Annotated[
        int | None,
        option("--group-concurrency N", "Maximum number of running or suspended jobs per group."),
    ]
    group_rate_limit: Annotated[
        str | None,
        option("--group-rate-limit RATE", "Rate limit for each group. Use none for no limit."),
    ]
    on_group_failure: Annotated[
        str | None,
        option(
            "--on-group-failure continue|halt",
            "Whether a group runs its next job (continue) or stops until it is resumed (halt) after one of its "
            "jobs fails permanently.",
        ),
    ]
    ordering_delay: Annotated[
        str | None,
        option(
            "--ordering-delay DURATION",
            "Time to delay each job in a group, so that jobs that arrive out of order can be sorted. It is "
            "measured from the job's order key, a timestamp that defaults to its arrival time.",
        ),
    ]
    dead_letter_queue: Annotated[
        str | None,
        option(
            "--dead-letter-queue QUEUE",
            "Add a dead letter to this queue whenever a job fails permanently. Use an empty value to unset it.",
        ),
    ]
    dead_letter_job: Annotated[
        str | None,
        option(
            "--dead-letter-job NAME",
            "Add a dead letter with this name whenever a job fails permanently. Use an empty value to unset it.",
        ),
    ]
    dead_letter_expired: Annotated[
        bool | None,
        option(
            "--dead-letter-expired/--no-dead-letter-expired",
            "Also add a dead letter when a job expires before it starts.",
        ),
    ]


class QueueFlags(_SettingFlags, PolicyFlags):
    """Queue settings and default job options."""

    clear_defaults: Annotated[
        bool,
        option(
            "--clear-defaults",
            "Clear the queue's default job options before applying the ones given in this command.",
        ),
    ]


def to_config(
    flags: QueueFlags, current_defaults: pb.types.JobPolicy | None = None
) -> pb.queue.QueueConfig:
    """Convert the options that are set. Raises UsageError if one is invalid or there are none."""
    from anvilmq import queue_settings

    values = {
        name: value for name, value in flags.items() if value is not None and value is not False
    }
    if flags["dead_letter_expired"] is False:
        values["dead_letter_expired"] = False
    if not values:
        raise UsageError(
            "", "no settings were given; use an option such as --max-active or --rate-limit"
        )
    values.pop("clear_defaults", None)
    policy = {name: values.pop(name) for name in PolicyFlags.__annotations__ if name in values}
    try:
        config = queue_settings.to_message(values)
    except (TypeError, ValueError) as error:
        raise usage_error(error) from error
    if policy or flags["clear_defaults"]:
        spec = pb.types.JobSpec(policy=current_defaults)
        job_specs.from_flags(spec, policy)
        config.defaults.SetInParent()
        config.defaults.MergeFrom(spec.policy)
    return config


def usage_error(error: TypeError | ValueError) -> UsageError:
    """Report a setting that the SDK rejects under the name of its option."""
    name, _, problem = str(error).partition(": ")
    return UsageError(_flag_for(name), problem)


@contextmanager
def naming_flags() -> Iterator[None]:
    """Report a field that the broker rejects under the name of its option or argument."""
    from anvilmq.errors import InvalidArgument

    try:
        yield
    except InvalidArgument as error:
        if not error.fields:
            raise
        field, problem = next(iter(error.fields.items()))
        unit = " (in milliseconds)" if field.endswith("_ms") and problem[-1].isdigit() else ""
        raise UsageError(_flag_for(field), problem.removeprefix(f"{field}: ") + unit) from error


def _flag_for(field: str) -> str:
    name = (
        field.removeprefix("config.")
        .removeprefix("group_id_")
        .removeprefix("defaults.")
        .partition(".")[0]
        .removesuffix("_ms")
    )
    return (
        name.upper() if name in {"queue", "group_id", "duration"} else f"--{name.replace('_', '-')}"
    )
