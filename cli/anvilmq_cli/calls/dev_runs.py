"""Finds the flow that `anvilmq dev` has started for a FlowRun."""

import contextlib
from typing import Final

from anvilmq import errors
from anvilmq_cli.context import Cli
from anvilmq_cli.input import job_ids
from anvilmq_proto.v1.job_service_pb2 import JobFilter, ListJobsRequest

_MAX_PAGES: Final = 20
"""A mistyped ID must not make a large broker search all of its jobs."""


async def find_flow(cli: Cli, text: str) -> str:
    """Return the flow ID of a FlowRun, given as NAME or flowrun/NAME.

    If there is none, return the text unchanged, so that the command reports it as an unknown ID.
    """
    key_suffix = f":{job_ids.dev_run_key(text.removeprefix('flowrun/'))}"
    request = ListJobsRequest(filter=JobFilter(search=key_suffix), skip_total=True)
    async with cli.admin() as admin:
        with contextlib.suppress(errors.PermissionDenied, errors.InvalidArgument):
            for _ in range(_MAX_PAGES):
                page = await admin.list_jobs(request)
                for job in page.jobs:
                    if job.job_id == job.flow_id and job.idempotency_key.endswith(key_suffix):
                        return job.flow_id
                if not page.next_page_token:
                    break
                request.page_token = page.next_page_token
    return text
