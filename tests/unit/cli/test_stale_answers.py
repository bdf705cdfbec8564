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
