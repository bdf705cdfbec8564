"""A daily schedule bills each date once, whatever edits and outages it meets.

These histories drive the store directly, so they are cheap enough to try many edits.
"""

import os
import random

import pytest

from anvilmq_broker.domain.messages.repairs import RepairOptions, RepairScheduler
from anvilmq_broker.domain.messages.schedulers import SuspendScheduler
from anvilmq_broker.domain.state import CatchUp, Concurrency
from anvilmq_broker.store.store import SqlStore
from tests.simulation.on_call import planted
from tests.support import databases
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver
from tests.unit.conformance.schedules.billing import NOT_RUN, Billing, at
from tests.unit.conformance.scheduling import DAY, HOUR, MINUTE, Schedules

SEEDS = range(int(os.environ.get("ANVILMQ_TEST_DATE_SEEDS", "200")))
SEEDS_PER_TEST = 200
TIMES = ["0 0 * * *", "0 2 * * *", "0 12 * * *", "30 22 * * *"]
ZONES = ["", "", "Europe/Paris", "America/New_York", "Asia/Tokyo"]
"""No two of these times and zones put different dates at the same instant (rule 6.19)."""
FIRST_DAY = 4


def live(billing, until_ms):
    while billing.store.now_ms < until_ms:
        billing.live_until(min(until_ms, billing.store.now_ms + 2 * HOUR))


def play(billing, choose, zones):
    schedules = billing.schedules
    options = {
        "catch_up": choose(list(CatchUp)),
        "concurrency_policy": choose([Concurrency.FORBID, Concurrency.ALLOW]),
        "jitter_ms": choose([0, 0, 3 * HOUR]),
    }
    billing.edit(choose(TIMES), **options)
    live(billing, at(FIRST_DAY))
    for _ in range(7):
        now_ms = billing.store.now_ms
        duration_ms = choose([1, 5, 11, 27]) * HOUR
        match choose(["edit", "edit", "edit", "live", "fail", "down", "suspend"]):
            case "edit":
                billing.edit(choose(TIMES), time_zone=choose(zones), **options)
                billing.live_until(now_ms + MINUTE)
            case "live":
                live(billing, now_ms + duration_ms)
            case "fail":
                billing.fail_until(now_ms + duration_ms)
            case "down":
                schedules.down(duration_ms)
            case "suspend":
                schedules.send(SuspendScheduler("s", not schedules.get().spec.suspended))
                billing.live_until(now_ms + duration_ms)
    schedules.send(SuspendScheduler("s", False))
    live(billing, billing.store.now_ms + 2 * DAY)
    schedules.send(RepairScheduler("s", RepairOptions(0, include=NOT_RUN, keep_going=True)))
    for _ in range(30):
        billing.live_until(billing.store.now_ms + 3_000)


def billed_days(seed, zones):
    rng = SeededRandom()
    with databases.temporary("memory") as connect:
        driver = StoreDriver(lambda: SqlStore(connect(), rng=rng), FakeClock())
        billing = Billing(Schedules(driver), "@manual")
        play(billing, random.Random(seed).choice, zones)
        driver.store.stop()
    return sorted(day for day in billing.invoiced if day >= FIRST_DAY)


def is_each_date_once(days):
    return days == list(range(FIRST_DAY, days[-1] + 1))


@pytest.mark.parametrize("zones", [[""], ZONES], ids=["hours", "zones"])
@pytest.mark.parametrize("first", SEEDS[::SEEDS_PER_TEST])
def test_each_date_is_billed_once_after_a_repair(zones, first):
    for seed in SEEDS[first : first + SEEDS_PER_TEST]:
        days = billed_days(seed, zones)
        assert is_each_date_once(days), f"seed {seed} billed {days}"


@pytest.mark.parametrize("plant", [planted.fire_recorded_dates_again, planted.drop_late_dates])
def test_seeds_find_a_planted_fault(monkeypatch, plant):
    plant(monkeypatch)
    assert not all(is_each_date_once(billed_days(seed, [""])) for seed in SEEDS)
