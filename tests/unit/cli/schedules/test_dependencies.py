"""The commands for schedules that wait for each other, on the example of the manual."""

from pathlib import Path

import pytest
import yaml

from tests.support.rules import rule

pytestmark = rule("6.23")

ROOT = Path(__file__).parents[4]
EXAMPLE = ROOT / "examples/dependencies/schedules.yaml"
FAILED = "the tick of import at 2030-03-19T02:00:00+00:00, which failed"


def write(**after):
    """Write a file of nightly schedules, with the names that each one runs after."""
    documents = [
        {
            "name": name,
            "schedule": "0 2 * * *",
            "after": [{"scheduler": other} for other in others],
            "jobTemplate": {"queue": "reports", "name": name},
        }
        for name, others in after.items()
    ]
    Path("schedules.yaml").write_text(yaml.safe_dump_all(documents))


def work(broker, failing=""):
    """Run jobs until none is left, and return the name and day of each completed one."""
    completed = []
    claim = {"worker": {"worker_id": "w"}, "queues": ["reports"], "max_jobs": 10}
    while deliveries := broker.call("ClaimJobs", **claim).deliveries:
        for job in deliveries:
            lease = {"job_id": job.job_id, "lease_token": job.lease_token}
            if job.name == failing:
                broker.fail(lease, non_retryable=True)
            else:
                broker.complete(lease)
                completed.append(f"{job.name} {job.tick_date[-2:]}")
        broker.advance(1)
    return completed


def live_a_night(broker, failing=""):
    """Move to 07:00 on the next day, and run the jobs."""
    broker.advance((31 * 3_600 - broker.now_ms() // 1_000 % 86_400 - 1) % 86_400 + 1)
    return work(broker, failing)


@pytest.fixture
def failed_night(shell, broker):
    assert "warning" not in shell.run(f"schedule apply {EXAMPLE}").err
    assert len(live_a_night(broker)) == 4
    assert live_a_night(broker, failing="import") == []


def test_one_repair_completes_three_failed_days_exactly_once(shell, broker, failed_night):
    for _ in range(2):
        assert live_a_night(broker, failing="import") == []
    result = shell.run("schedule repair import --from 2030-03-19 --yes")
    assert "this releases 3 ticks of sales: 2030-03-19T02:00:00+00:00 to 2030-03-21T" in result.err
    completed = []
    for _ in range(4):
        broker.advance(1)
        completed += work(broker)
    names = ["import", "publish", "sales", "stock"]
    assert sorted(completed) == [f"{name} {day}" for name in names for day in (19, 20, 21)]
    assert sorted(live_a_night(broker)) == [f"{name} 22" for name in names]


def test_plan_of_a_repair_matches_the_guide(shell, failed_night):
    result = shell.run(
        "schedule repair import --from 2030-03-19 --include missed,skipped --dry-run"
    )
    released = [line for line in result.err.splitlines() if "releases" in line]
    plan = "\n".join([*result.out.splitlines(), *released])
    assert f"```text\n{plan}\n```" in (ROOT / "docs/howto/chain-schedules.md").read_text()


def test_plan_omits_a_tick_that_needs_another_input_too(shell, broker):
    write(orders=[], report=["orders", "absent"])
    shell.run("schedule apply schedules.yaml")
    live_a_night(broker, failing="orders")
    assert "releases" not in shell.run("schedule repair orders --from 2030-03-18 --dry-run").err


def test_plan_says_that_a_skipped_tick_lacks_its_input(shell, failed_night):
    shell.run("schedule suspend sales")
    result = shell.run("schedule repair sales --from 2030-03-19 --include skipped --dry-run")
    assert f"it cannot start yet, because it needs {FAILED}" in result.out


def test_plan_names_the_input_of_a_waiting_tick(shell, failed_night):
    result = shell.run("schedule repair sales --from 2030-03-19 --dry-run")
    assert f"none (it is waiting for {FAILED}; repair it or mark it as done)" in result.out


def test_marking_lists_a_waiting_tick_as_unfinished(shell, failed_night):
    result = shell.run("schedule mark-done sales --from 2030-03-19 --to 2030-03-20 --yes")
    assert result.lines[1].split()[:2] == ["2030-03-19T02:00:00+00:00", "unfinished"]


def test_doctor_keeps_the_punctuation_of_the_advice(shell, broker, failed_night):
    live_a_night(broker)
    assert f"waits for {FAILED}; repair it or mark it as done." in shell.run("doctor").out


def test_forced_backfill_takes_the_place_of_the_waiting_tick(shell, broker, failed_night):
    broker.before("WaitJob", lambda: work(broker))
    shell.run("schedule backfill sales --from 2030-03-19 --yes --force")
    shell.run("schedule repair import --from 2030-03-19 --yes")
    broker.advance(1)
    assert work(broker) == ["import 19", "stock 19", "publish 19"]


def test_get_list_and_history_name_the_wait(shell, failed_night):
    lines = shell.run("schedule get sales").lines
    assert "After: import" in lines
    assert "Needed by: publish" in lines
    assert f"Waiting for: {FAILED}; repair it or mark it as done" in lines
    assert "Needed by: sales, stock" in shell.run("schedule get import").lines
    assert "awaiting input" in shell.run("schedule list --prefix sales").out
    assert "waiting for the tick of import at 2030-03-19" in shell.run("schedule history sales").out


def test_marking_a_waiting_tick_releases_those_that_wait_for_it(shell, broker, failed_night):
    for name in ("sales", "stock"):
        shell.run(f"schedule mark-done {name} --from 2030-03-19 --to 2030-03-20 --yes")
    assert work(broker) == ["publish 19"]


def test_backfill_is_refused_before_any_run_starts(shell, broker, failed_night):
    command = "schedule backfill sales --from 2030-03-18 --yes"
    result = shell.run(command)
    assert result.code == 4
    assert f"needs {FAILED}" in result.err
    assert work(broker) == []
    preview = shell.run(f"{command} --dry-run -o json")
    assert ["awaitedInput" in run for run in preview.json["items"]] == [False, True]


def test_forced_backfill_starts_without_its_input(shell, broker, failed_night):
    completed = []
    broker.before("WaitJob", lambda: completed.extend(work(broker)))
    assert shell.run("schedule backfill sales --from 2030-03-19 --yes --force").code == 0
    assert completed == ["sales 19"]


def test_run_needs_force(shell, broker, failed_night):
    assert FAILED in shell.run("schedule run sales").err
    assert work(broker) == []
    shell.run("schedule run sales --force")
    assert work(broker) == ["sales 19"]


@pytest.mark.parametrize("command", ["lint", "lint --server", "apply --dry-run", "apply"])
def test_one_file_can_reverse_a_dependency(shell, command):
    write(first=[], second=["first"])
    shell.run("schedule apply schedules.yaml")
    write(first=["second"], second=[])
    result = shell.run(f"schedule {command} schedules.yaml")
    assert result.code == 0, result.err


@pytest.mark.parametrize("command", ["lint", "lint --server", "apply"])
def test_cycle_in_the_files_is_an_error(shell, broker, command):
    write(a=["b"], b=["c"], c=["a"])
    result = shell.run(f"schedule {command} schedules.yaml")
    assert result.code != 0
    assert "after: the schedules wait for each other (a -> b -> c -> a)" in result.err
    assert not broker.call("ListSchedulers").schedulers


def test_cycle_through_a_stored_schedule_is_an_error(shell):
    write(a=["b"])
    shell.run("schedule apply schedules.yaml")
    write(b=["a"])
    result = shell.run("schedule lint --server schedules.yaml")
    assert result.code == 1
    assert "b cannot run after a, which waits for b" in result.err


def test_lint_suggests_a_name(shell):
    write(orders=[], report=["order"])
    result = shell.run("schedule lint schedules.yaml")
    assert result.code == 0
    assert "'order' is not in these files" in result.out
    assert "did you mean 'orders'?" in result.out


def test_lint_warns_of_a_starting_deadline(shell):
    assert shell.run(f"schedule lint --strict {EXAMPLE}").code == 0
    text = EXAMPLE.read_text().replace("  after:", "  startingDeadlineSeconds: 60\n  after:")
    result = shell.run("schedule lint -", stdin=text)
    assert "a tick is missed if its inputs take more than 60 seconds" in result.out


def test_try_runs_a_scheduler_without_its_inputs(run):
    pod = {"spec": {"containers": [{"name": "main", "image": "busybox", "command": ["true"]}]}}
    spec = {"schedule": "@daily", "after": [{"scheduler": "import"}], "jobTemplate": {"pod": pod}}
    manifest = {
        "apiVersion": "anvilmq.io/v1alpha1",
        "kind": "JobScheduler",
        "metadata": {"name": "sales"},
        "spec": spec,
    }
    code, _, err = run([manifest], "--stub", "*=null")
    assert code == 0, err
    assert "sales runs alone, without waiting for import" in err
