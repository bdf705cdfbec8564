"""Checkpoints, suspension, signals and calls."""

import pytest
from msgspec.structs import replace

from anvilmq_broker.domain.messages.admin import PromoteJob, UpdateJob
from anvilmq_broker.domain.messages.attempts import Claim, Settle
from anvilmq_broker.domain.messages.checkpoints import (
    Kind,
    NewStep,
    SaveSteps,
    SendSignal,
    SentSignal,
    Status,
)
from anvilmq_broker.domain.messages.flows import MergeFlow
from anvilmq_broker.domain.messages.jobs import CancelJob, DeleteJob, RetryJob
from anvilmq_broker.domain.messages.maintenance import FollowClock
from anvilmq_broker.domain.state import AttemptOutcome, State, WaitReason
from tests.support import bundles
from tests.support.bulk_actions import run_bulk
from tests.support.bundles import complete, fail, lease, new_job, policy, ref
from tests.support.durable import (
    call,
    fail_step,
    for_call,
    for_message,
    for_signal,
    record,
    save,
    sleep,
    suspend,
)
from tests.support.rules import rule
from tests.support.trees import flat, merge, node

pytestmark = pytest.mark.usefixtures("consistent_store")
DAY = 86_400_000


def start_job(store, **fields):
    store.add_one(**fields)
    return store.start()


def statuses(delivery):
    return {one.name: one.status for one in delivery.checkpoints if one.kind is not Kind.SIGNAL}


@pytest.fixture
def running(store):
    return start_job(store)


@rule("10.1")
@pytest.mark.parametrize("interruption", ["failure", "stall", "restart", "manual retry"])
def test_first_value_of_each_step_reaches_later_runs(running, store, interruption):
    assert running.checkpoints is None
    assert [
        save(store, running, name, value) for name, value in [("b", b"1"), ("a", b"2"), ("b", b"3")]
    ] == [None] * 3
    if interruption == "failure":
        store.settle(fail(running, retry_after_ms=0))
    elif interruption == "manual retry":
        store.settle(complete(running))
        store.send(RetryJob(ref(running), force=True))
    else:
        if interruption == "restart":
            store.reopen()
        store.stall(running)
    assert [(one.name, one.value) for one in store.start().checkpoints] == [
        ("b", b"1"),
        ("a", b"2"),
    ]


@rule("10.1")
def test_step_needs_the_current_lease(store):
    stale = start_job(store)
    store.stall(stale)
    current = store.start()
    saved = store.send(
        SaveSteps([NewStep(lease(current), "a", b"new"), NewStep(lease(stale), "b", b"old")])
    )
    assert [(error.index, error.reason) for error in saved.rejected] == [(1, "LEASE_LOST")]
    assert [one.name for one in store.job(ref(current)).checkpoints] == ["a"]


@rule("10.1")
def test_steps_and_waits_are_limited_but_a_repeated_save_still_succeeds(store, running):
    assert not store.send(
        SaveSteps([NewStep(lease(running), str(n), b"") for n in range(2_500)])
    ).rejected
    assert save(store, running, "999") is None
    assert "2501 checkpoints" in save(store, running, "more").message
    assert [error.reason for error in store.settle(suspend(running, sleep("nap", 1))).rejected] == [
        "CHECKPOINT_LIMIT"
    ]
    assert store.state(ref(running)) is State.ACTIVE
    assert store.send(SendSignal(ref(running), "still accepted")) == SentSignal(State.ACTIVE)

    large = start_job(store)
    assert [save(store, large, str(n), bytes(256 << 10)) for n in range(7)] == [None] * 7
    assert "bytes of checkpoints" in save(store, large, "b", bytes(256 << 10)).message


@rule("10.1")
def test_checkpoints_are_deleted_with_their_job(store):
    running = start_job(store, policy=policy(retain_completed_ms=0))
    save(store, running, "a")
    store.settle(complete(running))
    store.prune_all()
    assert store.rows()["checkpoints"] == []


def test_checkpoints_count_toward_the_payload_budget_of_a_claim(store):
    store.add(*[new_job()] * 40)
    for running in store.claim(40):
        save(store, running, "a", bytes(250 << 10))
        save(store, running, "b", bytes(250 << 10))
        store.settle(suspend(running, sleep("nap", 1)))
    store.clock.advance(1)
    assert len(store.claim(40)) == 17


def test_repeated_claim_returns_the_checkpoints_again(store):
    store.send(SendSignal(store.add_one(), "go", b"1"))
    claim = Claim(bundles.identity(), [bundles.QUEUE], 1, claim_id="c")
    first = store.send(claim)
    assert first.deliveries[0].checkpoints
    assert store.send(claim) == first


@rule("10.2")
def test_suspension_uses_no_attempt_and_resets_the_start_and_stall_counts(store):
    job = store.add_one(policy=policy(max_attempts=1, max_starts=2, max_stalled=1))
    for round_number in range(5):
        store.stall(store.start())
        running = store.start()
        assert running.attempt == 1
        settlement = suspend(running, sleep(f"nap {round_number}", DAY))
        assert store.settle_one(settlement) is store.settle_one(settlement) is State.DELAYED
        store.clock.advance(DAY - 1)
        assert store.claim() == []
        store.clock.advance(1)
    assert [attempt.outcome for attempt in store.job(job).attempts] == [AttemptOutcome.STALLED] * 5
    assert set(statuses(store.start()).values()) == {Status.DONE}


@rule("10.2")
def test_suspended_job_blocks_its_group_and_says_what_it_waits_for(store):
    first, second = store.add(*[new_job(group_id="g")] * 2)
    running = store.start()
    call(store, running, node("child", queue="other"))
    store.settle(suspend(running, for_call("child"), for_signal("go")))
    assert store.claim() == []
    wait = store.job(first).wait
    assert (wait.reason, [one.name for one in wait.checkpoints]) == (
        WaitReason.SUSPENDED,
        ["child", "go"],
    )
    assert (store.job(second).wait.reason, store.job(second).wait.holder) == (
        WaitReason.GROUP_BACKOFF,
        first,
    )
    store.settle(complete(store.start("other")))
    assert statuses(store.start()) == {"child": Status.DONE, "go": Status.PENDING}


@rule("10.2")
def test_cancellation_takes_precedence_over_suspension(store, running):
    store.cancel(ref(running))
    assert store.settle_one(suspend(running, sleep("nap", DAY))) is State.CANCELLED


@rule("10.3")
def test_wait_keeps_its_first_deadline_when_the_job_suspends_again(store):
    running, began_ms = start_job(store), store.now_ms
    store.settle(suspend(running, sleep("short", 10), sleep("long", 100)))
    store.clock.advance(10)
    running = store.start()
    assert statuses(running) == {"short": Status.DONE, "long": Status.PENDING}
    store.settle(suspend(running, sleep("long", 100)))
    assert store.job(ref(running)).due_at_ms == began_ms + 100


@rule("10.3")
@pytest.mark.parametrize("in_bulk", [False, True])
def test_promotion_ends_only_sleeps(store, in_bulk):
    sleeping, waiting = start_job(store), start_job(store)
    store.settle(
        suspend(sleeping, sleep("nap", DAY), for_signal("go", DAY)),
        suspend(waiting, for_signal("go", DAY)),
    )
    assert store.send(UpdateJob(ref(sleeping), delay_ms=0)).reason == "JOB_STATE"
    if in_bulk:
        assert run_bulk(store, "promote", states=[State.DELAYED]).changed == 0
        result = run_bulk(store, "promote", states=[State.DELAYED], force=True)
        assert (result.changed, result.skipped) == (1, 1)
    else:
        store.send(PromoteJob(ref(sleeping)))
    (resumed,) = store.claim(2)
    assert (ref(resumed), statuses(resumed)) == (
        ref(sleeping),
        {"nap": Status.DONE, "go": Status.PENDING},
    )
    store.send(PromoteJob(ref(waiting)))
    assert statuses(store.start()) == {"go": Status.PENDING}


@rule("10.3")
def test_waits_keep_their_length_when_the_clock_is_set_back(store):
    sleeping, waiting = start_job(store), start_job(store)
    store.settle(suspend(sleeping, sleep("nap", 100)), suspend(waiting, for_signal("go")))
    due_at_ms = store.job(ref(waiting)).due_at_ms
    store.clock.set_wall(store.now_ms - DAY)
    store.send(FollowClock(DAY))
    store.clock.advance(100)
    assert statuses(store.start()) == {"nap": Status.DONE}
    assert store.job(ref(waiting)).due_at_ms == due_at_ms


@rule("10.4")
@pytest.mark.parametrize("group_id", ["", "g"])
@pytest.mark.parametrize(
    "sent", ["while queued", "while running", "just before", "just after", "later"]
)
def test_signal_is_never_lost(store, sent, group_id):
    job = store.add_one(group_id=group_id)
    signal = SendSignal(job, "go", b"7")
    if sent == "while queued":
        store.send(signal)
    running = store.start()
    settle = Settle([suspend(running, for_signal("go"))])
    if sent == "while running":
        store.send(signal)
    store.batch(
        *{"just before": [signal, settle], "just after": [settle, signal]}.get(sent, [settle])
    )
    if sent == "later":
        store.reopen()
        store.clock.advance(400 * DAY)
        assert store.claim() == []
        assert store.send(signal) == SentSignal(State.WAITING)
    resumed = store.start()
    assert statuses(resumed) == {"go": Status.DONE}
    assert [one.value for one in resumed.checkpoints if one.kind is Kind.SIGNAL] == [b"7"]


@rule("10.4")
@pytest.mark.parametrize("claimed_first", [False, True])
@pytest.mark.parametrize(("after_ms", "status"), [(99, Status.DONE), (100, Status.TIMED_OUT)])
def test_either_the_signal_or_the_timeout_wins_for_good(
    running, store, after_ms, status, claimed_first
):
    store.settle(suspend(running, for_signal("go", 100)))
    store.clock.advance(after_ms)
    early = store.claim() if claimed_first else []
    assert store.send(SendSignal(ref(running), "go")).late is (status is Status.TIMED_OUT)
    (resumed,) = early or store.claim()
    assert statuses(resumed) == {"go": status}
    store.stall(resumed)
    store.clock.set_wall(store.now_ms - 50)
    assert statuses(store.start()) == {"go": status}


@rule("10.4")
def test_later_wait_receives_a_signal_that_was_too_late_for_an_earlier_one(store, running):
    store.settle(suspend(running, for_signal("go", 0, name="first")))
    running = store.start()
    assert store.send(SendSignal(ref(running), "go")).late
    assert store.settle_one(suspend(running, for_signal("go", name="second"))) is State.WAITING
    assert statuses(store.start()) == {"first": Status.TIMED_OUT, "second": Status.DONE}


@rule("10.4")
def test_signal_keeps_its_first_value_and_cannot_pose_as_a_step(store, running):
    job = ref(running)
    store.send(SendSignal(job, "a", b"sent"))
    assert save(store, running, "a", b"saved") is None
    assert {one.kind: one.value for one in store.job(job).checkpoints} == {
        Kind.SIGNAL: b"sent",
        Kind.STEP: b"saved",
    }
    store.settle(complete(running))
    assert store.send(SendSignal(job, "a", b"sent")) == SentSignal(State.COMPLETED, existing=True)
    assert store.send(SendSignal(job, "a", b"other")).reason == "SIGNAL_EXISTS"
    assert store.send(SendSignal(job, "b")).reason == "JOB_STATE"


@rule("10.4")
def test_signals_are_limited(added, store):
    outcomes = store.batch(*(SendSignal(added, str(n), bytes(64_000)) for n in range(9)))
    assert [getattr(outcome, "reason", "") for outcome, _ in outcomes[-2:]] == [
        "",
        "CHECKPOINT_LIMIT",
    ]


@rule("10.4")
def test_signalled_job_still_waits_for_children_that_it_added(store, running):
    merge(store, node("child", queue="other"), lease=lease(running))
    assert store.settle_one(suspend(running, for_signal("go"))) is State.WAITING_CHILDREN
    store.send(SendSignal(ref(running), "go"))
    assert store.claim() == []
    store.settle(complete(store.start("other")))
    assert statuses(store.start()) == {"go": Status.DONE}


@rule("10.5")
@pytest.mark.parametrize("order", ["before", "same batch before", "same batch after", "after"])
@pytest.mark.parametrize("ending", ["completes", "fails", "is cancelled", "is deleted"])
def test_caller_wakes_when_its_child_ends(running, store, ending, order):
    (child,) = call(
        store, running, node("child", queue="other", policy=policy(retain_completed_ms=0))
    ).nodes
    assert call(store, running, node("child", queue="other")).existing
    if ending == "is deleted":
        end = DeleteJob(child)
    else:
        delivery = store.start("other")
        if ending == "is cancelled":
            store.cancel(child)
        end = Settle(
            [fail(delivery, non_retryable=True) if ending == "fails" else complete(delivery)]
        )
    commands = [end, Settle([suspend(running, for_call("child"))])][
        :: 1 if order.endswith("before") else -1
    ]
    for batch in [commands] if order.startswith("same") else [[command] for command in commands]:
        store.batch(*batch)
    store.prune_all()
    assert statuses(store.start()) == {"child": Status.DONE}
    assert store.exists(child) is (ending != "is deleted")


@pytest.mark.parametrize(
    ("saved_bytes", "delivered"), [(1_000, b"1" * 500), ((2 << 20) - 100, b"")]
)
def test_result_of_a_call_is_delivered_if_the_checkpoints_leave_room(
    running, store, saved_bytes, delivered
):
    store.send(SaveSteps([NewStep(lease(running), "step", b"1" * saved_bytes)]))
    call(store, running, node("child", queue="other"))
    store.settle(suspend(running, for_call("child")))
    store.settle(replace(complete(store.start("other")), result=b"1" * 500))
    _, called = store.start().checkpoints
    assert called.value == delivered


@rule("10.5")
def test_child_that_starts_directly_wakes_its_caller(store, running):
    store.send(
        MergeFlow(flat(node("child", queue="other")), lease=lease(running), call=True),
        idle=bundles.slots(1),
    )
    (started,) = [effect.delivery for effect in store.effects if hasattr(effect, "delivery")]
    store.settle(suspend(running, for_call("child")))
    store.settle(complete(started))
    assert store.state(ref(running)) is State.WAITING


@rule("10.5")
def test_call_into_a_group_that_a_caller_blocks_is_rejected(store):
    running = start_job(store, group_id="g")
    direct = call(store, running, node("child", node("leaf", group_id="g")))
    assert (direct.reason, direct.field) == (
        "INVALID_FIELD",
        "children[0].children[0].job.group_id",
    )
    call(store, running, node("child", queue="other", group_id="g"))
    assert (
        call(store, store.start("other"), node("grandchild", group_id="g")).reason
        == "INVALID_FIELD"
    )


@rule("10.5")
def test_waiting_for_an_unknown_call_is_rejected(store):
    (error,) = store.settle(suspend(start_job(store), for_call("missing"))).rejected
    assert (error.reason, error.field) == ("INVALID_FIELD", "waits[0].name")


@rule("10.6")
def test_restart_clears_checkpoints_and_called_children_unless_one_is_active(store, running):
    save(store, running, "a")
    store.send(SendSignal(ref(running), "go"))
    (called,) = call(store, running, node("called", queue="other")).nodes
    (added,) = merge(store, node("added", queue="third"), lease=lease(running)).nodes
    store.settle(complete(store.start("third")), fail(running, non_retryable=True))
    child, before = store.start("other"), store.rows()
    assert store.send(RetryJob(ref(running), restart=True)).reason == "JOB_ACTIVE"
    assert store.rows() == before
    store.settle(complete(child))
    assert (
        store.send(RetryJob(ref(running), restart=True, allowed=[bundles.QUEUE])).reason
        == "SCOPE_MISSING"
    )
    assert store.send(RetryJob(ref(running), restart=True)).state is State.WAITING
    assert (store.exists(called), store.exists(added)) == (False, True)
    assert store.start().checkpoints is None


@rule("10.5")
@pytest.mark.parametrize("action", ["clean", "delete"])
def test_bulk_removal_keeps_a_finished_call_until_its_caller_has_completed(running, store, action):
    (child,) = call(store, running, node("child", queue="other")).nodes
    store.settle(complete(store.start("other")))
    assert run_bulk(store, action, "other", states=[State.COMPLETED]).skipped == (
        action == "delete"
    )
    assert store.exists(child)
    store.settle(complete(running))
    assert run_bulk(store, action, "other", states=[State.COMPLETED]).changed == 1


@rule("10.6")
def test_retry_leaves_a_failed_call_in_a_queue_that_the_token_cannot_use(store, running):
    (child,) = call(store, running, node("child", queue="other")).nodes
    store.settle(fail(store.start("other"), non_retryable=True))
    for allowed, state in [([bundles.QUEUE], State.FAILED), (None, State.WAITING)]:
        record(store, running, Kind.CALL, "child", Status.FAILED, turn=1)
        store.settle(fail(running, non_retryable=True, discarded_failures=("child",)))
        store.send(RetryJob(ref(running), allowed=allowed))
        running = store.start()
        assert store.state(child) is state


@rule("10.7")
def test_repeating_a_failed_try_changes_nothing_and_the_last_failure_is_final(store, running):
    first = fail_step(store, running, "a", 1, Status.PENDING)
    assert 750 <= first.backoffs_ms[0] <= 1_000
    assert fail_step(store, running, "a", 1, Status.PENDING) == first
    fail_step(store, running, "a", 2)
    fail_step(store, running, "a", 3, Status.PENDING)
    store.reopen()
    (failure,) = store.job(ref(running)).checkpoints
    assert (failure.status, failure.details.tries, len(failure.details.failed_tries)) == (
        Status.FAILED,
        2,
        2,
    )


@rule("10.9")
@pytest.mark.parametrize("consumed", [False, True])
def test_message_that_arrives_during_a_run_wakes_the_job_unless_it_was_consumed(
    running, store, consumed
):
    store.send(SendSignal(ref(running), "approval", message_id="m"))
    if consumed:
        record(store, running, Kind.MESSAGE_WAIT, "first", message_id="m", turn=1, sequence=1)
    state = store.settle_one(suspend(running, for_message("second", "approval")))
    assert state is (State.DELAYED if consumed else State.WAITING)


@rule("10.10")
@pytest.mark.parametrize("ending", ["settles", "stalls", "restarts"])
def test_cancelled_run_is_followed_by_compensation_however_it_ends(store, ending):
    running = start_job(store, policy=policy(max_attempts=1, max_stalled=0))
    record(store, running, Kind.COMPENSATION, "compensation", duration_ms=DAY)
    assert store.send(CancelJob(ref(running), "why")).signalled
    if ending == "settles":
        store.settle(complete(running))
    else:
        if ending == "restarts":
            store.reopen()
        store.stall(running)
    store.clock.advance(2 * DAY)
    running = store.start()
    assert [(one.status, one.due_at_ms) for one in running.checkpoints] == [
        (Status.PENDING, store.now_ms + DAY)
    ]
    assert store.settle_one(complete(running)) is State.CANCELLED
    assert store.job(ref(running)).finish_message == "why"


@pytest.mark.parametrize("order", ["before", "after"])
def test_late_branch_wakes_its_job_once(running, store, order):
    actions = [
        lambda: record(store, running, Kind.LATE_BRANCH, "b"),
        lambda: store.settle(suspend(running, for_signal("go"))),
    ]
    for action in actions[:: 1 if order == "before" else -1]:
        action()
    running = store.start()
    store.settle(suspend(running, for_signal("go")))
    record(store, running, Kind.LATE_BRANCH, "b")
    assert store.claim() == []


@rule("10.10")
def test_compensation_does_not_wait_for_a_call_that_was_deleted_meanwhile(store, running):
    record(store, running, Kind.COMPENSATION, "compensation", duration_ms=DAY)
    call(store, running, node("child", queue="other"))
    store.settle(suspend(running, for_call("child")))
    store.send(CancelJob(ref(running), "why"))
    compensating = store.start()
    store.send(DeleteJob(ref(store.start("other")), force=True))
    suspension = suspend(compensating, for_call("child"))
    store.settle(replace(suspension, cancel_calls=True, delay_ms=DAY))
    assert store.settle_one(complete(store.start())) is State.CANCELLED
