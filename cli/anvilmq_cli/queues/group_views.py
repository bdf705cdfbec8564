"""Table columns and details for groups."""

from typing import Final

from anvilmq import rate_limits
from anvilmq.management import job_reasons
from anvilmq_cli.output.printer import View
from anvilmq_cli.output.tables import Column
from anvilmq_common import time_text
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.queue_service_pb2 import Group

_STATUSES: Final[dict[int, str]] = {
    types.WAIT_REASON_NEXT: "ready",
    types.WAIT_REASON_GROUP_BUSY: "busy",
    types.WAIT_REASON_DELAY: "delayed",
    types.WAIT_REASON_RATE_LIMITED: "rate-limited",
}


def view(queue: str, now_ms: int) -> View[Group]:
    return View(
        columns=(
            Column("GROUP", lambda group: group.group_id),
            Column("STATUS", _status),
            Column("PENDING", lambda group: str(group.pending)),
            Column("ACTIVE", lambda group: f"{group.active}/{group.concurrency}"),
            Column("HEAD", lambda group: group.head_job_id),
            Column(
                "BLOCKED BY", lambda group: group.halted_by_job_id or group.head_wait.holder_job_id
            ),
            Column(
                "SINCE",
                lambda group: (
                    time_text.age(group.head_wait.since_at_ms, now_ms) if group.head_job_id else ""
                ),
            ),
            Column("UNTIL", lambda group: time_text.iso(group.head_wait.until_at_ms), wide=True),
            Column("RATE LIMIT", _rate_limit, wide=True),
        ),
        details=lambda group: [
            ("Group", group.group_id),
            ("Status", _status(group)),
            ("Halted by", group.halted_by_job_id),
            ("Head", group.head_job_id),
            ("Blocked", _explanation(queue, group, now_ms)),
            ("Pending", str(group.pending)),
            ("Active", str(group.active)),
            ("Concurrency", str(group.concurrency)),
            ("Rate limit", _rate_limit(group)),
        ],
        name=lambda group: group.group_id,
    )


def _status(group: Group) -> str:
    if group.halted_by_job_id:
        return "halted"
    if group.paused:
        return "paused"
    return _STATUSES.get(group.head_wait.reason, "running" if group.active else "idle")


def _explanation(queue: str, group: Group, now_ms: int) -> str:
    if not group.head_job_id or group.head_wait.reason == types.WAIT_REASON_NEXT:
        return ""
    head = types.Job(queue=queue, group_id=group.group_id, wait=group.head_wait)
    return job_reasons.explain_wait(head, now_ms)


def _rate_limit(group: Group) -> str:
    return str(rate_limits.from_message(group.rate_limit) or "")
