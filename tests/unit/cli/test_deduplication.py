"""The deduplication options and commands."""

import pytest


def test_add_why_get_and_release_describe_a_keep_last_id(shell, broker):
    add = "add mail send --dedup-id d --dedup-mode keep-last-if-active"
    (holder,) = shell.run(add).lines
    broker.claim()
    (replaced,) = shell.run(add).lines
    result = shell.run(add)
    (pending,) = result.lines
    assert result.err == f"job {pending} replaced {replaced}\n"
    assert (
        "already exists with this deduplication ID" in shell.run("add mail send --dedup-id d").err
    )
    assert (
        f"job {holder} with the same deduplication ID has not finished"
        in shell.run("job why", pending).out
    )
    assert "Dedup ID: d" in shell.run("job get", pending).lines
    assert shell.run("dedup get mail d").lines[:2] == [f"Job: {holder}", f"Pending job: {pending}"]
    assert shell.run("dedup release mail d --job-id", pending).code == 4
    assert shell.run("dedup release mail d") == (0, "", "released d\n")
    assert shell.run("dedup get mail d").code == 3


@pytest.mark.parametrize(
    ("options", "flag"),
    [
        ("--dedup-mode simple", "--dedup-id"),
        ("--dedup-id d --dedup-mode latest", "--dedup-mode"),
        ("--dedup-id d --dedup-ttl 5s", "--dedup-ttl"),
        ("--dedup-id d --dedup-mode throttle", "--dedup-ttl"),
        ("--dedup-id d --dedup-mode debounce --dedup-ttl 5s --lifo", "--lifo"),
    ],
)
def test_invalid_option_is_named_and_adds_nothing(shell, broker, options, flag):
    code, _, err = shell.run(f"add mail send {options}")
    assert (code, broker.jobs()) == (2, [])
    assert err.startswith(f"error: {flag}: ")
    assert "deduplication." not in err
    assert "job." not in err
