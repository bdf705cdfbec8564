"""Compares a run that a repair would retry with its scheduler's current definition (rule 6.17)."""

from functools import cached_property

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.flows import parameters, template
from anvilmq_broker.domain.flows.template import Template
from anvilmq_broker.domain.jobs.job import IN_GRAPH, Job
from anvilmq_broker.domain.messages.flows import RunSource
from anvilmq_broker.domain.messages.schedulers import FlowTarget
from anvilmq_broker.domain.schedules.scheduler import Scheduler
from anvilmq_broker.domain.state import FinishReason
from anvilmq_broker.store.handlers.retries.retry_plans import Plan
from anvilmq_broker.store.queries import records
from anvilmq_broker.store.rows import run_sources, template_rows
from anvilmq_broker.store.transaction import Transaction


class CurrentDefinition:
    """The job or template that a scheduler would start now."""

    def __init__(self, tx: Transaction, scheduler: Scheduler) -> None:
        self._tx = tx
        self._spec = scheduler.spec

    def old_queues(self, run: Job, plan: Plan) -> list[str]:
        """Return the queues in which a retry would wait, although the scheduler has left them."""
        if self._spec.job is not None:
            return [] if run.queue == self._spec.job.queue else [run.queue]
        if self._template is None:
            return []
        jobs = [job for reset in plan.chosen for job in reset.jobs if not job.called]
        if _has_jobs_of_handlers(run, jobs):
            # Unlike nested steps and loop items, the jobs that a handler added may use any queue.
            jobs = [job for job in jobs if job.created_ms == run.created_ms]
        queues = {job.queue for job in jobs if not job.is_control_node}
        return sorted(queues - self._template_queues)

    def changed_input(self, run: Job) -> str | None:
        """Return the name of an input in which a new run would differ from this one."""
        if self._spec.flow is not None:
            return self._changed_flow_input(run, self._spec.flow)
        if self._spec.job is None or run.name != self._spec.job.name:
            return "job name"
        body = records.bodies_of(self._tx.db, [run.number])[run.number]
        return None if body.data == self._spec.job.data else "data"

    @cached_property
    def fixed_custom_id(self) -> str | None:
        """A custom ID that the template gives to a job of every run."""
        if self._template is None:
            return None
        for node in self._template.spec.nodes:
            if node.job.custom_id and "$(" not in node.job.custom_id:
                return node.job.custom_id
        return None

    def _changed_flow_input(self, run: Job, target: FlowTarget) -> str | None:
        source = run_sources.find(self._tx.db, run.number) or RunSource()
        if source.template != target.template:
            return "template"
        run_id = ids.encode(run.created_ms, run.number)
        zone = source.time_zone or self._spec.time_zone
        run_info = template.RunValues(run_id, source.run_time_ms, zone).like(source)
        given = template.target_parameters(target, run_info)
        if self._template is None or not isinstance(given, str):
            return None
        declared = self._template.spec.parameters
        used = parameters.with_defaults(declared, source.defaults_json)
        used |= parameters.with_defaults((), source.parameters_json)
        for name, value in parameters.with_defaults(declared, given).items():
            if used.get(name) != value:
                return f"parameter {name!r}"
        return None

    @cached_property
    def _template(self) -> Template | None:
        target = self._spec.flow
        return None if target is None else template_rows.find(self._tx.db, target.template)

    @cached_property
    def _template_queues(self) -> set[str]:
        assert self._template is not None
        templates = template_rows.with_nested(self._tx.db, self._template)
        return {queue for member in templates for queue in member.spec.queues}


def _has_jobs_of_handlers(run: Job, jobs: list[Job]) -> bool:
    """Return whether a handler may have added some of the jobs that a retry would reset."""
    for job in jobs:
        if job.starts and job.finish_reason == FinishReason.CHILD_FAILED:
            return True
        if job.created_ms != run.created_ms and not job.graph_flags & IN_GRAPH:
            return True
    return False
