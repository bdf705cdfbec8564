"""The authorization rule for each RPC: the scopes it requires, and the queues they must cover.

Every RPC needs an entry. A test compares the table with the protobuf descriptors.
"""

from collections.abc import Mapping
from enum import Enum
from typing import Any, Final

import msgspec
from google.protobuf.message import Message

from anvilmq_broker.gateway.auth.tokens import Caller


class QueueCheck(Enum):
    """How the queues of a request are authorized."""

    TOKEN = "Any valid token is accepted."
    ANYWHERE = "The scope may be for any queue, because the call involves no queue or presents a lease token."
    ALL = "The scope must cover every queue, because the call involves the whole broker."
    ITEMS = "The handler checks each job, pool or queue in the request."
    STORED = (
        "The handler or the engine looks up the job, definition or worker and checks its queues."
    )
    QUEUE = "The queue named in the request is checked."
    LIST = "The queue named in the request is checked. Without one, results are limited to authorized queues."


class Rule(msgspec.Struct, frozen=True):
    """The authorization rule for one RPC.

    Attributes:
        scopes: The caller needs at least one of these scopes.
        queue_check: How the queues of the request are authorized.
        field: Path of the request field that names the queue.
        override: A field path, and the scopes that are required instead when that field is set.
    """

    scopes: tuple[str, ...]
    queue_check: QueueCheck
    field: str = "queue"
    override: tuple[str, tuple[str, ...]] | None = None


ADD: Final = ("produce",)
WORK: Final = ("work",)
READ: Final = ("read",)
ADMIN: Final = ("admin",)
OPERATE: Final = ("operate",)
FIND: Final = ("produce", "read")

_UNLEASED: Final = ("without_lease", ("produce", "work"))
_OWNED: Final = ("owner", OPERATE)
_OWN_SCHEDULER: Final = ("scheduler.owner", OPERATE)
_OWN_TEMPLATE: Final = ("template.owner", OPERATE)

_TABLE: Final[Mapping[str, Mapping[str, Rule]]] = {
    "JobService": {
        "AddJob": Rule(ADD, QueueCheck.ITEMS),
        "AddJobBulk": Rule(ADD, QueueCheck.ITEMS),
        "AddJobStream": Rule(ADD, QueueCheck.ITEMS),
        "GetJob": Rule(FIND, QueueCheck.STORED),
        "WaitJob": Rule(FIND, QueueCheck.STORED),
        "ListJobs": Rule(READ, QueueCheck.LIST, "filter.queue"),
        "ListJobLogs": Rule(READ, QueueCheck.STORED),
        "CancelJob": Rule(("produce", "admin"), QueueCheck.STORED),
        "UpdateJob": Rule(ADMIN, QueueCheck.STORED, override=("lease_token", WORK)),
        "RetryJob": Rule(ADMIN, QueueCheck.STORED),
        "RedriveJob": Rule(ADMIN, QueueCheck.STORED),
        "PromoteJob": Rule(ADMIN, QueueCheck.STORED),
        "SignalJob": Rule(ADD, QueueCheck.STORED),
        "DeleteJob": Rule(ADMIN, QueueCheck.STORED),
        "RetryJobs": Rule(ADMIN, QueueCheck.LIST, "filter.queue"),
        "RedriveJobs": Rule(ADMIN, QueueCheck.LIST, "filter.queue"),
        "PromoteJobs": Rule(ADMIN, QueueCheck.LIST, "filter.queue"),
        "CancelJobs": Rule(
            ADMIN, QueueCheck.LIST, "filter.queue", override=("filter.custom_ids", ADD + ADMIN)
        ),
        "DeleteJobs": Rule(ADMIN, QueueCheck.LIST, "filter.queue"),
    },
    "WorkerService": {
        "Work": Rule(WORK, QueueCheck.ITEMS),
        "ClaimJobs": Rule(WORK, QueueCheck.ITEMS),
        "SettleJobs": Rule(WORK, QueueCheck.ANYWHERE),
        "RenewLeases": Rule(WORK, QueueCheck.ANYWHERE),
        "SaveSteps": Rule(WORK, QueueCheck.ANYWHERE),
        "ReportProgress": Rule(WORK, QueueCheck.ANYWHERE, override=_UNLEASED),
        "AppendJobLogs": Rule(WORK, QueueCheck.ANYWHERE, override=_UNLEASED),
        "ListWorkers": Rule(("read", "work"), QueueCheck.LIST),
        "DrainWorker": Rule(("work", "admin"), QueueCheck.STORED),
    },
    "ReceiptService": {
        "GetReceipt": Rule(FIND, QueueCheck.QUEUE),
        "ListReceipts": Rule(READ, QueueCheck.QUEUE),
        "ReleaseReceipt": Rule(ADD, QueueCheck.QUEUE),
        "DeleteReceipt": Rule(ADMIN, QueueCheck.QUEUE),
    },
    "SystemService": {
        "GetServerInfo": Rule((), QueueCheck.TOKEN),
        "GetStorageInfo": Rule(("read", "admin"), QueueCheck.ALL),
        "CreateBackup": Rule(ADMIN, QueueCheck.ALL),
        "ListBackups": Rule(ADMIN, QueueCheck.ALL),
        "VerifyBackup": Rule(ADMIN, QueueCheck.ALL),
        "CompactStorage": Rule(ADMIN, QueueCheck.ALL),
        "SetMaintenance": Rule(ADMIN, QueueCheck.ALL),
        "ResumeBroker": Rule(ADMIN, QueueCheck.ALL),
        "ListDefinitions": Rule(OPERATE, QueueCheck.LIST, ""),
        "ReleaseDefinition": Rule(OPERATE, QueueCheck.STORED),
        "ListRunRecords": Rule(("read", "admin"), QueueCheck.ALL),
        "UpdateRunRecords": Rule(ADMIN, QueueCheck.ALL),
        "ClaimDatabase": Rule(ADMIN, QueueCheck.ALL),
    },
    "QueueService": {
        "ListQueues": Rule(READ, QueueCheck.LIST, ""),
        "GetQueue": Rule(READ, QueueCheck.QUEUE),
        "UpdateQueue": Rule(ADMIN, QueueCheck.QUEUE),
        "ApplyQueue": Rule(ADMIN, QueueCheck.QUEUE, override=_OWNED),
        "ResetQueue": Rule(ADMIN, QueueCheck.QUEUE, override=_OWNED),
        "PauseQueue": Rule(ADMIN, QueueCheck.QUEUE),
        "ResumeQueue": Rule(ADMIN, QueueCheck.QUEUE),
        "RateLimitFor": Rule(("work", "admin"), QueueCheck.QUEUE),
        "DrainQueue": Rule(ADMIN, QueueCheck.QUEUE),
        "CleanQueue": Rule(ADMIN, QueueCheck.QUEUE),
        "ObliterateQueue": Rule(ADMIN, QueueCheck.QUEUE),
        "GetQueueMetrics": Rule(READ, QueueCheck.QUEUE),
        "GetQueueDetails": Rule(READ, QueueCheck.ITEMS),
        "GetQueueDemand": Rule(READ, QueueCheck.QUEUE),
        "GetDeduplication": Rule(READ, QueueCheck.QUEUE),
        "ReleaseDeduplication": Rule(ADMIN, QueueCheck.QUEUE),
        "ListGroups": Rule(READ, QueueCheck.QUEUE),
        "GetGroup": Rule(READ, QueueCheck.QUEUE),
        "UpdateGroup": Rule(ADMIN, QueueCheck.QUEUE),
        "PauseGroup": Rule(ADMIN, QueueCheck.QUEUE),
        "ResumeGroup": Rule(ADMIN, QueueCheck.QUEUE),
    },
    "FlowService": {
        "AddFlow": Rule(ADD, QueueCheck.ITEMS),
        "AddFlowBulk": Rule(ADD, QueueCheck.ITEMS),
        "AddFlowMerge": Rule(ADD, QueueCheck.ITEMS, override=("lease", ("produce", "work"))),
        "GetFlow": Rule(READ, QueueCheck.STORED),
        "BatchGetFlows": Rule(READ, QueueCheck.STORED),
        "GetChildrenValues": Rule(("work", "read"), QueueCheck.STORED),
        "ListFlows": Rule(READ, QueueCheck.LIST),
        "RetryFlow": Rule(ADMIN, QueueCheck.STORED),
        "PlanRetry": Rule(ADMIN, QueueCheck.STORED),
        "CancelFlow": Rule(ADMIN, QueueCheck.STORED),
        "ListApprovals": Rule(READ, QueueCheck.LIST),
        "DecideApproval": Rule(ADD, QueueCheck.STORED),
    },
    "FlowTemplateService": {
        "UpsertFlowTemplate": Rule(ADD, QueueCheck.ITEMS, override=_OWN_TEMPLATE),
        "GetFlowTemplate": Rule(READ, QueueCheck.STORED),
        "ListFlowTemplates": Rule(READ, QueueCheck.LIST, ""),
        "DeleteFlowTemplate": Rule(ADMIN, QueueCheck.STORED, override=_OWNED),
        "RunFlowTemplate": Rule(ADD, QueueCheck.STORED),
    },
    "SchedulerService": {
        "UpsertScheduler": Rule(ADD, QueueCheck.ITEMS, override=_OWN_SCHEDULER),
        "GetScheduler": Rule(READ, QueueCheck.STORED),
        "ListSchedulers": Rule(READ, QueueCheck.LIST),
        "DeleteScheduler": Rule(ADMIN, QueueCheck.STORED, override=_OWNED),
        "SetSchedulerSuspended": Rule(ADMIN, QueueCheck.STORED),
        "TriggerScheduler": Rule(ADD, QueueCheck.STORED),
        "ListTicks": Rule(READ, QueueCheck.STORED),
        "RepairScheduler": Rule(ADMIN, QueueCheck.STORED),
        "MarkTicksDone": Rule(ADMIN, QueueCheck.STORED),
        "CancelRepair": Rule(ADMIN, QueueCheck.STORED),
        "PreviewSchedule": Rule(READ, QueueCheck.ANYWHERE),
    },
    "EventService": {
        "WatchEvents": Rule(READ, QueueCheck.LIST, "queues"),
        "Broadcast": Rule(
            ("produce", "work", "read", "admin"), QueueCheck.ITEMS, override=("queues", ADD + WORK)
        ),
        "ReadBroadcasts": Rule(READ, QueueCheck.LIST, "queues", override=("queues", WORK)),
    },
}

RULES: Final[Mapping[str, Rule]] = {
    f"/anvilmq.v1.{service}/{method}": rule
    for service, methods in _TABLE.items()
    for method, rule in methods.items()
}
"""Authorization rules by RPC path."""


def check(rule: Rule, caller: Caller, request: Message | None) -> None:
    """Run the authorization checks that need no stored data. Pass None as the request of a
    streaming call.

    Raises:
        Rejected: The caller lacks a required scope.
    """
    if rule.queue_check is QueueCheck.TOKEN:
        return
    scopes = scopes_of(rule, request)
    caller.require_any(scopes)
    if rule.queue_check is QueueCheck.ALL:
        caller.require(scopes, "*")
    if (
        request is None
        or rule.queue_check not in (QueueCheck.QUEUE, QueueCheck.LIST)
        or not rule.field
    ):
        return
    queues: Any = _value(request, rule.field)
    for queue in [queues] if isinstance(queues, str) else queues:
        if queue:
            caller.require(scopes, queue)


def scopes_of(rule: Rule, request: Message | None) -> tuple[str, ...]:
    """Return the scopes that can authorize this request."""
    if (
        request is not None
        and rule.override is not None
        and _value(request, rule.override[0], presence=True)
    ):
        return rule.override[1]
    return rule.scopes


def _value(request: Message, path: str, *, presence: bool = False) -> Any:
    value: Any = request
    for name in path.split("."):
        field = value.DESCRIPTOR.fields_by_name[name]
        if presence and field.message_type is not None and not value.HasField(name):
            return None
        value = getattr(value, name)
    return value
