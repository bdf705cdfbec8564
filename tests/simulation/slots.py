"""Checks the concurrency limits of templates after every commit (rule 9.14).

The limits and the order of the line are checked from the jobs and the templates alone. The `slots`
table is only checked against them.
"""

import math
from collections import defaultdict
from functools import lru_cache
from itertools import count
from typing import NamedTuple

import msgspec

from anvilmq_broker.domain.jobs.job import HELD, IN_GRAPH, OWNER, UNRESOLVED
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.templates import TemplateSpec
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.schema import CALLED, GRAPH_SHIFT

_JOBS = f"""
    SELECT j.id, j.state, j.traits >> {GRAPH_SHIFT}, j.traits & {CALLED}, j.expires_at,
        j.flow_id, e.parent_id, j.cancel_requested
    FROM jobs AS j LEFT JOIN edges AS e ON e.child_id = j.id WHERE j.flow_id IS NOT NULL
"""
_GRAPHS = """
    SELECT g.job_id, (SELECT min(s.job_id) FROM graph_steps AS s WHERE s.graph_id = g.job_id AND s.job_id <> g.job_id),
        g.definition
    FROM graph_steps AS g
"""


class Node(NamedTuple):
    state: int
    flags: int
    called: int
    expires_at: int | None
    flow: int
    parent: int | None
    cancel_requested: int

    @property
    def has_ended(self):
        return self.state >= State.COMPLETED

    @property
    def is_from_handler(self):
        """Whether no graph holds this job back, because a handler added or called it."""
        return bool(self.called) or not self.flags & IN_GRAPH


class Run(NamedTuple):
    """A limited graph. A restart replaces its steps, and so makes it another run."""

    number: int
    first_step: int
    slot: tuple[str, str, str]
    template: str
    own_limit: int


class SlotChecker:
    """Follows the runs from one commit to the next.

    Attributes:
        faults: The violations so far. Raising one inside a commit would only make the engine reject
            that batch.
        unslotted: The jobs that a retry restarted below a waiting run. Only a retry with a warning
            may do that.
        handovers: How often a run has started after a wait.
    """

    def __init__(self):
        self.faults = []
        self.unslotted = []
        self.handovers = 0
        self.is_needed = False
        self._commits = count()
        self._busy = set()
        self._unlimited = set()
        self._waiting_since = {}
        self._ended = set()
        self._limits = {}

    def attach(self, store):
        begin = store.begin

        def begin_checked(now_ms):
            batch = begin(now_ms)
            commit = batch.commit

            def commit_and_check():
                commit()
                self.check(store.database.execute)

            batch.commit = commit_and_check
            return batch

        store.begin = begin_checked
        return store

    def state(self):
        return self._busy, self._unlimited, self._waiting_since, self._ended, self._limits

    def restore(self, state):
        self._busy, self._unlimited, self._waiting_since, self._ended, self._limits = state

    def holders(self):
        """Return the numbers of the runs that are in progress with a slot."""
        return {run.number for run in self._busy - self._unlimited}

    def check(self, select):
        if self.is_needed:
            try:
                self._check(select)
            except AssertionError as error:
                self.faults.append(str(error))

    def _check(self, select):
        jobs = {number: Node(*rest) for number, *rest in select(_JOBS)}
        limits = {
            name: _template_limit(spec) for name, spec in select("SELECT name, spec FROM templates")
        }
        rows = select(
            "SELECT graph_id, slot, template, max_holders, held, watched_id FROM slots ORDER BY place"
        )
        unfinished = _unfinished_below(jobs)
        opened, waiting = _find_runs(select, jobs)
        # A finished run stays busy until its last job has finished.
        stopping = {
            run for run in self._busy if run.number in unfinished and _has_ended(jobs, run.number)
        }
        continuing = (self._busy & opened) | stopping
        earlier_since, earlier_limits, earlier_ended = (
            self._waiting_since,
            self._limits,
            self._ended,
        )
        earlier_holders = self.holders()
        commit = next(self._commits)
        self._busy = opened | stopping
        self._waiting_since = {run: earlier_since.get(run, commit) for run in waiting}
        self._limits = limits
        self._ended = {number for number, job in jobs.items() if job.has_ended}

        def limit_of(run):
            # The run may have got its slot before or after an edit in this commit.
            return max(one.get(run.template, run.own_limit) for one in (earlier_limits, limits))

        started = sorted(opened - continuing, key=limit_of)
        self._unlimited = (self._unlimited & continuing) | {
            run for run in started if limit_of(run) == math.inf
        }
        granted = {number for number, _, _, _, held, _ in rows if held}
        for run in started:
            self.handovers += run in earlier_since
            if run in self._unlimited:
                continue
            holders = [other for other in continuing - self._unlimited if other.slot == run.slot]
            assert len(holders) < limit_of(run), f"{run} started beside {holders}"
            continuing.add(run)
            if run in earlier_since:
                same_line = [other for other in waiting if other.slot == run.slot]
                ahead = [
                    other for other in same_line if self._waiting_since[other] < earlier_since[run]
                ]
                assert all(other.number in granted for other in ahead), f"{run} overtook {ahead}"
        waiting_numbers = {run.number for run in waiting}
        self._check_descendants(jobs, waiting_numbers, earlier_ended, earlier_holders)
        if not select("SELECT 1 FROM pending_steps"):
            _check_table(rows, limits, waiting_numbers, unfinished)

    def _check_descendants(self, jobs, waiting, earlier_ended, earlier_holders):
        """Check that nothing at any depth below a waiting run has been let go."""
        for number, job in jobs.items():
            if job.has_ended or not waiting:
                continue
            is_from_handler = job.is_from_handler
            parent = job.parent
            while parent in jobs and parent not in waiting:
                is_from_handler |= jobs[parent].is_from_handler
                parent = jobs[parent].parent
            if parent not in waiting:
                continue
            if not is_from_handler:
                # A run that is older than its limit has no slot to keep, so a retry puts it in line
                # even if a cancelled step is still stopping. A holder must keep its slot instead.
                is_stopping = job.cancel_requested and number not in earlier_ended
                is_uncounted = is_stopping and parent not in earlier_holders
                assert job.flags & HELD or is_uncounted, (
                    f"step {number} is running while its graph waits"
                )
            elif number in earlier_ended:
                self.unslotted.append(number)


def _find_runs(select, jobs):
    """Return the limited runs that are in progress, and those that are waiting."""
    opened, waiting = set(), set()
    for number, first_step, definition in select(_GRAPHS):
        limit = _limit(definition)
        if not limit or not first_step or _has_ended(jobs, number):
            continue
        slot = (limit.name, "" if limit.name else limit.template, limit.key)
        run = Run(number, first_step, slot, limit.template, limit.limit)
        job = jobs[number]
        if not job.flags & UNRESOLVED:
            opened.add(run)
        elif job.flags & OWNER and job.expires_at:
            waiting.add(run)
    return opened, waiting


def _check_table(rows, limits, waiting, unfinished):
    holders, lines = defaultdict(int), defaultdict(list)
    for number, slot, template, own_limit, held, watched in rows:
        # Retention can delete the edges between a finished graph and the job that it still waits
        # for.
        assert {number, watched} & unfinished, (
            f"graph {number} has finished, but it still holds or awaits a slot"
        )
        assert not (held and number in waiting), (
            f"graph {number} has a slot, but it has not started"
        )
        holders[slot] += held
        if not held:
            limit = limits.get(template, own_limit)
            assert limit != math.inf, (
                f"graph {number} is waiting although its template has no limit"
            )
            lines[slot].append(limit)
    assert waiting <= {number for number, *_ in rows}, "a waiting graph is not in line"
    for slot, line in lines.items():
        assert holders[slot] >= line[0], "the first waiter is waiting although there is room"


def _unfinished_below(jobs):
    """Return the jobs and flows that are unfinished or have an unfinished descendant."""
    numbers = set()
    for number, job in jobs.items():
        if not job.has_ended:
            numbers.add(job.flow)
            node = number
            while node in jobs:
                numbers.add(node)
                node = jobs[node].parent
    return numbers


def _has_ended(jobs, number):
    return number not in jobs or jobs[number].has_ended


@lru_cache(maxsize=64)
def _template_limit(spec):
    concurrency = msgspec.msgpack.decode(spec, type=TemplateSpec).concurrency
    return concurrency.limit if concurrency else math.inf


@lru_cache(maxsize=4_096)
def _limit(definition):
    return msgspec.msgpack.decode(definition, type=NewNode).step.concurrency
