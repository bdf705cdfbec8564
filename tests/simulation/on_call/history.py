"""Plays a scenario, repairs the schedule, and checks the statements of its ledger."""

import asyncio
import contextlib
from collections import Counter

from anvilmq_proto.v1 import scheduler_service_pb2 as pb
from tests.simulation.on_call.application import Application
from tests.simulation.on_call.definitions import Definitions
from tests.simulation.on_call.deployment import (
    DEAD_LETTERS,
    QUEUE,
    SCHEDULE,
    WRONG_QUEUE,
    Site,
    slow_timers,
)
from tests.simulation.on_call.ledger import Ledger, Statement
from tests.simulation.on_call.person import INCLUSIONS, Person
from tests.simulation.on_call.scenario import COMMANDS, OUTAGES
from tests.support import databases

_MAX_WAIT_PERIODS = 40


async def run(scenario, database="memory", *, real_timers=False):
    """Play a scenario, and return its history, whose ledger has the broken statements."""
    timers = contextlib.nullcontext() if real_timers else slow_timers(scenario.period_s)
    with timers, databases.temporary(database) as create_database:
        site = Site(scenario, create_database)
        history = History(scenario, site)
        try:
            async with asyncio.timeout(1_800):
                await history.start()
                await history.play_incidents()
                await history.recover()
        finally:
            await site.close()
    return history


async def shrink(scenario, statement):
    """Remove each incident and option without which a history still breaks a statement."""
    for part in (*reversed(scenario.incidents), *scenario.options):
        smaller = scenario.without(part)
        if statement in (await run(smaller)).ledger.broken:
            scenario = smaller
    return scenario


class History:
    def __init__(self, scenario, site):
        self.ledger = Ledger(scenario, site.now)
        self.person = Person(scenario, site, self.ledger)
        self._application = Application(scenario, site, self.ledger)
        self._definitions = Definitions(scenario)
        self._scenario = scenario
        self._site = site
        self._outages = Counter()
        self._has_edits = True

    async def start(self):
        self.ledger.note(str(self._scenario))
        await self._reconcile()
        options = self._scenario.options
        queue = self._site.app.queue(QUEUE)
        if "letters" in options:
            await queue.update(dead_letter_queue=DEAD_LETTERS)
        if "max_active" in options:
            await queue.update(max_active=options["max_active"])

    async def play_incidents(self):
        incidents = self._scenario.incidents
        timeline = [(one.at, one, 1) for one in incidents]
        timeline += [(one.at + one.length, one, -1) for one in incidents if one.length]
        for at, incident, change in sorted(timeline, key=lambda entry: entry[0]):
            await self._site.advance_to(at)
            if incident.name in OUTAGES:
                self._change_outage(incident, change)
            elif incident.name not in COMMANDS:
                self._edit(incident)
            elif self._site.is_up:
                await self._audit_history()
                await self.person.act(incident)
            await self._reconcile()

    async def recover(self):
        """Recover as the manual says, and check that every period until then is complete."""
        for job in await self._site.unfinished_jobs(WRONG_QUEUE):
            await self.person.cancel_run(job)
        await self._site.advance_to(self._site.now() + 1.5)
        last = max(await self.person.read_history())
        await self._wait_until_idle(last)
        await self._repair(last, INCLUSIONS)
        await self.person.mark_finished_periods()
        await self._repair(last, (*INCLUSIONS, "manual"))
        if any(incident.name == "wrong_queue" for incident in self._scenario.incidents):
            await self._repair(last, (*INCLUSIONS, "manual"), "--from-start")
        for period in range(last + 1):
            missing = self.ledger.missing_steps(period)
            self.ledger.check(Statement.COMPLETE, not missing, f"period {period} lacks {missing}")
        await self._check_that_schedule_continues()
        await self._audit_history()
        self.ledger.note(await self._site.cli("schedule", "history", SCHEDULE))

    def _change_outage(self, incident, change):
        self.ledger.note(f"{'begin' if change > 0 else 'end'} {incident.name} {incident.value}")
        self._outages[incident.name] += change
        is_ongoing = self._outages[incident.name] > 0
        match incident.name:
            case "dependency":
                self._application.broken[incident.value] += change
            case "slowness":
                self._application.is_slow = is_ongoing
            case "suspension":
                self._definitions.is_suspended = is_ongoing
                self._has_edits = True
            case "wrong_queue":
                self._definitions.queue = WRONG_QUEUE if is_ongoing else QUEUE
                self._has_edits = True

    def _edit(self, incident):
        self.ledger.note(f"{incident.name} {incident.value}")
        self._has_edits = True
        definitions = self._definitions
        match incident.name:
            case "edit_data":
                definitions.version += 1
            case "add_step":
                definitions.has_extra_step = True
            case "edit_hour":
                definitions.hour = incident.value
            case "edit_zone":
                definitions.time_zone = incident.value

    async def _reconcile(self):
        has_broker = not self._outages["broker"]
        await self._site.set_running(broker=has_broker, worker=not self._outages["workers"])
        if self._has_edits and has_broker:
            self.ledger.note(await self._definitions.apply(self._site))
            self._has_edits = False

    async def _repair(self, last, inclusions, *flags):
        await self.person.repair_all(inclusions, "--keep-going", *flags)
        await self._wait_until_idle(last)

    async def _wait_until_idle(self, last):
        """Wait until no repair is running, and no tick up to the period `last` is unfinished."""
        for _ in range(2 * _MAX_WAIT_PERIODS):
            [schedule] = await self._site.app.schedules()
            is_repairing = schedule.repair is not None and schedule.repair.state == "running"
            history = await self.person.read_history()
            ticks = [tick for period in history if period <= last for tick in history[period]]
            is_busy = any(tick.outcome == pb.TICK_OUTCOME_UNFINISHED for tick in ticks)
            if not is_repairing and not is_busy:
                return
            await self._site.advance_to(self._site.now() + 0.5)
        self.ledger.check(Statement.CONTINUES, False, "a repair or a run never ended")

    async def _check_that_schedule_continues(self):
        later = max(await self.person.read_history()) + 1
        await self._site.advance_to(later + 1.5)
        await self._wait_until_idle(later)
        self.ledger.check(Statement.CONTINUES, self.ledger.is_done(later), f"period {later}")

    async def _audit_history(self):
        for period, ticks in (await self.person.read_history()).items():
            if any(tick.outcome == pb.TICK_OUTCOME_COMPLETED for tick in ticks):
                is_done = self.ledger.is_done(period)
                self.ledger.check(Statement.TRUE_HISTORY, is_done, f"period {period}")
