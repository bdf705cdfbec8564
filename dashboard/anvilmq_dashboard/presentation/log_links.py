"""Builds the link from a job to the cluster's log viewer."""

import re
from typing import Final
from urllib.parse import quote

from anvilmq_dashboard.presentation.formats import timestamp
from anvilmq_pods.pod_progress import pod_name
from anvilmq_proto.v1.types_pb2 import Job

PATTERN: Final = re.compile(r"https?://[^/?#{}\s]+[/?#]\S*")
"""A valid template. Its host has no placeholder, so a job cannot choose where the link leads."""
_MARGIN_MS: Final = 60_000
"""Covers differences between clocks, and the lines that a pod writes while it stops."""


def for_job(template: str, now_ms: int, job: Job) -> str:
    """Return the URL for a job, or an empty string if there is no viewer or the job has not run."""
    if not (template and job.starts):
        return ""
    started_ms = min(
        filter(None, [job.started_at_ms, *(one.started_at_ms for one in job.attempts)]), default=0
    )
    start_ms, end_ms = (
        (started_ms or job.created_at_ms) - _MARGIN_MS,
        (job.finished_at_ms or now_ms) + _MARGIN_MS,
    )
    values = {
        "job": job.job_id,
        "queue": job.queue,
        "pod": pod_name(job.progress_json) or job.worker_id,
        "start": timestamp(start_ms),
        "end": timestamp(end_ms),
        "start_ms": str(start_ms),
        "end_ms": str(end_ms),
    }
    # Other braces stay as they are, because some viewers put JSON in their URLs.
    return re.sub(
        rf"\{{({'|'.join(values)})\}}", lambda match: quote(values[match[1]], safe=""), template
    )
