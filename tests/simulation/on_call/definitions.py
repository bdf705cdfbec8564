"""The schedule and its templates, as the files that a user would apply."""

import json
import re

from tests.simulation.on_call.deployment import QUEUE, SCHEDULE, TEMPLATE
from tests.simulation.on_call.scenario import DAY, HOUR, ITEMS, WEEK

_PARAMETERS = [{"name": "at"}, {"name": "version", "default": "0"}]


def _without_unset(fields):
    return {name: value for name, value in fields.items() if value is not None}


class Definitions:
    """The current definitions. Change an attribute, and call `apply`.

    Attributes:
        hour: The time of a tick, in 24ths of its period.
    """

    def __init__(self, scenario):
        self.version = 1
        self.hour = 3
        self.time_zone = "UTC"
        self.queue = QUEUE
        self.has_extra_step = False
        self.is_suspended = False
        self._scenario = scenario
        self._options = scenario.options
        self._run_time = "$(run.date)" if scenario.period_s == DAY else "$(run.time)"
        self._applied_templates = []
        self._was_suspended = False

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
            "jitterSeconds": self._seconds("jitter"),
            "startingDeadlineSeconds": self._seconds("deadline"),
            "waitingRuns": self._options.get("waiting_runs"),
        }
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
        """Express the same times as overlapping expressions, with an excluded date in the past."""
        if self._scenario.period_s == HOUR:
            minute, second = divmod(HOUR * self.hour // 24, 60)
            times = [f"{second} {minute} {hours} * * *" for hours in ("0-12", "*/2", "13-23")]
        else:
            times = [f"0 {self.hour} * * {weekdays}" for weekdays in ("MON-FRI", "FRI-SUN")]
        holiday = f"2020-01-{self.version:02d}"
        return {"schedules": times, "timeZone": self.time_zone, "excludeDates": [holiday]}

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
            "steps": [{"name": "nested", "job": self._job("nested") | {"queue": QUEUE}}],
            "result": {"period": "$(steps.nested.result)"},
        }
        return [inner, self._graph()]

    def _tree(self):
        children = ["first", *(f"loop-{item}" for item in ITEMS)]
        if self.has_extra_step:
            children.append("extra")
        edge = {"parent": "last", "onFailure": "FailParent"}
        nodes = [{"name": "last", "job": self._job("last")}]
        nodes += [{"name": name, "job": self._job(name), **edge} for name in children]
        return {"name": TEMPLATE, "params": _PARAMETERS, "nodes": nodes}

    def _graph(self):
        first_result = "$(steps.first.result)"
        item_job = self._job("loop-$(item)", inputs=[first_result])
        choices = {
            "loop": {"forEach": ITEMS, "parallelism": 1, "job": item_job},
            "nested": {"template": {"name": "inner", "params": {"at": "$(params.at)"}}},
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
            "attemptTimeoutSeconds": 2 * DAY,
            "ttlSecondsAfterFinished": 20 * WEEK,
            "delaySeconds": self._options.get("delay"),
        }
        if "group" in self._options:
            job["groupId"] = step.partition("-")[0]
        return _without_unset(job)

    def _seconds(self, option):
        """Convert an option that is a share of the period."""
        if option not in self._options:
            return None
        return int(self._options[option] * self._scenario.period_s)
