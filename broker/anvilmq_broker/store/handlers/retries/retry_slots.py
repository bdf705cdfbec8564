"""Keeps a retry within the concurrency limits of the runs that it reopens (rule 9.14).

A run is a graph that was started from a template. If the template has a concurrency limit, the run
needs a slot. Runs compete for the same slots if their limits have the same digest.

Retrying a finished run *reopens* it. Normally the run waits in line for a slot again, and its steps
wait with it. Only steps can wait, though. A job that a step's handler added or called starts as
soon as it is retried. If a retry includes such a job, the run must take a slot at once, or the
retry is rejected.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import graph
from anvilmq_broker.domain.flows import slots as slot_rules
from anvilmq_broker.domain.jobs.job import OWNER, Job
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.graphs import RunLimit
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.graphs import slots
from anvilmq_broker.store.handlers.retries.graph_retries import ReopenedRun, Reset
from anvilmq_broker.store.handlers.trees.ancestry import Ancestry
from anvilmq_broker.store.rows import (
    definition_scopes,
    graph_rows,
    job_rows,
    run_limits,
    template_rows,
)
from anvilmq_broker.store.transaction import Transaction


class Renewal(NamedTuple):
    """A reopened run whose template now has other concurrency settings. `members` are the numbers
    of its jobs.
    """

    run: JobRef
    old: RunLimit | None
    new: RunLimit | None
    members: list[int]


class SlotPlan(msgspec.Struct, frozen=True):
    """The changes that a retry makes to slots.

    Attributes:
        renewals: The runs whose settings change, by number.
        taken: The runs that take their slots at once, each with its limit.
        warnings: One for each limit that a job is about to run outside of.
    """

    renewals: Mapping[int, Renewal] = {}
    taken: Sequence[tuple[Job, RunLimit]] = ()
    warnings: tuple[str, ...] = ()


def plan(
    tx: Transaction, resets: Sequence[Reset], allowed: list[str] | None
) -> SlotPlan | Rejection:
    """Decide how a retry uses concurrency slots, or return a rejection if it needs a slot that is
    not free.

    Reopened runs get the current limits of their templates. A run must take its slot at once if the
    retry includes a job that one of its handlers added or called, because that job cannot wait.
    """
    if all(reset.is_plain_tree for reset in resets):
        return SlotPlan()  # A plain tree contains no graphs, so it needs no slots.
    jobs = {job.number: job for reset in resets for job in reset.jobs}
    reopened = {
        number: run for reset in resets for number, run in reset.reopened.items() if number in jobs
    }
    retried_graphs = {number for reset in resets for number in reset.graphs}
    handler_jobs = [job for job in jobs.values() if _cannot_wait(job)]
    handler_jobs += _find_unfinished_calls(tx, jobs, retried_graphs)
    ancestry = Ancestry(tx, [*handler_jobs, *(jobs[number] for number in reopened)])
    enclosing_graphs = ancestry.owners
    runs = _Runs(tx, {*reopened, *enclosing_graphs})
    rejection = runs.renew(reopened, jobs, allowed) or runs.check_nesting(reopened, jobs, ancestry)
    if rejection is not None:
        return rejection
    needed, warnings = _find_needed_slots(handler_jobs, ancestry, runs, retried_graphs)
    if (rejection := runs.check_room(needed, reopened)) is not None:
        return rejection
    taken = [(runs.jobs[number], runs.limits[number]) for number in sorted(needed)]
    return SlotPlan(runs.renewals, taken, warnings)


def _find_unfinished_calls(
    tx: Transaction, jobs: Mapping[int, Job], retried_graphs: set[int]
) -> list[Job]:
    """Return the called graphs that are not among the retried `jobs`, but contain some of them.

    Such a graph is unfinished, so it needs no reset. It starts its retried steps without waiting
    for the runs around it.
    """
    unchanged = tx.load_many(sorted(retried_graphs - jobs.keys()))
    calls = [job for job in unchanged if _cannot_wait(job)]
    if not calls:
        return []
    # A call repeats nothing if the retry deletes it, or leaves it out because it was handled.
    ancestry = Ancestry(tx, jobs.values())
    ancestors = {ancestor for number in jobs for ancestor in ancestry.above(number)}
    return [call for call in calls if call.number in ancestors]


def _find_needed_slots(
    handler_jobs: Sequence[Job], ancestry: Ancestry, runs: _Runs, retried_graphs: set[int]
) -> tuple[dict[int, Job], tuple[str, ...]]:
    """Find the runs that lack a slot, although a retried job inside them would start immediately.

    Args:
        handler_jobs: The jobs that a handler added or called, which cannot wait. Each is retried,
            or is a graph with a retried step.
        retried_graphs: The numbers of the graphs that are part of the retry.

    Returns:
        A mapping and a tuple of warnings. The mapping has the runs in `retried_graphs` that must
        take a slot at once, each with the first of `handler_jobs` inside it. A run that is not
        being retried takes no slot, so it gets a warning that its job will run without one.
    """
    needed: dict[int, Job] = {}
    warnings: dict[str, None] = {}  # An ordered set.
    for job in handler_jobs:
        for ancestor in ancestry.above(job.number):
            limit = runs.limit_if_slot_needed(ancestor)
            if limit is None:
                continue
            if ancestor in retried_graphs:
                needed.setdefault(ancestor, job)
            else:
                warnings[_describe_overlap(limit)] = None
    return needed, tuple(warnings)


def _cannot_wait(job: Job) -> bool:
    """Return whether a handler added or called this job.

    Such a job starts as soon as it is retried, because a graph can make only its own steps wait.
    """
    has_parent = job.level > 1  # A root has level 1.
    # A child without `graph_flags` is not a step of a graph, so it counts as added by a handler.
    return has_parent and (job.called or not job.graph_flags)


def _describe_overlap(limit: RunLimit) -> str:
    """Return the warning for a job that is retried alone, while the run around it holds no slot."""
    return (
        f"a job that a handler added or called runs without a slot of template {limit.template!r}, so it can overlap "
        "another run; to respect the limit, retry its flow instead"
    )


class _Runs:
    """The graphs in and around a retry, with their limits and their rows in `slots`."""

    def __init__(self, tx: Transaction, numbers: set[int]) -> None:
        """Load the graphs with these job numbers, their stored limits, and whether each holds or
        awaits a slot.
        """
        self._tx = tx
        self._current = run_limits.CurrentLimits(tx.db)
        # True for a graph that holds a slot, and False for one that is in line. Other graphs have
        # no entry.
        self._is_holding: dict[int, bool] = {}
        self.renewals: dict[int, Renewal] = {}  # `renew` adds the runs whose limits change.
        self.limits: dict[int, RunLimit] = {}
        self.jobs = {job.number: job for job in tx.load_many(sorted(numbers))}
        if not numbers:
            return
        for number, node in graph_rows.definitions(tx.db, sorted(numbers)).items():
            if limit := graph.step_of(node).concurrency:
                self.limits[number] = limit
        if self.limits:
            rows = sql.slots_of_graphs(tx.db, sorted(self.limits))
            self._is_holding = {number: bool(held) for number, _, held in rows}

    def renew(
        self,
        reopened: Mapping[int, ReopenedRun],
        jobs: Mapping[int, Job],
        allowed: list[str] | None,
    ) -> Rejection | None:
        """Give each reopened run that needs a slot again its template's current limit.

        This updates `limits`, and records each changed limit in `renewals`.

        Return a rejection if a limit cannot be rendered from a run's parameters.
        """
        db = self._tx.db
        by_template = defaultdict[str, list[int]](list)
        for number, run in reopened.items():
            if number not in self._is_holding:
                # The run neither holds a slot nor is in line for one.
                by_template[run.template].append(number)
        for name, numbers in by_template.items():
            current = template_rows.find(db, name)
            # Keep the runs' old limits if the template is gone or the caller cannot access it.
            # Another team may have reused the name, and this caller must not take its slots.
            if current is None or definition_scopes.check_template(db, name, allowed) is not None:
                continue
            new_limits: Mapping[int, RunLimit | Rejection] = {}
            if current.spec.concurrency:
                new_limits = run_limits.render(db, current.spec, numbers)
            for number in numbers:
                new = new_limits.get(number)  # None if the template has no limit now.
                if isinstance(new, Rejection):
                    return rejections.limit_does_not_fit(name, new.message)
                old = self.limits.pop(number, None)
                if new is not None:
                    self.limits[number] = new
                if new != old:
                    self.renewals[number] = Renewal(
                        jobs[number].ref, old, new, reopened[number].members
                    )
        return None

    def check_nesting(
        self, reopened: Mapping[int, ReopenedRun], jobs: Mapping[int, Job], ancestry: Ancestry
    ) -> Rejection | None:
        """Reject a retry in which a run would wait for the slot of a run around it."""
        for number in sorted(reopened.keys() & self.limits.keys()):
            limit = self.limits[number]
            outer_limits = [
                self.limits[outer] for outer in ancestry.above(number) if outer in self.limits
            ]
            if slot_rules.digest(limit) in map(slot_rules.digest, outer_limits):
                problem = f"{jobs[number].name!r} would need the same slot as a run that contains or calls it"
                return rejections.limit_does_not_fit(limit.template, problem)
        return None

    def limit_if_slot_needed(self, number: int) -> RunLimit | None:
        """Return a graph's limit if the graph needs a slot and does not hold one, or else None."""
        limit = self.limits.get(number)
        if limit is None or self._is_holding.get(number) or self._max_holders(limit) is None:
            return None
        job = self.jobs[number]
        # `is_unopened` means that the graph has not let its steps start yet.
        if job.terminal or job.is_unopened:
            return limit
        # The graph is running without a slot, so it started before its template had a limit. It may
        # continue.
        return None

    def check_room(
        self, needed: Mapping[int, Job], reopened: Mapping[int, ReopenedRun]
    ) -> Rejection | None:
        """Return a rejection unless every run in `needed` can take its slot at once.

        Args:
            needed: The runs that cannot queue for a slot. Each maps to a retried job inside it
                that would start immediately, which the rejection names.
            reopened: All the runs that the retry reopens. They compete for the same slots.
        """
        # Runs compete if their limits have the same digest. Those limits may allow different
        # numbers of runs at once, so collect one capacity per run and apply the smallest.
        capacities_by_digest = defaultdict[str, list[int]](list)
        for number in {*needed, *reopened}:
            if limit := self.limit_if_slot_needed(number):
                capacity = self._max_holders(limit)
                assert capacity is not None, "a run needs a slot only if its limit still applies"
                capacities_by_digest[slot_rules.digest(limit)].append(capacity)
        job_by_digest = {slot_rules.digest(self.limits[run]): job for run, job in needed.items()}
        for digest, job in job_by_digest.items():
            capacities = capacities_by_digest[digest]
            competing_runs = len(capacities)
            if not slots.has_room(self._tx, digest, competing_runs, max_holders=min(capacities)):
                return rejections.slot_unavailable(job)
        return None

    def _max_holders(self, limit: RunLimit) -> int | None:
        """Return how many runs the limit's template allows at once now, or None if it no longer has
        a limit.
        """
        return self._current.max_holders(limit.template, own_limit=limit.limit)


def renew(tx: Transaction, renewals: Mapping[int, Renewal]) -> None:
    """Save the new concurrency limit of each run in `renewals`, and update its jobs' headers.

    The store keeps a definition of every node in a graph, including the node that represents the
    run itself. That node's definition holds the run's limit.

    Each job of a run has a header that names the run's slot. If the slot changes, that header is
    replaced both in the stored definitions and in the jobs that already exist.
    """
    if not renewals:
        return
    header_changes = _header_changes(renewals)
    changed_numbers = sorted({*renewals, *header_changes})
    for number, node in graph_rows.definitions(tx.db, changed_numbers).items():
        step = graph.step_of(node)
        if number in renewals:
            step = replace(step, concurrency=renewals[number].new)
        # When a loop or a nested template creates its jobs later, they inherit these headers.
        headers = slot_rules.renew_headers(node.job.headers, header_changes.get(number, {}))
        renewed = replace(node, step=step, job=replace(node.job, headers=headers))
        sql.set_graph_definition(tx.db, number, *graph_rows.encode(renewed))
    if header_changes:
        _update_job_headers(tx, header_changes)


def _update_job_headers(
    tx: Transaction, header_changes: Mapping[int, dict[str, str | None]]
) -> None:
    """Apply header changes, given by job number, to stored jobs. A None value removes a header."""
    rows = []
    for number, packed in sql.get_headers(tx.db, sorted(header_changes)):
        headers = slot_rules.renew_headers(job_rows.unpack_strings(packed), header_changes[number])
        rows.append((number, job_rows.pack_strings(headers)))
    if rows:
        sql.set_headers(tx.db, rows)


def _header_changes(renewals: Mapping[int, Renewal]) -> dict[int, dict[str, str | None]]:
    """Return the header changes, by job number, for the runs that move to another slot.

    Each job of a run has a header that names the run's slot. A value of None removes a header.
    """
    changes = defaultdict[int, dict[str, str | None]](dict)
    for run, old, new, members in renewals.values():
        if old and new and slot_rules.digest(old) == slot_rules.digest(new):
            continue
        for number in members:
            if old:
                # Remove the old header. A job can be inside several nested runs, and one of the
                # others may have just moved to this slot. `setdefault` keeps that run's header.
                changes[number].setdefault(slot_rules.header_name(old), None)
            if new:
                changes[number].update(slot_rules.header(new, run))
    return dict(changes)


def with_owner_flag(job: Job, renewals: Mapping[int, Renewal]) -> Job:
    """Return the job with the OWNER flag if the retry gives its run a new limit, and otherwise
    unchanged.

    The flag makes the run's steps wait until the run has a slot. A run that started without a limit
    may lack the flag.
    """
    if job.number in renewals and renewals[job.number].new is not None:
        return replace(job, graph_flags=job.graph_flags | OWNER)
    return job
