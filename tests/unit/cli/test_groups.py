"""The `group` commands and the group options of other commands."""

import pytest

from tests.unit.cli.manifests import MANIFEST


def test_order_key_selects_the_head(shell):
    shell.run("add q n --group-id g --order-key 1970-01-01T00:00:02Z")
    (head,) = shell.run("add q n --group-id g --order-key 1999").lines
    assert shell.run("group list q").lines[1].split()[:5] == ["g", "ready", "2", "0/1", head]


def test_paused_group_is_listed_as_blocked_until_it_is_resumed(shell):
    (job,) = shell.run("add q n --group-id g").lines
    shell.run("add q n --group-id other")
    assert shell.run("group pause q g").err == "paused group g (1 pending, 0 active)\n"
    assert shell.run("group list q --blocked -o name").lines == ["g"]
    assert shell.run("job list --group-id g -o name").lines == [job]
    assert "its group is paused" in shell.run(f"job why {job}").out
    assert shell.run("group resume q g").code == 0
    assert shell.run("group list q --blocked -o name").lines == []


def test_limits_are_set_independently(shell):
    shell.run("add q n --group-id g")
    shell.run("group set q g --concurrency 3 --rate-limit 5/m")
    assert shell.run("group set q g --concurrency 0 -o json").json["concurrency"] == 1
    shell.run("group limit-for q g 1h")
    details = shell.run("group get q g").out
    assert "5/1m" in details
    assert "its group's rate limit has been reached" in details


def test_scheduler_manifest_sets_the_group(shell):
    assert shell.run("schedule apply -", stdin=MANIFEST + "    groupId: g").code == 0
    (job,) = shell.run("schedule run nightly-report").lines
    assert job in shell.run("job list --group-id g -o name").lines


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("add q n --group-id ''", "--group-id: is empty"),
        ("add q n --order-key 1", "--order-key"),
        ("add q n --group-id g --order-key soon", "--order-key: expected a time"),
        ("job rm --queue q --state waiting --group-id '' --yes", "--group-id: is empty"),
        ("group set q g", "no settings"),
        ("group set q g --concurrency 10001", "--concurrency: must be between"),
        ("group set q g --concurrency 99999999999", "--concurrency: "),
        ("group set q g --rate-limit fast", "--rate-limit: expected a rate"),
        ("group pause q ''", "GROUP_ID: is required"),
        ("group pause typo g", "queue 'typo' not found"),
        ("group resume q typo", "group 'typo' not found"),
        ("group limit-for q '' 1s", "GROUP_ID: is empty"),
        ("group limit-for q g 2d", "DURATION: must be between"),
    ],
)
def test_bad_input_is_named_and_changes_nothing(shell, command, message):
    shell.run("add q n --group-id g")
    result = shell.run(command)
    assert result.code != 0
    assert message in result.err
    assert [line.split()[:4] for line in shell.run("group list q").lines[1:]] == [
        ["g", "ready", "1", "0/1"]
    ]


@pytest.mark.parametrize("command", ["get mail 'acme inc'", "set mail 'acme inc' --concurrency 2"])
def test_stopped_group_shows_a_command_that_resumes_it(shell, command):
    shell.run("add mail send --group-id 'acme inc'")
    shell.run("group pause mail 'acme inc'")
    assert "`anvilmq group resume mail 'acme inc'`" in shell.run(f"group {command}").out
