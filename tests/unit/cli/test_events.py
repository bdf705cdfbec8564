"""The `events` command."""

import json

import pytest


def test_each_event_is_one_line_without_control_characters(shell, broker):
    job_id = broker.add(policy={"max_attempts": 1})
    broker.fail(broker.claim(), "first\nsecond\x1b[2J")
    added, failed = shell.run("events --since oldest --kind added,failed --limit 2").lines
    assert added == f"2030-03-17T17:46:40.000Z added mail/send {job_id}"
    assert "reason=attempts_exhausted error=ValueError: first\\nsecond" in failed
    assert "\x1b" not in failed


def test_since_resumes_from_a_cursor_and_marks_a_gap(shell, broker):
    _, second = broker.add(), broker.add()
    cursor = shell.run("events --since oldest --limit 1 -o json").json["cursor"]
    assert shell.run("events --limit 1 -o name --since", cursor).lines == [second]
    broker.advance(90_000)
    third = broker.add()
    code, out, err = shell.run("events --limit 1 -o jsonl --since", cursor)
    gap, event = map(json.loads, out.splitlines())
    assert (code, gap["gap"], event["jobId"]) == (0, True, third)
    assert "events were missed" in err


@pytest.mark.parametrize(
    "option", ["--since 5", "--kind done", "--job x", "--queue a/b", "--limit 0"]
)
def test_invalid_option_is_named(shell, option):
    code, _, err = shell.run(f"events {option}")
    assert code == 2
    assert err.startswith(f"error: {option.split()[0]}: ")
