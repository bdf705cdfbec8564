"""Builds the list of a broker's problems."""

from collections.abc import Iterable, Iterator
from typing import Final

from anvilmq_common import time_text
from anvilmq_monitoring import health
from anvilmq_monitoring.problems import broker_rules, queue_rules, scheduler_rules
from anvilmq_monitoring.problems.model import Kind, Problem, SubjectType
from anvilmq_monitoring.problems.snapshot import Snapshot
from anvilmq_proto.v1.flow_service_pb2 import Approval

MAX_APPROVAL_DAYS: Final = 7
"""Long enough that a weekend or a public holiday causes no warning."""
_DAY_MS: Final = 86_400_000
_RANKS: Final = {kind: rank for rank, kind in enumerate(Kind)}


def find(
    snapshot: Snapshot, is_covered: queue_rules.FailureFilter = queue_rules.is_scheduled
) -> list[Problem]:
    """Return a broker's problems, with the worst first.

    Args:
        snapshot: The broker's state.
        is_covered: Selects the failed jobs that need no notice about their queue.
    """
    now_ms = snapshot.info.now_at_ms
    problems = list(broker_rules.of_availability(snapshot.info))
    if snapshot.storage is not None:
        problems += broker_rules.of_storage(snapshot.storage, now_ms)
    dead_letter_queues = health.dead_letter_targets(snapshot.queues)
    for queue in snapshot.queues:
        problems += queue_rules.of_queue(queue, now_ms, dead_letter_queues, is_covered)
    paused_queues = {problem.name for problem in problems if problem.kind is Kind.PAUSED}
    for scheduler in snapshot.schedulers:
        problems += scheduler_rules.of_scheduler(scheduler, paused_queues)
    problems += _old_approvals(snapshot.approvals, now_ms)
    return by_severity(problems)


def by_severity(problems: Iterable[Problem]) -> list[Problem]:
    """Sort problems by their kind, with the expected ones last."""
    return sorted(problems, key=lambda problem: (problem.is_expected, _RANKS[problem.kind]))


def _old_approvals(approvals: Iterable[Approval], now_ms: int) -> Iterator[Problem]:
    """Yield one problem for each flow whose oldest approval was probably forgotten."""
    oldest: dict[str, Approval] = {}
    for approval in sorted(approvals, key=lambda approval: approval.started_at_ms):
        if now_ms - approval.started_at_ms >= MAX_APPROVAL_DAYS * _DAY_MS:
            oldest.setdefault(approval.flow_id, approval)
    for flow_id, approval in oldest.items():
        age = time_text.age(approval.started_at_ms, now_ms)
        yield Problem(
            Kind.OLD_APPROVAL,
            SubjectType.FLOW,
            flow_id,
            summary=f"has had an unanswered approval for {MAX_APPROVAL_DAYS} days or more",
            cause=f"The step {approval.step} of {approval.flow_name} has waited for {age}.",
            remedy=(
                f"Run `anvilmq flow approve {flow_id}` to start the steps that wait for it, or "
                f"`anvilmq flow reject {flow_id}` to leave them undone."
            ),
            since_ms=approval.started_at_ms,
        )
