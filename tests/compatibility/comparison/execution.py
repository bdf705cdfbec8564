"""Runs programs on the version of the broker that PYTHONPATH selects, with a fake clock.

Each line of the input is a JSON list of actions. The response is a line with one step per action.
"""

import asyncio
import gc
import hashlib
import json
import logging
import random
import re
import sys
from collections import Counter, defaultdict

import structlog
from google.protobuf import json_format

from anvilmq_broker.app import inproc
from anvilmq_broker.engine import inproc as inproc_engine
from anvilmq_broker.engine.random_source import SystemRandomSource
from anvilmq_broker.gateway.auth.tokens import Caller, Tokens
from anvilmq_broker.gateway.methods import METHODS
from anvilmq_broker.store.memory import MemoryStore
from anvilmq_proto.v1.types_pb2 import JOB_STATE_FAILED
from tests.compatibility.comparison import programs
from tests.compatibility.comparison.ledger import DENIED, Response, Run, Step
from tests.compatibility.comparison.programs import HOUR_MS, TURN_MS
from tests.support.clock import FakeClock

PATHS = {path.rpartition("/")[2]: path for path in METHODS}
JOB_ID = re.compile(r"\b[0-9A-Z]{26}\b")
REFERENCE = re.compile(r"@(run|job|letter)(\d)")
"""Stands for the ID of a stored run, job or dead letter. The number counts back from the newest."""
STRIDE_MS = 600_000
"""Every tick and every action happens at a multiple of this time."""
MAX_SHORT_STEPS = 20
RENEW_EVERY_MS = 5 * STRIDE_MS


class StridingClock(FakeClock):
    """A clock that takes long strides once the broker keeps polling, as for a waiting tick."""

    _short_steps = 0

    def advance(self, by_ms):
        self._short_steps = self._short_steps + 1 if by_ms < STRIDE_MS else 0
        if self._short_steps > MAX_SHORT_STEPS:
            by_ms = STRIDE_MS - self.wall_ms() % STRIDE_MS
        super().advance(by_ms)

    def slow_down(self):
        """Take short steps again, so that a waiting repair sees the worker that has just polled."""
        self._short_steps = 0


class Site:
    """A broker, a worker that polls it, and the people who manage it."""

    def __init__(self):
        self._clock = StridingClock()
        store = MemoryStore(rng=SystemRandomSource(random.Random(0).randbytes))
        self._engine = inproc_engine.InprocEngine(store, self._clock, held=True)
        self._broker = inproc.Inproc(
            self._engine, clock=self._clock, authenticator=_tokens(), ping_every_ms=HOUR_MS
        )
        self._broken = []
        self._pace = "fast"
        self._running = []
        self._flow_ids = []
        self._ticks = defaultdict(set)
        self._trigger_times = set()
        self._runs = []
        self._responses = []
        self._facts = {}

    async def run(self, actions):
        """Take each action, let the worker run, and return the steps."""
        steps = []
        await self._broker.start()
        held_ids = []
        for name, *arguments in actions:
            self._runs = []
            self._responses = []
            self._facts = {}
            await getattr(self, name)(*arguments)
            await self._engine.settle()
            await self._work()
            if name in ("wait", "stop_broker"):
                held_ids = await self._held_ids()
            self._facts["held_ids_after"] = held_ids
            assert self._engine.failure is None, self._engine.failure
            now_ms = self._clock.wall_ms()
            steps.append(Step(sorted(self._runs), self._responses, now_ms, self._facts))
        await self._broker.stop()
        return steps

    async def request(self, method, fields):
        """Make a call, and record whether it was refused or matched existing work."""
        try:
            response = await self._call(method, **fields)
        except inproc.Failure as failure:
            self._responses.append(Response(method, "full", f"status {failure.status.code}"))
            return None
        if getattr(response, "existing", False):
            self._responses.append(Response(method, "full", "existing"))
        return response

    async def command(self, line, tokens):
        """Run a command with each token until one is accepted, and record the exit codes."""
        from tests.compatibility.comparison import command_line  # It is slow to import.

        resolved = await self._resolve(line)
        if resolved is None:
            return
        now_ms = self._clock.wall_ms()
        if line.startswith("schedule run"):
            self._trigger_times.add(now_ms)
        for token in tokens:
            code = await command_line.run(self._broker, token, now_ms, resolved.split())
            response = Response(line, token, f"exit {code}")
            self._responses.append(response)
            if response.result != DENIED:
                break

    async def run_again(self, reference, fields):
        """Repeat a stored flow with the given inputs, as the dashboard does."""
        if flow_id := await self._resolve(reference):
            await self.request("RunFlowTemplate", fields | {"repeats_flow_id": flow_id})

    async def start_flow(self, method, fields):
        response = await self.request(method, fields)
        if response is not None and response.flow_id:
            self._flow_ids.append(response.flow_id)

    async def backfill(self, scheduler, age):
        if tick_ms := _recent(sorted(self._ticks[scheduler]), age):
            await self.start_flow("TriggerScheduler", {"name": scheduler, "tick_at_ms": tick_ms})

    async def break_handlers(self, names):
        self._broken = names

    async def set_pace(self, pace):
        """Make the worker "fast", "slow" or "stopped". A slow one needs a turn for each job."""
        self._pace = pace

    async def approve(self):
        approvals = (await self._call("ListApprovals", page_size=1000)).approvals
        for approval in approvals:
            await self.request("SignalJob", {"job_id": approval.job_id, "name": "approve"})
        await self._note_stored_jobs(approval.flow_id for approval in approvals)

    async def retry_flow(self, age):
        if flow_id := _recent(self._flow_ids, age):
            await self._note_stored_jobs([flow_id])
            await self.request("RetryFlow", {"flow_id": flow_id})

    async def cancel_flow(self, age):
        if flow_id := _recent(self._flow_ids, age):
            await self._note_stored_jobs([flow_id])
            await self.request("CancelFlow", {"flow_id": flow_id})

    async def retry_failed(self, queue):
        await self._repeat_by_filter("RetryJobs", queue, queue)

    async def redrive(self):
        await self._repeat_by_filter("RedriveJobs", programs.DEAD_LETTERS, programs.QUEUES[0])

    async def wait(self, turns, turn_ms=TURN_MS):
        for _ in range(turns):
            await self._advance(turn_ms)
            if self._running:
                await self._finish(self._running)
                self._running = []
            await self._work()

    async def stop_broker(self, turns):
        """Let time pass without the broker's timers, and then let them catch up."""
        self._clock.advance(turns * TURN_MS)
        await self.wait(1)

    async def _advance(self, by_ms):
        """Let time pass, and keep the leases of the running jobs."""
        self._clock.slow_down()
        while self._running and by_ms > RENEW_EVERY_MS:
            await self._call("RenewLeases", leases=[_lease(job) for job in self._running])
            await self._engine.advance(RENEW_EVERY_MS)
            by_ms -= RENEW_EVERY_MS
        if self._running:
            await self._call("RenewLeases", leases=[_lease(job) for job in self._running])
        await self._engine.advance(by_ms)

    async def _resolve(self, text):
        """Replace a reference with its ID. Return None if there is no such job."""
        reference = REFERENCE.search(text)
        if reference is None:
            return text
        kind, age = reference.groups()
        jobs = [
            job
            for job in reversed(await self._jobs())
            if (job.queue == programs.DEAD_LETTERS) == (kind == "letter")
        ]
        if kind == "run":
            jobs = [job for job in jobs if job.flow_id in ("", job.job_id)]
        job = _recent(jobs, int(age))
        return text.replace(reference.group(), job.job_id) if job else None

    async def _repeat_by_filter(self, method, queue, failed_in):
        failed = await self._jobs(queue=failed_in, states=[JOB_STATE_FAILED])
        await self._note_stored_jobs(job.flow_id for job in failed)
        fields = {"filter": {"queue": queue}}
        while (response := await self.request(method, fields)) and response.more:
            fields["page_token"] = response.next_page_token

    async def _work(self):
        """Start jobs until none is ready."""
        claim = {"worker": {"worker_id": "worker"}, "queues": programs.QUEUES, "max_jobs": 100}
        if self._pace == "slow":
            claim["lease_ms"] = HOUR_MS
        while self._pace != "stopped":
            deliveries = (await self._call("ClaimJobs", **claim)).deliveries
            if not deliveries:
                break
            if self._pace == "slow":
                self._running += deliveries
            else:
                await self._finish(deliveries)

    async def _finish(self, deliveries):
        await self._call("SettleJobs", settlements=list(map(self._handle, deliveries)))
        await self._engine.settle()

    def _handle(self, job):
        """Record an attempt with its inputs, and return its settlement."""
        outcome = "FAIL" if job.name in self._broken else "COMPLETE"
        # A program names the intended scheduler and time of a template's run in its headers.
        intended_ms = int(job.headers.get("time", 0))
        run = Run(
            hour=int(self._clock.monotonic_ms() // HOUR_MS),
            outcome=outcome,
            handler=job.name,
            data=JOB_ID.sub("ID", job.data.decode()),
            queue=job.queue,
            custom_id=job.custom_id,
            scheduler=job.scheduler or job.headers.get("scheduler", ""),
            time_ms=job.tick_at_ms or intended_ms,
            is_by_hand=bool(intended_ms) or job.tick_at_ms in self._trigger_times,
        )
        self._runs.append(run)
        if job.tick_at_ms:
            self._ticks[job.scheduler].add(job.tick_at_ms)
        return _lease(job) | {"outcome": f"SETTLE_OUTCOME_{outcome}"}

    async def _held_ids(self):
        """Return the custom IDs that jobs of flows still hold a day after they finished."""
        day_ago_ms = self._clock.wall_ms() - programs.DAY_MS
        jobs = []
        for queue in programs.QUEUES:
            jobs += await self._jobs(queue=queue, custom_ids=programs.CUSTOM_IDS)
        return [
            job.custom_id for job in jobs if job.flow_id and 0 < job.finished_at_ms < day_ago_ms
        ]

    async def _note_stored_jobs(self, flow_ids):
        """Note how many jobs the flows that an action concerns still have."""
        sizes = Counter(job.flow_id for job in await self._jobs() if job.flow_id)
        self._facts["stored_jobs"] = sum(sizes[flow_id] for flow_id in set(flow_ids))

    async def _jobs(self, **job_filter):
        return (await self._call("ListJobs", filter=job_filter, page_size=1000)).jobs

    async def _call(self, method, **fields):
        path = PATHS[method]
        request = json_format.Parse(json.dumps(fields), METHODS[path].request())
        return await self._broker.unary(path, request, metadata={"authorization": "Bearer full"})


def _tokens():
    callers = {}
    for name, grants in programs.TOKENS.items():
        digest = hashlib.sha256(name.encode()).digest()
        callers[digest] = Caller(name, digest, grants)
    return Tokens(callers)


def _lease(delivery):
    return {"job_id": delivery.job_id, "lease_token": delivery.lease_token}


def _recent(values, age):
    """Return the value that is `age` places before the last one, or None."""
    return values[-1 - age] if age < len(values) else None


def main():
    # No SDK runs on this loop, so the engine does not have to wait for one at each timer.
    inproc_engine._IDLE_ITERATIONS = 2
    structlog.configure(
        wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR),
        logger_factory=structlog.PrintLoggerFactory(sys.stderr),
    )
    gc.freeze()
    for line in sys.stdin:
        steps = asyncio.run(Site().run(json.loads(line)))
        print(json.dumps(steps), flush=True)


if __name__ == "__main__":
    main()
