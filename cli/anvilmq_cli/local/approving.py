"""Decides the approvals of a local run, from the options or by asking."""

import asyncio
import os
from collections.abc import Collection, Sequence

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_cli.exits import UsageError
from anvilmq_cli.output.terminal import Terminal
from anvilmq_local import patterns, stubs
from anvilmq_local.patterns import Coverage
from anvilmq_local.steps import LocalStep
from anvilmq_proto.v1.flow_service_pb2 import DecideApprovalRequest, ListApprovalsRequest

_POLL_S = 0.1


class Approver:
    """Decides each approval once it is due.

    Raises:
        UsageError: A pattern matches no approval.
    """

    def __init__(
        self,
        terminal: Terminal,
        steps: Sequence[LocalStep],
        approved: list[str],
        rejected: list[str],
    ) -> None:
        self._terminal = terminal
        self._approved = approved
        self._rejected = rejected
        self._steps = [step for step in steps if step.is_approval]
        self._check_patterns("--approve", approved)
        self._check_patterns("--reject", rejected)

    def _check_patterns(self, flag: str, given: list[str]) -> None:
        """Raise UsageError if one of an option's patterns matches no approval step."""
        for pattern in given:
            if not any(patterns.coverage(pattern, step.names.paths) for step in self._steps):
                raise UsageError(
                    flag, f"no approval matches {pattern!r}; {stubs.list_paths(self._steps)}"
                )

    def check_can_decide(self, completed_paths: Collection[str] = ()) -> None:
        """Raise an error if no option decides an approval, and there is no terminal to ask on.

        An approval needs no decision if it, or a step around it, is among the `completed_paths`.
        """
        for step in self._steps:
            if any(f"{step.path}.".startswith(f"{path}.") for path in completed_paths):
                continue
            is_decided = any(
                patterns.coverage(pattern, step.names.paths) is Coverage.ALL
                for pattern in (*self._approved, *self._rejected)
            )
            if not is_decided and not self._terminal.stdin.isatty():
                remedy = f"add --approve {step.path} or --reject {step.path}"
                raise step.resource.error(
                    f"{step.field}.signal: stdin is not a terminal, so the command cannot prompt for a decision; {remedy}"
                )

    def _decision_for(self, path: str) -> bool | None:
        """Return False if --reject matches a step, or else True if --approve does, or None if
        neither does.
        """
        names = (path, patterns.without_indexes(path))
        if any(patterns.matches(pattern, names) for pattern in self._rejected):
            return False
        if any(patterns.matches(pattern, names) for pattern in self._approved):
            return True
        return None

    async def run(self, admin: Admin) -> None:
        """Poll for waiting approvals and decide each, until cancelled. Return at once if no step is
        an approval.
        """
        if not self._steps:
            return
        while True:
            await asyncio.sleep(_POLL_S)
            for approval in (await admin.list_approvals(ListApprovalsRequest())).approvals:
                is_approved = self._decision_for(approval.step)
                if is_approved is None:
                    is_approved = await self._ask(approval.step)
                request = DecideApprovalRequest(job_id=approval.job_id)
                # Setting either field sets the decision. An empty string means its default result
                # or reason.
                if is_approved:
                    request.approve_json = ""
                else:
                    request.reject_reason = ""
                try:
                    await admin.decide_approval(request)
                except errors.CallError as error:
                    self._terminal.note(
                        f"step {approval.step} is no longer waiting: {error.message}"
                    )

    async def _ask(self, step: str) -> bool:
        """Prompt for a decision without blocking the steps that are running."""
        self._terminal.error(f"Approve step {step}? [y/N]")
        loop = asyncio.get_running_loop()
        descriptor = self._terminal.stdin.fileno()
        is_readable = asyncio.Event()
        loop.add_reader(descriptor, is_readable.set)
        try:
            await is_readable.wait()
        finally:
            loop.remove_reader(descriptor)
        return os.read(descriptor, 1_024).strip().lower() in (b"y", b"yes")
