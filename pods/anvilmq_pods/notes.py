"""Records an attempt's progress, warnings and blocking reason in the broker."""

from typing import Final

import msgspec

from anvilmq.context import Job
from anvilmq_common.workspaces import SCOPE_KEY, WORKSPACE_KEY
from anvilmq_pods.memory import Kills, Memory
from anvilmq_pods.pod_progress import POD_KEY

_MAX_WARNINGS: Final = 100


class Progress(msgspec.Struct, rename="camel"):
    """The job's progress value, from which a later runner or attempt continues.

    Attributes:
        pod: The latest pod, which belongs to `kubernetes_job`.
        installation: Identifies the database and the pool with which that Job was last seen.
        log_positions: The time of each container's last copied line.
        started_at_ms: When the first Job was created. A manual retry, which changes
            `starts_before_retry`, resets it.
        workspace: The UID of the claim that the latest pod mounted.
        scope: The job ID of the private node that the claim belongs to, unless it belongs to the
            flow.
        memory_kills: The memory that each container had when it was last killed for using more.
    """

    pod: str = msgspec.field(default="", name=POD_KEY)
    log_positions: dict[str, str] = {}
    kubernetes_job: str = ""
    installation: str | msgspec.UnsetType = msgspec.UNSET
    started_at_ms: int = 0
    starts_before_retry: int = 0
    workspace: str | msgspec.UnsetType = msgspec.field(default=msgspec.UNSET, name=WORKSPACE_KEY)
    scope: str | msgspec.UnsetType = msgspec.field(default=msgspec.UNSET, name=SCOPE_KEY)
    memory_kills: dict[str, Memory] | msgspec.UnsetType = msgspec.UNSET


def parse_progress(text: str | bytes) -> Progress:
    """Read a job's progress. It is empty if another kind of worker wrote it."""
    try:
        return msgspec.json.decode(text, type=Progress)
    except msgspec.DecodeError, RecursionError:
        return Progress()


class Notes:
    """Sends each of an attempt's reports once."""

    def __init__(self, job: Job) -> None:
        self._job = job
        self._warned: set[str] = set()
        self._blocked: tuple[str, str] | None = None
        self.progress = parse_progress(msgspec.json.encode(job.last_progress))

    @property
    def cause(self) -> str:
        """The message of what blocks the attempt, or an empty string."""
        return self._blocked[1] if self._blocked else ""

    def save(self) -> None:
        """Send the progress."""
        self._job.progress(self.progress)

    def record_memory_kills(self, kills: Kills) -> None:
        """Keep the memory of the containers that were killed, for the job's next attempt."""
        self.progress.memory_kills = {**(self.progress.memory_kills or {}), **kills}
        self.save()

    def warn(self, message: str) -> None:
        """Add a warning to the job's log."""
        if message not in self._warned and len(self._warned) < _MAX_WARNINGS:
            self._warned.add(message)
            self._job.log(message, level="warning")

    def report_blocked(self, reason: str, message: str) -> None:
        """Report why the attempt is making no progress, and add the message to the job's log.

        Unlike other reports, the reason is sent on every call, in case the broker has missed it.
        The log still gets each message only once.
        """
        self._blocked = (reason, message)
        self._job.set_blocked(reason, message)
        self.warn(message)

    def clear_blocked(self) -> None:
        """Report that the attempt is making progress."""
        if self._blocked is not None:
            self._blocked = None
            self._job.clear_blocked()
