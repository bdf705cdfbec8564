"""Renders and starts the runs of many schedulers together, with a fixed number of reads."""

from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain import ids, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import template
from anvilmq_broker.domain.jobs import policies
from anvilmq_broker.domain.jobs.job import NO_SCHEDULER, Job, Origin
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.schedulers import FlowTarget
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.schedules.scheduler import Scheduler
from anvilmq_broker.store import protocol
from anvilmq_broker.store.handlers.adding import new_nodes
from anvilmq_broker.store.handlers.adding.job_writer import JobWriter
from anvilmq_broker.store.handlers.flows import flows, rendering
from anvilmq_broker.store.handlers.stopping import cancellations
from anvilmq_broker.store.protocol import Effect
from anvilmq_broker.store.rows.definition_scopes import RunInputs
from anvilmq_broker.store.rows.periods import Periods
from anvilmq_broker.store.rows.scheduler_rows import Stored
from anvilmq_broker.store.transaction import Transaction

MAX_PASSES: Final = 100
"""Limits the round trips of a command. It needs several passes only to catch up, or if a
replacement is rejected.
"""

Outcome = JobRef | Rejection


class RenderedRun(msgspec.Struct, frozen=True):
    """A rendered run.

    Attributes:
        number: The number of the root job. It is chosen in advance, because a template can contain
            the run's ID.
        nodes: The jobs to create. A job target is a single node.
        replaces: The unfinished runs to cancel.
        is_backfill: Whether the run is excluded from the scheduler's results and overlap checks
            (rule 6.11).
        has_other_inputs: Whether the run is excluded only from the results, because `scheduler`
            has other data or parameters than the stored one (rule 6.10).
    """

    scheduler: Stored
    tick: int
    number: int
    nodes: list[NewNode]
    replaces: Sequence[JobRef] = ()
    is_backfill: bool = False
    has_other_inputs: bool = False


class RunStarter:
    """Starts runs of the given schedulers, and collects the effects.

    Nested templates may use the queues of the token that stored the scheduler. If `caller_scope` is
    set, they may use the queues that match those patterns instead. `is_manual` means Run now.
    """

    def __init__(
        self,
        tx: Transaction,
        definitions: list[Scheduler],
        caller_scope: list[str] | None = None,
        *,
        is_manual: bool = False,
    ) -> None:
        self._is_manual = is_manual
        self._caller_scope = caller_scope
        self.effects: list[Effect] = []
        self.passes_left = MAX_PASSES
        self._tx = tx
        self._inputs = RunInputs(tx.db, definitions)
        self._periods = Periods(tx.db, definitions)

    def render(self, definition: Scheduler, tick: int, number: int) -> list[NewNode] | Rejection:
        """Return the nodes of the run whose root job will have this number."""
        spec = definition.spec
        if spec.flow is not None:
            nodes = self._render_flow(
                definition.name, spec.flow, self._run_info(definition, tick, number)
            )
        else:
            nodes = (
                [NewNode(spec.job)]
                if spec.job is not None
                else rejections.no_target(definition.name)
            )
        if isinstance(nodes, Rejection):
            return nodes
        if self._tx.staged.deferred.conflicts_with(node.job for node in nodes):
            return protocol.BLOCKED
        return nodes

    def check(self, nodes: list[NewNode]) -> Rejection | None:
        """Return the rejection that a rendered run would get, without starting it."""
        writer = JobWriter(self._tx)
        writer.prefetch_receipts([node.job for node in nodes])
        return new_nodes.Validator(self._tx, writer).check(nodes, "root")

    def start(self, runs: Sequence[RenderedRun]) -> dict[int, Outcome]:
        """Start runs in order, and return each one's job or rejection by its job number.

        A pass cancels the earlier runs that a batch of new runs replaces, and then starts the
        batch. If a new run is rejected, the run that it would replace must not stay cancelled. The
        whole pass is therefore undone, and retried with half the batch until the rejected run is
        alone.

        The number of passes is limited. Once they are used up, the remaining runs that would
        replace others do not start, and are left out of the result.
        """
        outcomes: dict[int, Outcome] = {}  # `_run_pass` adds to this when it succeeds.
        batch_size = len(runs)
        while self.passes_left:
            decided_count = len(outcomes)
            batch = runs[decided_count : decided_count + batch_size]
            if not batch:
                break
            self.passes_left -= 1
            run_pass = partial(self._run_pass, batch, outcomes)
            if any(run.replaces for run in batch):
                rejection = self._tx.undo_if_rejected(run_pass)
            else:
                rejection = run_pass()
            if rejection is None:
                batch_size *= 2
            elif len(batch) == 1:
                outcomes[batch[0].number] = rejection
            else:
                batch_size = len(batch) // 2
        # Runs that replace nothing are never undone, so one extra pass is enough for them.
        remaining_runs = [run for run in runs[len(outcomes) :] if not run.replaces]
        if remaining_runs:
            self._run_pass(remaining_runs, outcomes)
        return outcomes

    def _run_info(self, definition: Scheduler, tick: int, number: int) -> template.RunValues:
        run = template.RunValues(
            ids.encode(self._tx.now_ms, number), tick, definition.spec.time_zone
        )
        return run.after(*self._periods.previous_tick(definition, tick, is_manual=self._is_manual))

    def _render_flow(
        self, scheduler: str, target: FlowTarget, run: template.RunValues
    ) -> list[NewNode] | Rejection:
        stored = self._inputs.find_template(target.template)
        if stored is None:
            return rejections.template_not_found(target.template)
        scope = self._inputs.author_scope(scheduler)
        for queue in stored.spec.queues:
            if not queue_scope.allowed(queue, scope):
                return rejections.author_not_authorized(scheduler, queue)
        nodes = rendering.render(self._tx, stored, target, run)
        if isinstance(nodes, Rejection):
            return nodes
        if target.history is not None:
            root = nodes[0].job
            nodes = [
                replace(
                    nodes[0],
                    job=replace(root, policy=policies.by_count(root.policy, *target.history)),
                ),
                *nodes[1:],
            ]
        nested_scope = scope if self._caller_scope is None else self._caller_scope
        return flows.composer(self._tx, nested_scope).prepare(nodes, zone=run.zone)

    def _run_pass(
        self, runs: Sequence[RenderedRun], outcomes: dict[int, Outcome]
    ) -> Rejection | None:
        """Start the runs and record their outcomes, or return the rejection of the first
        replacement that fails.
        """
        effects = self._cancel_replaced([run for run in runs if run.replaces])
        self._tx.assume_backlogs({node.job.queue for run in runs for node in run.nodes})
        writer = JobWriter(self._tx)
        writer.prefetch_receipts([node.job for run in runs for node in run.nodes])
        results: dict[int, Outcome] = {}
        for run in runs:
            rejection = new_nodes.Validator(self._tx, writer).check(run.nodes, "root")
            if rejection is not None and run.replaces:
                return rejection
            results[run.number] = rejection or self._create(writer, run, effects)
        writer.flush()
        self.effects += effects
        outcomes |= results
        return None

    def _create(self, writer: JobWriter, run: RenderedRun, effects: list[Effect]) -> JobRef:
        """Buffer the job or flow of one rendered run, and return the job or the flow's root.

        The run's effects are appended to `effects`.
        """
        tx = self._tx
        definition = run.scheduler.definition
        # The run's job number was chosen in advance, so skip any earlier numbers that were left
        # unused.
        if unused := run.number - tx.staged.next_number:
            tx.skip_numbers(unused)
        # A backfill is a manual run for a past tick. It gets NO_SCHEDULER in place of the
        # scheduler's number, so that it does not count as one of the scheduler's regular runs.
        scheduler_number = NO_SCHEDULER if run.is_backfill else run.scheduler.number
        zone = definition.spec.time_zone
        previous_ms, previous_zone = self._periods.previous_tick(
            definition, run.tick, is_manual=self._is_manual
        )
        origin = Origin(
            scheduler_number,
            definition.name,
            run.tick,
            template.known_date(run.tick, zone),
            has_other_inputs=1 if run.has_other_inputs else None,
            previous_ms=previous_ms,
            previous_date=template.known_date(previous_ms, previous_zone) if previous_ms else None,
        )
        if definition.spec.flow is None:
            return writer.add_run(run.nodes[0].job, origin, effects)
        effects.append(protocol.FlowsAdded(1, len(run.nodes)))
        target = definition.spec.flow
        stored = self._inputs.find_template(target.template)
        run_info = self._run_info(definition, run.tick, run.number)
        parameters = template.target_parameters(target, run_info)
        # `target_parameters` can also return a rejection, but not here, because the same parameters
        # were accepted when the run was rendered.
        assert isinstance(parameters, str), "the run was rendered from these parameters"
        root = flows.create(tx, writer, run.nodes, effects, origin, stored, parameters, run_info)
        return JobRef(root, tx.now_ms)

    def stop(self, scheduler: Stored, runs: Sequence[JobRef], *, force: bool = False) -> bool:
        """Cancel runs before their replacement starts, so that they have time to clean up.

        Return whether any of their jobs were found, in which case the replacement must wait. With
        `force`, their clean-up is cancelled too.
        """
        # `_find_replaced` reads only `scheduler` and `replaces`.
        placeholder = RenderedRun(scheduler, tick=0, number=0, nodes=[], replaces=runs)
        jobs = [job for job, _ in self._find_replaced([placeholder])]
        # An unfinished job with a cancellation cause shows that its run is already stopping.
        # Cancelling that run again would also cancel the jobs that it started to undo its work.
        stopping_roots = {_root(job) for job in jobs if not job.terminal and job.caused_by}
        if force:
            stopping_roots.clear()
        # A cancelled job normally records the replacing run as its cause. That run does not exist
        # yet, so record the root of the job's own run instead.
        causes = {job.number: _root(job) for job in jobs if _root(job) not in stopping_roots}
        to_cancel = [job for job in jobs if job.number in causes]
        _, _, effects = cancellations.cancel_all(self._tx, to_cancel, causes=causes, force=force)
        self.effects += effects
        return bool(jobs)

    def _cancel_replaced(self, runs: Sequence[RenderedRun]) -> list[Effect]:
        replaced = self._find_replaced(runs)
        causes = {job.number: JobRef(run.number, self._tx.now_ms) for job, run in replaced}
        return cancellations.cancel_all(self._tx, [job for job, _ in replaced], causes=causes)[2]

    def _find_replaced(self, runs: Sequence[RenderedRun]) -> list[tuple[Job, RenderedRun]]:
        """Return every job of the earlier runs that `runs` replace, each with its replacement.

        Parents come before their children. An earlier run is left out if the token that last saved
        the scheduler is not authorized for that run's queue.
        """
        replacement_by_number = {ref.number: run for run in runs for ref in run.replaces}
        jobs = {job.number: job for job in self._tx.load_many(list(replacement_by_number))}
        replacement_by_root = {
            _root(job): replacement_by_number[number] for number, job in jobs.items()
        }
        flow_roots = {job.flow for job in jobs.values() if job.flow}
        jobs |= {job.number: job for job in flows.nodes_of(self._tx, *flow_roots)}
        oldest_first = [jobs[number] for number in sorted(jobs)]
        # A run's queue is that of its oldest job, which is its root unless that has been removed.
        queue_by_root = {_root(job): job.queue for job in reversed(oldest_first)}
        for root, queue in queue_by_root.items():
            scheduler_name = replacement_by_root[root].scheduler.definition.name
            if not queue_scope.allowed(queue, self._inputs.author_scope(scheduler_name)):
                del replacement_by_root[root]
        return [
            (job, replacement_by_root[_root(job)])
            for job in oldest_first
            if _root(job) in replacement_by_root
        ]


def _root(job: Job) -> JobRef:
    return job.flow or job.ref
