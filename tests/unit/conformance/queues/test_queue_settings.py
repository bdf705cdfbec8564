"""Queue settings, default job options, retention and ownership on each database."""

import pytest
from msgspec.structs import replace

from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.flows import AddFlows
from anvilmq_broker.domain.messages.owners import ListDefinitions, Owner
from anvilmq_broker.domain.messages.queues import (
    ApplyQueue,
    GetQueue,
    ListQueues,
    QueueSettings,
    ResetQueue,
    UpdateQueue,
)
from anvilmq_broker.domain.queues.limits import Limits
from anvilmq_broker.domain.queues.rate_limit import MAX_STARTS, MAX_WINDOW_MS, RateLimit
from anvilmq_broker.domain.state import UpsertOutcome
from tests.support.bundles import NO_BACKOFF, QUEUE, complete, configure, new_job, policy
from tests.support.rules import rule
from tests.support.trees import add_flow, flat, node

DAY = 86_400_000
OWNER = Owner("Queue", "shop", "mail", "uid-1", 2)
SETTINGS = QueueSettings(
    7,
    RateLimit(MAX_STARTS, MAX_WINDOW_MS),
    3,
    RateLimit(4, 5),
    2,
    6,
    policy(backoff=NO_BACKOFF),
    2**53 - 1,
    8,
    9,
)


def controls(store):
    return store.query(GetQueue(QUEUE)).queues[0].controls


def test_every_setting_survives_a_restart(store):
    store.send(ApplyQueue(QUEUE, SETTINGS, paused=True, owner=OWNER))
    store.send(UpdateQueue(QUEUE, paused=True, pause_reason="outage ☃"))
    before = controls(store)
    store.reopen()
    assert controls(store) == before
    assert (before.settings, before.owner, before.pause_reason) == (SETTINGS, OWNER, "outage ☃")


@rule("1.6")
def test_defaults_apply_to_new_jobs_that_do_not_override_them(store):
    earlier = store.add_one()
    store.send(configure(defaults=policy(max_attempts=7)))
    added = store.add(
        new_job(), new_job(policy=policy(max_attempts=2)), new_job(group_id="g"), new_job("other")
    )
    child = add_flow(store, node("parent", node("child")))["child"]
    store.send(ResetQueue(QUEUE))
    assert [store.job(job).policy.max_attempts for job in (earlier, *added, child)] == [
        3,
        7,
        2,
        7,
        3,
        7,
    ]


@rule("1.12")
def test_jobs_report_and_follow_the_current_retention(store):
    plain, own = store.add(new_job(), new_job(policy=policy(retain_completed_ms=5 * DAY)))
    reported = store.job(plain).policy
    assert (reported.retain_completed_ms, reported.retain_failed_ms) == (DAY, 7 * DAY)
    store.send(configure(defaults=policy(retain_completed_ms=3 * DAY)))
    later = store.add_one()
    store.settle(*map(complete, store.claim(3)))
    store.clock.advance(2 * DAY)
    assert store.prune_all() == 0

    store.send(configure(defaults=policy(retain_completed_ms=0)))
    assert [store.job(job).policy.retain_completed_ms for job in (plain, later, own)] == [
        0,
        0,
        5 * DAY,
    ]
    assert store.prune_all() == 2
    assert store.exists(own)


@rule("1.12")
def test_lower_count_limits_prune_an_idle_queue(store):
    added = store.add(*[new_job()] * 6)
    store.settle(*map(complete, store.claim(3)))
    for job in added[3:]:
        store.cancel(job)
    store.send(configure(max_completed=1, max_failed=2))
    assert store.store.prune_at_ms() <= store.now_ms
    store.prune_all()
    assert [store.exists(job) for job in added] == [False, False, True, False, True, True]


@pytest.mark.parametrize(("bounds", "max_jobs"), [(Limits(), 2), (Limits(5), 2), (Limits(2), 5)])
def test_lower_size_limit_rejects_jobs_and_flows(store, max_jobs):
    store.send(configure(max_jobs=max_jobs))
    store.add_one()
    before = store.rows()
    assert store.send(AddJobs([new_job()] * 2)).reason == "QUEUE_FULL"
    assert store.send(AddFlows([flat(node("parent", node("child")))])).reason == "QUEUE_FULL"
    assert store.rows() == before
    assert store.exists(store.add_one())


def test_update_with_an_old_revision_is_rejected(added, store):
    revision = controls(store).revision
    assert (
        store.send(replace(configure(max_active=1), if_revision=revision)).outcome
        == UpsertOutcome.UPDATED
    )
    assert (
        store.send(replace(configure(max_active=2), if_revision=revision)).reason
        == "REVISION_MISMATCH"
    )


@rule("6.7")
def test_only_the_current_owner_changes_the_settings(added, store):
    apply = ApplyQueue(QUEUE, SETTINGS, owner=OWNER)
    assert store.send(apply).outcome == UpsertOutcome.UPDATED
    before = store.rows()
    assert store.send(apply).outcome == UpsertOutcome.UNCHANGED
    older = ApplyQueue(QUEUE, QueueSettings(), owner=replace(OWNER, generation=1))
    assert store.send(older).outcome == UpsertOutcome.STALE_GENERATION
    for command in (configure(max_active=1), replace(apply, owner=None), ResetQueue(QUEUE)):
        assert store.send(command).reason == "OWNED_BY_CRD"
    assert store.rows() == before


def test_lists_are_paged_and_limited_to_authorized_queues(store):
    for name in ("b2", "a", "b3", "b1"):
        store.send(ApplyQueue(name, SETTINGS, owner=replace(OWNER, name=name)))
    first = store.query(ListQueues(limit=2, allowed=["b*"]))
    last = store.query(ListQueues(limit=2, allowed=["b*"], after=first.next))
    assert ([queue.name for queue in first.queues + last.queues], last.next) == (
        ["b1", "b2", "b3"],
        "",
    )

    first = store.query(ListDefinitions(limit=3))
    last = store.query(ListDefinitions(limit=3, after=first.next))
    assert [definition.name for definition in first.definitions + last.definitions] == [
        "a",
        "b1",
        "b2",
        "b3",
    ]
