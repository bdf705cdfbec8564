"""Logs who changed a definition, a queue or the broker, or managed existing jobs."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final

import structlog
from google.protobuf.message import Message

from anvilmq_broker.domain import errors, ids
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.gateway import status
from anvilmq_broker.gateway.auth import access
from anvilmq_broker.gateway.auth.tokens import Caller
from anvilmq_broker.gateway.context import Timers
from anvilmq_broker.gateway.errors import Rejected
from anvilmq_broker.gateway.methods import METHODS, Method
from anvilmq_proto.v1 import types_pb2

log: Final = structlog.get_logger()

WINDOW_S: Final = 60
LINES_PER_WINDOW: Final = 60
"""The limit for each token's routine calls, and separately for its refused calls."""
_NEVER_LIMITED: Final = frozenset(
    "DecideApproval SignalJob UpsertFlowTemplate UpsertScheduler".split()
)
"""Calls that are never omitted when they succeed, although applications can make them."""
_AUDITED: Final = _NEVER_LIMITED | frozenset(
    """CancelJob UpdateJob RetryJob RedriveJob PromoteJob DeleteJob RetryJobs RedriveJobs PromoteJobs CancelJobs DeleteJobs
    DrainWorker ReleaseReceipt DeleteReceipt CreateBackup CompactStorage SetMaintenance ResumeBroker ReleaseDefinition
    UpdateQueue ApplyQueue ResetQueue PauseQueue ResumeQueue RateLimitFor DrainQueue CleanQueue ObliterateQueue
    ReleaseDeduplication UpdateGroup PauseGroup ResumeGroup RetryFlow CancelFlow DeleteFlowTemplate RunFlowTemplate
    DeleteScheduler SetSchedulerSuspended TriggerScheduler RepairScheduler CancelRepair MarkTicksDone
    UpdateRunRecords ClaimDatabase""".split()
)
PATHS: Final = frozenset(path for path in METHODS if path.rpartition("/")[2] in _AUDITED)
"""The RPCs that are audited. A test lists the others, so that each new RPC needs a decision."""
_IDENTIFIERS: Final = frozenset(
    """job_id flow_id queue name group_id template scheduler step worker_id custom_id custom_ids job_ids deduplication_id
    idempotency_key labels error_group label version dead_letter_queue dead_letter_job failed_in
    done_step done_steps""".split()
)
"""The text fields that are logged. Any other text could contain a payload or a token."""
_EXPANDED: Final = frozenset({"filter", "config", "key", "rate_limit"})
_OMITTED: Final = "[omitted]"
_MAX_TEXT: Final = 256
_MAX_ITEMS: Final = 20
MAX_FLOWS: Final = 250
"""This keeps a line well below the 16 KiB at which container runtimes split it."""
_CHANGE_FLAGS: Final = {
    "ClaimDatabase": "changed",
    "DeleteFlowTemplate": "deleted",
    "DeleteReceipt": "deleted",
    "DeleteScheduler": "deleted",
    "ReleaseDeduplication": "released",
    "ReleaseDefinition": "released",
    "ReleaseReceipt": "released",
    "ResetQueue": "changed",
    "SignalJob": "approval",
}
"""The field of each response that is false if the call did nothing worth logging."""
_UPSERTS: Final = ("ApplyQueue", "UpsertFlowTemplate", "UpsertScheduler")
_UNCHANGED: Final = (types_pb2.UPSERT_OUTCOME_UNCHANGED, types_pb2.UPSERT_OUTCOME_STALE_GENERATION)
_DENIED: Final = (errors.PERMISSION_DENIED, errors.UNAUTHENTICATED)


class Audit:
    """The audit log of one gateway."""

    def __init__(self, timers: Timers) -> None:
        self._timers = timers
        self._limited: Counter[tuple[str, bool]] = Counter()

    def record(
        self,
        method: Method,
        metadata: Mapping[str, str],
        caller: Caller | None,
        request: Any,
        result: Message | BaseException,
        flows: Sequence[JobRef] = (),
    ) -> None:
        """Write the audit line for a call, unless the call is exempt or its token has used up its
        limit of lines.

        A call that was denied access is never exempt. `caller` and `request` are None if the call
        failed before they were known. `flows` are the flows that the call acted on.
        """
        name = method.label.partition("/")[2]  # A label has the form "Service/Method".
        token = caller.token_name if caller else ""
        outcome = _outcome(result)
        code = errors.CODES.get(outcome)  # None if the call succeeded or its outcome is unknown.
        if code not in _DENIED and _is_exempt(name, request, result):
            return
        scopes = access.scopes_of(access.RULES[method.path], request)
        is_always_logged = name in _NEVER_LIMITED and outcome == "OK"
        # A call that producers or workers may make, and not only administrators, can be very
        # frequent.
        is_open_to_applications = "produce" in scopes or "work" in scopes
        is_routine = is_open_to_applications and not is_always_logged
        # A call is refused if it certainly had no effect. If the connection to the engine or the
        # client was lost, the call may have been applied.
        is_refused = request is None or code not in (None, errors.UNAVAILABLE)
        # Routine and refused calls could flood the log, so each token gets a limited number of
        # lines for them.
        if (is_routine or is_refused) and not self._admit(token, is_refused=is_refused):
            return
        fields = {
            "token": token,
            "method": method.label,
            "target": _describe(request),
            "outcome": outcome,
        }
        if user := user_of(metadata):
            fields["unverified_user"] = user
        results = _response_fields(result) if isinstance(result, Message) else {"count": 0}
        # Among the audited calls, only bulk actions are paged.
        is_bulk = hasattr(request, "page_token")
        log.info("audit", **fields, **(results | _flow_fields(flows, is_bulk=is_bulk)))

    def flush(self) -> None:
        """Report the lines that were omitted, and start a new window."""
        for (token, is_refused), count in self._limited.items():
            if count > LINES_PER_WINDOW:
                log.info(
                    "audit_omitted", token=token, refused=is_refused, count=count - LINES_PER_WINDOW
                )
        self._limited.clear()

    def _admit(self, token: str, *, is_refused: bool) -> bool:
        if not self._limited:
            self._timers.call_later(WINDOW_S, self.flush)
        self._limited[token, is_refused] += 1
        return self._limited[token, is_refused] <= LINES_PER_WINDOW


def _outcome(result: Message | BaseException) -> str:
    if isinstance(result, Rejected):
        return result.rejection.reason
    if isinstance(result, status.Failure):
        return status.reason_of(result)
    return "OK" if isinstance(result, Message) else "UNKNOWN"


def user_of(metadata: Mapping[str, str]) -> str:
    """Return the user name that the client claims to act for, or "". It is not verified."""
    return metadata.get("anvilmq-user", "")[:_MAX_TEXT]


def is_exempt_request(request: Any) -> bool:
    """Return whether a request needs no audit line, because it is a dry run or comes from a worker
    with a lease.
    """
    return bool(getattr(request, "dry_run", False) or getattr(request, "lease_token", ""))


def _is_exempt(name: str, request: Any, result: Any) -> bool:
    """Return whether a call needs no audit line. `result` is its response, or the exception that it
    raised.

    Dry runs, workers' calls, calls that changed nothing, and signals other than approvals are
    exempt.
    """
    if is_exempt_request(request):
        return True
    if not isinstance(result, Message):
        # Failed calls are logged, except for rejected signals. Signals are audited only because
        # they can approve a step, and a rejected one approved nothing.
        return name == "SignalJob" and _outcome(result) != "UNKNOWN"
    if name in _UPSERTS:
        return result.outcome in _UNCHANGED  # type: ignore[attr-defined]
    # These responses have a flag that says whether the call changed anything. For a signal, the
    # flag is `approval`.
    return name in _CHANGE_FLAGS and not getattr(result, _CHANGE_FLAGS[name])


def _flow_fields(flows: Sequence[JobRef], *, is_bulk: bool) -> dict[str, Any]:
    """Return the log fields with a call's flow IDs, so that a search for a run's ID finds the
    actions on its steps.
    """
    flow_ids = [ids.encode(flow.created_ms, flow.number) for flow in dict.fromkeys(flows)]
    if not flow_ids:
        return {}
    if not is_bulk:
        # A redrive involves a dead letter and the failed job that runs again, so it can record
        # two flows. Log the failed job's flow, which is recorded last.
        return {"flow_id": flow_ids[-1]}
    if len(flow_ids) <= MAX_FLOWS:
        return {"flow_ids": flow_ids}
    return {"flow_ids": flow_ids[:MAX_FLOWS], "flow_ids_omitted": len(flow_ids) - MAX_FLOWS}


def _response_fields(response: Message) -> dict[str, Any]:
    """Return the log fields for a response: the number of objects affected, and its job and flow
    IDs if it has any.
    """
    values = {field.name: getattr(response, field.name) for field in response.DESCRIPTOR.fields}
    counts = [
        value
        for name, value in values.items()
        if name.endswith("_count") and name not in ("skipped_count", "unfinished_count")
    ]
    named = {name: values[name] for name in ("job_id", "flow_id") if values.get(name)}
    if counts:
        count = sum(counts)
    elif values.get("existing"):
        count = 0  # The call repeated an earlier one.
    else:
        count = 1
    return {"count": count, **named}


def _describe(message: Message | None) -> dict[str, Any]:
    """Return the fields that identify a target or set an option, and only the others' names."""
    described: dict[str, Any] = {}
    for field, value in message.ListFields() if message is not None else ():
        if isinstance(value, Message):
            text = getattr(value, "name", _OMITTED)[:_MAX_TEXT]
            described[field.name] = _describe(value) if field.name in _EXPANDED else text
        elif field.enum_type:
            numbers = [value] if isinstance(value, int) else value[:_MAX_ITEMS]
            names = field.enum_type.values_by_number
            described[field.name] = ",".join(
                names[one].name if one in names else str(one) for one in numbers
            )
        elif isinstance(value, int | float):
            described[field.name] = value
        elif field.name in _IDENTIFIERS:
            # Formatting the whole of a very long list would be slow.
            start = value if isinstance(value, Mapping) else value[:_MAX_TEXT]
            described[field.name] = str(start)[:_MAX_TEXT]
        else:
            described[field.name] = _OMITTED
    return described
