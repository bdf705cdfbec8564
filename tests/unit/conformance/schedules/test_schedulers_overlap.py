"""Concurrency policies and manual triggers."""

import pytest

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.attempts import Report
from anvilmq_broker.domain.messages.common import Done
from anvilmq_broker.domain.messages.schedulers import (
    FlowTarget,
    TriggeredScheduler,
    TriggerScheduler,
    UpsertScheduler,
)
from anvilmq_broker.domain.queues import limits
from anvilmq_broker.domain.state import Concurrency, FinishReason, InterruptCause, State
from anvilmq_broker.store import protocol
from tests.support import bundles, graphs
from tests.support.bundles import complete, fail, lease, new_job, policy, ref
from tests.support.clock import START_MS
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver
from tests.unit.conformance.scheduling import HOUR, MINUTE, SECOND, Schedules, spec

FORBID = Concurrency.FORBID
REPLACE = Concurrency.REPLACE


def states(schedules: Schedules) -> list[State]:
    """Return the stored states of the runs, oldest first."""
    return [State(run.state) for run in schedules.runs()]


@rule("6.6")
def test_allow_lets_runs_overlap(schedules: Schedules, store: StoreDriver) -> None:
    schedules.define()
    schedules.after(3 * SECOND)
    assert states(schedules) == [State.WAITING] * 3


@rule("6.6")
def test_forbid_skips_ticks_until_the_run_and_its_retries_finish(
    schedules: Schedules, store: StoreDriver
) -> None:
    schedules.define(concurrency_policy=FORBID, job=new_job(policy=policy(max_attempts=2)))
    schedules.after(2 * SECOND)
    running = store.start()
    schedules.after(SECOND)
    store.settle_one(fail(running, retry_after_ms=1_500))
    schedules.after(SECOND)
    assert (len(schedules.runs()), schedules.get().skipped_count) == (1, 3)
    assert (schedules.get().problem_reason, schedules.get().last_state) == ("", State.DELAYED)
    store.clock.advance(600)
    store.settle_one(complete(store.start()))
    schedules.after(SECOND)
    assert schedules.ticks() == [START_MS + SECOND, START_MS + 5 * SECOND]


@rule("6.6")
def test_replace_cancels_a_waiting_run_and_records_its_replacement(
    schedules: Schedules, store: StoreDriver
) -> None:
    schedules.define(concurrency_policy=REPLACE)
    schedules.after(2 * SECOND)
    first, second = schedules.runs()
    assert (first.state, first.finish_reason, first.caused_by) == (
        State.CANCELLED,
        FinishReason.REPLACED,
        ref(second),
    )
    assert (second.state, second.caused_by) == (State.WAITING, None)
    assert [delivery.number for delivery in store.claim(5)] == [second.number]


@rule("6.6")
def test_replace_interrupts_an_active_run_without_waiting(
    schedules: Schedules, store: StoreDriver
) -> None:
    schedules.define(concurrency_policy=REPLACE)
    schedules.after(SECOND)
    running = store.start()
    store.clock.advance(SECOND)
    effects = schedules.fire()
    interrupt = protocol.Interrupted(
        running.number, running.created_ms, running.token, InterruptCause.CANCEL_REQUESTED
    )
    assert interrupt in effects
    assert states(schedules) == [State.ACTIVE, State.WAITING]
    assert store.job(ref(running)).cancel_requested
    assert store.send(Report(lease(running), "1")) == Done()
    # The next tick does not repeat the interrupt.
    store.clock.advance(SECOND)
    assert interrupt not in schedules.fire()
    assert store.settle_one(complete(running)) is State.CANCELLED
    job = store.job(ref(running))
    assert (job.finish_reason, job.caused_by) == (FinishReason.REPLACED, ref(schedules.runs()[1]))


@rule("6.6")
@pytest.mark.parametrize("end", ["stall", "time out", "undeliver", "fail", "release"])
def test_replaced_run_ends_as_replaced_however_its_attempt_ends(
    schedules: Schedules, store: StoreDriver, end: str
) -> None:
    schedules.define(concurrency_policy=REPLACE, every_ms=MINUTE)
    schedules.after(MINUTE, MINUTE)
    running = store.start()
    schedules.after(MINUTE, MINUTE)
    if end in ("fail", "release"):
        store.settle_one(getattr(bundles, end)(running))
    else:
        store.reap(
            **{
                {"stall": "stalled", "time out": "timed_out", "undeliver": "undelivered"}[end]: [
                    lease(running)
                ]
            }
        )
    job = store.job(ref(running))
    assert (job.state, job.finish_reason) == (State.CANCELLED, FinishReason.REPLACED)


@rule("6.6")
def test_replace_keeps_an_earlier_cancellation_reason(
    schedules: Schedules, store: StoreDriver
) -> None:
    schedules.define(concurrency_policy=REPLACE)
    schedules.after(SECOND)
    running = store.start()
    store.cancel(ref(running), "by hand")
    schedules.after(SECOND)
    store.settle_one(complete(running))
    job = store.job(ref(running))
    assert (job.finish_reason, job.finish_message) == (FinishReason.CANCEL_REQUESTED, "by hand")


@rule("6.6")
def test_forbid_considers_every_unfinished_run(schedules: Schedules, store: StoreDriver) -> None:
    schedules.define(concurrency_policy=FORBID)
    schedules.after(SECOND)
    first = store.start()
    manual_run = schedules.trigger()
    store.settle_one(complete(store.start()))
    assert store.state(manual_run) is State.COMPLETED
    schedules.after(SECOND)
    assert len(schedules.runs()) == 2
    store.settle_one(complete(first))
    schedules.after(SECOND)
    assert len(schedules.runs()) == 3


@rule("6.6")
@pytest.mark.parametrize("concurrency", [Concurrency.ALLOW, FORBID, REPLACE, Concurrency.COALESCE])
def test_manual_run_starts_beside_an_unfinished_run(
    schedules: Schedules, concurrency: Concurrency
) -> None:
    schedules.define(concurrency_policy=concurrency)
    schedules.after(SECOND)
    schedules.trigger()
    assert states(schedules) == [State.WAITING, State.WAITING]


@rule("6.6")
def test_manual_runs_count_for_forbid_and_replace(schedules: Schedules, store: StoreDriver) -> None:
    schedules.define("forbids", concurrency_policy=FORBID)
    schedules.define("replaces", concurrency_policy=REPLACE)
    schedules.trigger("forbids")
    manual_run = schedules.trigger("replaces")
    schedules.after(SECOND)
    assert (len(schedules.runs("forbids")), schedules.get("forbids").skipped_count) == (1, 1)
    assert store.job(manual_run).finish_reason == FinishReason.REPLACED


@rule("6.6")
def test_policy_applies_to_each_caught_up_tick(schedules: Schedules, store: StoreDriver) -> None:
    for name, kind in (("forbids", FORBID), ("replaces", REPLACE)):
        schedules.define(name, every_ms=MINUTE, catch_up=3, concurrency_policy=kind)
    schedules.down(3 * MINUTE)
    assert schedules.ticks("forbids") == [START_MS + MINUTE]
    assert schedules.get("forbids").next_tick_at_ms == START_MS + 2 * MINUTE
    assert schedules.ticks("replaces") == [START_MS + n * MINUTE for n in (1, 2, 3)]
    runs = schedules.runs("replaces")
    assert [run.state for run in runs] == [State.CANCELLED, State.CANCELLED, State.WAITING]
    assert [run.caused_by for run in runs] == [ref(runs[1]), ref(runs[2]), None]


@rule("6.6")
@pytest.mark.parametrize("bounds", [limits.Limits(max_queue_jobs=1)])
def test_run_is_not_cancelled_if_the_queue_cannot_hold_its_replacement(
    schedules: Schedules, store: StoreDriver
) -> None:
    schedules.define(concurrency_policy=REPLACE)
    schedules.after(SECOND)
    running = store.start()
    schedules.after(SECOND)
    assert not store.job(ref(running)).cancel_requested
    assert (schedules.get().skipped_count, schedules.get().problem_reason) == (1, "QUEUE_FULL")


@rule("6.6")
@pytest.mark.parametrize("bounds", [limits.Limits(max_queue_jobs=1)])
def test_replacing_a_waiting_run_frees_queue_capacity(
    schedules: Schedules, store: StoreDriver
) -> None:
    schedules.define(concurrency_policy=REPLACE)
    schedules.after(2 * SECOND)
    assert states(schedules) == [State.CANCELLED, State.WAITING]
    assert schedules.get().skipped_count == 0


@rule("6.6")
def test_policy_ignores_unrelated_jobs(schedules: Schedules, store: StoreDriver) -> None:
    schedules.define("a", concurrency_policy=FORBID)
    schedules.define("b", concurrency_policy=FORBID)
    store.add_one()
    schedules.after(SECOND)
    assert len(schedules.runs("a")) == len(schedules.runs("b")) == 1


@rule("6.7")
def test_trigger_ignores_suspension_limit_and_policy(
    schedules: Schedules, store: StoreDriver
) -> None:
    schedules.define(every_ms=HOUR, suspended=True, limit=1, concurrency_policy=FORBID)
    store.clock.advance(5)
    runs = [schedules.trigger(), schedules.trigger()]
    assert [ref(run) for run in schedules.runs()] == runs
    assert schedules.ticks() == [store.now_ms] * 2
    record = schedules.get()
    assert (record.run_count, record.last_tick_at_ms, record.next_tick_at_ms) == (0, 0, 0)
    assert (record.last_run, record.last_state) == (runs[1], State.WAITING)
    assert store.start().scheduler == "s"


@rule("6.7")
def test_no_tick_comes_between_an_upsert_and_its_run(schedules: Schedules) -> None:
    schedules.define(concurrency_policy=Concurrency.COALESCE)
    upsert = UpsertScheduler("s", schedules.get().spec, run_key="first")
    schedules.send(upsert)
    schedules.after(3 * SECOND)
    schedules.send(upsert)
    assert schedules.send(TriggerScheduler("s", "first")).existing
    assert states(schedules) == [State.WAITING]


@rule("6.7")
def test_trigger_does_not_affect_ticks(schedules: Schedules, store: StoreDriver) -> None:
    schedules.define(every_ms=MINUTE, limit=1)
    store.clock.advance(MINUTE)
    schedules.trigger()
    schedules.fire()
    assert (len(schedules.runs()), schedules.get().run_count) == (2, 1)


@rule("6.7")
def test_same_run_key_gets_the_same_run_for_a_day(schedules: Schedules, store: StoreDriver) -> None:
    schedules.define(every_ms=HOUR)
    schedules.define("other", every_ms=HOUR)
    run = schedules.trigger(run_key="k")
    schedules.define(every_ms=2 * HOUR)
    assert schedules.send(TriggerScheduler("s", "k")) == TriggeredScheduler(run, existing=True)
    assert schedules.trigger(run_key="l") != run
    assert schedules.trigger("other", "k") != run
    store.cancel(run)
    store.clock.advance(24 * HOUR - 1)
    store.prune_all()
    assert schedules.send(TriggerScheduler("s", "k")) == TriggeredScheduler(run, existing=True)
    store.clock.advance(1)
    later = schedules.trigger(run_key="k")
    assert later != run
    assert schedules.trigger(run_key="k") == later
    store.prune_all()
    assert schedules.trigger(run_key="k") == later
    assert len(store.rows()["triggers"]) == 1


@rule("6.7")
@pytest.mark.parametrize("bounds", [limits.Limits(max_queue_jobs=1)])
def test_trigger_into_a_full_queue_is_rejected_and_writes_nothing(
    schedules: Schedules, store: StoreDriver
) -> None:
    schedules.define()
    store.add_one()
    rows = store.rows()
    rejection = schedules.send(TriggerScheduler("s", "k"))
    assert isinstance(rejection, Rejection)
    assert rejection.reason == "QUEUE_FULL"
    assert store.rows() == rows


@rule("6.6")
@pytest.mark.parametrize("bounds", [limits.Limits(max_queue_jobs=1)])
@pytest.mark.parametrize(
    ("count", "rejected"), [(9, ()), (9, (0,)), (9, (4, 8)), (150, range(0, 150, 2))]
)
def test_rejected_replacement_keeps_its_predecessor_and_does_not_affect_other_schedulers(
    schedules, store, count, rejected
):
    for n in range(count):
        schedules.define(f"s{n}", concurrency_policy=REPLACE, job=new_job(f"q{n}"))
    schedules.after(SECOND)
    store.add(new_job("full"))
    for n in rejected:
        schedules.define(f"s{n}", concurrency_policy=REPLACE, job=new_job("full"))
    schedules.after(SECOND)
    for n in range(count):
        runs, skipped = schedules.runs(f"s{n}"), schedules.get(f"s{n}").skipped_count
        if n in rejected:
            assert ([run.state for run in runs], skipped) == ([State.WAITING], 1)
        else:
            assert ([run.state for run in runs], skipped) == ([State.CANCELLED, State.WAITING], 0)
            assert runs[0].caused_by == ref(runs[1])


@rule("6.6")
@pytest.mark.parametrize("bounds", [limits.Limits(max_queue_jobs=1)])
def test_replacement_keeps_the_capacity_that_its_predecessor_frees(schedules):
    schedules.define("allows")
    schedules.define("replaces", concurrency_policy=REPLACE)
    schedules.trigger("replaces")
    schedules.after(SECOND)
    assert schedules.runs("allows") == []
    assert [run.state for run in schedules.runs("replaces")] == [State.CANCELLED, State.WAITING]


@rule("6.6")
@pytest.mark.parametrize("bounds", [limits.Limits(max_queue_jobs=1)])
def test_many_rejected_replacements_do_not_delay_other_policies(schedules, store):
    store.add(new_job("full"))
    for n in range(120):
        schedules.define(f"s{n}", job=new_job(f"q{n}"))
        schedules.trigger(f"s{n}")
        schedules.define(f"s{n}", concurrency_policy=REPLACE, job=new_job("full"))
    schedules.define("last")
    store.clock.advance(SECOND)
    schedules.fire(*schedules.due)
    assert len(schedules.runs("last")) == 1


@rule("6.9")
def test_tick_does_not_replace_a_run_in_a_queue_that_its_author_may_not_use(
    schedules: Schedules, store: StoreDriver
) -> None:
    schedules.define(concurrency_policy=REPLACE)
    schedules.after(SECOND)
    schedules.define(job=new_job("team"), concurrency_policy=REPLACE)
    edited = spec(job=new_job("team", "edited"), concurrency_policy=REPLACE)
    schedules.send(UpsertScheduler("s", edited, allowed=["team"]))
    schedules.after(SECOND)
    assert states(schedules) == [State.WAITING, State.WAITING]


@rule("6.9")
def test_tick_does_not_wait_for_clean_up_in_a_queue_that_its_author_may_not_use(
    schedules: Schedules, store: StoreDriver
) -> None:
    graphs.store_template(store, "old", graphs.step("work"), finally_steps=[graphs.step("undo")])
    schedules.define(job=None, flow=FlowTarget("old"), concurrency_policy=REPLACE)
    schedules.after(SECOND)
    schedules.define(job=new_job("team"), concurrency_policy=REPLACE)
    edited = spec(job=new_job("team", "edited"), concurrency_policy=REPLACE)
    schedules.send(UpsertScheduler("s", edited, allowed=["team"]))
    schedules.after(SECOND)
    assert store.start("team").name == "edited"
    assert store.start().name == "work"
