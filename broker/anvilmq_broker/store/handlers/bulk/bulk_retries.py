"""Retries one batch of the jobs that match a filter, or plans that in a dry run (rule 9.9).

A dry run builds the same plans as the retry, and only leaves out applying them.
"""

from collections.abc import Iterable
from itertools import takewhile
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import filters, ids
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import step_rules
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.admin import BulkBatch, BulkCursor, BulkResult, PlannedRun
from anvilmq_broker.domain.messages.jobs import JobFilter
from anvilmq_broker.domain.state import FinishReason, State
from anvilmq_broker.store.handlers.bulk import bulk_selection
from anvilmq_broker.store.handlers.bulk.bulk_selection import Selection
from anvilmq_broker.store.handlers.groups import overtaken_jobs
from anvilmq_broker.store.handlers.retries import (
    handled_failures,
    planned_steps,
    retried_ticks,
    retries,
    retry_consent,
    retry_plans,
)
from anvilmq_broker.store.handlers.retries.graph_retries import Reset, StoredGraph
from anvilmq_broker.store.handlers.retries.handled_failures import HANDLED
from anvilmq_broker.store.handlers.retries.retry_plans import Plan
from anvilmq_broker.store.handlers.ticks import run_dates
from anvilmq_broker.store.handlers.trees.ancestry import Ancestry
from anvilmq_broker.store.handlers.trees.subtrees import Subtrees
from anvilmq_broker.store.protocol import BLOCKED, Applied, Effect
from anvilmq_broker.store.queries import job_scans
from anvilmq_broker.store.rows import run_sources
from anvilmq_broker.store.transaction import Transaction

_MAX_LISTED_STEPS: Final = 20
_INHERITED_FAILURES: Final = (FinishReason.CHILD_FAILED, FinishReason.CLEANUP_FAILED)


def retry_unhandled(tx: Transaction, command: BulkBatch, selection: Selection) -> Applied:
    """Retry the selected jobs, unless their failures were handled, compensated or superseded."""
    refusals = retried_ticks.refusals(tx, selection.matches)
    current = [job for job in selection.matches if job.number not in refusals]
    unhandled = handled_failures.without_handled(tx, current)
    chosen = handled_failures.without_compensated(tx, command, unhandled)
    to_plan = _without_planned(tx, command, selection, chosen) if command.dry_run else chosen
    if to_plan:
        result, effects = _retry(tx, command, selection._replace(matches=to_plan))
    else:
        result, effects = BulkResult(next=selection.next), []
    if isinstance(result, BulkResult):
        passed = {
            job.number
            for job in selection.matches
            if result.next is None or job.number <= result.next.after
        }
        skipped = passed - {job.number for job in chosen}
        compensated = [
            ids.encode(job.created_ms, job.number) for job in unhandled if job.number in skipped
        ]
        superseded = skipped - {job.number for job in current}
        has_handled = len(compensated) + len(superseded) < len(skipped)
        reasons = {HANDLED.reason: HANDLED.message} if has_handled else {}
        for number in sorted(superseded):
            reasons[refusals[number].reason] = refusals[number].message
        reasons |= result.skip_reasons
        result = replace(
            result, skipped=result.skipped + len(skipped), skip_reasons=reasons, ids=compensated
        )
        if command.dry_run:
            # A dry run starts nothing, so its plans cannot see the runs that would overlap.
            overlaps = retried_ticks.policy_warnings(tx, chosen, may_overlap=True)
            repeats = run_dates.of_retried_direct_runs(tx, chosen)
            warnings = dict.fromkeys((*result.warnings, *overlaps, *repeats))
            result = replace(result, warnings=tuple(warnings))
            handled = skipped - superseded - {job.number for job in unhandled}
            matches = [job for job in selection.matches if job.number in handled]
            result = replace(
                result, handled=[ids.encode(job.created_ms, job.number) for job in matches]
            )
    return Applied(result, effects)


def _without_planned(
    tx: Transaction, command: BulkBatch, selection: Selection, jobs: list[job_scans.Candidate]
) -> list[job_scans.Candidate]:
    """Leave out the jobs of trees that an earlier batch of a dry run has planned with their
    ancestors.

    In a real retry, they would no longer match. `_retry_graph` does the same for the nodes of
    graphs.
    """
    if not selection.start.after:
        return jobs
    nodes = tx.load_many([job.number for job in jobs if job.flow])
    ancestry = Ancestry(tx, nodes)
    above = {job.number: ancestry.above(job.number) for job in nodes}
    earlier = {
        number for path in above.values() for number in path if number <= selection.start.after
    }
    if not earlier:
        return jobs
    matching = [job.number for job in _retryable(tx, command, selection, sorted(earlier))]
    planned = {job.number for job in tx.load_many(matching) if not job.graph_flags}
    return [job for job in jobs if planned.isdisjoint(above.get(job.number, ()))]


def _retry(tx: Transaction, command: BulkBatch, selection: Selection) -> Applied:
    """Retry the selected jobs, and report those that are refused as skipped.

    The batch may cover only the first part of the selection. The result's cursor then points to the
    rest.
    """
    trees, cursor = selection.load_subtrees(tx)
    selected = trees.tops  # The selected jobs that fit in this batch.
    # Add the descendants that match the filter to this batch. If they were left for a later batch,
    # their parent could run again before they did.
    matching = {job.number for job in selected}
    descendants = sorted(trees.parents.keys() - matching)
    matching.update(child.number for child in _retryable(tx, command, selection, descendants))
    jobs = [job for job in trees.jobs if job.number in matching]

    # A graph gets a batch of its own, because retrying one step can reset all of them.
    if jobs[0].graph_flags:  # The oldest job is a node of a graph.
        return _retry_graph(tx, command, selection, jobs)
    first_graph_node = next((job for job in selected if job.graph_flags), None)
    if first_graph_node is not None:
        # End this batch just before that node.
        return _retry(tx, command, selection.before(first_graph_node.number))
    # No selected job is in a graph, so any graph among the descendants was called by a durable
    # handler. Leave its jobs out, because retrying that handler also retries its failed calls.
    in_graphs = _jobs_in_graphs(trees)
    jobs = [job for job in jobs if job.number not in in_graphs]

    refused: dict[int, Rejection] = {}
    plan = _plan_jobs(tx, command, jobs)
    if isinstance(plan, Rejection) or plan.incomplete_parents:
        # Find the jobs that are at fault, and plan again without them.
        refused = _refused_jobs(tx, command, jobs)
        remaining = [job for job in jobs if job.number not in refused]
        refused |= retry_consent.refused_parents(tx, remaining)
        jobs = [job for job in jobs if job.number not in refused]
        plan = _plan_jobs(tx, command, jobs)
    if plan is BLOCKED or BLOCKED in refused.values():
        # A bulk add is in progress. The engine repeats this command afterwards.
        return Applied(BLOCKED, [])
    if isinstance(plan, Rejection):
        # Each job passed the checks alone, so the conflict is between jobs: their called jobs need
        # the same key or concurrency slot. Try again with only the oldest selected job. If the
        # batch already has only that job, report it as skipped.
        if len(selected) > 1:
            return _retry(tx, command, selection.before(selected[1].number))
        return Applied(
            bulk_selection.batch_result(0, trees, {selected[0].number: plan}, cursor), []
        )
    effects = _apply(tx, command, plan)
    result = bulk_selection.batch_result(len(jobs), trees, refused, cursor)
    return Applied(replace(result, warnings=plan.warnings), effects)


def _plan_jobs(tx: Transaction, command: BulkBatch, jobs: list[Job]) -> Plan | Rejection:
    """Plan the retry of jobs outside graphs. They may have called graphs that have approvals."""
    plan = retry_plans.build(tx, [Reset(jobs)], command.filter.allowed)
    checked = retry_plans.keep_rejections(tx, plan)
    return checked if command.include_overtaken else retry_consent.keep_order(tx, checked)


def _jobs_in_graphs(trees: Subtrees) -> set[int]:
    """Return the numbers of the graph nodes in the subtrees, and of all of their descendants."""
    in_graphs = set[int]()
    for job in trees.jobs:  # Parents come before their children.
        is_graph_node = bool(job.graph_flags)
        if is_graph_node or trees.parents.get(job.number) in in_graphs:
            in_graphs.add(job.number)
    return in_graphs


def _refused_jobs(tx: Transaction, command: BulkBatch, jobs: list[Job]) -> dict[int, Rejection]:
    """Return a rejection, by job number, for each job that cannot be retried.

    Either another job now has its singleton key or deduplication ID, or it may have been overtaken
    in its group, or the jobs that it called cannot be retried.
    """
    refused = retry_plans.key_conflicts(tx, jobs)
    if not command.include_overtaken:
        refused = retry_consent.refused_for_order(tx, jobs) | refused
    for job in jobs:
        # Only a durable handler can call other jobs. A plan for this job alone is rejected if
        # those jobs cannot be retried.
        if job.durable and job.number not in refused:
            plan = _plan_jobs(tx, command, [job])
            if isinstance(plan, Rejection):
                refused[job.number] = plan
    return refused


def _apply(tx: Transaction, command: BulkBatch, plan: Plan) -> list[Effect]:
    if command.dry_run:
        return []
    return retries.apply(
        tx, plan, reset_attempts=command.reset_attempts, keep_attempts=command.keep_attempts
    )


def _retry_graph(
    tx: Transaction, command: BulkBatch, selection: Selection, jobs: list[Job]
) -> Applied:
    """Retry the matching graph nodes in the flow of `jobs[0]`, all at once.

    This includes nodes that match the filter but lie beyond this batch's selection. The selected
    jobs of other flows wait for the next batch.
    """
    assert jobs[0].flow is not None
    graph = StoredGraph(tx, jobs[0].flow)
    graph_nodes = [job.number for job in graph.jobs.values() if job.graph_flags]
    consumed_count, cursor = _consume_graph_nodes(selection, graph)
    matching = [graph.jobs[job.number] for job in _retryable(tx, command, selection, graph_nodes)]
    plan = _plan_graph(tx, command, selection, graph, matching)
    if plan is not None and not command.include_overtaken:
        plan = retry_consent.keep_order(tx, plan)
    if plan is BLOCKED:
        # A bulk add is in progress. The engine repeats this command afterwards.
        return Applied(BLOCKED, [])
    if any(job.number <= selection.start.after for job in matching):
        # The batch that reached the first of these nodes has dealt with all of them. The nodes that
        # its plan reset still match only in a dry run.
        resets = plan.resets if command.dry_run and isinstance(plan, Plan) else []
        planned = {job.number for reset in resets for job in (*reset.jobs, *reset.removed)}
        skipped = sum(job.number not in planned for job in selection.matches[:consumed_count])
        return Applied(BulkResult(skipped=skipped, next=cursor), [])
    if plan is None:
        return Applied(BulkResult(skipped=consumed_count, next=cursor), [])
    runs = _describe_run(tx, graph, plan) if command.dry_run else ()
    if isinstance(plan, Rejection):
        reasons = {plan.reason: plan.message}
        result = BulkResult(
            skipped=consumed_count,
            skip_reasons=reasons,
            next=cursor,
            runs=runs,
            overtaken=consumed_count * overtaken_jobs.count([plan]),
        )
        return Applied(result, [])
    result = BulkResult(plan.retried_count, next=cursor, warnings=plan.warnings, runs=runs)
    return Applied(result, _apply(tx, command, plan))


def _plan_graph(
    tx: Transaction,
    command: BulkBatch,
    selection: Selection,
    graph: StoredGraph,
    matching: list[Job],
) -> Plan | Rejection | None:
    """Plan the retry of a flow's matching graph nodes, or return None if it would do nothing."""
    # Skipped steps did not fail, so they are left alone.
    targets = [job for job in matching if job.finish_reason not in step_rules.SKIPPED]
    if command.filter.error or command.filter.error_group:
        targets = _without_inherited_errors(tx, command, selection, graph, targets)
    if not targets:
        return None
    allowed = command.filter.allowed
    plan = retry_plans.build(tx, [graph.plan(targets, allowed)], allowed)
    if isinstance(plan, Rejection):
        return plan
    rejected = retry_plans.rejected_approvals(tx, plan)
    if not rejected:
        return plan
    # Retrying an approval or anything around it would reopen it, but other steps may be unrelated.
    ancestry = Ancestry(tx, rejected)
    reopening = {number for job in rejected for number in (job.number, *ancestry.above(job.number))}
    others = [job for job in targets if job.number not in reopening]
    if not others:
        return retry_plans.keep_rejections(tx, plan)
    plan = retry_plans.build(tx, [graph.plan(others, allowed)], allowed)
    return retry_plans.keep_rejections(tx, plan)


def _without_inherited_errors(
    tx: Transaction,
    command: BulkBatch,
    selection: Selection,
    graph: StoredGraph,
    targets: list[Job],
) -> list[Job]:
    """Replace each root, loop or template step that inherited the selected error with the jobs that
    had it.

    Retrying such a node would also retry the jobs that failed with other errors. The filter's other
    conditions describe the node, and so need not hold for those jobs, which may be in other queues.
    """
    kept: dict[int, Job] = {}
    origins: set[int] = set()
    for target in targets:
        has_inherited = target.is_control_node and target.finish_reason in _INHERITED_FAILURES
        below = graph.descendants([target.number]) if has_inherited else []
        if numbers := _find_origins(command.filter, below):
            origins |= numbers
        else:
            kept[target.number] = target
    any_failure = JobFilter(states=[State.FAILED], allowed=command.filter.allowed)
    for job in _retryable(tx, replace(command, filter=any_failure), selection, sorted(origins)):
        kept[job.number] = graph.jobs[job.number]
    return [kept[number] for number in sorted(kept)]


def _find_origins(job_filter: JobFilter, jobs: Iterable[Job]) -> set[int]:
    """Return the steps and items among the jobs that themselves failed with the filter's error."""
    origins = set()
    for job in jobs:
        has_inherited = job.is_control_node and job.finish_reason in _INHERITED_FAILURES
        if job.state is not State.FAILED or not job.graph_flags or has_inherited:
            continue
        error = job.finish_message
        # A filter can also quote the longer message of a run, which ends with this one.
        is_quoted = bool(error) and job_filter.error.endswith(error)
        if is_quoted or filters.matches_error(job_filter, job.name, error):
            origins.add(job.number)
    return origins


def _describe_run(
    tx: Transaction, graph: StoredGraph, plan: Plan | Rejection
) -> tuple[PlannedRun, ...]:
    """Describe the retry of a flow for a dry run, unless the caller may not see the whole flow."""
    if isinstance(plan, Rejection) and plan.reason == "SCOPE_MISSING":
        return ()
    root = graph.jobs.get(graph.root.number)
    time_ms = root.origin.tick_ms if root and root.origin else graph.root.created_ms
    run = PlannedRun(graph.root, root.name if root else "", time_ms, time_zone="")
    if (source := run_sources.find(tx.db, graph.root.number)) is not None:
        run = PlannedRun(graph.root, source.template, source.run_time_ms, source.time_zone)
    if isinstance(plan, Rejection):
        return (replace(run, skip_reason=plan.message),)
    paths = planned_steps.paths_to_run(tx, plan)
    return (replace(run, steps=tuple(paths[:_MAX_LISTED_STEPS]), step_count=len(paths)),)


def _consume_graph_nodes(selection: Selection, graph: StoredGraph) -> tuple[int, BulkCursor | None]:
    """Count the consecutive jobs at the start of the selection that are graph nodes in `graph`.

    Return that count, and the cursor at which the next batch starts. The selection must begin with
    such a node.
    """
    consumed = list(
        takewhile(
            lambda job: job.number in graph.jobs and graph.jobs[job.number].graph_flags,
            selection.matches,
        )
    )
    if len(consumed) == len(selection.matches):
        return len(consumed), selection.next
    return len(consumed), replace(selection.start, after=consumed[-1].number)


def _retryable(
    tx: Transaction, command: BulkBatch, selection: Selection, numbers: list[int]
) -> list[job_scans.Candidate]:
    jobs = job_scans.load_candidates(tx.cache, tx.db, numbers)
    matching = [
        job for job in jobs if bulk_selection.matches(command, job, selection.start, tx.now_ms)
    ]
    current = retried_ticks.without_superseded(tx, matching)
    unhandled = handled_failures.without_handled(tx, current)
    return handled_failures.without_compensated(tx, command, unhandled)
