"""The answer to a question covers only what the question showed."""

import pytest

from tests.support.rules import rule
from tests.unit.cli.shell import Stream

pytestmark = rule("6.18")

CHANGED = "this has changed since the question"
JOB = {"queue": "mail", "name": "send", "policy": {"max_attempts": 1}}
DAY_S = 86_400
RANGE = "--from 2030-03-18 --to 2030-03-21"


@pytest.fixture
def answer(shell, broker, monkeypatch):
    """Return a function that runs a command, and changes the state before the first answer."""

    def run(command, change, answers="y\nn\n"):
        changes = [change]
        read_line = Stream.readline

        def change_and_read(stream):
            if changes:
                broker.advance(1)
                changes.pop()()
            return read_line(stream)

        monkeypatch.setattr(Stream, "readline", change_and_read)
        result = shell.run(command, stdin=answers, tty=True)
        assert not changes, f"no question was asked: {result}"
        return result

    return run


def ids_in(broker, state):
    jobs = broker.call(
        "ListJobs", filter={"states": [f"JOB_STATE_{state}"]}, oldest_first=True
    ).jobs
    return [job.job_id for job in jobs]


@pytest.mark.parametrize(
    "command",
    [
        "job rm --queue mail --state failed",
        "job rm --queue mail --state failed -o name",
        "job rm --queue mail --state failed,delayed",
        "job retry --queue mail",
        "job retry --queue mail -o name",
        "queue clean mail --state failed",
    ],
)
def test_older_job_that_fails_during_the_question_is_left_alone(answer, broker, command):
    older = broker.add(policy={"max_attempts": 1})
    lease = broker.claim()
    broker.add_failed()
    result = answer(command, lambda: broker.fail(lease))
    assert "1 job? [y/N]" in result.err
    assert result.code == 0
    assert ids_in(broker, "FAILED") == [older]


@pytest.mark.parametrize("verb", ["cancel --state delayed", "promote", "promote -o name"])
def test_older_job_that_backs_off_during_the_question_is_left_alone(answer, broker, verb):
    older = broker.add()
    lease = broker.claim()
    broker.add(delay_ms=60_000)
    answer(f"job {verb} --queue mail", lambda: broker.fail(lease, retry_after_ms=60_000))
    assert ids_in(broker, "DELAYED") == [older]


def test_drain_leaves_the_jobs_that_arrive_or_become_due(answer, broker):
    broker.add()
    kept = [broker.add(delay_ms=500)]
    answer("queue drain mail", lambda: kept.append(broker.add()))
    assert ids_in(broker, "WAITING") == kept


def test_script_acts_on_every_match_without_listing_them(shell, broker):
    broker.add()
    assert shell.run("job cancel --queue mail --yes").lines == ["1 cancelled"]
    assert broker.requests("ListJobs") == []


@pytest.fixture
def failed_run(broker):
    """Let the daily tick of 18 March fail, and return its run."""
    root = {"graph": {"steps": [{"name": "send", "job": JOB}]}}
    broker.call("UpsertFlowTemplate", template={"name": "digest", "root": root})
    spec = {"schedule": {"cron": "0 2 * * *"}, "flow": {"template": "digest"}}
    broker.call("UpsertScheduler", scheduler={"name": "digest", "spec": spec})
    broker.advance(DAY_S)
    broker.fail(broker.claim())
    return broker.call("ListTicks", name="digest").ticks[0]


def complete_with_a_backfill(broker, tick):
    broker.call("TriggerScheduler", name="digest", tick_at_ms=tick.at_ms)
    broker.complete(broker.claim())


@pytest.mark.parametrize(
    "command",
    [f"schedule backfill digest {RANGE}", "schedule run digest", "flow run digest --at 2030-03-18"],
)
def test_new_run_asks_again_once_its_day_is_done(answer, broker, failed_run, command):
    result = answer(command, lambda: complete_with_a_backfill(broker, failed_run))
    assert CHANGED in result.err
    assert result.code == 1
    assert ids_in(broker, "WAITING") == []


@pytest.mark.parametrize("subject", ["job", "flow"])
def test_retry_asks_again_about_a_new_warning(answer, broker, failed_run, subject):
    broker.call("TriggerScheduler", name="digest", tick_at_ms=failed_run.at_ms)
    lease = broker.claim()
    result = answer(f"{subject} retry {failed_run.run_id}", lambda: broker.complete(lease))
    assert result.err.count("Retry it anyway?") == 2
    assert ids_in(broker, "WAITING") == []


@pytest.mark.parametrize("verb", ["repair", "mark-done"])
def test_range_asks_again_if_another_of_its_ticks_fails(answer, broker, failed_run, verb):
    broker.advance(DAY_S)
    lease = broker.claim()
    result = answer(f"schedule {verb} digest {RANGE}", lambda: broker.fail(lease))
    assert "2 ticks of digest" in result.err.partition(CHANGED)[2]
    assert result.code == 1
    broker.advance(5)
    assert ids_in(broker, "WAITING") == []
    assert len(broker.call("ListTicks", name="digest", outcomes=["TICK_OUTCOME_FAILED"]).ticks) == 2


def test_repair_without_an_end_leaves_the_ticks_that_arrive_later(answer, broker, failed_run):
    def fail_next_tick():
        broker.advance(DAY_S)
        broker.fail(broker.claim())

    result = answer("schedule repair digest --from 2030-03-18", fail_next_tick)
    assert "the broker is repairing 1 tick" in result.err


def test_backfill_stops_at_a_later_day_that_is_done_meanwhile(shell, broker, failed_run):
    broker.advance(DAY_S)
    broker.fail(broker.claim())
    second = broker.call("ListTicks", name="digest").ticks[0]

    def complete_both():
        broker.complete(broker.claim())
        complete_with_a_backfill(broker, second)

    broker.before("WaitJob", complete_both)
    result = shell.run(f"schedule backfill digest {RANGE}", stdin="y\n", tty=True)
    assert "the tick of 2030-03-19T02:00:00+00:00 has changed since the question" in result.err
    assert ids_in(broker, "WAITING") == []


@pytest.mark.parametrize(
    ("command", "tty"),
    [
        ("schedule run digest", False),
        ("schedule run digest --force", True),
        ("flow run digest --at 2030-03-18", False),
        ("flow run digest --at 2030-03-18 --yes", True),
    ],
)
def test_program_starts_a_run_for_a_done_day_without_a_question(
    shell, broker, failed_run, command, tty
):
    complete_with_a_backfill(broker, failed_run)
    assert shell.run(command, tty=tty).code == 0
    assert len(ids_in(broker, "WAITING")) == 1


@pytest.fixture
def export(broker):
    """Store a template that has no scheduler."""
    root = {"graph": {"steps": [{"name": "send", "job": JOB}]}}
    parameters = [{"name": "region", "default_json": '"eu"'}]
    template = {"name": "export", "root": root, "parameters": parameters}
    broker.call("UpsertFlowTemplate", template=template)


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("--at 2030-03-10", "--at 2030-03-10"),
        ("--at 2030-03-10", "--at 2030-03-10 -p region=eu"),
        ("--at 2030-03-10 --time-zone Pacific/Auckland", "--at 2030-03-10"),
        ("--at 2030-03-10T09:00", "--at 2030-03-10T09:00"),
        ("--at 2030-03-10T09:00", "--at 2030-03-10"),
        ("", "--at 2030-03-17"),
        ("--at 2030-03-17", ""),
    ],
)
def test_template_without_a_scheduler_asks_about_a_done_date(shell, broker, export, first, second):
    (flow_id,) = shell.run(f"flow run export {first}").lines
    broker.complete(broker.claim())
    result = shell.run(f"flow run export {second}", stdin="n\n", tty=True)
    assert f"Run {flow_id} of export already has the date" in result.err
    assert ids_in(broker, "WAITING") == []
    assert shell.run(f"flow run export {second}", stdin="y\n", tty=True).code == 0
    assert shell.run(f"flow run export {second}").err == ""
    assert len(ids_in(broker, "WAITING")) == 2


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("--at 2030-03-10", "--at 2030-03-11"),
        ("--at 2030-03-10", "--at 2030-03-10 -p region=us"),
        ("--at 2030-03-10T09:00", "--at 2030-03-10T10:00"),
        ("", ""),
    ],
)
def test_template_runs_other_work_without_a_question(shell, broker, export, first, second):
    shell.run(f"flow run export {first}")
    assert shell.run(f"flow run export {second}", tty=True).code == 0
    assert len(ids_in(broker, "WAITING")) == 2


def test_template_runs_a_failed_date_again_without_a_question(shell, broker, export):
    shell.run("flow run export --at 2030-03-10")
    broker.fail(broker.claim())
    assert shell.run("flow run export --at 2030-03-10", tty=True).code == 0


def test_template_asks_again_if_a_colleague_repeats_the_date_first(answer, shell, broker, export):
    shell.run("flow run export --at 2030-03-10")
    midnight_ms = 1_899_331_200_000
    result = answer(
        "flow run export --at 2030-03-10",
        lambda: broker.call("RunFlowTemplate", template="export", run_time_ms=midnight_ms),
    )
    assert CHANGED in result.err
    assert len(ids_in(broker, "WAITING")) == 2


def test_obliterate_asks_again_if_the_queue_has_grown(answer, broker):
    broker.add()
    result = answer("queue obliterate mail", broker.add, "mail\nno\n")
    assert "Remove queue mail and its 2 jobs?" in result.err.partition(CHANGED)[2]
    assert len(ids_in(broker, "WAITING")) == 2


def test_busy_queue_is_obliterated_after_the_second_answer(shell, broker, monkeypatch):
    def add_and_answer(_stream):
        broker.add()
        return "mail\n"

    broker.add()
    monkeypatch.setattr(Stream, "readline", add_and_answer)
    assert shell.run("queue obliterate mail", tty=True).lines == ["3 removed"]


def test_reset_asks_again_if_a_setting_has_changed(answer, broker):
    broker.add()
    result = answer(
        "queue reset mail",
        lambda: broker.call("UpdateQueue", queue="mail", config={"max_active": 1}),
    )
    assert CHANGED in result.err
    assert broker.call("GetQueue", queue="mail").queue.config.max_active == 1


def test_reset_does_not_ask_again_about_a_new_job(answer, broker):
    broker.add()
    assert answer("queue reset mail", broker.add).code == 0
