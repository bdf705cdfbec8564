"""An attempt of a local step, and the hooks through which its progress is reported."""

from collections.abc import Awaitable, Callable, Hashable, Mapping
from typing import Any, NamedTuple

from anvilmq.app import Anvil
from anvilmq.context import Job
from anvilmq.outcomes import CannotRunLocally, HandlerFailed
from anvilmq_local.step_names import Names
from anvilmq_local.stubs import Stub
from anvilmq_pods import lineage
from anvilmq_pods.lineage import Lineage


class Attempt(NamedTuple):
    """One attempt of a job.

    Attributes:
        path: The path of its step, such as `load.3.parse`.
        nodes: The nodes from its flow's root down to the job.
    """

    job: Job
    payload: bytes
    path: str
    nodes: Lineage
    stub: Stub | None


class Listener:
    """Hooks that the runner calls during a run.

    The CLI uses them to print progress. The test environment collects errors through `cannot_run`.
    The default methods do nothing. A `step` argument is the step's path, such as `load.3.parse`.
    """

    def started(self, names: Names, job: Job, stub: Stub | None) -> None:
        """Called at the start of each attempt, with the stub that replaces it, if any."""

    def logged(self, step: str, line: str, level: str) -> None:
        """Called with each line that a step writes. A handler may call it in another thread."""

    def rendered(self, step: str, pod: Mapping[str, Any]) -> None:
        """Called with a step's final pod manifest, just before the pod or its stub runs."""

    def failed(self, step: str, job: Job, error: Exception) -> None:
        """Called when an attempt fails. The job may still be retried."""

    def stopped(self, step: str, job: Job) -> None:
        """Called when an attempt is interrupted. `job.cause` gives the reason."""

    def cannot_run(self, error: Exception) -> None:
        """Called for a mistake in the setup, such as a missing stub or a failed assertion."""


def report_fatal(listener: Listener, error: Exception) -> HandlerFailed:
    """Report a mistake in the stubs or the manifests, and return the error to raise.

    Such a mistake must fail the whole run. The returned error is therefore a CannotRunLocally,
    which fails a flow even if the step is optional.
    """
    listener.cannot_run(error)
    return CannotRunLocally(str(error), permanent=True)


async def fetch_lineage(app: Anvil, job: Job) -> Lineage:
    """Return the nodes from a flow's root down to a job, or none for a job outside a flow."""
    if not job.flow_id:
        return ()
    return await lineage.fetch(app, read_uncached, job.flow_id, job.id)


async def read_uncached[T](
    key: Hashable,  # noqa: ARG001 - local attempts do not share their reads
    call: Callable[[], Awaitable[T]],
    *,
    since: float | None,  # noqa: ARG001
) -> T:
    """Make the call directly. Only a caching reader needs `key` and `since`."""
    return await call()
