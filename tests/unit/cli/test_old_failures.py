"""A retry by filter leaves out old failures, and says how to include them."""

import pytest

from anvilmq import Anvil, JobInfo
from tests.support.rules import rule

pytestmark = rule("1.12")

DAY_S = 86_400


@pytest.mark.parametrize("output", ["", "-o name"])
def test_retry_by_filter_skips_and_counts_old_failures_unless_they_are_included(
    shell, broker, output
):
    old = broker.add_failed()
    broker.advance(8 * DAY_S)
    recent = broker.add_failed()
    result = shell.run(f"job retry --queue mail --yes {output}")
    assert (result.code, result.out.strip()) == (0, recent if output else "1 retried")
    assert "skipping 1 job that failed more than seven days ago; add --include-old" in result.err
    result = shell.run(f"job retry --queue mail --yes --include-old {output}")
    assert (result.code, result.out.strip()) == (0, old if output else "1 retried")


def test_old_failure_is_listed_and_retried_by_its_id(shell, broker):
    old = broker.add_failed()
    broker.advance(30 * DAY_S)
    assert shell.run("job list --state failed -o name").out.split() == [old]
    assert "kept as an old failure" in shell.run(f"job get {old}").out
    assert "no such image" in shell.run("job errors").out
    assert shell.run(f"job retry {old}").code == 0


def test_old_failure_still_shows_its_custom_id(shell, broker):
    old = broker.add_failed(custom_id="payout-17")
    broker.advance(30 * DAY_S)
    assert "payout-17" in shell.run(f"job get {old}").out
    assert JobInfo(broker.job(old), Anvil().ref("mail", "send")).custom_id == "payout-17"


def test_daily_retry_succeeds_if_only_old_failures_match(shell, broker):
    old = broker.add_failed()
    broker.advance(8 * DAY_S)
    assert shell.run("job retry --queue mail --yes").code == 0
    assert shell.run("job list --state failed -o name").out.split() == [old]
