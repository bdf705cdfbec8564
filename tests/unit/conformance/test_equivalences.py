"""A request has the same outcome by every route that the store can take."""

import random
from contextlib import contextmanager

import pytest
from msgspec.structs import replace

from anvilmq_broker.domain.errors import Constraint, Rejection
from anvilmq_broker.domain.messages.adding import AddJobs, History
from anvilmq_broker.domain.messages.attempts import ErrorInfo
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.deduplication import Deduplication, Mode
from anvilmq_broker.domain.messages.flows import AddFlows, NewNode
from anvilmq_broker.domain.state import FinishReason, State
from anvilmq_broker.store import protocol
from anvilmq_broker.store.handlers.adding import inserts
from anvilmq_broker.store.memory import MemoryStore
from tests.support.bundles import QUEUE, complete, configure, fail, new_job, policy, slots
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver

DEBOUNCE = Deduplication("d", Mode.DEBOUNCE, 20)
DEDUPLICATIONS = [
    DEBOUNCE,
    Deduplication("k", Mode.KEEP_LAST_IF_ACTIVE),
    Deduplication("s", Mode.SIMPLE),
    Deduplication("t", Mode.THROTTLE, 20),
    Deduplication("d", Mode.KEEP_LAST_IF_ACTIVE),
]


@contextmanager
def memory_store():
    store = StoreDriver(lambda: MemoryStore(rng=SeededRandom()), FakeClock())
    yield store
    assert store.store.violations() == []
    store.store.stop()


def sample(rng, chance, options):
    return {
        name: value
        for choice in options
        if rng.random() < chance
        for name, value in rng.choice(choice).items()
    }


def colliding_job(rng, deduplications):
    """Build a job that is likely to share a key, a custom ID or a deduplication ID with another."""
    options = [
        [{"custom_id": name} for name in "abc"],
        [{"deduplication": deduplication} for deduplication in deduplications],
        [{"key": "k1"}, {"key": "k1", "singleton": True}, {}, {}],
        [{"queue": "small"}, {"group_id": "g"}, {"priority": 2}, {"lifo": True}],
    ]
    return new_job(**sample(rng, 0.65, options))


class Route:
    """Adds jobs to a store in one way, and names each job by the item that created it."""

    def __init__(self, store, send):
        self.store, self._send, self._names = store, send, {}
        store.send(configure("small", max_jobs=2))

    def add(self, jobs):
        outcomes = []
        for count, added in self._send(self.store, jobs):
            earlier, rejected = (
                {item.index: item for item in items} for items in (added.earlier, added.rejected)
            )
            number = added.first_number
            for index in range(count):
                if index in rejected:
                    outcomes.append(rejected[index].reason)
                elif index in earlier:
                    outcomes.append(
                        ("existing", self._name(earlier[index].ref), earlier[index].matched_by)
                    )
                else:
                    self._names[JobRef(number, added.created_ms)] = len(self._names)
                    outcomes.append(("created", self._name((added.replaced or {}).get(index))))
                    number += 1
        return outcomes

    def work(self, seed):
        """Start and settle some jobs, and return their names and the state of every job."""
        rng, started = random.Random(seed), []
        self.store.clock.advance(rng.choice([0, 5, 30]))
        for queue in (QUEUE, "small"):
            for delivery in self.store.claim(rng.randrange(1, 4), queue):
                started.append(self._name(JobRef(delivery.number, delivery.created_ms)))
                if rng.random() < 0.8:
                    self.store.settle(
                        rng.choice([complete(delivery), fail(delivery, non_retryable=True)])
                    )
        return started, [self.store.exists(job) and self.store.state(job) for job in self._names]

    def _name(self, job):
        return job and self._names[job]


def as_one_batch(store, jobs):
    added = store.send(AddJobs(jobs, atomic=False))
    assert not isinstance(added, Rejection), added
    return [(len(jobs), added)]


def as_one_transaction(store, jobs):
    return [
        (1, applied.outcome)
        for applied in store.batch(*(AddJobs([job], atomic=False) for job in jobs))
    ]


def in_sequence(store, jobs):
    return [(1, store.send(AddJobs([job], atomic=False))) for job in jobs]


def atomically_if_possible(store, jobs):
    before = store.rows()
    added = store.send(AddJobs(jobs))
    if not isinstance(added, Rejection):
        return [(len(jobs), added)]
    assert store.rows() == before
    [(count, separately)] = as_one_batch(store, jobs)
    assert added == separately.rejected[0]
    return [(count, separately)]


@rule("1.10")
@pytest.mark.parametrize("send", [as_one_batch, as_one_transaction, atomically_if_possible])
@pytest.mark.parametrize("seed", range(12))
def test_batch_has_the_same_outcome_as_its_items_in_sequence(seed, send):
    rng = random.Random(seed)
    deduplications = (
        DEDUPLICATIONS if seed % 3 == 0 else [DEDUPLICATIONS[seed // 3 % len(DEDUPLICATIONS)]]
    )
    with memory_store() as first, memory_store() as second:
        batched, sequential = Route(first, send), Route(second, in_sequence)
        for _ in range(5):
            jobs, work_seed = (
                [colliding_job(rng, deduplications) for _ in range(rng.randrange(2, 9))],
                rng.random(),
            )
            assert batched.add(jobs) == sequential.add(jobs), jobs
            assert batched.work(work_seed) == sequential.work(work_seed), jobs


@pytest.mark.parametrize("atomic", [False, True])
def test_batch_reuses_the_custom_id_of_a_job_that_it_replaces(store, consistent_store, atomic):
    store.add_one(custom_id="a", deduplication=DEBOUNCE)
    jobs = [new_job(custom_id=name, deduplication=DEBOUNCE) for name in "baba"] + [
        new_job("other", group_id="g")
    ]
    command = AddJobs(jobs, atomic, "producer", 1)
    added = store.send(command)
    assert (added.rejected, added.earlier, list(added.replaced)) == ([], [], [0, 1, 2, 3])
    assert store.send(command) == replace(added, states=b"")
    store.clock.advance(20)
    assert [job.custom_id for job in store.claim(5) + store.claim(5, "other")] == ["a", ""]


def test_constraint_rejects_only_the_item_that_violates_it(store, consistent_store, monkeypatch):
    def write_bodies(db, numbers, jobs, backoffs, original=inserts.write_bodies):
        if any(job.data == b"bad" for job in jobs):
            raise Constraint("example", "CHECK constraint failed")
        return original(db, numbers, jobs, backoffs)

    monkeypatch.setattr(inserts, "write_bodies", write_bodies)
    jobs = [new_job(data=data) for data in (b"1", b"bad", b"2")]
    assert store.send(AddJobs(jobs)).index == 1
    added = store.send(AddJobs(jobs, atomic=False))
    assert [rejection.index for rejection in added.rejected] == [1]
    assert [(job.number - added.first_number, job.data) for job in store.claim(5)] == [
        (0, b"1"),
        (1, b"2"),
    ]


def job_with_options(rng, now_ms):
    options = [
        [{"expires_at_ms": now_ms + offset} for offset in (-1_000, 0, 1)]
        + [{"expires_after_ms": 1}],
        [{"run_at_ms": now_ms - 5}, {"run_at_ms": now_ms + 5}, {"delay_ms": 5}, {"priority": 4}],
        [{"group_id": "g"}, {"group_id": "g", "order_key": 7}, {"lifo": True}],
        [{"key": "k"}, {"key": "k", "singleton": True}, {"custom_id": "c"}],
        [
            {"headers": {"h": "1"}},
            {"labels": {"l": "1"}},
            {"data": b"x", "content_type": "text/plain"},
        ],
        [
            {"policy": policy(attempt_timeout_ms=70, lease_ms=2_000)},
            {"policy": policy(max_attempts=1, keep_failed=2)},
        ],
        [{"history": History(2)}, {"history": History(1, ErrorInfo("E", "m"))}, {}, {}],
    ]
    return new_job(**sample(rng, 0.5, options))


def outcome_of(command, settings, idle):
    """Run the command with or without an idle worker, then claim and fire the due timers, and
    describe the result.
    """
    with memory_store() as store:
        store.send(configure(**settings))
        store.send(command, idle)
        timers = [effect for effect in store.effects if isinstance(effect, protocol.Expires)]
        deliveries = [
            effect.delivery for effect in store.effects if isinstance(effect, protocol.Started)
        ]
        deliveries += store.claim(1)
        store.reap(expired=[JobRef(timer.number, store.now_ms) for timer in timers])
        record = store.job(JobRef(1, store.now_ms))
        return [replace(delivery, token="") for delivery in deliveries], record


@rule("1.9")
@pytest.mark.parametrize("seed", range(40))
def test_job_has_the_same_outcome_whether_it_starts_directly_or_waits(seed):
    rng, now_ms = random.Random(seed), FakeClock().wall_ms()
    job = job_with_options(rng, now_ms)
    command = (
        AddFlows([[NewNode(job)]]) if job.history is None and rng.random() < 0.3 else AddJobs([job])
    )
    settings = rng.choice([{}, {}, {"group_concurrency": 2}, {"defaults": policy(max_attempts=7)}])
    deliveries, record = outcome_of(command, settings, slots(1))
    assert (deliveries, record) == outcome_of(command, settings, []), job
    if 0 < job.expires_at_ms <= now_ms and job.history is None:
        assert (deliveries, record.finish_reason) == ([], FinishReason.EXPIRED)


@rule("1.9")
@pytest.mark.parametrize("group_id", ["", "g"])
def test_claim_skips_expired_jobs_whose_timers_have_not_fired(store, consistent_store, group_id):
    store.send(configure(group_concurrency=3))
    first, expired, last = store.add(
        *(new_job(group_id=group_id, expires_after_ms=after) for after in (0, 5, 0))
    )
    other = store.add_one()
    store.clock.advance(5)
    started = [delivery.number for _ in range(2) for delivery in store.claim(4)]
    assert {first.number, other.number} <= set(started)
    store.reap(expired=[expired])
    started += [delivery.number for delivery in store.claim(4)]
    assert (sorted(started), store.state(expired)) == (
        [first.number, last.number, other.number],
        State.CANCELLED,
    )
