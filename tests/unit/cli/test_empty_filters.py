"""An empty filter, such as an unset shell variable, must not select more jobs to change."""

import pytest


@pytest.mark.parametrize(
    "flag", ["--queue", "--name", "--scheduler", "--since", "--before", "--finish-reason"]
)
def test_empty_filter_changes_no_jobs(shell, broker, flag):
    broker.add_failed()
    broker.add(delay_ms=9_000)
    before = broker.jobs()
    for command in (
        "rm --state failed",
        "retry --state failed",
        "cancel --state delayed",
        "promote --state delayed",
    ):
        result = shell.run(f"job {command} {flag}= --yes")
        assert result.code == 2
        assert f"{flag}: is empty" in result.err
    assert broker.jobs() == before
