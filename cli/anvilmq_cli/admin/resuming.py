"""The steps that `anvilmq admin resume` takes before it ends a hold."""

from typing import Final

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_cli import exits
from anvilmq_cli.admin import restore_checks
from anvilmq_cli.admin.findings import list_names
from anvilmq_cli.calls import consent
from anvilmq_cli.context import Cli
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoResponse

_OPERATOR_WAIT_S: Final = 15


async def preview(cli: Cli, admin: Admin, info: GetServerInfoResponse, *, ask: bool) -> None:
    """Print what resuming will do. Raises CommandExit if the user then declines.

    Only a terminal is asked, and only if a run may repeat or a scheduler may be outdated. It is
    asked once more if one of those lists changes before the answer.
    """
    warnings, risks = await _examine(cli, admin, info)
    for warning in warnings:
        cli.terminal.error(warning)
    if not (ask and risks and cli.terminal.stdin.isatty()):
        return
    _confirm(cli)
    warnings, current_risks = await _examine(cli, admin, info)
    if current_risks <= risks:
        return
    # An application can add a run during every question, so the second answer is final.
    cli.terminal.note(consent.CHANGED)
    for warning in warnings:
        cli.terminal.error(warning)
    _confirm(cli)


def _confirm(cli: Cli) -> None:
    if not cli.terminal.confirm("Resume the broker?"):
        raise exits.CommandExit(exits.FAILED, "nothing was changed")


async def _examine(
    cli: Cli, admin: Admin, info: GetServerInfoResponse
) -> tuple[list[str], set[str]]:
    """Return the warnings to print, and the facts among them that need consent."""
    warnings = []
    unexamined = await _wait_for_operator(cli, admin, info)
    if unexamined:
        warnings.append(
            "warning: the operator has not applied these schedulers since the restore, so they "
            f"will fire as they were in the backup: {list_names(unexamined)}"
        )
    risks = {f"unexamined {name}" for name in unexamined}
    try:
        async for finding in restore_checks.check_restore(info, admin):
            if finding.status == "warning":
                line = f"{finding.check}: {finding.detail}. {finding.remedy}"
                warnings.append(cli.terminal.with_program(line))
            if finding.check in (restore_checks.NEW_RUNS, restore_checks.ENDED_SUSPENSIONS):
                risks.add(finding.detail)
    except errors.PermissionDenied:
        cli.terminal.note("showing what will run needs the read scope on all queues")
    return warnings, risks


async def _wait_for_operator(cli: Cli, admin: Admin, info: GetServerInfoResponse) -> list[str]:
    """Give the operator time to examine the restored schedulers, and return those that remain."""
    for _ in range(_OPERATOR_WAIT_S):
        unexamined = await restore_checks.unexamined_definitions(info, admin)
        if not unexamined:
            break
        await cli.clock.sleep(1)
    return unexamined
