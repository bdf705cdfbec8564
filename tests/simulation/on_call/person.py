"""The commands of the person on call, who sees only what the product shows."""

import json
import math
import random
from collections import Counter
from zoneinfo import ZoneInfo

from anvilmq import errors
from anvilmq_broker.domain.state import FinishReason
from anvilmq_proto.v1.flow_service_pb2 import GetFlowRequest
from anvilmq_proto.v1.flow_template_service_pb2 import RunFlowTemplateRequest
from anvilmq_proto.v1.job_service_pb2 import GetJobRequest
from tests.simulation.on_call import reading
from tests.simulation.on_call.deployment import DEAD_LETTERS, QUEUE, SCHEDULE, TEMPLATE
from tests.simulation.on_call.runs import Origin, Request
from tests.simulation.on_call.scenario import DAY
from tests.support.effects import Fault

INCLUSIONS = ("missed", "skipped", "cancelled")

_ORIGINS = {
    "backfill": Origin.BACKFILL,
    "trigger": Origin.TRIGGER,
    "run_at": Origin.TEMPLATE,
    "run_again": Origin.TEMPLATE,
    "run_again_edited": Origin.TEMPLATE,
    **dict.fromkeys(("retry_by_id", "retry_by_filter", "retry_flow", "restart"), Origin.RETRY),
    **dict.fromkeys(("retry_from_step", "mark_step_done"), Origin.RETRY),
    **dict.fromkeys(("redrive_by_id", "redrive_by_filter"), Origin.RETRY),
}
"""The commands that start runs at once."""


class Person:
    """Has one method for each of the scenario's commands, which returns whether it went ahead.

    Attributes:
        counts: How often each command went ahead, and how often the person backed off.
    """

    def __init__(self, scenario, site, application, definitions, effects, evidence):
        self.counts = Counter()
        self._scenario = scenario
        self._site = site
        self._application = application
        self._definitions = definitions
        self._effects = effects
        self._evidence = evidence
        self._log = evidence.log
        self._rng = random.Random(scenario.seed)

    async def act(self, incident):
        self._rng.seed(incident.seed)
        self._effects.note(f"person: {incident.name}")
        if incident.name in _ORIGINS:
            self._log.request = Request(_ORIGINS[incident.name], self._site.now())
        if await getattr(self, incident.name)():
            self.counts[incident.name] += 1
        self._log.request = None

    async def read_history(self):
        output = await self._site.cli("schedule", "history", SCHEDULE, "--limit", "500")
        return reading.history(self._scenario, output)

    async def read_plan(self, period):
        return await self._run("schedule", "repair", SCHEDULE, *self._range(period), "--dry-run")

    async def repair(self, *flags):
        periods = await self._undone_periods()
        if not periods:
            return False
        if self._rng.random() < 0.4:
            flags = (*flags, "--keep-going")
        inclusions = INCLUSIONS[: self._rng.randint(0, len(INCLUSIONS))]
        return await self.repair_since(self._rng.choice(periods[:2]), inclusions, *flags)

    def _is_plain_recovery(self):
        """Return whether no warning is due. One is if a handler outlived its run's replacement."""
        is_cut_short = any(
            run.started < run.endings.get(FinishReason.REPLACED, -math.inf)
            for run in self._log.runs
        )
        may_have_returned = is_cut_short and "uninterruptible" in self._scenario.options
        return self._scenario.is_plain_outage and not may_have_returned

    async def repair_from_start(self):
        return await self.repair("--from-start")

    async def repair_since(self, first, inclusions, *flags, accepts_warnings=False):
        words = ["schedule", "repair", SCHEDULE, "--from", self._time(first), *flags]
        if inclusions:
            words += ["--include", ",".join(inclusions)]
        plan = await self._run(*words, "--dry-run")
        actions = reading.planned_actions(self._scenario, plan)
        if not actions or "is already" in plan.splitlines()[-1]:
            return False
        warned = {period for period, action in actions.items() if reading.has_caveat(action)}
        if self._is_plain_recovery() and reading.has_any_note(plan, actions):
            self._effects.report(Fault.FALSE_ALARM, SCHEDULE, plan)
        has_warning = bool(warned or reading.warnings(plan))
        if has_warning and not accepts_warnings:
            return self._back_off()
        request = Request(Origin.REPAIR, self._site.now())
        for period, action in actions.items():
            if period in warned:
                self._accept_repeats(request, period, action)
            elif "--from-start" in flags:
                self._accept_new_run(request, period, action)
        self._log.repair = request
        return await self._go_ahead(plan, *words, "--yes")

    async def cancel_repair(self):
        self._evidence.repair_cancellations.append(self._site.now())
        return "cancelled" in await self._run("schedule", "repair", SCHEDULE, "--cancel")

    async def mark_done(self):
        """Do the rest of a period's work by hand, and say so."""
        # Someone who does work by hand first looks for a run that is doing it.
        busy = {self._evidence.period_of(run) for run in self._log.unfinished()}
        period = self._choose([one for one in await self._undone_periods() if one not in busy])
        if period is None:
            return False
        words = ["schedule", "mark-done", SCHEDULE, *self._range(period)]
        if not await self._try(*words, confirm=True):
            return False
        for step in self._application.steps:
            if not self._effects.is_done((period, step)):
                self._application.record(period, step)
        return True

    async def retry_by_id(self):
        job = self._choose(await self._site.jobs("failed", "cancelled", queue=QUEUE))
        flags = self._rng.choice([[], ["--reset-attempts"]])
        return job and await self._try("job", "retry", job.job_id, *flags)

    async def retry_by_filter(self):
        filters = [
            ["--queue", QUEUE],
            ["--queue", QUEUE, "--error", "dependency"],
            ["--queue", QUEUE, "--state", "failed,cancelled"],
            ["--queue", QUEUE, "-o", "name"],
            ["--scheduler", SCHEDULE],
        ]
        return await self._try("job", "retry", *self._rng.choice(filters), confirm=True)

    async def restart(self):
        period = self._choose(await self._undone_periods())
        if period is None:
            return False
        run = (await self.read_history())[period][0].run
        self._accept_new_run(self._log.request, period, "--restart")
        return run and await self._try("job", "retry", run, "--restart")

    async def retry_flow(self):
        flow_id = await self._choose_failed_flow()
        return flow_id and await self._try("flow", "retry", flow_id)

    async def retry_from_step(self):
        flow_id, _, step = await self._choose_failed_step()
        return flow_id and await self._try("flow", "retry", flow_id, "--from", step)

    async def mark_step_done(self):
        flow_id, period, step = await self._choose_failed_step()
        # Someone who does a step by hand sees whether its effect exists.
        if not flow_id or self._effects.is_done((period, step)):
            return False
        if not await self._try("flow", "retry", flow_id, "--done", step, "--result", str(period)):
            return False
        self._application.record(period, step, flow_id)
        return True

    async def redrive_by_id(self):
        letter = self._choose(await self._site.jobs("waiting", queue=DEAD_LETTERS))
        return letter and await self._try("job", "redrive", letter.job_id)

    async def redrive_by_filter(self):
        flags = self._rng.choice([[], [], ["-o", "name"]])
        return await self._try("job", "redrive", "--queue", DEAD_LETTERS, *flags, confirm=True)

    async def promote(self):
        return await self._try("job", "promote", "--queue", QUEUE, confirm=True)

    async def cancel(self):
        run = self._choose(sorted(run.id for run in self._log.unfinished()))
        return run and await self.cancel_run(run)

    async def cancel_run(self, run, *flags):
        self._evidence.cancellations[run].append(self._site.now())
        subject = "flow" if self._scenario.is_flow else "job"
        return "error:" not in await self._run(subject, "cancel", run, *flags)

    async def backfill(self):
        period = self._choose(await self._undone_periods(or_waiting=True))
        if period is None:
            return False
        request = self._log.request
        self._accept_new_run(request, period, "a backfill")
        words = ["schedule", "backfill", SCHEDULE, *self._range(period)]
        has_run = any(self._evidence.period_of(run) == period for run in self._log.runs)
        if has_run or not any(map(reading.is_waiting, (await self.read_history())[period])):
            return await self._try(*words, confirm=True)
        request.overtakes = await self._run(*words, "--dry-run")
        return await self._go_ahead(request.overtakes, *words, "--yes")

    async def trigger(self):
        """Press Run now, whatever the history says, and sometimes confirm a repeat."""
        request = self._log.request
        request.period = self._current_period()
        words = ("schedule", "run", SCHEDULE)
        dry_run = await self._run(*words, "--dry-run")
        if reading.warnings(dry_run):
            request.adds_run = reading.about_repeat_of(self._scenario, request.period, dry_run)
            if not request.adds_run or self._rng.random() < 0.75:
                return self._back_off()
        elif self._is_ahead_of_tick(request.period):
            request.adds_run = dry_run
        return await self._go_ahead(dry_run, *words)

    async def run_at(self):
        period = self._choose(await self._undone_periods(or_waiting=True))
        if period is None:
            return False
        row = (await self.read_history())[period][0]
        if self._scenario.period_of(row.time) != period:
            return False  # The history shows only the first time of a range.
        time = row.time.replace("+00:00", self._rng.choice([".000Z", ".000Z", "+00:00"]))
        at = self._scenario.time_of(period).date() if self._scenario.period_s == DAY else time
        parameters = ["-p", f"at={at}", "-p", f"version={self._definitions.version}"]
        request = self._log.request
        request.period = period
        request.time = str(at)
        self._accept_new_run(request, period, "a run of the template")
        return await self._try("flow", "run", TEMPLATE, "--at", time, *parameters)

    async def run_again(self, **edits):
        """Send the request of the dashboard's Run again form."""
        flow_id = await self._choose_failed_flow()
        if not flow_id:
            return False
        flow = await self._site.admin.get_flow(GetFlowRequest(job_id=flow_id))
        if not flow.parameters_json:
            return False  # Retention has removed the root, so the dashboard offers no form.
        parameters = json.loads(flow.parameters_json)
        period = self._period_of(parameters["at"])
        if period not in await self._undone_periods() or await self._history_warns(period):
            return False
        request = RunFlowTemplateRequest(
            template=TEMPLATE,
            parameters_json=json.dumps(parameters | edits),
            run_time_ms=flow.run_time.at_ms,
            time_zone=flow.run_time.time_zone,
            repeats_flow_id=flow_id,
        )
        self._log.request.period = period
        self._accept_new_run(self._log.request, period, f"Run again of {flow_id}")
        try:
            await self._site.admin.run_flow_template(request)
        except (errors.AlreadyExists, errors.FailedPrecondition):
            return False
        await self._site.settle()
        return True

    async def run_again_edited(self):
        return await self.run_again(version="corrected")

    async def _run(self, *words):
        output = await self._site.cli(*words)
        self._effects.note(f"$ anvilmq {' '.join(words)}\n{output}")
        return output

    async def _try(self, *words, confirm=False):
        """Run a command unless its dry run warns."""
        dry_run = await self._run(*words, "--dry-run")
        if reading.warnings(dry_run):
            return self._back_off()
        if confirm:
            words = (*words, "--yes")
        return await self._go_ahead(dry_run, *words)

    async def _go_ahead(self, dry_run, *words):
        output = await self._run(*words)
        for warning in reading.unannounced(dry_run, output):
            self._effects.report(Fault.LATE_WARNING, " ".join(words[:2]), warning)
        return not output.startswith(("error:", "no jobs match"))

    def _back_off(self):
        self.counts["backed off"] += 1
        return False

    def _accept_new_run(self, request, period, shown):
        """A new run plainly repeats a partial run's steps, but should not repeat a whole period."""
        if not self._application.is_done(period):
            self._accept_repeats(request, period, shown)

    def _accept_repeats(self, request, period, shown):
        request.accepted |= dict.fromkeys(self._application.done_keys(period), shown)

    def _current_period(self):
        now = self._scenario.time_of(self._site.now())
        if self._scenario.period_s == DAY and self._scenario.is_flow:
            today = now.astimezone(ZoneInfo(self._definitions.time_zone)).date()
            return self._period_of(today.isoformat())
        return self._evidence.period_at(self._site.now())

    def _is_ahead_of_tick(self, period):
        """Return whether Run now can only mean an extra run, because no tick so far needs it."""
        has_ticked = bool(self._evidence.ticks(period, self._site.now()))
        # A deleted schedule leaves no history of an earlier tick that could need the run.
        is_forgotten = any(
            edit.is_recreated and edit.at > period - 1 for edit in self._evidence.edits
        )
        is_caught_up = period == 0 or is_forgotten or self._application.is_done(period - 1)
        return not has_ticked and is_caught_up

    def _period_of(self, time):
        return self._evidence.period_at(self._scenario.moment_of(time))

    async def _undone_periods(self, *, or_waiting=False):
        def is_undone(row):
            return row.outcome in reading.NOT_DONE or (or_waiting and reading.is_waiting(row))

        history = await self.read_history()
        return sorted(period for period, rows in history.items() if all(map(is_undone, rows)))

    async def _history_warns(self, period):
        """Check the history before a command that has no dry run."""
        rows = (await self.read_history())[period]
        return any(reading.may_be_done(row) for row in rows)

    async def _choose_failed_flow(self):
        filters = ["--template", TEMPLATE, "--state", "failed,cancelled"]
        output = await self._site.cli("flow", "list", *filters, "-o", "name", "-q")
        return self._choose(output.split())

    async def _choose_failed_step(self):
        """Return the flow, the period and the name of a failed step, or three Nones."""
        steps = []
        for job in await self._site.jobs("failed", queue=QUEUE):
            request = GetJobRequest(job_id=job.job_id, view="JOB_VIEW_FULL")
            response = await self._site.admin.get_job(request)
            data = {} if job.jobless else json.loads(response.job.data or "{}")
            if data.get("step") in ("first", "when", "last"):
                steps.append((job.flow_id, self._period_of(data["at"]), data["step"]))
        return self._choose(steps) or (None, None, None)

    def _choose(self, choices):
        return self._rng.choice(choices) if choices else None

    def _time(self, period):
        return self._scenario.time_of(period).isoformat()

    def _range(self, period):
        return "--from", self._time(period), "--to", self._time(period + 1)
