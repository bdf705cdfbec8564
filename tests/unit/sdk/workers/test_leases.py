"""Renewal and expiry in the worker's lease table."""

import math

import pytest

from anvilmq._worker.leases import Lease, LeaseTable
from tests.support.rules import rule


def table_with(
    *tokens: str, lease_ms: int = 30_000, timeout_ms: int = 0, now: float = 0.0
) -> LeaseTable[str]:
    table: LeaseTable[str] = LeaseTable()
    for token in tokens:
        table.add(f"job-{token}", token, lease_ms, timeout_ms, f"owner-{token}", now)
    return table


def tokens(leases: list[Lease[str]]) -> list[str]:
    return [lease.token for lease in leases]


@pytest.fixture
def table():
    return table_with("a")


def test_nothing_is_due_before_a_third_of_the_lease(table) -> None:
    assert table.next_at == 10.0
    assert table.due(9.9, connected=True).renew == []
    assert tokens(table.due(10.0, connected=True).renew) == ["a"]


@rule("1.4")
def test_each_lease_is_renewed_at_a_third_of_its_own_length() -> None:
    table = table_with("long", lease_ms=60_000)
    table.add("j", "short", 3_000, 0, "o", 0.0)
    assert tokens(table.due(1.0, connected=True).renew) == ["short"]
    assert table.next_at == 2.0


def test_nearly_due_renewals_are_batched(table) -> None:
    table.add("j", "b", 30_000, 0, "o", 2.0)
    table.add("j", "c", 30_000, 0, "o", 4.0)
    assert tokens(table.due(10.0, connected=True).renew) == ["a", "b"]
    assert table.next_at == 14.0


@rule("1.4")
def test_new_lease_expires_ten_percent_early(table) -> None:
    assert table.due(26.9, connected=False).expired == []
    assert tokens(table.due(27.0, connected=False).expired) == ["a"]
    assert len(table) == 0


def test_acknowledged_renewal_counts_from_its_send_time(table) -> None:
    due = table.due(10.0, connected=True)
    table.renewing(1, due.renew, 10.0)
    table.renewed(1, set())
    assert table.due(39.9, connected=False).expired == []
    assert tokens(table.due(40.0, connected=False).expired) == ["a"]


def test_unacknowledged_renewal_is_retried_without_extending_the_lease(table) -> None:
    table.renewing(1, table.due(10.0, connected=True).renew, 10.0)
    again = table.due(20.0, connected=True).renew
    assert tokens(again) == ["a"]
    table.renewing(2, again, 20.0)
    assert tokens(table.due(27.0, connected=True).expired) == ["a"]


def test_disconnect_discards_pending_renewals(table) -> None:
    table.renewing(1, table.due(10.0, connected=True).renew, 10.0)
    table.disconnected()
    table.renewed(1, set())
    assert tokens(table.due(27.0, connected=False).expired) == ["a"]


def test_lost_lease_is_not_extended() -> None:
    table = table_with("a", "b")
    table.renewing(1, table.due(10.0, connected=True).renew, 10.0)
    table.renewed(1, {"b"})
    assert tokens(table.due(27.0, connected=False).expired) == ["b"]


def test_settling_lease_is_held_without_renewal_or_expiry(table) -> None:
    assert table.settle("a") is not None
    due = table.due(1_000.0, connected=True)
    assert (due.renew, due.expired, due.timed_out) == ([], [], [])
    assert tokens(table.held()) == ["a"]


def test_lease_is_settled_at_most_once(table) -> None:
    assert table.settle("a") is not None
    assert table.settle("a") is None
    assert table.settle("unknown") is None


def test_attempt_timeout_drops_a_valid_lease() -> None:
    table = table_with("a", timeout_ms=5_000)
    assert table.next_at == 5.0
    due = table.due(5.0, connected=True)
    assert tokens(due.timed_out) == ["a"]
    assert table.find("a") is None


def test_reconnect_renews_all_leases() -> None:
    table = table_with("a", "b")
    table.connected(3.0)
    assert tokens(table.due(3.0, connected=True).renew) == ["a", "b"]


def test_leases_are_not_renewed_while_disconnected(table) -> None:
    assert table.due(12.0, connected=False).renew == []
    assert table.next_at == 27.0


def test_empty_table_has_no_deadline(table) -> None:
    table.drop("a")
    table.due(10.0, connected=True)
    assert table.next_at == math.inf
