"""Each scenario makes the same assertions about Celery's own worker on Redis and on AnvilMQ."""

import asyncio
import uuid
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pytest
from celery import chain, chord, exceptions, group

from tests.e2e.celery import tasks
from tests.e2e.celery.systems import System, get
from tests.e2e.celery.tasks import add, errback, fail, note, notes, record, total
from tests.support.waiting import wait_until

NODES = ["main@test", "single@test"]


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(name, marks=pytest.mark.xdist_group(name)) for name in ("redis", "anvilmq")
    ],
)
def system(request, tmp_path_factory):
    with System(request.param, tmp_path_factory.mktemp(request.param)) as system:
        system.start_worker("-n", NODES[0], "-c", "2")
        flags = ("-n", NODES[1], "-Q", "single", "-c", "1", "--max-tasks-per-child", "6")
        system.start_worker(*flags, worker_prefetch_multiplier=1)
        wait_until(lambda: len(system.app.control.ping(timeout=0.3)) == 2)
        yield system


@pytest.fixture(autouse=True)
def app(system):
    system.app.set_current()
    return system.app


@pytest.mark.parametrize(
    "options", [{}, {"serializer": "binary"}, {"compression": "zlib"}], ids=str
)
def test_arguments_keep_their_types(options):
    args = (
        datetime(2030, 1, 2, tzinfo=UTC),
        uuid.UUID(int=7),
        Decimal("1.10"),
        b"\xff",
        2**70,
        0.1,
        "é\0",
    )
    values = get(tasks.show.apply_async(args, {"nested": {"a": [None]}}, **options))
    assert values == ascii((args, {"nested": {"a": [None]}}))


def test_values_that_are_not_valid_json_arrive():
    assert get(tasks.show.delay(float("nan"), "\ud800")) == ascii(((float("nan"), "\ud800"), {}))


def test_request_describes_the_call():
    result = tasks.describe.apply_async(headers={"tenant": "acme"})
    identity = {
        "id": result.id,
        "root_id": result.id,
        "parent_id": None,
        "retries": 0,
        "hostname": NODES[0],
    }
    details = {
        "is_eager": False,
        "called_directly": False,
        "key": "celery",
        "tenant": "acme",
        "ready": True,
    }
    assert get(result) == identity | details


def test_routes_and_calls_choose_the_queue():
    assert get(tasks.routed.delay()) == "mail"
    assert get(tasks.routed.apply_async(queue="single")) == "single"
    assert get(tasks.describe.apply_async(exchange="mail", routing_key="mail"))["key"] == "mail"


async def test_delay_works_in_async_code():
    result = add.delay(1, 2)
    assert await asyncio.to_thread(get, result) == 3


def test_a_reused_task_id_runs_again(journal):
    for value in range(3):
        record.apply_async((journal, value), task_id=f"fixed-{journal}")
    wait_until(lambda: len(notes(journal)) == 3)


def test_lower_priorities_run_first(journal):
    tasks.hold.apply_async([gate := f"{journal}.gate"], queue="single")
    wait_until(lambda: notes(gate))
    add.apply_async((0, 0), queue="single")  # Celery reserves one task while another runs.
    results = [
        record.apply_async((journal, number), queue="single", priority=number)
        for number in (9, 0, 6, 3)
    ]
    note(gate, "open")
    assert [get(result) for result in results] == [9, 0, 6, 3]
    assert [entry["value"] for entry in notes(journal)] == [0, 3, 6, 9]


def test_a_process_is_replaced_after_its_tasks(journal):
    get(group(record.si(journal).set(queue="single") for _ in range(7))())
    pids = [entry["pid"] for entry in notes(journal)]
    assert len(set(pids)) == 2
    assert max(map(pids.count, pids)) <= 6


def test_eta_delays_the_task(journal):
    eta = datetime.now(UTC) + timedelta(seconds=0.7)
    get(record.apply_async([journal], eta=eta))
    assert notes(journal)[0]["at"] >= eta.timestamp() - 0.01


def test_an_expired_task_is_revoked(journal):
    result = record.apply_async([journal], countdown=0.4, expires=0.1)
    assert isinstance(get(result), exceptions.TaskRevokedError)
    assert wait_until(lambda: notes(f"{journal}.revoked")) == [
        {"terminated": False, "expired": True}
    ]
    assert notes(journal) == []


def test_retries_wait_and_then_succeed(journal):
    assert get(tasks.flaky.delay(journal, 2, 0.3)) == 2
    first, second, third = notes(journal)
    assert min(second - first, third - second) >= 0.29


def test_exhausted_retries_fail_with_the_real_error(journal):
    result = tasks.flaky.apply_async(
        (journal, 9), link_error=errback.s(errors := f"{journal}.errors")
    )
    assert repr(get(result)) == "ConnectionError('refused')"
    assert (len(notes(journal)), wait_until(lambda: notes(errors))) == (3, ["ConnectionError"])


def test_retries_can_be_automatic_or_change_the_call(journal):
    assert get(tasks.automatic.delay(journal)) == "sent"
    assert get(tasks.count_down.delay(5)) == 5
    assert get(tasks.flaky.delay(f"{journal}.moved", 1, queue="mail")) == 1


def test_a_failure_keeps_its_traceback_and_is_not_retried():
    result = fail.delay()
    assert repr(get(result)) == "ValueError('out of stock')"
    assert 'raise ValueError("out of stock")' in result.traceback


def test_a_rate_limit_covers_all_processes_of_a_worker(journal):
    get(group(tasks.limited.s(journal) for _ in range(6))())
    assert max(notes(journal)) - min(notes(journal)) >= 1.5


def test_a_soft_time_limit_lets_the_task_clean_up(journal):
    assert get(tasks.tidy.delay()) == "cleaned up"
    assert isinstance(
        get(record.apply_async((journal, 1, 60), soft_time_limit=0.2)),
        exceptions.SoftTimeLimitExceeded,
    )


def test_a_hard_time_limit_kills_the_task(journal):
    result = tasks.stuck.apply_async(
        [journal], time_limit=1, link_error=errback.s(errors := f"{journal}.errors")
    )
    assert isinstance(get(result), exceptions.TimeLimitExceeded)
    assert wait_until(lambda: notes(errors))[0] == "TimeLimitExceeded"
    assert notes(journal) == ["started"]


def test_a_crash_fails_the_task_without_repeating_it(journal):
    result = tasks.crash.apply_async([journal], link_error=errback.s(errors := f"{journal}.errors"))
    assert isinstance(get(result), exceptions.WorkerLostError)
    assert (wait_until(lambda: notes(errors)), notes(journal)) == (["WorkerLostError"], ["started"])


def test_late_acknowledgement_repeats_a_crashed_or_rejected_task(journal):
    assert get(tasks.crash_once.delay(journal)) == "survived"
    assert get(tasks.reject_once.delay(f"{journal}.rejected")) == "accepted"


def test_custom_states_and_ignored_results_are_kept(journal):
    result, silent = tasks.ignored.delay(), tasks.silent.delay(journal)
    wait_until(lambda: result.state == "ARCHIVED" and notes(journal))
    get(add.delay(1, 1))
    assert (result.state, result.info, silent.state) == ("ARCHIVED", {"done": 3}, "PENDING")


def test_unknown_tasks_fail(app):
    assert isinstance(get(app.send_task("missing")), exceptions.NotRegistered)


@pytest.mark.parametrize(
    ("succeeds", "ending"),
    [
        (True, ["on_success", "after_return SUCCESS"]),
        (False, ["on_failure declined", "task_failure", "after_return FAILURE"]),
    ],
)
def test_base_classes_and_signals_see_each_step(journal, succeeds, ending):
    tasks.audited.delay(journal, succeeds)
    start = ["task_prerun", "before_start"]
    expected = [*start, "on_retry", "task_postrun", *start, *ending, "task_postrun"]
    wait_until(lambda: len(notes(journal)) >= len(expected))
    assert sorted(notes(journal)) == sorted(expected)
    assert [step for step in notes(journal) if step in ending] == ending


def test_canvas_passes_results(journal):
    assert get(chain(add.s(1, 2), add.s(3), add.s(4))()) == 10
    assert get(chord(add.s(n, n) for n in range(5))(total.s())) == 20
    assert get((add.s(1, 1) | group(add.s(1), add.s(2)) | total.s() | add.s(10))()) == 17
    assert get(add.chunks([(n, n) for n in range(4)], 2)()) == [[0, 2], [4, 6]]
    assert get(tasks.replaced.delay(2)) == [3, 7]
    add.apply_async((1, 1), link=record.si(journal, "linked"))
    assert wait_until(lambda: notes(journal))[0]["value"] == "linked"


def test_a_failure_stops_a_chain_and_a_chord(journal):
    with pytest.raises(ValueError, match="out of stock"):
        chain(add.s(1, 1), fail.s(), record.si(journal))().get(timeout=60, interval=0.03)
    body = record.si(journal).on_error(errback.s(errors := f"{journal}.errors"))
    assert isinstance(get(chord([add.s(1, 1), fail.s()])(body)), exceptions.ChordError)
    assert wait_until(lambda: notes(errors))
    assert notes(journal) == []


def test_a_crashed_member_fails_its_chord(journal):
    assert isinstance(
        get(chord([add.s(1, 1), tasks.crash.s(journal)])(total.s())), exceptions.ChordError
    )


def test_revoke_stops_a_waiting_task(journal):
    result = record.apply_async([journal], countdown=3)
    result.revoke()
    assert wait_until(lambda: notes(f"{journal}.revoked")) == [
        {"terminated": False, "expired": False}
    ]
    assert (result.state, notes(journal)) == ("REVOKED", [])


def test_revoke_stops_a_later_member_of_a_chain(app, journal):
    result = chain(tasks.hold.s(gate := f"{journal}.gate"), record.si(journal))()
    app.control.revoke(result.id, reply=True, limit=2, timeout=30)
    wait_until(lambda: notes(gate))
    note(gate, "open")
    assert wait_until(lambda: notes(f"{journal}.revoked"))
    assert (result.state, notes(journal)) == ("REVOKED", [])


def test_revoke_lets_a_running_task_finish_but_not_retry(app, journal):
    result = tasks.hold_and_retry.delay(journal)
    wait_until(lambda: notes(journal))
    app.control.revoke(result.id, reply=True, limit=2, timeout=30)
    note(journal, "open")
    wait_until(lambda: notes(f"{journal}.revoked"))
    assert notes(journal) == ["started", "open"]


def test_revoke_by_stamp_stops_only_matching_tasks(app, journal):
    app.control.revoke_by_stamped_headers({"batch": [journal]}, reply=True, limit=2, timeout=30)
    revoked, other = record.si(journal, "revoked"), record.si(journal, "other")
    revoked.stamp(visitor=tasks.Batch(journal))
    other.stamp(visitor=tasks.Batch("other"))
    assert isinstance(get(revoked.delay()), exceptions.TaskRevokedError)
    assert get(other.delay()) == "other"
    assert [entry["value"] for entry in notes(journal)] == ["other"]


def test_terminate_kills_a_running_task(journal):
    result = tasks.hold.delay(journal)
    wait_until(lambda: notes(journal))
    result.revoke(terminate=True)
    assert wait_until(lambda: notes(f"{journal}.revoked"))[0] == {
        "terminated": True,
        "expired": False,
    }
    assert (result.state, notes(journal)) == ("REVOKED", ["started"])


def test_inspect_describes_the_workers(app, journal):
    assert app.control.ping([NODES[1]], timeout=30) == [{NODES[1]: {"ok": "pong"}}]
    running, later = tasks.hold.delay(journal), add.apply_async((1, 2), countdown=3_600)
    wait_until(lambda: notes(journal))
    inspect = app.control.inspect([NODES[0]], timeout=30)
    (active,) = wait_until(lambda: inspect.active()[NODES[0]])
    assert (active["id"], active["name"], active["args"]) == (running.id, "hold", [journal])
    assert inspect.query_task(running.id)[NODES[0]][running.id][0] == "active"
    wait_until(
        lambda: later.id in [entry["request"]["id"] for entry in inspect.scheduled()[NODES[0]]]
    )
    assert running.id not in [request["id"] for request in inspect.reserved()[NODES[0]]]
    assert {"add", "hold"} <= set(inspect.registered()[NODES[0]])
    assert sorted(queue["name"] for queue in inspect.active_queues()[NODES[0]]) == [
        "celery",
        "mail",
        "media",
    ]
    assert inspect.stats()[NODES[0]]["pool"]["max-concurrency"] == 2
    note(journal, "open")
    assert get(running) == "finished"


def test_a_queue_can_be_measured_and_purged(app):
    for _ in range(3):
        add.apply_async((1, 2), queue="unserved")
    with app.connection_for_write() as connection:
        channel = connection.default_channel
        assert channel.queue_declare("unserved", passive=True).message_count == 3
        assert channel.queue_purge("unserved") == 3
