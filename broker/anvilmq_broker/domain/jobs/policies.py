"""The options in effect for a job: retries, backoff, leases, what is kept."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import commands

DEFAULT: Final = commands.Policy()


def merge(patch: commands.PolicyPatch | None, queue: commands.PolicyPatch | None) -> commands.Policy:
    """The job's own options, else the queue's, else the broker's defaults [1.6, 9.23].

    max_starts is raised to max_attempts unless the job sets it (it is then checked at the border).
    """
    if patch is None and queue is None:
        return DEFAULT
    values = {
        name: value
        for source in (queue, patch)
        if source is not None
        for name in commands.PolicyPatch.__struct_fields__
        if (value := getattr(source, name)) is not None
    }
    merged = commands.Policy(**values)
    if merged.max_starts < merged.max_attempts:
        merged = replace(merged, max_starts=merged.max_attempts)
    return merged
