"""Gets the user's consent to a retry or a run that the broker has refused or warns about."""

from __future__ import annotations

import copy
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Final, Protocol

from anvilmq import errors
from anvilmq.management import tick_history
from anvilmq_cli import exits
from anvilmq_operations.consent import retry_consent
from anvilmq_proto.v1.flow_template_service_pb2 import (
    RunFlowTemplateRequest,
    RunFlowTemplateResponse,
)
from anvilmq_proto.v1.scheduler_service_pb2 import TriggerSchedulerRequest, TriggerSchedulerResponse
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoRequest
from anvilmq_proto.v1.types_pb2 import Confirmation

if TYPE_CHECKING:
    from anvilmq.admin import Admin
    from anvilmq_cli.output.terminal import Terminal

CHANGED: Final = "this has changed since the question, so nothing was done"
_QUESTION: Final = "Retry it anyway?"


def of_user(
    terminal: Terminal, accepted: Collection[str] = (), *, may_ask: bool
) -> retry_consent.Accepts:
    """Accept the causes that the options cover, and ask about the others on a terminal."""

    def accepts(error: errors.CallError) -> bool:
        if retry_consent.cause(error) in accepted:
            return True
        if not (may_ask and terminal.stdin.isatty()):
            return False
        terminal.error(error.message)
        return terminal.confirm(_QUESTION)

    return accepts


class Preview(Protocol):
    """The dry run of a retry or a redrive."""

    @property
    def warnings(self) -> Sequence[str]: ...
    @property
    def later_steps(self) -> Sequence[str]: ...


async def to_warnings(
    terminal: Terminal, previews: Mapping[str, Callable[[], Awaitable[Preview]]], kind: str
) -> dict[str, Confirmation | None]:
    """Ask a terminal about the warnings of some retries, until none of them has a new one.

    Args:
        previews: Fetches the dry run of each job or flow, by its ID.
        kind: "job" or "flow".

    Returns:
        The IDs to retry, each with what the user has accepted, if it had a preview.
    """
    accepted: dict[str, Confirmation | None] = dict.fromkeys(previews)
    has_asked = terminal.stdin.isatty()
    while has_asked:
        has_asked = False
        for subject_id, earlier in list(accepted.items()):
            preview = await _fetch(previews[subject_id])
            if preview is None:
                continue
            accepted[subject_id] = Confirmation(
                warnings=preview.warnings, later_steps=preview.later_steps
            )
            if set(preview.warnings) <= set(earlier.warnings if earlier else ()):
                continue
            has_asked = True
            for warning in preview.warnings:
                terminal.error(f"warning: {kind} {subject_id}: {warning}")
            if not terminal.confirm(_QUESTION):
                del accepted[subject_id]
    return accepted


async def _fetch(fetch_preview: Callable[[], Awaitable[Preview]]) -> Preview | None:
    try:
        return await fetch_preview()
    except errors.PermissionDenied:
        return None  # A token can be allowed a retry, but not its plan.
    except errors.NotFound, errors.FailedPrecondition, errors.AlreadyExists, errors.QueueFull:
        return None  # The retry gets the same error, and reports it or asks about it.


async def start_run[
    Request: TriggerSchedulerRequest | RunFlowTemplateRequest,
    Response: TriggerSchedulerResponse | RunFlowTemplateResponse,
](
    terminal: Terminal,
    admin: Admin,
    start: Callable[[Request], Awaitable[Response]],
    request: Request,
    time_zone: str | None,
) -> Response:
    """Start a run, after asking a terminal about its date and warnings if it has any.

    Without a `time_zone`, the date is neither shown nor checked. The response has only the
    warnings that were not shown. Raises CommandExit if the user declines.
    """
    while True:
        now_ms = (await admin.get_server_info(GetServerInfoRequest())).now_at_ms
        stated_ms = request.run_time_ms if isinstance(request, RunFlowTemplateRequest) else 0
        dry_run = copy.deepcopy(request)
        dry_run.dry_run = True
        try:
            warnings = (await start(dry_run)).warnings
        except errors.AlreadyExists:
            return await start(request)  # A template's dry run ignores the run key.
        date = ""
        if time_zone is not None:
            date = tick_history.local_time(stated_ms or now_ms, time_zone).date().isoformat()
        question = f"Start a run for {date} anyway?" if date else "Start a run anyway?"
        for warning in warnings:
            terminal.error(f"warning: {warning}")
        if warnings and not terminal.confirm(question):
            raise exits.CommandExit(exits.FAILED, "no run was started")
        confirmed = copy.deepcopy(request)
        confirmed.confirmed.CopyFrom(Confirmation(warnings=warnings, date=date, shown_at_ms=now_ms))
        if warnings and isinstance(confirmed, TriggerSchedulerRequest):
            confirmed.strict = False
        try:
            response = await start(confirmed)
        except errors.RevisionMismatch as error:
            if error.metadata.get("field") != "confirmed":
                raise
            terminal.note(CHANGED)
            continue
        response.warnings[:] = [text for text in response.warnings if text not in warnings]
        return response
