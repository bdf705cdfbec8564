"""A state machine that applies random commands to two databases and checks the results.

Both stores get the same time and random seed, so their responses, effects and rows must match. The
comparison ignores error wording and any ordering that is not guaranteed. `model_properties` checks
each step independently.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from typing import Any, Final

import msgspec
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from anvilmq_broker.clock import BrokerTime
from anvilmq_broker.domain import state
from anvilmq_broker.domain.backoff import Backoff, Kind
from anvilmq_broker.domain.commands import Command, Query
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.adding import AddedJobs, AddJobs, NewJob
from anvilmq_broker.domain.messages.attempts import (
    Claim,
    Delivery,
    ErrorInfo,
    LogLine,
    Report,
    Settle,
    Settlement,
)
from anvilmq_broker.domain.messages.common import JobRef, LeaseRef
from anvilmq_broker.domain.messages.jobs import (
    CancelJob,
    GetJob,
    JobFilter,
    JobPage,
    ListJobLogs,
    ListJobs,
)
from anvilmq_broker.domain.messages.maintenance import FollowClock, Prune, Pruned, Reap
from anvilmq_broker.domain.messages.receipts import (
    DeleteReceipt,
    GetReceipt,
    ListReceipts,
    ReleaseReceipt,
)
from anvilmq_broker.domain.queues import limits
from anvilmq_broker.store import protocol
from anvilmq_broker.store.store import SqlStore
from tests.support import bundles, databases
from tests.support.bundles import NO_BACKOFF, policy
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.unit.conformance import model_properties

QUEUES: Final = ("a", "b")
NAMES: Final = ("n", "m")
SKEWED: Final = {
    "queue": st.sampled_from("aaab"),
    "name": st.sampled_from("nnnm"),
    "key": st.sampled_from(["k1", "k1", "k2"]),
}
"""Skewed choices, so that commands often affect the same queue and key."""
BOUNDS: Final = limits.Limits(max_queue_jobs=12)
POLICIES: Final = (
    None,
    None,
    policy(max_attempts=1),
    policy(max_attempts=3, backoff=NO_BACKOFF),
    policy(
        max_attempts=4, backoff=Backoff(Kind.EXPONENTIAL, 10, 35, 500), attempt_timeout_ms=5_000
    ),
    policy(max_attempts=2, max_starts=3, max_stalled=1),
    policy(max_stalled=0, retain_completed_ms=0, retain_failed_ms=1_000, receipt_ttl_ms=500),
    policy(retain_completed_ms=172_800_000, receipt_ttl_ms=0),
)
STEPS_MS: Final = (0, 1, 1, 10, 100, 1_000, 5_000, 60_000, 3_600_000, 90_000_000, 700_000_000)
STEPS_BACK_MS: Final = (1, 500, 59_000, 61_000, 7_200_000)


def valid_job(*, lifo: bool, delay_ms: int, key: str, singleton: bool, **fields: Any) -> NewJob:
    """Build a job that would pass gateway validation."""
    return bundles.new_job(
        lifo=lifo and not delay_ms,
        delay_ms=delay_ms,
        key=key,
        singleton=singleton and key != "",
        **fields,
    )


new_jobs = st.builds(
    valid_job,
    queue=SKEWED["queue"],
    name=SKEWED["name"],
    data=st.sampled_from([b"", b"x", b"\x00yy"]),
    content_type=st.sampled_from(["", "text/plain"]),
    priority=st.sampled_from([0, 0, 0, 1, 2_097_151]),
    delay_ms=st.sampled_from([0, 0, 0, 0, 1, 50, 5_000]),
    expires_after_ms=st.sampled_from([0, 0, 0, 60, 10_000]),
    lifo=st.sampled_from([False, False, False, True]),
    key=st.sampled_from(["", "", "", "k1", "k1", "k2"]),
    singleton=st.booleans(),
    labels=st.sampled_from([None, None, {"l": "1"}]),
    policy=st.sampled_from(POLICIES),
)
filters = st.builds(
    JobFilter,
    queue=st.sampled_from(["", *QUEUES]),
    states=st.lists(st.sampled_from([int(one) for one in state.State]), max_size=2),
    name=st.sampled_from(["", *NAMES]),
    labels=st.sampled_from([{}, {"l": "1"}]),
)
batches_of_jobs = st.lists(new_jobs, min_size=1, max_size=4)
more = st.sampled_from([False, False, True])
"""Whether the transaction stays open for the next command."""


class Side:
    """One of the two stores being compared."""

    def __init__(self, open_store: Callable[[protocol.RandomSource], SqlStore]) -> None:
        self._rng = SeededRandom()
        self._open_store = open_store
        self.store = open_store(self._rng)
        self.store.start()

    def play(
        self, batch: Sequence[Command], idle: dict[str, int], now_ms: int, *, commit: bool
    ) -> list[Any]:
        """Run one transaction as the engine would, and return everything it produced."""
        free = dict(idle)

        def take_slot(queue: str) -> protocol.Slot | None:
            if not free[queue]:
                return None
            free[queue] -= 1
            return protocol.Slot("idle")

        opened = self.store.begin(now_ms)
        seen: list[Any] = []
        for run in runs(batch):
            seen += opened.apply(run, take_slot)
        for queue in QUEUES:
            seen += opened.claim(queue, [protocol.Slot("dispatch")] * free[queue])
        if now_ms % 2:
            # Ask only some of the time, because asking resolves an unknown ready time and could
            # hide bugs.
            seen += [(queue, opened.next_ready_at(queue)) for queue in QUEUES]
        opened.commit() if commit else opened.rollback()
        return seen

    def prune(self, limit: int, now_ms: int) -> tuple[int, int]:
        """Prune until nothing is left to delete, and return the counts of deleted jobs and rows."""
        jobs = rows = 0
        has_more = True
        while has_more:
            (applied,) = (item for item in self.play([Prune(limit)], dict.fromkeys(QUEUES, 0), now_ms, commit=True)
                          if isinstance(item, protocol.Applied))  # fmt: skip
            assert isinstance(applied.outcome, Pruned)
            assert applied.outcome.jobs <= 2 * limit
            jobs, rows, has_more = (
                jobs + applied.outcome.jobs,
                rows + applied.outcome.rows,
                applied.outcome.more,
            )
        return jobs, rows

    def restart(self, *, crash: bool) -> protocol.Opening:
        if crash:
            self.store.abandon()
        self.store.stop()
        self.store = self._open_store(self._rng)
        return self.store.start()


def runs(batch: Sequence[Command]) -> Iterable[list[Command]]:
    """Split the batch after each claim."""
    run: list[Command] = []
    for command in batch:
        run.append(command)
        if isinstance(command, Claim):
            yield run
            run = []
    yield run


def expand(effect: protocol.Effect) -> list[protocol.Effect]:
    """Expand a bulk completion into its per-job effects."""
    if not isinstance(effect, protocol.Completed):
        return [effect]
    return [
        one
        for number, created_ms, token, started_at_ms in effect.jobs
        for one in (
            protocol.Freed(
                effect.queue,
                effect.name,
                number,
                token,
                state.AttemptOutcome.COMPLETED,
                started_at_ms,
            ),
            protocol.Ended(
                effect.queue,
                number,
                created_ms,
                state.State.COMPLETED,
                state.FinishReason.COMPLETED,
            ),
        )
    ]


def normalize(value: Any) -> Any:
    """Normalize a value by removing the details that are not guaranteed."""
    match value:
        case Rejection():
            return (
                "Rejection",
                value.reason,
                value.field,
                value.metadata,
                value.index,
                value.retry_after_ms,
            )
        case protocol.Applied():
            effects_seen = {
                repr(each): each
                for effect in value.effects
                for each in map(normalize, expand(effect))
            }
            return (normalize(value.outcome), [effects_seen[each] for each in sorted(effects_seen)])
        case protocol.Started():
            value = msgspec.structs.replace(value, run_at_ms=0)
        case protocol.Opening():
            at = {
                queue: max(at, value.now_ms) for queue, at in value.queues.items() if at is not None
            }
            lists = {
                name: sorted(map(normalize, getattr(value, name)), key=repr)
                for name in ("leases", "ticks")
            }
            return (value.now_ms, at, lists, value.counts)
    if isinstance(value, msgspec.Struct):
        fields = {name: normalize(getattr(value, name)) for name in value.__struct_fields__}
        return (type(value).__name__, fields)
    if isinstance(value, list | tuple):
        return [normalize(item) for item in value]
    return int(value) if isinstance(value, int) else value


class StoreMachine(RuleBasedStateMachine):
    """Generates histories of adds, claims, settlements, clock changes and restarts."""

    def __init__(self) -> None:
        super().__init__()
        self._cleanup = ExitStack()
        self._tested = self._open_side(databases.SELECTED[-1])
        self._model = self._open_side("memory")
        self._snapshot = self._model.store.export()
        self._clock = FakeClock()
        self._time = BrokerTime(self._clock)
        self._pending: list[Command] = []
        self._last: list[Command] = []
        self._seqs: dict[str, int] = {}
        self._changed = True
        self._jobs: list[JobRef] = []
        self._deliveries: list[Delivery] = []

    def teardown(self) -> None:
        self._tested.store.stop()
        self._cleanup.close()

    @rule(jobs=batches_of_jobs, atomic=st.booleans(), more=more)
    def add(self, jobs: list[NewJob], atomic: bool, more: bool) -> None:
        self._send(AddJobs(jobs, atomic), more)

    @rule(
        jobs=batches_of_jobs,
        producer=st.sampled_from(["p1", "p2"]),
        step=st.sampled_from([1, 1, 1, 0, -1]),
        more=more,
    )
    def add_as_producer(self, jobs: list[NewJob], producer: str, step: int, more: bool) -> None:
        """Add jobs with a new, repeated or stale sequence number."""
        seq = max(1, self._seqs.get(producer, 0) + step)
        self._seqs[producer] = max(seq, self._seqs.get(producer, 0))
        self._send(AddJobs(jobs, False, producer, seq), more)

    @rule(
        queues=st.permutations(QUEUES),
        jobs=st.integers(1, 4),
        claim_id=st.sampled_from(["", "c1", "c2"]),
        more=more,
    )
    def claim(self, queues: list[str], jobs: int, claim_id: str, more: bool) -> None:
        self._send(Claim(bundles.identity("caller"), list(queues), jobs, claim_id=claim_id), more)

    @precondition(lambda self: self._deliveries)
    @rule(data=st.data(), count=st.integers(1, 4), more=more)
    def settle(self, data: st.DataObject, count: int, more: bool) -> None:
        """Settle attempts, including some whose lease has already ended."""
        self._send(Settle([self._settlement(data) for _ in range(count)]), more)

    @precondition(lambda self: self._deliveries)
    @rule(
        data=st.data(),
        progress=st.sampled_from([None, "1", '{"a":2}']),
        lines=st.integers(0, 3),
        more=more,
    )
    def report(self, data: st.DataObject, progress: str | None, lines: int, more: bool) -> None:
        written = [LogLine(self._clock.wall_ms(), "info", f"line {n}") for n in range(lines)]
        self._send(Report(self._lease(data), progress, written), more)

    @precondition(lambda self: self._deliveries)
    @rule(
        data=st.data(),
        kind=st.sampled_from(["stalled", "timed_out", "undelivered", "abandoned"]),
        more=more,
    )
    def end_leases(self, data: st.DataObject, kind: str, more: bool) -> None:
        """Fire lease timers, which may be stale."""
        lists: dict[str, Any] = {kind: [self._lease(data) for _ in range(2)]}
        self._send(Reap(**lists), more)

    @precondition(lambda self: self._jobs)
    @rule(data=st.data(), more=more)
    def fire_job_timers(self, data: st.DataObject, more: bool) -> None:
        """Fire the timers that expire or release jobs, even if they are not due yet."""
        self._send(Reap(expired=[self._job(data)], parked=[self._job(data), self._job(data)]), more)

    @precondition(lambda self: self._jobs)
    @rule(data=st.data(), reason=st.sampled_from(["", "why"]), more=more)
    def cancel(self, data: st.DataObject, reason: str, more: bool) -> None:
        self._send(CancelJob(self._job(data), reason), more)

    @precondition(lambda self: self._jobs)
    @rule(data=st.data(), place=st.fixed_dictionaries(SKEWED), any_holder=st.booleans(), more=more)
    def free_key(
        self, data: st.DataObject, place: dict[str, str], any_holder: bool, more: bool
    ) -> None:
        if any_holder:
            self._send(DeleteReceipt(**place), more)
        else:
            self._send(ReleaseReceipt(**place, expected=self._job(data)), more)

    @rule(by_ms=st.sampled_from([*STEPS_MS, *(-step for step in STEPS_BACK_MS)]))
    def move_clock(self, by_ms: int) -> None:
        self._flush()
        if by_ms >= 0:
            self._clock.advance(by_ms)
        else:
            self._clock.set_wall(self._clock.wall_ms() + by_ms)

    @rule(
        idle=st.fixed_dictionaries({queue: st.integers(0, 3) for queue in QUEUES}),
        commit=st.sampled_from([True, True, True, True, False]),
    )
    def end_transaction(self, idle: dict[str, int], commit: bool) -> None:
        self._flush(idle, commit=commit)

    @rule(fault=st.sampled_from(["lost responses", "lost responses", "stop", "crash"]))
    def inject_fault(self, fault: str) -> None:
        """Resend the last batch as if its responses were lost, or restart the stores."""
        self._flush()
        if fault == "lost responses":
            self._pending = list(self._last)
            self._flush()
        else:
            crash = fault == "crash"
            assert normalize(self._tested.restart(crash=crash)) == normalize(
                self._model.restart(crash=crash)
            )
            assert self._snapshot == self._take_snapshot()

    @rule(limit=st.sampled_from([1, 3, 500]))
    def prune(self, limit: int) -> None:
        self._flush()
        now = self._time.now_ms()
        due_ms, before = (
            self._tested.store.prune_at_ms(),
            model_properties.jobs_by_number(self._snapshot),
        )
        jobs, rows = self._tested.prune(limit, now)
        assert (jobs, rows) == self._model.prune(limit, now)
        assert not rows or due_ms <= now, "the retention timer is late"
        after = model_properties.jobs_by_number(self._take_snapshot())
        assert [job.terminal for number, job in before.items() if number not in after] == [
            True
        ] * jobs

    @rule(queue=SKEWED["queue"], slots=st.integers(1, 3))
    def dispatch_in_order(self, queue, slots):
        self._flush({queue: 0})
        expected = model_properties.claim_order(self._snapshot, queue, self._time.now_ms())[:slots]
        results = self._flush({queue: slots})
        assert [
            one.delivery.number for one in results if isinstance(one, protocol.Started)
        ] == expected

    @precondition(lambda self: self._jobs)
    @rule(data=st.data(), wanted=filters, limit=st.integers(1, 5), flag=st.booleans())
    def query_jobs(self, data: st.DataObject, wanted: JobFilter, limit: int, flag: bool) -> None:
        job, name = self._job(data), data.draw(st.sampled_from(["", *NAMES]))
        self._ask(GetJob(job, flag, wait=True))
        self._ask(ListJobLogs(job, limit, after=limit - 1))
        self._ask(GetReceipt(QUEUES[0], NAMES[0], "k1"))
        for prefix in ("", "k", "k2"):
            self._ask(ListReceipts(QUEUES[0], name, prefix))
        pages = [
            self._pages(side, wanted, limit, oldest_first=flag)
            for side in (self._tested, self._model)
        ]
        assert pages[0] == pages[1]

    @invariant()
    def stores_match(self) -> None:
        if not self._changed:
            return
        self._changed = False
        tested, model = self._tested.store.export(), self._snapshot
        for table, rows in model.items():
            assert tested[table] == rows, table
        counts = self._tested.store.counts()
        assert counts == self._model.store.counts()
        model_properties.check_state(model, counts)
        assert self._tested.store.violations() == []

    def _send(self, command: Command, more: bool) -> None:
        self._pending.append(command)
        if not more or len(self._pending) == 5:
            self._flush({"a": 1})

    def _flush(self, idle: dict[str, int] | None = None, *, commit: bool = True) -> list[Any]:
        """Run the pending commands. `idle` is the number of free worker slots per queue."""
        batch, self._pending = self._pending, []
        if not batch and not idle:
            return []
        slots, now = dict.fromkeys(QUEUES, 0) | (idle or {}), self._time.now_ms()
        if back_ms := self._time.stepped_back():
            batch = [FollowClock(back_ms), *batch]
        tested = self._tested.play(batch, slots, now, commit=commit)
        model = self._model.play(batch, slots, now, commit=commit)
        for left, right in zip(tested, model, strict=True):
            assert left == right or normalize(left) == normalize(right), batch
        self._last = batch or self._last
        self._learn(model)
        before, after = self._snapshot, self._take_snapshot()
        if commit:
            model_properties.check_commit(before, after, batch, model, BOUNDS.max_queue_jobs)
        else:
            assert after == before
        return model

    def _take_snapshot(self):
        self._snapshot = self._model.store.export()
        self._changed = True
        return self._snapshot

    def _open_side(self, kind):
        create_database = self._cleanup.enter_context(databases.temporary(kind))
        return Side(lambda rng: SqlStore(create_database(), rng=rng, limits=BOUNDS))

    def _learn(self, seen: list[Any]) -> None:
        """Collect jobs and attempts for later commands. Those that were rolled back serve as
        invalid references.
        """
        for one in seen:
            effects = one.effects if isinstance(one, protocol.Applied) else [one]
            self._deliveries += [
                effect.delivery for effect in effects if isinstance(effect, protocol.Started)
            ]
            if isinstance(one, protocol.Applied) and isinstance(one.outcome, AddedJobs):
                first, created = one.outcome.first_number, len(one.outcome.states)
                self._jobs += [JobRef(first + n, one.outcome.created_ms) for n in range(created)]
        del self._deliveries[:-20]
        del self._jobs[:-30]

    def _job(self, data: st.DataObject) -> JobRef:
        # List the newest first, because Hypothesis shrinks toward the first element.
        return data.draw(st.sampled_from([*reversed(self._jobs), JobRef(10_000, 1)]))

    def _delivery(self, data: st.DataObject) -> Delivery:
        return data.draw(st.sampled_from(self._deliveries[::-1]))

    def _lease(self, data: st.DataObject) -> LeaseRef:
        return bundles.lease(self._delivery(data))

    def _settlement(self, data: st.DataObject) -> Settlement:
        delivery = self._delivery(data)
        return data.draw(
            st.one_of(
                st.builds(
                    bundles.complete,
                    st.just(delivery),
                    st.sampled_from([b"", b"1"]),
                    st.sampled_from(["", "t"]),
                ),
                st.builds(
                    bundles.fail,
                    st.just(delivery),
                    st.sampled_from([None, ErrorInfo("E", "m", "s", "{}")]),
                    non_retryable=st.sampled_from([False, False, True]),
                    retry_after_ms=st.sampled_from([None, None, 0, 700]),
                ),
                st.builds(
                    bundles.release,
                    st.just(delivery),
                    delay_ms=st.sampled_from([0, 0, 80]),
                    reason=st.sampled_from(["", "no room"]),
                ),
            )
        )

    def _ask(self, query: Query) -> None:
        self._flush()
        now = self._time.now_ms()
        assert normalize(self._tested.store.query(query, now)) == normalize(
            self._model.store.query(query, now)
        )

    def _pages(self, side: Side, wanted: JobFilter, limit: int, *, oldest_first: bool) -> list[Any]:
        """Return the total and the jobs from all pages, ignoring page boundaries."""
        result: list[Any] = []
        after, totals = None, 0
        while True:
            page = side.store.query(
                ListJobs(wanted, limit, after, oldest_first), self._time.now_ms()
            )
            assert isinstance(page, JobPage)
            assert len(page.jobs) <= limit
            result += page.jobs
            totals += page.total
            if page.next is None:
                return [totals, *(normalize(job) for job in result)]
            after = page.next
