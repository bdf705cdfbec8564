"""Lives one history of a diamond: `left` and `right` run after `load`, and `report` after both.

A seed mixes failures, slow workers, outages, jitter, edits of the hour and the zone, and repairs.
It then repairs every schedule once. The seed also selects these variants:

- An even seed catches up on every tick, and repairs only the failed ones, in any order. An odd one
  has any catch-up policy and suspensions, so it also repairs missed and skipped ticks, from `load`
  down.
- In every third seed, `load` runs every six hours.
"""

import random
from datetime import UTC, datetime
from functools import partial
from zoneinfo import ZoneInfo

from anvilmq_broker.domain.messages.repairs import RepairOptions, RepairScheduler
from anvilmq_broker.domain.messages.schedulers import SuspendScheduler, TriggerScheduler
from anvilmq_broker.domain.state import CatchUp, Concurrency
from tests.simulation.dependencies.broker import Broker
from tests.unit.conformance.schedules.billing import NOT_RUN, at
from tests.unit.conformance.scheduling import DAY, HOUR, SECOND

AFTER = {"load": [], "left": ["load"], "right": ["load"], "report": ["left", "right"]}
START_MS = at(2)
FIRST_LOAD_MS = START_MS - 4 * DAY
LOAD_INTERVAL_MS = 6 * HOUR
_STEP_MS = 3 * HOUR
"""Every tick is on this grid, so the clock can jump without making a tick look missed."""
_HOURS = [0, 3, 12, 21]
_ZONES = ["", "", "Europe/Moscow", "America/Regina", "Asia/Dhaka"]
_ACTIONS = ["edit", "edit", "fail", "fail", "live", "down", "repair", "suspend"]


class Diamond:
    """One history.

    Attributes:
        story: What happened, for the message of a failure.
        last_date: The last date on which anything went wrong.
    """

    def __init__(self, seed, connect):
        self.broker = Broker(connect, START_MS)
        self.is_frequent = seed % 3 == 0
        self.last_date = None
        self._rng = random.Random(seed)
        self._is_gentle = seed % 2 == 0
        self._options = {name: self._choose_options(name) for name in AFTER}
        self._timings = {}
        self._suspended = set()
        self.story = [self._options]

    async def live(self):
        await self.broker.start()
        try:
            for name in self._rng.sample(list(AFTER), len(AFTER)):
                await self._edit(name)
            await self._backfill_first_dates()
            for _ in range(9):
                await self._act()
            self.last_date = datetime.fromtimestamp(self.broker.now_ms / SECOND, UTC).date()
            await self._recover()
        finally:
            await self.broker.stop()

    def _choose_options(self, name):
        choose = self._rng.choice
        return {
            "catch_up": CatchUp.ALL if self._is_gentle else choose(list(CatchUp)),
            "concurrency_policy": choose(list(Concurrency)) if AFTER[name] else Concurrency.ALLOW,
            "is_flow": choose([False, False, True]),
            "jitter_ms": choose([0, 0, 2 * SECOND, HOUR]),
        }

    async def _edit(self, name):
        hour = self._rng.choice(_HOURS)
        zone = self._rng.choice(_ZONES)
        cron = f"0 {hour} * * *"
        if self.is_frequent and name == "load":
            cron, zone = "0 */6 * * *", ""
        options = self._options[name]
        define = partial(self.broker.define, name, cron, AFTER[name], time_zone=zone, **options)
        # An edit is not applied if its dry run says that it loses a date (rule 6.19).
        if "does not run" not in " ".join((await define(dry_run=True)).warnings):
            self.story.append((name, cron, zone))
            self._timings[name] = (hour, ZoneInfo(zone or "UTC"))
            await define()

    async def _backfill_first_dates(self):
        """Run the times from 1 April on that precede the schedulers, from `load` down."""
        for name, (hour, zone) in sorted(self._timings.items(), key=_by_depth):
            local_times = [datetime(2040, 4, day, hour, tzinfo=zone) for day in (1, 2)]
            times = [round(local.timestamp()) * SECOND for local in local_times]
            if self.is_frequent and name == "load":
                times = range(FIRST_LOAD_MS, START_MS + 1, LOAD_INTERVAL_MS)
            for at_ms in times:
                if at_ms <= START_MS:
                    await self._backfill(name, at_ms)

    async def _backfill(self, name, at_ms):
        """Backfill a time as soon as the broker has no objection."""
        trigger = partial(TriggerScheduler, name, tick_at_ms=at_ms)
        for _ in range(24):
            if not (await self.broker.send(trigger(dry_run=True))).awaited_input:
                await self.broker.send(trigger(strict=True))
                await self.broker.work()
                return
            await self._pass(1, is_slow=False)
            if not self._is_gentle:
                await self._repair_in_order(list(AFTER)[: list(AFTER).index(name)])

    async def _act(self):
        choose = self._rng.choice
        name = choose(list(AFTER))
        steps = choose([1, 2, 4, 9])
        action = choose(_ACTIONS)
        self.story.append((action, name, steps))
        if action == "edit":
            await self._edit(name)
        elif action == "fail":
            await self._pass(steps, failing=[name, choose(list(AFTER))])
        elif action == "down":
            await self.broker.work()
            await self.broker.down(steps * _STEP_MS)
        elif action == "repair":
            await self._repair(name)
        elif action == "suspend" and not self._is_gentle:
            self._suspended ^= {name}
            await self.broker.send(SuspendScheduler(name, name in self._suspended))
        await self._pass(steps if action == "live" else 1)

    async def _pass(self, steps, failing=(), *, is_slow=True):
        """Let time pass. A slow worker leaves its queue alone for one step."""
        idle = []
        for _ in range(steps):
            await self.broker.jump(_STEP_MS - self.broker.now_ms % _STEP_MS)
            # Otherwise, the next action falls between a tick and the end of its jitter.
            if self._rng.random() < 0.5:
                await self.broker.jump(2 * SECOND)
            rested = [name for name in AFTER if is_slow and name not in idle]
            idle = [name for name in rested if self._rng.random() < 0.3]
            await self.broker.work(failing, idle)

    async def _repair(self, name, **options):
        include = () if self._is_gentle else NOT_RUN
        options = RepairOptions(0, include=include, keep_going=True, **options)
        await self.broker.send(RepairScheduler(name, options))

    async def _recover(self):
        for name in sorted(self._suspended):
            await self.broker.send(SuspendScheduler(name, False))
        await self._pass(20, is_slow=False)
        await self._work_until_quiet()
        if not self._is_gentle:
            await self._repair_in_order(AFTER)
            return
        for name in self._rng.sample(list(AFTER), len(AFTER)):
            await self._repair(name, from_start=True)
        await self._work_until_quiet()

    async def _repair_in_order(self, names):
        for name in names:
            # The flow of an old failure has been removed, so it cannot be resumed (rule 6.17).
            await self._repair(name, from_start=True)
            await self._work_until_quiet()

    async def _work_until_quiet(self):
        quiet_steps = 0
        while quiet_steps < 2:
            started = len(self.broker.started)
            await self.broker.jump(2 * SECOND)
            await self.broker.work()
            quiet_steps = quiet_steps + 1 if len(self.broker.started) == started else 0


def _by_depth(item):
    name, _ = item
    return list(AFTER).index(name)
