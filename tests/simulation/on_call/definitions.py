"""The schedule and its templates, as the files that a user would apply."""

import json
import re
from datetime import timedelta
from zoneinfo import ZoneInfo

from tests.simulation.on_call.application import ITEMS
from tests.simulation.on_call.deployment import QUEUE, SCHEDULE, TEMPLATE
from tests.simulation.on_call.scenario import DAY, HOLIDAY, HOUR, START, WEEK

_PARAMETERS = [{"name": "at"}, {"name": "version", "default": "0"}]
_DAYS_BY_HOUR = {1: 0, 3: 1, 16: 4}
"""How far holidays move a Thursday's tick in place of each `hour`: to Friday, or to Monday."""
_LISTED_PERIODS = 150


def _without_unset(fields):
    return {name: value for name, value in fields.items() if value is not None}


class Definitions:
    """The current definitions. Change an attribute, and call `apply`.

    Attributes:
        hour: The time of a tick, in 24ths of its period.
        has_holiday: Whether a daily calendar excludes the day `HOLIDAY`.
        old_holidays: The number of excluded dates from before the history.
        nested_queue: The queue of the nested template, if there is one.
    """

    def __init__(self, scenario):
        self.version = 1
        self.hour = 3
        self.time_zone = "UTC"
        self.queue = QUEUE
        self.nested_queue = QUEUE
        self.has_extra_step = False
        self.is_suspended = False
        self.has_holiday = "holiday" in scenario.options
        self.old_holidays = 1
        self._scenario = scenario
        self._options = scenario.options
        self._run_time = "$(run.date)" if scenario.period_s == DAY else "$(run.time)"
        self._applied_templates = []
        self._was_suspended = False

    @property
    def offset(self):
        """The time of a tick within its period, in periods."""
        if "calendar" in self._options and self._scenario.period_s >= WEEK:
            return (_DAYS_BY_HOUR[self.hour] * DAY + 9 * HOUR) / self._scenario.period_s
        noon = START.replace(hour=12)
        behind_s = -noon.astimezone(ZoneInfo(self.time_zone)).utcoffset().total_seconds()
        return self.hour / 24 + behind_s / self._scenario.period_s

    @property
    def holidays(self):
        """The periods that have no tick."""
        is_daily_calendar = "calendar" in self._options and self._scenario.period_s == DAY
        return frozenset({HOLIDAY} if is_daily_calendar and self.has_holiday else ())

    @property
    def queues(self):
        if "nested" in self._options:
            return frozenset({self.queue, self.nested_queue})
        return frozenset({self.queue})

    async def apply(self, site):
        """Store the definitions, and return what the commands printed about the schedule."""
        templates = self._templates()
        if templates != self._applied_templates:
            for template in templates:
                await self._apply(site, template, "flow", "template")
        self._applied_templates = templates
        output = ""
        if self.is_suspended and not self._was_suspended:
            output = await site.cli("schedule", "suspend", SCHEDULE)
        self._was_suspended = self.is_suspended
        return output + await self._apply(site, self._schedule(), "schedule")

    @staticmethod
    async def _apply(site, document, *command):
        output = await site.cli(*command, "apply", "-", stdin=json.dumps(_without_unset(document)))
        assert re.search("created|updated|unchanged", output), output
        return output

    def _schedule(self):
        period_s = self._scenario.period_s
        schedule = {
            "name": SCHEDULE,
            "suspend": self.is_suspended,
            "concurrencyPolicy": self._options.get("policy"),
            "catchUpPolicy": self._options.get("catch_up"),
            "jitterSeconds": self._options.get("jitter"),
            "startingDeadlineSeconds": self._seconds("deadline"),
            "waitingRuns": self._options.get("waiting_runs"),
        }
        if kept := self._options.get("history"):
            schedule["history"] = {"completed": kept, "failed": kept}
        if "calendar" in self._options:
            schedule |= self._calendar()
        elif period_s == DAY:
            schedule |= {"schedule": f"0 {self.hour} * * *", "timeZone": self.time_zone}
        else:
            schedule |= {"everySeconds": period_s, "offsetSeconds": period_s * self.hour // 24}
        if self._scenario.is_flow:
            parameters = {"at": self._run_time, "version": str(self.version)}
            schedule["flow"] = {"templateRef": {"name": TEMPLATE}, "params": parameters}
        else:
            schedule["jobTemplate"] = self._job("last")
        return schedule

    def _calendar(self):
        period_s = self._scenario.period_s
        days = [-30 - index for index in range(self.old_holidays)]
        if period_s == HOUR:
            minute, second = divmod(HOUR * self.hour // 24, 60)
            times = [f"{second} {minute} {hours} * * *" for hours in ("0-12", "*/2", "13-23")]
            fields = {"schedules": times}
        elif period_s == DAY:
            days += self.holidays
            times = [f"0 {self.hour} * * {weekdays}" for weekdays in ("MON-FRI", "FRI-SUN")]
            fields = {"schedules": times, "timeZone": self.time_zone}
        else:
            for period in range(_LISTED_PERIODS):
                thursday = period * period_s // DAY
                days += range(thursday, thursday + _DAYS_BY_HOUR[self.hour])
            fields = {"schedule": "0 9 * * THU", "businessDay": 1}
            if period_s > WEEK:
                fields |= {"everyWeeks": period_s // WEEK, "startTime": START.isoformat()}
        return fields | {"excludeDates": [str(START.date() + timedelta(day)) for day in days]}

    def _templates(self):
        if self._scenario.kind == "tree":
            return [self._tree()]
        if self._scenario.kind != "graph":
            return []
        if "nested" not in self._options:
            return [self._graph()]
        inner = {
            "name": "inner",
            "params": _PARAMETERS,
            "steps": [
                {"name": "nested", "job": self._job("nested") | {"queue": self.nested_queue}}
            ],
            "result": {"period": "$(steps.nested.result)"},
        }
        return [inner, self._graph()]

    def _tree(self):
        children = ["first", *(f"loop-{item}" for item in ITEMS)]
        if self.has_extra_step:
            children.append("extra")
        edge = {"parent": "last", "onFailure": self._options.get("on_failure", "FailParent")}
        nodes = [{"name": "last", "job": self._job("last")}]
        nodes += [{"name": name, "job": self._job(name), **edge} for name in children]
        return {"name": TEMPLATE, "params": _PARAMETERS, "nodes": nodes}

    def _graph(self):
        first_result = "$(steps.first.result)"
        item_job = self._job("loop-$(item)", inputs=[first_result])
        choices = {
            "loop": {"forEach": ITEMS, "parallelism": 1, "job": item_job},
            "nested": {"template": {"name": "inner", "params": {"at": "$(params.at)"}}},
            "approval": {"signal": {"timeoutSeconds": self._scenario.period_s}},
            "optional": {"optional": True, "job": self._job("optional")},
            "when": {"when": {"value": first_result, "greaterThan": -9}, "job": self._job("when")},
            "durable_step": {"job": self._job("durable_step")},
        }
        middle = {name: step for name, step in choices.items() if name in self._options}
        if self.has_extra_step:
            middle["extra"] = {"job": self._job("extra")}
        results = {
            "loop": "$(steps.loop.result)",
            "nested": "$(steps.nested.result.period)",
            "durable_step": "$(steps.durable_step.result)",
        }
        inputs = [first_result, *(result for name, result in results.items() if name in middle)]
        last_job = self._job("last", inputs=inputs)
        graph = {
            "name": TEMPLATE,
            "params": _PARAMETERS,
            "steps": [
                {"name": "first", "job": self._job("first")},
                *({"name": name, "dependsOn": ["first"], **step} for name, step in middle.items()),
                {"name": "last", "dependsOn": ["first", *middle], "job": last_job},
            ],
            "timeoutSeconds": self._seconds("timeout"),
            "updatePolicy": self._options.get("update_policy"),
        }
        if "slots" in self._options:
            graph["concurrency"] = {"limit": self._options["slots"]}
        if "finally" in self._options:
            graph["finally"] = [{"name": "cleanup", "job": self._job("cleanup")}]
        return graph

    def _job(self, step, **data):
        if self._scenario.is_flow:
            data["at"] = self._run_time if "no_parameter" in self._options else "$(params.at)"
        job = {
            "queue": self.queue,
            "name": "durable" if self._scenario.kind == "durable" else "step",
            "data": {"step": step, "version": self.version, **data},
            "maxAttempts": self._options.get("attempts", 1),
            "leaseSeconds": HOUR,
            "attemptTimeoutSeconds": DAY,
            "expiresAfterSeconds": self._seconds("expiry"),
            "ttlSecondsAfterFinished": self._options.get("retention"),
            "delaySeconds": self._options.get("delay"),
        }
        if "group" in self._options:
            job["groupId"] = step.partition("-")[0]
        if "custom_id" in self._options:
            job["customId"] = f"{step}-$(run.time)"
        return _without_unset(job)

    def _seconds(self, option):
        """Convert an option that is a share of the period."""
        if option not in self._options:
            return None
        return int(self._options[option] * self._scenario.period_s)
