"""The CLI keeps the order of a group, and says how to override it."""

import pytest

from tests.support.rules import rule

pytestmark = rule("3.9")


@pytest.mark.parametrize("output", ["", "-o name"])
def test_retry_by_filter_skips_overtaken_jobs_unless_they_are_included(shell, broker, output):
    overtaken = [broker.add_failed(group_id="account") for _ in range(2)]
    broker.add(group_id="account")
    broker.claim()
    result = shell.run(f"job retry --queue mail --yes {output}")
    assert result.code == 4
    assert "skipping 2 jobs in whose group a later job may have run" in result.err
    assert "add --include-overtaken" in result.err
    result = shell.run(f"job retry --queue mail --yes --include-overtaken {output}")
    assert result.code == 0
    assert sorted(result.out.split()) == (overtaken if output else ["2", "retried"])


def test_retry_by_id_needs_force_and_warns(shell, broker):
    overtaken = broker.add_failed(group_id="account")
    broker.add_failed(group_id="account")
    refusal = shell.run(f"job retry {overtaken}")
    assert refusal.code == 4
    assert "use --force" in refusal.err
    result = shell.run(f"job retry {overtaken} --force")
    assert result.code == 0
    assert "runs out of order" in result.err
