"""Slots, credit and prefetching."""

from typing import Any, cast

import pytest

from anvilmq._jobs.attempts import Attempt
from anvilmq._worker.pools import COOLDOWN_RUNS, Slots, prefetch
from anvilmq.worker import Pool, _pools
from tests.unit.sdk.harness import delivery


def attempt(slots: Slots, token: str = "t", received_at: float = 0.0) -> Attempt:
    nothing = cast("Any", None)
    return Attempt(delivery(token), nothing, slots, nothing, f"job-{token}", token, received_at)


def filled(slots: Slots, count: int) -> list[Attempt]:
    attempts = [attempt(slots, f"t{number}") for number in range(count)]
    for item in attempts:
        slots.offer([item])
    return attempts


@pytest.mark.parametrize(
    ("slots", "round_trip_s", "mean_run_s", "expected"),
    [
        (8, 0.010, 0.020, 4),
        (8, 0.010, 0.019, 4),
        (8, 0.010, 1.0, 0),
        (8, 0.010, 0.0001, 64),
        (8, 0.0, 0.010, 0),
        (8, 0.010, 0.0, 64),
        (100, 1.0, 0.001, 256),
    ],
)
def test_prefetch_covers_one_round_trip_within_its_bounds(
    slots: int, round_trip_s: float, mean_run_s: float, expected: int
) -> None:
    assert prefetch(slots, round_trip_s, mean_run_s) == expected


def test_initial_credit_equals_the_free_slots() -> None:
    slots = Slots(1, ["q"], 4)
    assert slots.missing_credit(0.0) == 4
    filled(slots, 3)
    assert slots.missing_credit(0.0) == 1
    slots.open_credit = 1
    assert slots.missing_credit(0.0) == 0


def test_prefetch_adds_to_the_credit_once_runs_are_measured() -> None:
    slots = Slots(1, ["q"], 4)
    assert slots.missing_credit(0.010) == 4
    slots.free(attempt(slots), 0.010)
    assert slots.missing_credit(0.010) == 8


def test_prefetch_can_be_capped_or_disabled() -> None:
    for limit, expected in ((0, 4), (2, 6), (50, 36)):
        slots = Slots(1, ["q"], 4, prefetch=limit)
        slots.free(attempt(slots), 0.0001)
        assert slots.missing_credit(0.010) == expected


@pytest.mark.parametrize(
    ("keeps_spares", "limit", "run_s", "expected"),
    [
        pytest.param(True, None, 0.04, 8, id="short-runs"),
        pytest.param(True, None, 0.06, 4, id="longer-runs"),
        pytest.param(True, None, 0.0001, 36, id="the-round-trip-needs-more"),
        pytest.param(True, 0, 0.04, 4, id="prefetching-is-off"),
        pytest.param(False, 32, 0.04, 4, id="an-explicit-prefetch-is-only-a-limit"),
    ],
)
def test_spare_job_for_each_slot(
    keeps_spares: bool, limit: int | None, run_s: float, expected: int
) -> None:
    slots = Slots(1, ["q"], 4, prefetch=limit)
    slots.keeps_spares = keeps_spares
    slots.free(attempt(slots), run_s)
    assert slots.missing_credit(0.002) == expected


def test_spare_jobs_that_waited_too_long_are_not_replaced() -> None:
    slots = Slots(1, ["q"], 2)
    slots.keeps_spares = True
    slots.free(attempt(slots), 0.01)
    filled(slots, 4)
    assert len(slots.withdraw_older(1.0)) == 2
    assert slots.missing_credit(0.002) == 0


def test_added_slots_go_to_the_oldest_queued_attempts() -> None:
    slots = Slots(1, ["q"], 1)
    _, second, _ = filled(slots, 3)
    assert slots.resize(2) == [second]
    assert slots.resize(1) == []
    assert (slots.running, slots.waiting) == (2, 1)


def test_long_run_pauses_prefetching() -> None:
    slots = Slots(1, ["q"], 4)
    slots.free(attempt(slots), 0.001)
    slots.free(attempt(slots), 1.1)
    for _ in range(COOLDOWN_RUNS - 1):
        slots.free(attempt(slots), 0.001)
        assert slots.missing_credit(0.1) == 4
    slots.free(attempt(slots), 0.001)
    assert slots.missing_credit(0.1) > 4


def test_freed_slot_goes_to_the_oldest_queued_attempt() -> None:
    slots = Slots(1, ["q"], 1)
    first, second, third = filled(slots, 3)
    assert (slots.running, slots.waiting) == (1, 2)
    assert slots.free(first, 0.001) is second
    assert slots.free(second, 0.001) is third
    assert slots.free(third, 0.001) is None
    assert slots.running == 0


def test_a_withdrawn_attempt_is_not_started() -> None:
    slots = Slots(1, ["q"], 1)
    first, second, third = filled(slots, 3)
    assert slots.withdraw(second)
    assert not slots.withdraw(second)
    assert not slots.withdraw(first)
    assert slots.withdraw_all() == [third]
    assert slots.free(first, 0.001) is None


def test_withdrawing_stale_attempts_pauses_prefetching() -> None:
    slots = Slots(1, ["q"], 1)
    slots.free(attempt(slots), 0.0001)
    filled(slots, 1)
    old, new = attempt(slots, "old", 1.0), attempt(slots, "new", 2.0)
    slots.offer([old])
    slots.offer([new])
    assert slots.withdraw_older(1.5) == [old]
    assert slots.waiting == 1
    slots.withdraw_all()
    assert slots.missing_credit(0.1) == 0


def test_credit_respects_the_broker_limit() -> None:
    assert Slots(1, ["q"], 5_000).missing_credit(0.0) == 1_000


def test_dedicated_queues_are_removed_from_the_shared_pool() -> None:
    assert _pools(["a", "b", "a"], 8, {"b": 2}) == (Pool(("a",), 8), Pool(("b",), 2))
    assert _pools(["b"], 8, [Pool(("b", "c"), 3)]) == (Pool(("b", "c"), 3),)


@pytest.mark.parametrize(
    ("queues", "concurrency", "dedicated"),
    [
        ([], 8, {}),
        (["a"], 0, {}),
        (["a"], 8, {"b": 0}),
        (["a"], 8, [Pool(("b",)), Pool(("b", "c"))]),
        (["a"], 8, {f"q{number}": 1 for number in range(32)}),
        ([f"q{number}" for number in range(65)], 8, {}),
    ],
)
def test_invalid_pools_are_rejected(queues: list[str], concurrency: int, dedicated: Any) -> None:
    with pytest.raises(ValueError):
        _pools(queues, concurrency, dedicated)
