"""The commands of the person on call.

Repairs and filters must be safe whenever they run, so the person uses them blindly. The commands
that name a tick or a run do what they are asked, so the person first checks that it is needed.
"""

import random
from collections import Counter

from anvilmq.management import tick_history
from anvilmq_proto.v1 import scheduler_service_pb2 as pb
from anvilmq_proto.v1.flow_service_pb2 import GetFlowRequest
from anvilmq_proto.v1.flow_template_service_pb2 import RunFlowTemplateRequest
from tests.simulation.on_call.deployment import DEAD_LETTERS, QUEUE, SCHEDULE, TEMPLATE, settle

INCLUSIONS = ("missed", "skipped", "cancelled")
_NOT_COMPLETED = (
    pb.TICK_OUTCOME_FAILED,
    pb.TICK_OUTCOME_CANCELLED,
    pb.TICK_OUTCOME_SKIPPED,
    pb.TICK_OUTCOME_MISSED,
)


class Person:
    """Has one method for each of the scenario's commands, which returns whether it went ahead.

    Attributes:
        counts: How often each command went ahead.
    """

    def __init__(self, scenario, site, ledger):
        self.counts = Counter()
        self._scenario = scenario
        self._site = site
        self._ledger = ledger
        self._rng = random.Random(scenario.seed)
        self._periods_run_by_hand = set()

    async def act(self, incident):
        self._rng.seed(incident.seed)
        self._ledger.note(f"person: {incident.name}")
        if await getattr(self, incident.name)():
            self.counts[incident.name] += 1

    async def read_history(self):
        """Return each period's records, each with that tick's own time."""
        page = await self._site.admin.list_ticks(pb.ListTicksRequest(name=SCHEDULE, page_size=500))
        history = {}
        for tick in page.ticks:
            first = tick_history.local_time(tick.at_ms, tick.time_zone or page.time_zone)
            period = self._scenario.period_of(first.isoformat())
            for index in range(tick.count):
                single = pb.Tick()
                single.CopyFrom(tick)
                single.at_ms += index * self._scenario.period_s * 1_000
                history.setdefault(period + index, []).append(single)
        return history

    async def repair(self):
        flags = self._rng.choice([[], ["--keep-going"]])
        return await self.repair_all(INCLUSIONS[: self._rng.randint(0, len(INCLUSIONS))], *flags)

    async def repair_all(self, inclusions, *flags):
        words = ["schedule", "repair", SCHEDULE, "--from", self._scenario.time_of(-1).isoformat()]
        if inclusions:
            words += ["--include", ",".join(inclusions)]
        return "is repairing" in await self._run(*words, *flags, "--yes")

    async def cancel_repair(self):
        return "cancelled" in await self._run("schedule", "repair", SCHEDULE, "--cancel")

    async def retry_by_filter(self):
        filters = [
            ["--queue", QUEUE],
            ["--queue", QUEUE, "--error", "dependency"],
            ["--queue", QUEUE, "--state", "failed,cancelled"],
            ["--scheduler", SCHEDULE],
        ]
        return await self._send("job", "retry", *self._rng.choice(filters), "--yes")

    async def redrive_by_filter(self):
        return await self._send("job", "redrive", "--queue", DEAD_LETTERS, "--yes")

    async def promote(self):
        return await self._send("job", "promote", "--queue", QUEUE, "--yes")

    async def cancel(self):
        job = self._choose(await self._site.unfinished_jobs())
        return job and await self.cancel_run(job)

    async def cancel_run(self, job):
        if self._scenario.is_flow:
            return await self._send("flow", "cancel", job.flow_id, "--force")
        return await self._send("job", "cancel", job.flow_id or job.job_id)

    async def mark_done(self):
        """Do the rest of a period's work by hand, and say so."""
        period, tick = await self._choose_needed_tick()
        if tick is None or await self._site.unfinished_jobs():
            return False
        for step in self._ledger.missing_steps(period):
            self._ledger.complete(period, step, "the person")
        return await self._send("schedule", "mark-done", SCHEDULE, *_range(tick), "--yes")

    async def mark_finished_periods(self):
        """Mark the ticks whose work a manual run has done, as the plan of a repair advises."""
        for period, ticks in (await self.read_history()).items():
            if period in self._periods_run_by_hand and self._ledger.is_done(period):
                await self._run("schedule", "mark-done", SCHEDULE, *_range(ticks[0]), "--yes")

    async def retry_by_id(self):
        _, tick = await self._choose_needed_tick()
        if tick is None or not tick.run_id:
            return False
        return await self._send("flow" if self._scenario.is_flow else "job", "retry", tick.run_id)

    async def backfill(self):
        period, tick = await self._choose_needed_tick()
        if tick is None or not self._ledger.is_untouched(period):
            return False
        return await self._send("schedule", "backfill", SCHEDULE, *_range(tick), "--yes")

    async def run_again(self):
        """Send the request of the dashboard's Run again form."""
        period, tick = await self._choose_needed_tick()
        if tick is None or not tick.run_id:
            return False
        if not self._scenario.is_flow or not self._ledger.is_untouched(period):
            return False
        flow = await self._site.admin.get_flow(GetFlowRequest(job_id=tick.run_id))
        if not flow.parameters_json:
            return False  # Retention has removed the root, so the dashboard offers no form.
        request = RunFlowTemplateRequest(
            template=TEMPLATE,
            parameters_json=flow.parameters_json,
            run_time_ms=flow.run_time.at_ms,
            time_zone=flow.run_time.time_zone,
            repeats_flow_id=tick.run_id,
        )
        await self._site.admin.run_flow_template(request)
        await settle()
        return True

    async def run_now(self):
        """Do the work of the current period by hand, if it has one step and its tick has passed."""
        response = await self._site.admin.get_scheduler(pb.GetSchedulerRequest(name=SCHEDULE))
        zone = response.scheduler.spec.schedule.time_zone
        now = tick_history.local_time(self._site.clock.now_ms(), zone)
        period = self._scenario.period_of(now.isoformat())
        if len(self._ledger.steps) > 1 or period not in await self._needed_ticks():
            return False
        self._periods_run_by_hand.add(period)
        return await self._send("schedule", "run", SCHEDULE)

    async def _needed_ticks(self):
        """Return the tick of each period that has no run in progress, and was not run by hand."""
        return {
            period: max(ticks, key=lambda tick: bool(tick.run_id))
            for period, ticks in (await self.read_history()).items()
            if all(tick.outcome in _NOT_COMPLETED for tick in ticks)
            and period not in self._periods_run_by_hand
        }

    async def _choose_needed_tick(self):
        """Return a period that needs a run and its tick, or two Nones."""
        ticks = await self._needed_ticks()
        period = self._choose(sorted(ticks))
        return period, ticks.get(period)

    async def _run(self, *words):
        output = await self._site.cli(*words)
        self._ledger.note(f"$ anvilmq {' '.join(words)}\n{output}")
        return output

    async def _send(self, *words):
        return not (await self._run(*words)).startswith(("error:", "no jobs match"))

    def _choose(self, choices):
        return self._rng.choice(choices) if choices else None


def _range(tick):
    start, end = (tick_history.local_time(tick.at_ms + shift, "UTC") for shift in (0, 1_000))
    return "--from", start.isoformat(), "--to", end.isoformat()
