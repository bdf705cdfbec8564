"""Decides which of a broker's problems the notices about resources already report."""

from collections.abc import Collection, Container

from msgspec.structs import replace

from anvilmq_monitoring.notices.ledger import Report
from anvilmq_monitoring.problems import listing
from anvilmq_monitoring.problems.model import Kind, Problem, SubjectType
from anvilmq_monitoring.problems.snapshot import Snapshot
from anvilmq_operator.plan.notices.notice_subjects import Reading
from anvilmq_proto.v1.queue_service_pb2 import RecentFailures
from anvilmq_proto.v1.types_pb2 import Job


def problems_of(
    snapshot: Snapshot, templates: Container[str], stuck_jobs: Collection[Job]
) -> list[Problem]:
    """Return the broker's problems, and mark those that a resource reports as covered.

    Args:
        snapshot: The broker's state.
        templates: The names of the FlowTemplates.
        stuck_jobs: The jobs for which a FlowRun or a FlowTemplate is reported as stuck.
    """

    def is_failure_covered(source: RecentFailures.Source) -> bool:
        has_flow_run = bool(source.template) and not source.is_direct
        return bool(source.scheduler) or has_flow_run or source.template in templates

    managed = [scheduler for scheduler in snapshot.schedulers if scheduler.owner.manager]
    schedulers = {scheduler.name for scheduler in managed}
    unserved_queues = {scheduler.health.unserved_queue for scheduler in managed}
    unserved_queues |= {job.queue for job in stuck_jobs if not job.blocked.reason}
    blocked_jobs = {scheduler.health.blocked.job_id for scheduler in managed}
    blocked_jobs |= {job.job_id for job in stuck_jobs}

    def is_covered(problem: Problem) -> bool:
        if problem.subject_type is SubjectType.SCHEDULER:
            return problem.name in schedulers
        if problem.kind is Kind.NO_WORKER:
            return problem.name in unserved_queues
        return bool(problem.job_id) and problem.job_id in blocked_jobs

    return [
        replace(problem, is_covered=True) if is_covered(problem) else problem
        for problem in listing.find(snapshot, is_failure_covered)
    ]


def is_in_broker_status(report: Report, broker: Reading) -> bool:
    """Return whether the Broker's own notice announces a problem. Only its end is then news."""
    if report.problem is None:
        return False
    if report.kind == Kind.RESTORE_HELD:
        return broker.restore_hold is not None
    return report.kind == Kind.BACKUP_FAILED and broker.failing_backups is not None
