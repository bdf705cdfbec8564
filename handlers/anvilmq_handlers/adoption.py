"""Support for handlers whose work outlives the worker, and is adopted by the next one."""

from anvilmq._worker import embedding
from anvilmq.context import Job


def mark_adoptable(job: Job) -> None:
    """Give the job no restart grace period, which would only delay its adoption if this worker
    died.
    """
    embedding.waive_restart_grace(job)
