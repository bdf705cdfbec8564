"""Copies records from the `logging` module to the log of the running job."""

import logging

from anvilmq._producer.running_job import RUNNING_JOB

__all__ = ["JobLogHandler"]


class JobLogHandler(logging.Handler):
    """A logging handler that passes each record to `Job.log`.

    It ignores records from outside a job.

    Add it to the root logger, or to your application's logger. The lines then appear in
    `anvilmq job logs` and on the dashboard, where anyone who can read the queue sees them.
    """

    def emit(self, record: logging.LogRecord) -> None:
        # A record from a child process passes through the handlers of both processes.
        if (job := RUNNING_JOB.get(None)) is None or getattr(record, "_in_job_log", False):
            return
        vars(record)["_in_job_log"] = True
        try:
            job.log(self.format(record), level=record.levelname.lower())
        except Exception:  # noqa: BLE001 - logging handlers must not raise
            self.handleError(record)
