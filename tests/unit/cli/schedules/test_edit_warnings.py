"""The commands that edit or suspend a schedule say which ticks that repeats or skips."""

import pytest

JOB = {"queue": "mail", "name": "send", "policy": {"max_attempts": 1}}
FILE = "{name: digest, schedule: '30 23 * * *', jobTemplate: {queue: mail, name: send}}"
MANIFEST = """
apiVersion: anvilmq.io/v1alpha1
kind: JobScheduler
metadata: {name: digest}
spec: {schedule: '30 23 * * *', jobTemplate: {queue: mail, name: send}}
"""
CHANGE = (
    "warning: The next tick of digest is at 2030-03-19T23:30:00+00:00 instead of "
    "2030-03-19T00:30:00+00:00. The last tick was at 2030-03-18T00:30:00+00:00."
)


def complete_one_night(broker, **fields):
    spec = {"schedule": {"cron": "30 0 * * *"}, "job": JOB}
    broker.call("UpsertScheduler", scheduler={"name": "digest", "spec": spec, **fields})
    broker.advance(12 * 3_600)
    broker.complete(broker.claim())


@pytest.mark.parametrize(
    "command", ["apply", "apply --dry-run", "apply --quiet", "lint --server --strict"]
)
def test_later_time_names_the_last_and_the_next_tick(shell, broker, tmp_path, command):
    complete_one_night(broker)
    path = tmp_path / "digest.yaml"
    path.write_text(FILE)
    result = shell.run(f"schedule {command} {path}")
    assert result.code == 0
    assert CHANGE in result.err


def test_lint_warns_about_a_schedule_that_a_resource_owns(shell, broker, tmp_path):
    owner = {"kind": "JobScheduler", "namespace": "shop", "name": "digest", "uid": "1"}
    complete_one_night(broker, owner={**owner, "generation": 1})
    path = tmp_path / "digest.yaml"
    path.write_text(MANIFEST)
    result = shell.run(f"schedule lint --server --strict {path}")
    assert result.code == 0
    assert CHANGE in result.err
    stored = broker.call("GetScheduler", name="digest").scheduler
    assert stored.spec.schedule.cron == "30 0 * * *"


def test_suspension_says_how_many_waiting_ticks_it_skips(shell, broker):
    spec = {
        "schedule": {"every_ms": 10_000},
        "job": JOB,
        "concurrency_policy": "CONCURRENCY_POLICY_FORBID",
    }
    broker.call("UpsertScheduler", scheduler={"name": "digest", "spec": spec})
    broker.advance(10)
    broker.fail(broker.claim())
    shell.run("schedule repair digest --from today --yes")
    broker.advance(30)
    result = shell.run("schedule suspend digest -o json")
    assert result.json == {"digest": "suspended"}
    assert "warning: Suspending digest skips 3 waiting ticks." in result.err
    assert "warning" not in shell.run("schedule suspend digest").err
