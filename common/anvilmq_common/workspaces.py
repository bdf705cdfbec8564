"""The record of a workspace's use, which a runner stores as job progress and the broker reads
before a retry.
"""

from typing import Final

import msgspec

WORKSPACE_KEY: Final = "anvilmq.io/workspace"
SCOPE_KEY: Final = "anvilmq.io/workspace-scope"
DEFAULT_KEEP_FAILED_S: Final = 86_400


class WorkspaceUse(msgspec.Struct, frozen=True, omit_defaults=True):
    """Says that a job, or a step inside it, has used a workspace.

    Attributes:
        volume: Identifies the volume.
        scope: The job ID of the nested run that owns the workspace, or empty if the flow does.
        keep_failed_s: How long the workspace outlives a failure of its owner. It is set on loops
            and runs, except by runners before version 0.8.
        handlers: By queue, the names of jobs that mount the workspace, whether or not they have
            run.
    """

    volume: str = msgspec.field(name=WORKSPACE_KEY)
    scope: str = msgspec.field(default="", name=SCOPE_KEY)
    keep_failed_s: int | None = msgspec.field(
        default=None, name="anvilmq.io/workspace-keep-failed-seconds"
    )
    handlers: dict[str, list[str]] = msgspec.field(default={}, name="anvilmq.io/workspace-handlers")


def parse_use(progress_json: str) -> WorkspaceUse | None:
    """Return the record in a job's progress, or None if it has none."""
    try:
        return msgspec.json.decode(progress_json, type=WorkspaceUse)
    except msgspec.DecodeError, ValueError, RecursionError:
        return None
