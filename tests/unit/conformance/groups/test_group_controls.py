"""Pausing, halting, limiting and listing groups."""

import pytest

from anvilmq_broker.domain import events
from anvilmq_broker.domain.messages.groups import (
    GetGroup,
    LimitGroup,
    ListGroups,
    PauseGroup,
    ResumeGroup,
    UpdateGroup,
)
from anvilmq_broker.domain.messages.jobs import RetryJob
from anvilmq_broker.domain.queues.rate_limit import RateLimit
from anvilmq_broker.domain.state import State, WaitReason
from anvilmq_broker.store.handlers.changes import pins
from tests.support.bundles import QUEUE, complete, fail, new_job, policy
from tests.support.rules import rule
from tests.support.upgrades import convert_old_rows
from tests.unit.conformance.grouping import HALT, configure, group, member, members, names, run_all

pytestmark = pytest.mark.usefixtures("consistent_store")


@rule("3.5")
def test_pause_applies_to_later_jobs_and_survives_a_restart(store):
    store.send(PauseGroup(QUEUE, "a"))
    held, *_ = store.add(*members("a1 b1 c1"))
    store.send(PauseGroup(QUEUE, "b"))
    store.reopen()
    assert run_all(store) == "c1"
    assert store.job(held).wait.reason == WaitReason.GROUP_PAUSED
    store.send(ResumeGroup(QUEUE, "a"))
    assert run_all(store) == "a1"
    assert store.query(GetGroup(QUEUE, "a")).reason == "GROUP_NOT_FOUND"


@rule("3.2")
def test_halted_group_runs_the_retried_job_first_once_resumed(store):
    configure(store, on_group_failure=HALT)
    failed, held, _ = store.add(*members("a1 a2 b1"))
    store.settle(fail(store.start(), non_retryable=True))
    store.reopen()
    assert group(store).halted_by == store.job(held).wait.holder == failed
    store.send(RetryJob(failed))
    assert run_all(store) == "b1"
    store.batch(ResumeGroup(QUEUE, "a"), ResumeGroup(QUEUE, "a"))
    assert group(store).halted_by is None
    assert run_all(store) == "a1 a2"
    logged = [events.Kind(kind).name for _, _, _, _, _, kind, *_ in store.rows()["events"]]
    assert [kind for kind in logged if "GROUP" in kind] == ["GROUP_HALTED", "GROUP_RESUMED"]


@rule("1.12")
@pytest.mark.parametrize("own_retention", [None, 0])
def test_retention_keeps_the_job_that_halts_a_group_until_it_is_resumed(store, own_retention):
    configure(store, on_group_failure=HALT)
    failed, _ = store.add(member("a1", policy=policy(retain_failed_ms=own_retention)), member("a2"))
    store.settle(fail(store.start(), non_retryable=True))
    store.clock.advance(30 * 86_400_000)
    store.prune_all()
    store.reopen()
    assert store.exists(failed)
    assert store.store.violations() == []
    store.send(ResumeGroup(QUEUE, "a"))
    store.prune_all()
    if own_retention is None:
        assert store.job(failed).is_old_failure
    else:
        assert not store.exists(failed)


@rule("1.12")
@pytest.mark.parametrize("own_retention", [None, 0])
def test_retrying_the_job_that_halts_a_group_after_its_retention_keeps_the_counts_right(
    store, own_retention
):
    configure(store, on_group_failure=HALT)
    failed, _ = store.add(member("a1", policy=policy(retain_failed_ms=own_retention)), member("a2"))
    store.settle(fail(store.start(), non_retryable=True))
    store.clock.advance(30 * 86_400_000)
    store.prune_all()
    store.send(RetryJob(failed))
    assert store.store.violations() == []
    store.send(ResumeGroup(QUEUE, "a"))
    assert run_all(store) == "a1 a2"


@rule("8.1")
@pytest.mark.parametrize("is_resumed", [False, True])
def test_counters_that_an_earlier_release_left_wrong_are_recomputed_at_startup(
    store, monkeypatch, is_resumed
):
    configure(store, on_group_failure=HALT)
    failed, *_ = store.add(*members("a1 b1 a2"))
    store.settle(*(fail(delivery, non_retryable=True) for delivery in store.claim(2)))
    store.clock.advance(30 * 86_400_000)
    store.prune_all()
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(pins, "unpin", lambda *_: None)
        store.send(RetryJob(failed))
    if is_resumed:
        store.send(ResumeGroup(QUEUE, "a"))
    store.add(new_job("other"))
    assert store.store.violations() != []
    convert_old_rows(
        store.store.database,
        "UPDATE groups SET members = members + 2",
        "UPDATE group_counts SET total = total + 2",
    )
    counts = store.reopen().counts
    assert store.store.violations() == []
    assert {key: count for key, count in counts.items() if count} == {
        (QUEUE, State.WAITING): 2,
        (QUEUE, State.FAILED): 1,
        ("other", State.WAITING): 1,
    }


def test_job_in_a_group_that_is_still_being_updated_says_so(store):
    configure(store, ordering_delay_ms=60_000)
    *_, last = store.add(*(new_job(group_id=f"{number:04}") for number in range(1_001)))
    configure(store, ordering_delay_ms=0)
    assert store.job(last).wait.reason == WaitReason.GROUP_UPDATING


@rule("3.5")
def test_own_concurrency_overrides_the_queue_until_it_is_cleared(store):
    assert store.send(UpdateGroup(QUEUE, "a", concurrency=2)).group.concurrency == 2
    store.add(*members("a1 a2 a3 b1 b2"))
    assert names(store.claim(9)) == "a1 b1 a2"
    record = store.send(UpdateGroup(QUEUE, "a", concurrency=0)).group
    assert (record.concurrency, record.active, record.pending) == (1, 2, 1)


@rule("3.5")
def test_rate_limit_allows_its_whole_number_at_once(store):
    limit = UpdateGroup(QUEUE, "a", concurrency=9, rate_limit=RateLimit(2, 1_000))
    store.send(limit)
    *_, last = store.add(*members("a1 a2 a3 a4 a5"))
    assert names(store.claim(9)) == "a1 a2"
    store.send(limit)
    store.reopen()
    store.clock.advance(999)
    assert store.claim(9) == []
    wait = store.job(last).wait
    assert (wait.reason, wait.by_group, wait.until_at_ms) == (
        WaitReason.RATE_LIMITED,
        True,
        store.now_ms + 1,
    )
    store.clock.advance(1)
    assert names(store.claim(9)) == "a3 a4"


@rule("4.2")
def test_recent_starts_count_toward_a_changed_limit(store):
    configure(store, group_rate_limit=RateLimit(2, 1_000))
    store.add(*members("a1 a2 a3 a4"))
    assert run_all(store) == "a1 a2"
    store.send(UpdateGroup(QUEUE, "a", rate_limit=RateLimit(3, 9_000)))
    assert run_all(store) == "a3"
    store.clock.advance(9_000)
    assert run_all(store) == "a4"


@rule("4.2")
def test_group_reaches_its_limit_and_exceeds_it_in_no_window(store):
    configure(store, group_rate_limit=RateLimit(200, 1_000), group_concurrency=2)
    store.add(*[member("a")] * 700)
    began_ms = store.now_ms
    starts_ms = []
    while store.now_ms < began_ms + 3_000:
        if claimed := store.claim(2):
            starts_ms += [store.now_ms] * len(claimed)
            store.settle(*map(complete, claimed))
        store.clock.advance(7)
    assert len(starts_ms) >= 3 * 190
    assert (
        min(last - first for first, last in zip(starts_ms, starts_ms[200:], strict=False)) >= 1_000
    )


@rule("3.5")
def test_emptying_a_group_does_not_reset_its_rate_limit(store):
    configure(store, group_rate_limit=RateLimit(1, 1_000))
    store.add(member("a1"))
    assert run_all(store) == "a1"
    assert store.query(ListGroups(QUEUE)).groups == []
    store.prune_all()
    store.add(*members("a2 b1"))
    assert run_all(store) == "b1"
    store.clock.advance(1_000)
    assert run_all(store) == "a2"
    store.clock.advance(1_000)
    assert store.store.prune_at_ms() <= store.now_ms
    store.prune_all()
    assert store.rows()["groups"] == []


@rule("3.5")
def test_temporary_limit_ends_on_time_or_when_lifted(store):
    for group_id in "ab":
        assert store.send(LimitGroup(QUEUE, group_id, 100)).until_ms == store.now_ms + 100
    store.add(*members("a1 b1"))
    store.reopen()
    store.send(LimitGroup(QUEUE, "b", 0))
    assert run_all(store) == "b1"
    store.clock.advance(100)
    assert run_all(store) == "a1"


@rule("3.5")
def test_blocked_listing_explains_each_group(store):
    store.add(*members("a1 a2 b1 c1"), member("d1", delay_ms=9), member("e1", delay_ms=1))
    store.start()
    store.send(PauseGroup(QUEUE, "b"))
    store.clock.advance(1)
    blocked = store.query(ListGroups(QUEUE, blocked_only=True)).groups
    assert {one.group_id: one.head_wait.reason.name for one in blocked} == {
        "a": "GROUP_BUSY",
        "b": "GROUP_PAUSED",
        "d": "DELAY",
    }


@rule("3.5")
def test_listing_pages_through_a_prefix(store):
    matching = ["t%", 't%"', "t%1", "t%é", "t%\U0010ffff!"]
    store.add(*(new_job(group_id=group_id) for group_id in ("t1", "s", *reversed(matching))))
    first = store.query(ListGroups(QUEUE, "t%", limit=3))
    second = store.query(ListGroups(QUEUE, "t%", limit=3, after=first.next))
    assert [one.group_id for one in first.groups + second.groups] == matching
    assert second.next is None


@rule("3.7")
def test_one_claim_respects_each_groups_limits(store):
    configure(store, group_concurrency=5)
    store.batch(
        UpdateGroup(QUEUE, "a", concurrency=3),
        UpdateGroup(QUEUE, "b", rate_limit=RateLimit(4, 1_000)),
    )
    store.add(
        *members("a1 a2 a3 a4 b1 b2 b3 b4 b5 c1 c2 c3"), member("c4", delay_ms=1), member("c5")
    )
    store.add(
        *members("d1 d2"), member("d3", priority=2), member("d4"), new_job(name="plain", priority=1)
    )
    assert names(store.claim(99)) == "a1 b1 c1 d1 a2 b2 c2 d2 a3 b3 c3 b4 plain d3 d4"


@rule("3.7")
def test_former_heads_can_run_together_after_the_concurrency_is_raised(store):
    for key in (4, 3, 2, 1):
        store.add(member(f"a{key}", order_key=key))
    configure(store, group_concurrency=4)
    assert names(store.claim(9)) == "a1 a2 a3 a4"
