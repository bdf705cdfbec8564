"""Runs a history twice, once with days before each repair or approval, and checks that waiting
changes nothing.

The same steps must run with the same inputs. The only other outcome is that a repair and its dry
run are both refused, and with the default retention that needs the run itself to have expired. The
graphs have no deadlines.
"""

import json
import random
from collections import Counter
from typing import NamedTuple

from msgspec.structs import replace

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.adding import PolicyPatch
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch
from anvilmq_broker.domain.messages.approvals import DecideApproval
from anvilmq_broker.domain.messages.common import ErrorInfo
from anvilmq_broker.domain.messages.flows import DoneSteps, PlanRetry, RetryFlow
from anvilmq_broker.domain.messages.jobs import JobFilter, RetryJob
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.store import SqlStore
from tests.support import bundles, databases
from tests.support.clock import FakeClock
from tests.support.graphs import add_graph, run_deferred_work, step, store_template
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver

HOUR_MS = 3_600_000
WAITS_MS = (2 * HOUR_MS, 25 * HOUR_MS, 72 * HOUR_MS, 144 * HOUR_MS)
ERRORS = ("refused", "declined")
MAX_ACTIONS = 8


class Action(NamedTuple):
    """A repair or a decision. `subject` is the path of a step, or the error of a filter."""

    kind: str
    subject: str = ""


class Outcome(NamedTuple):
    """Whether an action was refused, the steps that then ran with their inputs, and the state of
    the run.
    """

    is_refused: bool
    ran: list[tuple[str, bytes]]
    state: State | None


def _random_steps(rng, *, is_nested, reads_items):
    steps = []
    loops = []
    choices = ("job", "loop", "loop", "approval", "job" if is_nested else "template")
    kinds = rng.choices(choices, k=rng.randint(2, 3 if is_nested else 5))
    if rng.random() < 0.3:
        # A decision between a loop and its reader is otherwise rare.
        kinds[:3] = ["loop", "approval", "job"]
    if not {"job", "loop"} & set(kinds):
        kinds.append("job")  # A graph needs at least one.
    for index, kind in enumerate(kinds):
        name = f"s{index}"
        earlier = [one.name for one in steps]
        options = {"optional": rng.random() < 0.1}
        if earlier and rng.random() < 0.15:
            options["run_if"] = rng.choice(("failed", "finished"))
        data = {
            one: f"$(steps.{one}.{rng.choice(('result?', 'state'))})"
            for one in earlier
            if rng.random() < 0.4
        }
        data |= {
            f"{one}-items": f"$(steps.{one}.items)"
            for one in loops
            if reads_items and rng.random() < 0.6
        }
        if kind == "approval":
            options["signal"] = 0
        elif kind == "template":
            options["template"] = "inner"
        else:
            options["data"] = data
        if kind == "loop" or (kind == "template" and rng.random() < 0.5):
            options["for_each"] = list(range(rng.randint(2, 3)))
            options |= rng.choice(({}, {"max_failures": 1}, {"max_failures": 2}))
            loops.append(name)
        if kind == "loop":
            data["item"] = "$(item)"
        follows_last = "run_if" in options or rng.random() < 0.8
        dependencies = earlier[-1:] if follows_last else []
        steps.append(step(name, *dependencies, **options))
    return steps


class _Run:
    """One execution of a history. Whether an attempt fails depends only on the seed, the step and
    its earlier runs.
    """

    def __init__(self, store, seed):
        self._store = store
        self._seed = seed
        self._runs = Counter()
        rng = random.Random(seed)
        self.has_explicit_retention = rng.random() < 0.4
        if self.has_explicit_retention:
            store.send(bundles.configure(defaults=PolicyPatch(retain_completed_ms=HOUR_MS)))
        # An approval cannot be refused, so a step after it may fail if explicit retention has
        # removed its items.
        reads_items = not self.has_explicit_retention
        stored = store_template(
            store, "inner", *_random_steps(rng, is_nested=True, reads_items=reads_items)
        )
        assert not isinstance(stored, Rejection), stored
        cleanup = [step("tidy", data="$(flow.state)")] if rng.random() < 0.3 else []
        steps = _random_steps(rng, is_nested=False, reads_items=reads_items)
        self._graph = add_graph(store, *steps, finally_steps=cleanup)

    def records(self):
        return self._graph.records() if self._store.exists(self._graph.ref) else {}

    def wait(self, duration_ms):
        self._store.clock.advance(duration_ms)
        self._store.prune_all()

    def work(self, *, is_refused=False):
        """Run jobs until none is ready."""
        ran = []
        run_deferred_work(self._store)
        while deliveries := self._store.claim(100):
            paths = {job.number: path for path, job in self.records().items()}
            for delivery in sorted(deliveries, key=lambda one: paths[one.number]):
                path = paths[delivery.number]
                ran.append((path, delivery.data))
                self._store.settle_one(self._settlement(delivery, path))
            run_deferred_work(self._store)
        assert (violations := self._store.store.violations()) == [], violations
        root = self.records().get("")
        return Outcome(is_refused, ran, root.state if root else None)

    def _settlement(self, delivery, path):
        self._runs[path] += 1
        rng = random.Random(f"{self._seed} {path} {self._runs[path]}")
        if rng.random() < 0.25:
            return bundles.fail(
                delivery, ErrorInfo("Error", rng.choice(ERRORS)), non_retryable=True
            )
        return bundles.complete(delivery, json.dumps(f"{path} #{self._runs[path]}").encode())

    def choose(self, rng):
        """Return an action that makes sense in the current state."""
        records = self.records()
        parents = {path.rpartition("/")[0] for path in records}
        waiting = [
            path
            for path, job in records.items()
            if job.state is State.WAITING_CHILDREN and job.started_at_ms and path not in parents
        ]
        if waiting and rng.random() < 0.7:
            return Action("approve" if rng.random() < 0.85 else "reject", rng.choice(waiting))
        finished = [path for path, job in records.items() if path and job.state >= State.COMPLETED]
        failed = [
            path for path in finished if records[path].state is State.FAILED and path not in parents
        ]
        actions = [Action("flow"), Action("filter", rng.choice(("", *ERRORS)))]
        if finished:
            actions.append(Action("step", rng.choice(finished)))
        if items := [path for path in finished if path.rpartition("/")[2].isdecimal()]:
            actions += [Action("step", rng.choice(items))] * 2
        if failed:
            actions += [Action("step", rng.choice(failed)), Action("done", rng.choice(failed))]
        return rng.choice(actions)

    def act(self, action):
        """Apply an action, and run the jobs that it releases."""
        flow = self._graph.ref
        name = action.subject.replace("/", ".")
        if action.kind in ("approve", "reject"):
            decided = self._store.send(DecideApproval(flow, name, action.kind == "approve"))
            return self.work(is_refused=isinstance(decided, Rejection))
        if action.kind == "filter":
            # Two waits can add up to seven days, after which a filter has to ask for old failures.
            failed = JobFilter(states=[State.FAILED], error=action.subject)
            command = BulkBatch(BulkAction.RETRY, failed, include_old=True)
            planned, is_refused = self._retry_by_filter(replace(command, dry_run=True))
            retried, _ = self._retry_by_filter(command)
            assert retried == planned, f"the dry run counted {planned} jobs instead of {retried}"
            return self.work(is_refused=is_refused)
        if action.kind == "step":
            job = self.records().get(action.subject)
            if job is None:
                return self.work(is_refused=True)
            retry = RetryJob(bundles.ref(job), force=True)
        else:
            retry = RetryFlow(
                flow, done=DoneSteps((name,), {name: b"7"}) if action.kind == "done" else None
            )
        plan = self._store.send(PlanRetry(retry))
        outcome = self._store.send(retry)
        is_refused = isinstance(outcome, Rejection)
        assert isinstance(plan, Rejection) == is_refused, (
            f"the dry run said {plan}, and the retry {outcome}"
        )
        return self.work(is_refused=is_refused)

    def _retry_by_filter(self, command):
        """Return the number of retried jobs, and whether a dry run refuses the run."""
        results = [self._store.send(command)]
        while results[-1].next is not None:
            results.append(self._store.send(replace(command, cursor=results[-1].next)))
        is_refused = any(run.skip_reason for result in results for run in result.runs)
        return sum(result.changed for result in results), is_refused


def _play(seed, database, play):
    with databases.temporary(database) as create_database:
        store = StoreDriver(lambda: SqlStore(create_database(), rng=SeededRandom()), FakeClock())
        try:
            return play(_Run(store, seed))
        finally:
            store.store.stop()


def run_pair(seed, database="memory"):
    """Run a history with and without waiting. Return how often each kind of action had the same
    outcome, or was refused.
    """
    rng = random.Random(f"actions {seed}")
    history = []

    def promptly(run):
        run.work()
        for _ in range(MAX_ACTIONS):
            run.wait(1)
            action = run.choose(rng)
            history.append((action, run.act(action)))

    def late(run):
        counts = Counter()
        state = run.work().state
        for action, expected in history:
            # A completed run is kept for only a day, so it usually gets a shorter wait.
            is_brief = state is State.COMPLETED and rng.random() < 0.8
            run.wait(WAITS_MS[0] if is_brief else rng.choice(WAITS_MS))
            if not run.records():
                assert state in (State.COMPLETED, State.FAILED), (
                    "a run expired before it had finished"
                )
                counts["expired"] += 1
                break
            outcome = run.act(action)
            if run.has_explicit_retention and outcome.is_refused and not expected.is_refused:
                assert outcome.ran == [], f"{action} was refused, but ran {outcome.ran}"
                counts["refused"] += 1
                break
            # A request that would have done nothing may also be refused or skipped for another
            # reason.
            assert outcome[1:] == expected[1:], (
                f"after a wait, {action} gave {outcome} instead of {expected}"
            )
            counts[action.kind] += 1
            state = outcome.state
        return counts

    _play(seed, database, promptly)
    return _play(seed, database, late)
