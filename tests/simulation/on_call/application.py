"""The handlers of the scheduled work. Each records its effect under a period and a step."""

from collections import Counter

from anvilmq import Job
from tests.simulation.on_call.deployment import QUEUE
from tests.simulation.on_call.ledger import Statement
from tests.simulation.on_call.scenario import DAY, ITEMS

_SLOW_RUN_PERIODS = 1.3


class Application:
    """Registers the handlers with a site's app.

    Attributes:
        broken: The number of current outages of the dependency, by the place that they break.
        is_slow: Whether a run that starts now takes longer than a period.
    """

    def __init__(self, scenario, site, ledger):
        self.broken = Counter()
        self.is_slow = False
        self._scenario = scenario
        self._options = scenario.options
        self._site = site
        self._ledger = ledger

        @site.app.job(queue=QUEUE, name="step", lease="1h", attempt_timeout="0", max_attempts=1)
        async def step(job: Job, data: dict) -> object:
            return await self._run_step(job, data)

        @site.app.job(queue=QUEUE, name="durable", strict=True)
        async def durable(job: Job, data: dict) -> None:
            await self._run_durable(job)

        self._step = step

    async def _run_step(self, job, data):
        period = self._scenario.period_of(data.get("at") or self._time_of(job))
        step = data["step"]
        if step == "cleanup":
            return None
        if step == "durable_step":
            return [await self._save(job, period, f"saved-{item}") for item in ITEMS]
        inputs = data.get("inputs", [])
        if step == "last" and self._scenario.kind == "tree":
            children = await job.children(int)
            inputs = [child.result() for child in children.values()]
            inputs += [None] * (len(self._ledger.steps) - 1 - len(inputs))
        are_own = all(value in (period, [period] * len(ITEMS)) for value in inputs)
        self._ledger.check(Statement.OWN_INPUTS, are_own, f"period {period} got {inputs}")
        await self._work(job, period, step)
        return period

    async def _run_durable(self, job):
        time = self._time_of(job)
        period = self._scenario.period_of(time)
        await self._save(job, period, "first")
        if "sleep" in self._options:
            await job.sleep("sleep", "10s")
        if "call" in self._options:
            await job.call("call", self._step.spec({"step": "call", "at": time}))
        if "loop" in self._options:
            for item in ITEMS:
                await self._save(job, period, f"loop-{item}")
        await self._save(job, period, "last")

    def _time_of(self, job):
        time = job.tick_date if self._scenario.period_s == DAY else job.tick_at
        return time.isoformat()

    async def _save(self, job, period, step):
        async def work() -> int:
            await self._work(job, period, step)
            return period

        return await job.step(step, work)

    async def _work(self, job, period, step):
        with self._ledger.running(period):
            await self._site.clock.sleep(self._duration_s(step))
        if self._is_broken(step):
            self._ledger.note(f"{job.id} failed step {step} of period {period}")
            raise ConnectionError("the dependency is down")
        self._ledger.complete(period, step, job.id)

    def _duration_s(self, step):
        period_s = self._scenario.period_s
        if self.is_slow and step == "last":
            return _SLOW_RUN_PERIODS * period_s
        run_s = self._options.get("run_length", 0.01) * min(period_s, DAY // 4)
        # The two spare shares are for steps that are not required, such as one that an edit adds.
        # An odd duration keeps an effect from landing in the same instant as a cancellation.
        return run_s / (len(self._ledger.steps) + 2 * self._scenario.is_flow) + 0.137

    def _is_broken(self, step):
        if self.broken["all"] or len(self._ledger.steps) == 1:
            return self.broken.total() > 0
        if step in ("first", "last"):
            return self.broken[step] > 0
        # One item of a loop still works, so that a retry has part of the loop to keep.
        return self.broken["middle"] > 0 and not step.endswith(f"-{ITEMS[0]}")
