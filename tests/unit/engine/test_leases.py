"""Unit tests for the lease table."""

from collections.abc import Iterator

import pytest

from anvilmq_broker.domain.messages.attempts import Delivery
from anvilmq_broker.domain.messages.common import LeaseRef
from anvilmq_broker.engine.workers.leases import BUCKET_MS, Lease, Leases
from anvilmq_broker.store.protocol import HeldLease, Slot, Started
from tests.support.clock import START_MS, FakeClock
from tests.support.rules import rule


def _delivery(number: int, lease_ms: int = 30_000) -> Delivery:
    return Delivery(number, START_MS, f"token-{number}", "mail", "send", b"", "", 1, 3, lease_ms, 0)


def _ref(number: int, token: str = "") -> LeaseRef:
    return LeaseRef(number, START_MS, token or f"token-{number}")


def _held(
    leases: Leases, number: int, now_ms: float = 0, lease_ms: int = 30_000, worker_id: str = "w"
) -> Lease:
    leases.start([Started(Slot(worker_id), _delivery(number, lease_ms))], now_ms)
    lease = leases.find(f"token-{number}")
    assert lease is not None
    return lease


@pytest.fixture
def leases():
    return Leases(FakeClock())


@rule("1.5")
def test_expiry_is_detected_within_100_ms(leases: Leases) -> None:
    _held(leases, 1, lease_ms=1_234)
    assert leases.pop_expired(1_233, 10) == []
    at = leases.next_ms()
    assert at is not None
    assert 1_234 <= at <= 1_234 + BUCKET_MS
    assert [lease.number for lease in leases.pop_expired(at, 10)] == [1]


@rule("1.4")
def test_renewal_restores_the_full_duration(leases: Leases) -> None:
    _held(leases, 1)
    assert leases.renew(_ref(1), "w", 20_000) is not None
    assert leases.pop_expired(30_100, 10) == []
    assert leases.pop_expired(49_900, 10) == []
    assert len(leases.pop_expired(50_000, 10)) == 1


def test_renewal_does_not_move_the_lease_between_buckets(leases: Leases) -> None:
    lease = _held(leases, 1)
    bucket = lease.bucket
    for now in range(0, 20_000, 100):
        leases.renew(_ref(1), "w", now)
    assert lease.bucket == bucket
    assert len(leases._buckets) == 1


@rule("1.4")
def test_unknown_or_mismatched_token_is_not_renewed(leases: Leases) -> None:
    _held(leases, 1)
    assert leases.renew(_ref(2, "token-1"), "w", 0) is None
    assert leases.renew(_ref(1, "made up"), "w", 0) is None


def test_renewal_by_another_worker_transfers_the_lease(leases: Leases) -> None:
    _held(leases, 1, worker_id="a")
    leases.renew(_ref(1), "b", 0)
    assert leases.count_held_by("a") == 0
    assert [lease.number for lease in leases.held_by("b")] == [1]


def test_ended_lease_is_removed_from_every_index(leases: Leases) -> None:
    _held(leases, 1)
    assert leases.end("token-1") is not None
    assert leases.end("token-1") is None
    assert len(leases) == 0
    assert leases.count_held_by("w") == 0
    assert leases.pop_expired(60_000, 10) == []
    assert leases.next_ms() is None


def test_expired_leases_over_the_limit_are_returned_by_the_next_call(leases: Leases) -> None:
    for number in range(5):
        _held(leases, number)
    assert len(leases.pop_expired(30_000, 3)) == 3
    assert len(leases.pop_expired(30_000, 3)) == 2


@rule("1.5")
def test_restored_lease_gets_its_full_duration(clock: FakeClock) -> None:
    leases = Leases(clock)
    leases.restore(
        HeldLease(1, START_MS, "token-1", "mail", "w", "", 30_000, 0, START_MS), 5_000, START_MS
    )
    assert leases.pop_expired(34_900, 10) == []
    assert len(leases.pop_expired(35_000, 10)) == 1


def test_expiry_is_reported_in_unix_time(clock: FakeClock) -> None:
    clock.advance(1_000)
    leases = Leases(clock)
    _held(leases, 7, now_ms=clock.monotonic_ms())
    assert (leases.expires_at_ms(7), leases.expires_at_ms(8)) == (START_MS + 31_000, 0)


class _LookupOnly(dict[str, Lease]):
    """A lease index that allows lookups but fails when it is iterated."""

    def __iter__(self) -> Iterator[str]:
        raise AssertionError("the cost of a read must not grow with the number of leases")

    values = items = __iter__  # type: ignore[assignment]


def test_expiry_lookup_does_not_scan_other_leases(leases: Leases) -> None:
    for number in range(100):
        _held(leases, number)
    leases._by_token = _LookupOnly(leases._by_token)
    assert leases.expires_at_ms(42) == START_MS + 30_000


def test_ending_an_earlier_attempt_keeps_the_current_lease(leases: Leases) -> None:
    _held(leases, 1)
    second = Delivery(1, START_MS, "token-b", "mail", "send", b"", "", 2, 3, 50_000, 0)
    leases.start([Started(Slot("w"), second)], 0)
    leases.end("token-1")
    assert leases.expires_at_ms(1) == START_MS + 50_000
    leases.end("token-b")
    assert leases.expires_at_ms(1) == 0
