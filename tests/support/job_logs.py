"""Reads a job's log."""

from anvilmq.admin import Admin
from anvilmq_proto.v1.job_service_pb2 import ListJobLogsRequest


async def log_lines(app, job_id):
    page = await app.client.run(
        lambda client: Admin(client.transport()).list_job_logs(ListJobLogsRequest(job_id=job_id))
    )
    return [(line.level, line.line) for line in page.lines]
