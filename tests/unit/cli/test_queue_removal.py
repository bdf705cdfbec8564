"""The `queue drain`, `queue clean` and `queue obliterate` commands."""

import pytest


@pytest.mark.parametrize("command", ["drain mail", "clean mail --state waiting", "obliterate mail"])
def test_nothing_is_removed_without_confirmation(job_id, shell, broker, command):
    assert "1 job would be removed" in shell.run(f"queue {command} --dry-run").err
    assert shell.run(f"queue {command}").code == 2
    declined = shell.run(f"queue {command}", stdin="n\n", tty=True)
    assert declined.code == 1
    assert "1 job?" in declined.err
    assert len(broker.jobs()) == 1


def test_drain_includes_delayed_jobs_on_request(job_id, shell, broker):
    broker.add(delay_ms=9_000)
    assert shell.run("queue drain mail --yes") == (0, "1 removed\n", "")
    assert shell.run("queue drain mail --yes -o json").json == {"removed": 0, "left": 0}
    assert shell.run("queue drain mail --yes --include-delayed").out == "1 removed\n"
    assert shell.run("queue drain unknown --yes").code == 3


def test_clean_selects_by_age_name_and_group(shell, broker):
    broker.add_failed(group_id="g")
    kept = [broker.add_failed(), broker.add_failed(name="other", group_id="g")]
    broker.advance(60)
    kept.append(broker.add_failed(group_id="g"))
    shell.run("queue clean mail --state failed --older-than 1m --name send --group-id g --yes")
    assert [job.job_id for job in broker.jobs()] == kept
    assert "--state: cannot include active" in shell.run("queue clean mail --state active").err


def test_obliterate_requires_the_name_and_force_for_active_jobs(job_id, shell, broker):
    broker.claim()
    assert shell.run("queue obliterate mail --force", stdin="y\n", tty=True).code == 1
    assert shell.run("queue obliterate mail --force --confirm other").code == 2
    assert shell.run("queue obliterate mail --confirm mail").code == 4
    assert shell.run("queue obliterate mail --force", stdin="mail\n", tty=True)[:2] == (
        0,
        "1 removed\n",
    )
    assert not broker.call("ListQueues").queues
