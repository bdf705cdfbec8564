"""Plays a scenario, and collects the evidence for its judge."""

import asyncio
import contextlib
import math
from collections import Counter

from anvilmq_broker.domain.state import FinishReason
from tests.simulation.on_call import judge, overlaps, reading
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
from tests.simulation.on_call.evidence import Edit, Evidence
from tests.simulation.on_call.person import INCLUSIONS, Person
from tests.simulation.on_call.runs import Origin
from tests.simulation.on_call.scenario import COMMANDS, DAY, OUTAGES
from tests.support import databases
from tests.support.effects import Cause, Effects, Fault

_MAX_REPAIR_PERIODS = 25


async def run(scenario, database="memory", *, real_timers=False):
    """Play a scenario, and return its history, which has the verdict."""
    with contextlib.nullcontext() if real_timers else slow_timers(scenario.period_s):
        async with _started(scenario, database) as history:
            await history.play_incidents()
            await history.recover()
    return history


async def shrink(scenario, is_wanted):
    """Remove each incident and option without which a history is still wanted."""
    for part in (*reversed(scenario.incidents), *scenario.options):
        smaller = scenario.without(part)
        if is_wanted(await run(smaller)):
            scenario = smaller
    return scenario


@contextlib.asynccontextmanager
async def _started(scenario, database):
    with databases.temporary(database) as create_database:
        evidence = Evidence(scenario)
        site = Site(scenario, create_database, evidence.log.observe)
        history = History(scenario, site, evidence)
        try:
            async with asyncio.timeout(1_800):
                await history.start()
                yield history
        finally:
            await site.close()


class History:
    def __init__(self, scenario, site, evidence):
        self.effects = Effects(site.now)
        self.evidence = evidence
        self.application = Application(scenario, site, self.effects, evidence)
        self._definitions = Definitions(scenario)
        self.person = Person(
            scenario, site, self.application, self._definitions, self.effects, evidence
        )
        self._scenario = scenario
        self._options = scenario.options
        self._site = site
        self._outages = Counter()
        self._wrong_queues = Counter()
        self._has_edits = True
        self._deletion = ""
        self._last_plan_at = math.inf

    def violations(self):
        return self.effects.judge()[0]

    async def start(self):
        self.effects.note(str(self._scenario))
        await self._reconcile()
        queue = self._site.app.queue(QUEUE)
        if "letters" in self._options:
            await queue.update(dead_letter_queue=DEAD_LETTERS)
        if "max_active" in self._options:
            await queue.update(max_active=self._options["max_active"])

    async def play_incidents(self):
        timeline = [(one.at, one, 1) for one in self._scenario.incidents]
        timeline += [
            (one.at + one.length, one, -1) for one in self._scenario.incidents if one.length
        ]
        for at, incident, change in sorted(timeline, key=lambda entry: entry[0]):
            await self.wait_until(at)
            if incident.name in OUTAGES:
                self._change_outage(incident, change)
            elif self._site.is_up and incident.name in COMMANDS:
                await self._audit()
                await self.person.act(incident)
            elif self._site.is_up and incident.name == "order":
                await self.application.place_order()
            elif self._site.is_up:
                await self._edit(incident.name)
            await self._reconcile()

    async def recover(self):
        """Repair everything as the manual says, and check that the schedule keeps running."""
        end = max(self._scenario.periods, math.ceil(self._site.now()))
        await self.wait_until(end + self._scenario.seed % 10 / 10)
        if self._options.get("on_failure") == "BlockParent":
            await self._cancel_blocked_runs()
        await self._wait_for_repair()
        await self._wait_for_old_queues()
        await self._audit()
        in_progress = self.evidence.log.unfinished()
        has_waiting_ticks = await self._has_waiting_ticks()
        await self._repair()
        if has_waiting_ticks and not self._scenario.is_plain_outage:
            await self._wait_for_waiting_ticks()
            await self._audit()
            await self._repair()  # A repair leaves out the ticks that are dropped after its plan.
        elif any(run.endings for run in in_progress):
            await self._repair()  # It also leaves out the runs that fail after its plan.
        if not self._scenario.is_plain_outage:
            await self._repair_despite_warnings("--from-start")
        if "custom_id" in self._options and not self._scenario.is_plain_outage:
            await self._repair_despite_warnings()  # A stored run keeps a new one from starting.
        last = math.ceil(self._site.now())
        while last in self._definitions.holidays:
            last += 1
        await self.wait_until(last + 1.03)
        for _ in range(_MAX_REPAIR_PERIODS):
            if self.application.is_done(last):
                break
            await self.wait_until(self._site.now() + 0.25)
        else:
            self.effects.report(Fault.STOPPED, SCHEDULE, f"period {last} never ran")
        self.effects.note(await self._site.cli("schedule", "history", SCHEDULE))
        self.effects.note("\n".join(map(self._describe, self.evidence.runs)))
        await self._audit()
        judge.judge(self.evidence, self.effects, last)
        for period in range(last):
            await self._expect_work(period)

    async def wait_until(self, moment):
        step = 1 / 32 if "approval" in self._options else 1
        while self._site.now() < moment - 1e-6:
            await self._site.advance_to(min(moment, self._site.now() + step))
            has_approver = self._site.is_up and not self.application.broken["middle"]
            if "approval" in self._options and has_approver:
                for approval in await self._site.app.approvals():
                    await approval.approve("yes")

    def _change_outage(self, incident, change):
        text = f"{'begin' if change > 0 else 'end'} outage: {incident.name} {incident.place}"
        self.effects.note(text)
        self._outages[incident.name] += change
        definitions = self._definitions
        match incident.name:
            case "dependency":
                self.application.broken[incident.place] += change
            case "suspension":
                definitions.is_suspended = self._outages["suspension"] > 0
                self._has_edits = True
            case "wrong_queue":
                is_nested = incident.place == "nested" and "nested" in self._options
                self._wrong_queues["nested" if is_nested else "all"] += change
                definitions.queue = WRONG_QUEUE if self._wrong_queues["all"] else QUEUE
                definitions.nested_queue = WRONG_QUEUE if self._wrong_queues.total() else QUEUE
                self._has_edits = True

    async def _edit(self, name):
        self.effects.note(name)
        self._has_edits = True
        definitions = self._definitions
        match name:
            case "edit_data":
                definitions.version += 1
            case "edit_steps":
                definitions.has_extra_step = not definitions.has_extra_step
            case "move_later":
                definitions.hour = 16
            case "move_earlier":
                definitions.hour = 1
            case "edit_zone" if self._scenario.period_s == DAY:
                definitions.time_zone = "America/New_York"
            case "edit_holiday":
                definitions.has_holiday = not definitions.has_holiday
            case "edit_old_holidays":
                definitions.old_holidays += 1
            case "recreate":
                await self._site.app.unschedule(SCHEDULE)
                self._deletion = f"{SCHEDULE} was deleted"

    async def _reconcile(self):
        has_broker = not self._outages["broker"]
        has_workers = has_broker and not self._outages["workers"]
        self.evidence.set_running("workers", self._site.now(), is_running=has_workers)
        await self._site.set_running(broker=has_broker, worker=has_workers)
        self.evidence.set_running("broker", self._site.now(), is_running=has_broker)
        if self._has_edits and self._site.is_up:
            await self._apply_definitions()

    async def _apply_definitions(self):
        definitions = self._definitions
        response = self._deletion + await definitions.apply(self._site)
        self.effects.note(response)
        edit = Edit(
            self._site.now(),
            definitions.offset,
            definitions.queues,
            holidays=definitions.holidays,
            is_suspended=definitions.is_suspended,
            is_recreated=bool(self._deletion),
            response=response,
        )
        self.evidence.edits.append(edit)
        self._has_edits = False
        self._deletion = ""

    async def _cancel_blocked_runs(self):
        """End the runs that wait for a person, as BlockParent asks them to."""
        failed = {job.flow_id for job in await self._site.jobs("failed", "cancelled")}
        for job in await self._site.jobs("waiting_children"):
            if job.flow_id in failed:
                await self.person.cancel_run(job.flow_id)

    async def _wait_for_old_queues(self):
        """Give the schedule time to get past the runs in old queues, and cancel what is left."""
        for _ in range(2 * _MAX_REPAIR_PERIODS):
            await self._cancel_abandoned_runs()
            if not self._abandoned_runs():
                return
            await self.wait_until(self._site.now() + 0.5)

    def _abandoned_runs(self):
        evidence = self.evidence
        unfinished = evidence.log.unfinished()
        return [run for run in unfinished if evidence.is_abandoned(run, self._site.now())]

    async def _cancel_abandoned_runs(self):
        """Cancel each run in an old queue, but only once the judge has seen a tick meet it."""
        evidence = self.evidence
        for run in self._abandoned_runs():
            since = max(run.start, evidence.edits[-1].at)
            if evidence.ticks(since, self._site.now() - judge.MAX_START_DELAY - evidence.slack):
                await self.person.cancel_run(run.id, "--force")

    async def _repair(self):
        await self.person.repair_since(0, INCLUSIONS, "--keep-going")
        await self._wait_for_repair()

    async def _repair_despite_warnings(self, *flags):
        await self._audit()
        self._last_plan_at = self._site.now()
        await self.person.repair_since(0, INCLUSIONS, "--keep-going", *flags, accepts_warnings=True)
        await self._wait_for_repair()

    async def _wait_for_repair(self):
        for _ in range(2 * _MAX_REPAIR_PERIODS):
            [schedule] = await self._site.app.schedules()
            if not schedule.repair or schedule.repair.state != "running":
                return
            await self._cancel_abandoned_runs()
            await self.wait_until(self._site.now() + 0.5)
        self.effects.report(Fault.STOPPED, SCHEDULE, "its repair never ended")

    async def _has_waiting_ticks(self):
        history = await self.person.read_history()
        return any(reading.is_waiting(row) for rows in history.values() for row in rows)

    async def _wait_for_waiting_ticks(self):
        for _ in range(2 * _MAX_REPAIR_PERIODS):
            if not await self._has_waiting_ticks():
                return
            await self.wait_until(self._site.now() + 0.5)

    async def _audit(self):
        """Compare the schedule's history with the effects, and keep its rows for the judge."""
        for period, rows in (await self.person.read_history()).items():
            self.evidence.rows[period] += rows
            for row in rows:
                if row.outcome == "completed":
                    for step in self.application.steps:
                        self.effects.shown_as_done((period, step), row.text)

    async def _expect_work(self, period):
        """Expect a period's work after the last repairs, unless it is out of their reach."""
        if self.evidence.is_holiday(period):
            return
        keys = [(period, step) for step in self.application.steps]
        for key in keys:
            self.effects.expect(key)
        if self.application.is_done(period):
            return
        plan = await self.person.read_plan(period)
        is_deleted = any(edit.is_recreated and edit.at > period for edit in self.evidence.edits)
        # A plan cannot name a date that the calendar has since excluded.
        is_excluded = period in self._definitions.holidays
        if is_deleted and (is_excluded or reading.admits_gap(plan)):
            event = self.effects.inject("the schedule was deleted", Cause.PERSON)
        elif await self._is_held_by_custom_id(period):
            event = self.effects.inject("a stored run holds the custom ID", Cause.POLICY)
        elif self._is_crowded_out(period):
            event = self.effects.inject("two runs shared one worker until a timeout", Cause.POLICY)
        elif self._is_coalesced_behind_last_repair(period):
            event = self.effects.inject("a run waited behind a repair in its group", Cause.POLICY)
        elif self._is_replaced_behind_backfill(period):
            event = self.effects.inject("a backfill delayed a run until its end", Cause.POLICY)
        else:
            return
        for key in keys:
            self.effects.excuse_loss(key, event, shown=plan)

    def _runs_of(self, period):
        return [run for run in self.evidence.runs if self.evidence.period_of(run) == period]

    def _is_crowded_out(self, period):
        """Return whether the last run timed out because Allow let it overlap a repair."""
        runs = self._runs_of(period)
        if self._scenario.is_plain_outage or self.evidence.policy != "Allow" or not runs:
            return False
        last = runs[-1]
        overlapping = self.evidence.scheduled_runs(last.start, last.end)
        is_crowded = len(overlapping) > 1 and self._options.get("max_active") == 1
        has_repair = any(run.origin is Origin.REPAIR for run in overlapping)
        return is_crowded and has_repair and FinishReason.DEADLINE_EXCEEDED in last.endings

    def _is_coalesced_behind_last_repair(self, period):
        """Return whether a tick gave way to a run that shared its group with the last repair."""
        evidence = self.evidence
        if evidence.policy != "Coalesce" or "group" not in self._options or self._runs_of(period):
            return False
        repair = evidence.log.repair
        return any(
            other.request is repair and other.origin is Origin.REPAIR
            for tick in evidence.ticks(period, period + 1)
            for run in overlaps.blockers(evidence, tick)
            for other in evidence.scheduled_runs(run.start, tick.at)
        )

    def _is_replaced_behind_backfill(self, period):
        """Return whether a backfill used a run's worker, and no repair followed its replacement."""
        runs = self._runs_of(period)
        if not runs or self._options.get("max_active") != 1:
            return False
        last = runs[-1]
        if last.endings.get(FinishReason.REPLACED, -math.inf) <= self._last_plan_at:
            return False
        overlapping = self.evidence.scheduled_runs(last.start, last.started)
        return any(run.origin is Origin.BACKFILL for run in overlapping)

    async def _is_held_by_custom_id(self, period):
        """Return whether a new run could not start, and a repair cannot retry the last run either.

        That run waited in an old queue or is a manual one, or only its children are still stored.
        """
        runs = self._runs_of(period)
        if "custom_id" not in self._options or not runs:
            return False
        last = runs[-1]
        stored = {job.job_id for job in await self._site.jobs() if job.flow_id == last.id}
        is_manual = self.evidence.first_start(last).origin is Origin.TEMPLATE
        if stored and (is_manual or last.id not in stored):
            return True
        is_retry = self.evidence.first_start(last) is not last
        is_stored_backfill = bool(stored) and last.origin is Origin.BACKFILL
        return (is_retry or is_stored_backfill) and self.evidence.is_abandoned(last, last.end)

    @staticmethod
    def _describe(run):
        endings = ", ".join(reason.name for reason in run.endings)
        tick = "" if run.tick is None else f" for {run.tick:.3f}"
        return f"{run}{tick}: started {run.started:.3f}, ended {run.end:.3f} {endings}"
