"""Five schedules are repaired after a weekend's outage, although the broker is killed halfway.

The weekend is written to the broker's data directory with a fake clock. Real processes do
everything after it.
"""

import asyncio
import time
from collections import defaultdict
from datetime import UTC, datetime
from pathlib import Path

from anvilmq import Anvil, Job
from anvilmq_broker.domain.messages.schedulers import FlowTarget
from anvilmq_broker.domain.state import CatchUp, Concurrency
from tests.e2e.cli.commands import Commands
from tests.support import bundles, graphs
from tests.support.broker_process import BrokerProcess
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver, file_store
from tests.support.waiting import until
from tests.unit.conformance.scheduling import HOUR, Schedules

POLICIES = {
    "billing": Concurrency.FORBID,
    "orders": Concurrency.FORBID,
    "refunds": Concurrency.REPLACE,
    "stock": Concurrency.ALLOW,
    "taxes": Concurrency.FORBID,
}
STEPS = ("extract", "load", "publish")
INTERVAL_MS = 6 * HOUR
WEEKEND = (
    *("completed", "failed", "failed", "failed"),
    *("failed", "missed", "missed", "failed"),
    *("failed", "failed", "failed", "completed"),
)
"""The outcomes of each schedule's ticks on Friday, Saturday and Sunday."""
BACKFILLS = {"billing": range(4, 8), "refunds": range(8, 12)}
"""The ticks of the two days that someone backfills."""
SELECTED_COUNT = 43
"""The 40 failed and 10 missed ticks, without the 7 that the backfills complete."""


def remaining_steps(name: str, index: int) -> tuple[str, ...]:
    """Return the step at which a tick's run fails, and those after it."""
    return STEPS[(list(POLICIES).index(name) + index) % len(STEPS) :]


def write_weekend(data_dir: Path) -> list[datetime]:
    """Run the schedules for three days, and return their ticks. The next one is three hours from
    now.
    """
    start_ms = int(time.time()) * 1_000 - len(WEEKEND) * INTERVAL_MS
    first_ms = start_ms + INTERVAL_MS // 2
    store = StoreDriver(
        lambda: file_store(data_dir, rng=SeededRandom(), durability="relaxed"), FakeClock(start_ms)
    )
    schedules = Schedules(store)
    graphs.store_template(
        store,
        "pipeline",
        graphs.step("extract"),
        graphs.step("load", "extract"),
        graphs.step("publish", "load"),
    )
    for name, policy in POLICIES.items():
        timing = {
            "every_ms": INTERVAL_MS,
            "offset_ms": first_ms % INTERVAL_MS,
            "catch_up": CatchUp.NONE,
        }
        schedules.define(
            name, job=None, flow=FlowTarget("pipeline"), concurrency_policy=policy, **timing
        )
    for index, outcome in enumerate(WEEKEND):
        if outcome == "missed":
            schedules.down(INTERVAL_MS)
            continue
        schedules.after(INTERVAL_MS, INTERVAL_MS)
        while deliveries := store.claim(len(POLICIES)):
            for delivery in deliveries:
                fails = (
                    outcome == "failed"
                    and delivery.name == remaining_steps(delivery.scheduler, index)[0]
                )
                store.settle_one(bundles.fail(delivery) if fails else bundles.complete(delivery))
    store.store.stop()
    return [
        datetime.fromtimestamp((first_ms + index * INTERVAL_MS) / 1_000, UTC)
        for index in range(len(WEEKEND))
    ]


def expected_events(name: str, ticks: list[datetime]) -> list[tuple[datetime | None, str, str]]:
    events: list[tuple[datetime | None, str, str]] = []
    for index, outcome in enumerate(WEEKEND):
        if outcome != "completed" and index not in BACKFILLS.get(name, ()):
            steps = STEPS if outcome == "missed" else remaining_steps(name, index)
            events += [(ticks[index], step, event) for step in steps for event in ("start", "end")]
    return events


@rule("6.17")
async def test_each_selected_tick_completes_once_in_order_without_overlap(tmp_path: Path) -> None:
    ticks = write_weekend(tmp_path / "data")
    events: defaultdict[str, list[tuple[datetime | None, str, str]]] = defaultdict(list)
    may_work = asyncio.Event()
    published_count = 0
    with BrokerProcess(tmp_path) as broker:
        app = Anvil(broker.url)
        commands = Commands(broker.url, tmp_path)

        async def work(job: Job) -> None:
            nonlocal published_count
            events[job.scheduler or ""].append((job.tick_at, job.name, "start"))
            await may_work.wait()
            events[job.scheduler or ""].append((job.tick_at, job.name, "end"))
            published_count += job.name == "publish"
            if job.name == "publish" and published_count == SELECTED_COUNT // 2:
                may_work.clear()

        async def run(line: str) -> str:
            result = await asyncio.to_thread(commands.run, *line.split())
            assert result.code == 0, result
            return result.err

        async def repair_all() -> list[str]:
            options = f"--from {ticks[0].isoformat()} --include missed --yes"
            return await asyncio.gather(
                *(run(f"schedule repair {name} {options}") for name in POLICIES)
            )

        async def count(outcome: str) -> int:
            return sum(
                [
                    tick.count
                    for name in POLICIES
                    for tick in await app.ticks(name, outcomes=[outcome])
                ]
            )

        async def repair_states() -> set[str]:
            return {
                scheduler.repair.state for scheduler in await app.schedules() if scheduler.repair
            }

        for step in STEPS:
            app.job(queue=bundles.QUEUE, name=step)(work)
        async with app, app.worker(concurrency=16):
            assert await count("failed") == 40
            assert await count("missed") == 10
            may_work.set()
            for name, day in BACKFILLS.items():
                await app.backfill(name, ticks[day[0]], ticks[day[-1]].replace(microsecond=1_000))
            may_work.clear()
            events.clear()
            published_count = 0

            # Each client has exited before any step can end.
            assert all("the broker is repairing" in message for message in await repair_all())
            assert all("is already running" in message for message in await repair_all())
            may_work.set()
            await until(lambda: not may_work.is_set())
            await asyncio.to_thread(broker.kill_all)
            may_work.set()
            await asyncio.to_thread(broker.start)
            await until(repair_states, {"completed"}, interval=0.2)
            assert await count("completed") == len(WEEKEND) * len(POLICIES)
            assert "nothing to repair" in await run(
                f"schedule repair billing --from {ticks[0].isoformat()} --yes"
            )
    assert published_count == SELECTED_COUNT
    assert events == {name: expected_events(name, ticks) for name in POLICIES}
