"""Reading the event log."""

import pytest

from anvilmq_broker.domain.events import Kind
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.admin import UpdateJob
from anvilmq_broker.domain.messages.attempts import Report
from anvilmq_broker.domain.messages.events import (
    EventFilter,
    EventPage,
    Position,
    ReadEvents,
    SeekEvents,
)
from anvilmq_broker.domain.messages.jobs import DeleteJob, RetryJob
from anvilmq_broker.domain.messages.schedulers import (
    SchedulerSpec,
    TriggerScheduler,
    UpsertScheduler,
)
from anvilmq_broker.domain.queues.limits import Limits
from anvilmq_broker.domain.state import State
from tests.support.bulk_actions import run_bulk
from tests.support.bundles import NO_BACKOFF, complete, fail, lease, new_job, policy, slots
from tests.support.rules import rule
from tests.support.trees import add_flow, node

START = Position(0, 0)
DAY = 86_400_000


def pages(store, after=START, *, payload=False, **wanted):
    while (
        page := store.query(ReadEvents(after, EventFilter(**wanted), payload))
    ).position != after:
        yield page
        after = page.position


def read(store, *args, **options):
    return [event for page in pages(store, *args, **options) for event in page.events]


def kinds(store, **wanted):
    return " ".join(Kind(event.details.kind).name.lower() for event in read(store, **wanted))


@rule("1.13")
def test_each_transition_continues_from_the_previous_state(store):
    job = store.add_one(policy=policy(max_attempts=2, backoff=NO_BACKOFF))
    store.stall(store.start())
    store.settle(fail(store.start()))
    store.settle(fail(store.start()))
    store.send(RetryJob(job))
    store.settle(complete(store.start()))
    store.send(DeleteJob(job))
    assert (
        kinds(store, job=job)
        == "added started stalled started retrying started failed retried started completed removed"
    )
    details = [event.details for event in read(store)]
    assert [one.previous_state for one in details[1:]] == [one.state for one in details[:-1]]


@rule("1.13")
def test_resuming_from_any_event_after_a_restart_neither_skips_nor_repeats(store):
    store.add(*[new_job()] * 3, new_job("other"), idle=slots(2))
    store.clock.advance(5)
    store.settle(complete(store.start()))
    events = read(store)
    assert len(events) == 8
    store.reopen()
    for index, event in enumerate(events, 1):
        assert not store.query(SeekEvents(event.position)).gap
        assert read(store, event.position) == events[index:]


def test_rolled_back_batch_logs_nothing(store):
    batch = store.store.begin(store.now_ms)
    batch.apply([AddJobs([new_job()])], lambda _: None)
    batch.rollback()
    job = store.add_one()
    assert [(event.position.number, event.job) for event in read(store)] == [(1, job)]


def test_large_commit_is_split_into_pages(store):
    store.batch(*[AddJobs([new_job()] * 700)] * 3)
    assert [len(page.events) for page in pages(store)] == [1_000, 1_000, 100]
    assert [event.job.number for event in read(store)] == list(range(1, 2_101))
    assert [page.events for page in pages(store, queues={"other"})] == [[], [], []]


def test_large_results_are_split_into_pages(store):
    store.add(*[new_job()] * 5)
    store.settle(*(complete(job, bytes(256 << 10)) for job in store.claim(5)))
    assert [len(page.events) for page in pages(store, payload=True, kinds={Kind.COMPLETED})] == [
        2,
        2,
        1,
    ]


@rule("1.13")
@pytest.mark.parametrize("bounds", [Limits(max_events=3)])
def test_gap_is_reported_only_if_unread_events_were_pruned(store):
    for _ in range(5):
        store.add_one()
    events = read(store)
    assert store.store.prune_at_ms() == 0
    store.prune_all()
    assert [(page.gap, page.events) for page in pages(store, events[0].position)] == [
        (True, []),
        (False, events[2:]),
    ]
    for position in (events[1].position, store.query(SeekEvents(oldest=True)).position):
        assert [(page.gap, page.events) for page in pages(store, position)] == [(False, events[2:])]


def test_up_to_date_cursor_outlives_the_whole_log(added, store):
    end = store.query(SeekEvents()).position
    store.clock.advance(DAY + 1)
    store.prune_all()
    store.reopen()
    assert store.query(SeekEvents(START)).gap
    assert store.query(SeekEvents(end)) == EventPage([], end)
    job = store.add_one()
    assert [event.job for event in read(store, end)] == [job]


def test_hole_left_by_a_clock_step_is_reported(store):
    now = store.now_ms
    for at_ms in (now, now - 2 * DAY, now):
        store.clock.set_wall(at_ms)
        store.add_one()
    store.prune_all()
    assert [(page.gap, len(page.events)) for page in pages(store)] == [
        (False, 1),
        (True, 0),
        (False, 1),
    ]


@pytest.mark.parametrize("number", [2, 3, 50])
def test_cursor_from_before_a_restore_reports_a_gap_and_resumes_by_time(added, store, number):
    lost = Position(number, store.now_ms + 5)
    store.clock.advance(10)
    jobs = store.add(new_job(), new_job())
    page = store.query(SeekEvents(lost))
    assert page.gap
    assert [event.job for event in read(store, page.position)] == jobs


def test_flow_filter_matches_its_nodes_and_their_removal(store):
    store.add_one(queue="other")
    flow = add_flow(store, node("root", node("leaf")))
    store.settle(complete(store.start()))
    assert kinds(store, flow=flow.ref) == "added added started completed children_done"
    end = store.query(SeekEvents()).position
    store.send(DeleteJob(flow.ref))
    assert kinds(store, after=end, flow=flow.ref) == "removed removed"


def test_scheduler_filter_matches_the_scheduler_and_its_jobs(store):
    for name in ("a", "b"):
        store.send(UpsertScheduler(name, SchedulerSpec(every_ms=DAY, job=new_job("runs"))))
        store.send(TriggerScheduler(name, ""))
    store.claim(2, "runs")
    assert kinds(store, scheduler="a", allowed=["runs"]) == "scheduler_changed added started"
    assert kinds(store, allowed=["mail"]) == ""


def test_events_of_a_grouped_job_name_its_group(store):
    store.add(new_job(group_id="g"), new_job())
    assert [event.details.group_id for event in read(store)] == ["g", ""]


def test_replay_has_each_progress_value_and_no_result_of_a_later_run(added, store):
    running, values = store.start(), ["1", "2", "3" * 2_000]
    for value in values:
        store.send(Report(lease(running), value, []))
    assert [
        event.details.progress_json for event in read(store, payload=True, kinds={Kind.PROGRESS})
    ] == values
    store.settle(complete(running, b"1"))
    store.clock.advance(1)
    store.send(RetryJob(added, force=True))
    store.settle(complete(store.start(), b"2"))
    assert [event.result for event in read(store, payload=True, kinds={Kind.COMPLETED})] == [
        None,
        b"2",
    ]


@rule("1.13")
@pytest.mark.parametrize("removal", ["delete", "drain", "clean", "obliterate"])
def test_edits_and_bulk_actions_are_logged(store, removal):
    job = store.add_one(delay_ms=DAY)
    store.send(UpdateJob(job, priority=1))
    for action, state in (
        ("promote", "DELAYED"),
        ("cancel", "WAITING"),
        ("retry", "CANCELLED"),
        (removal, "WAITING"),
    ):
        store.clock.advance(1)
        run_bulk(store, action, states=[State[state]])
    assert kinds(store, job=job) == "added updated promoted cancelled retried removed"
