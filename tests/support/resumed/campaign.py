"""Runs programs as jobs in a series of worker processes, and compares them with plain runs.

Each worker has its own hash seed, and runs every job once, until the job suspends or has saved a
step. It is then killed. The campaign returns the dead worker's leases itself, so that it does not
have to wait for them to expire.
"""

import asyncio
import contextlib
import itertools
import json
import os
from collections import Counter, defaultdict
from dataclasses import dataclass, field

from anvilmq import Anvil, Fail, Job, errors
from anvilmq.admin import Admin
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire
from anvilmq_proto.v1.job_service_pb2 import GetJobRequest
from tests.support.environment import without_settings
from tests.support.resumed.interpreter import mix
from tests.support.resumed.programs import Generator
from tests.support.waiting import until

PROGRAMS = int(os.environ.get("ANVILMQ_TEST_PROGRAMS", "24"))
FIRST_SEED = int(os.environ.get("ANVILMQ_TEST_SEED", "1"))
_BATCH_SIZE = 60
_MAX_WORKERS = 200
_INPUT_WAITS = (types.CHECKPOINT_KIND_SIGNAL_WAIT, types.CHECKPOINT_KIND_MESSAGE_WAIT)


@dataclass
class Case:
    """One program, and what its job has done."""

    seed: int
    program: dict
    outcome: str | None = None
    effects: list[tuple[str, str]] = field(default_factory=list)
    winners: dict[str, set[int]] = field(default_factory=lambda: defaultdict(set))


async def find_faults(url, command):
    """Return how each job differs from its plain run. `command` starts an interpreter."""
    seeds = range(FIRST_SEED, FIRST_SEED + PROGRAMS)
    faults = []
    for batch in itertools.batched(seeds, _BATCH_SIZE, strict=False):
        cases = await _Campaign(url, command).run(batch)
        for job_id, events in (await _run_plain(command, cases)).items():
            case = cases[job_id]
            if fault := _compare(case, events):
                faults.append(f"seed {case.seed}: {fault}")
    return faults


class _Campaign:
    def __init__(self, url, command):
        self._command = command
        self._environment = without_settings() | {"ANVILMQ_URL": url}
        self._app = Anvil(url)
        self._cases = {}
        self._sent = set()

        @self._app.job(queue="children")
        async def child(job: Job, call: dict) -> str:
            if case := self._cases.get(call["job"]):  # An earlier batch may have left a call.
                case.effects.append((call["path"], call["value"]))
            if call["fails"]:
                raise Fail("declined")
            return mix(call["path"], call["value"])

    async def run(self, seeds):
        async with self._app, self._app.worker():
            for seed in seeds:
                program = Generator(seed).program()
                handle = await self._app.ref("programs", "program").add(program, max_attempts=1)
                self._cases[handle.id] = Case(seed, program)
            for hash_seed in range(1, _MAX_WORKERS):
                if not self._unfinished():
                    return self._cases
                await self._run_worker(hash_seed)
        raise AssertionError(f"these jobs never ended: {self._unfinished()}")

    def _unfinished(self):
        return {job_id: case.seed for job_id, case in self._cases.items() if case.outcome is None}

    async def _run_worker(self, hash_seed):
        worker = await asyncio.create_subprocess_exec(
            *self._command,
            "worker",
            env=self._environment | {"PYTHONHASHSEED": str(hash_seed)},
            stdout=asyncio.subprocess.PIPE,
        )
        events = []

        async def read():
            async for line in worker.stdout:
                events.append(json.loads(line))

        async def still_running():
            assert worker.returncode is None, "the worker exited"
            frozen = {event["job"] for event in events if event["event"] == "frozen"}
            jobs = [job_id for job_id in self._unfinished() if job_id not in frozen]
            return [self._cases[job_id].seed for job_id in jobs if not await self._serve(job_id)]

        reading = asyncio.create_task(read())
        try:
            await until(still_running, [], interval=0.1)
        finally:
            if worker.returncode is None:
                worker.kill()
            await reading
            await worker.wait()
        await self._release({(event["job"], event["token"]) for event in events})
        await self._record(events)

    async def _load(self, job_id):
        return (await self._request(Admin.get_job, GetJobRequest(job_id=job_id))).job

    def _request(self, method, request):
        return self._app.client.run(lambda client: method(Admin(client.transport()), request))

    async def _serve(self, job_id):
        """Send what a job is waiting for, and return whether it has an outcome."""
        job = await self._load(job_id)
        case = self._cases[job_id]
        if job.blocked.reason:
            case.outcome = f"held: {job.blocked.message}"
            await self._app.handle(job_id).cancel()
        elif job.state == types.JOB_STATE_COMPLETED:
            case.outcome = json.loads(job.result)
        elif job.finished_at_ms:
            case.outcome = f"ended: {job.finish_message}"
        elif self._is_stuck(job):
            case.outcome = f"still waiting for {[wait.name for wait in job.wait.checkpoints]}"
            await self._app.handle(job_id).cancel()
        else:
            for wait in job.wait.checkpoints:
                await self._answer(job_id, wait)
        return case.outcome is not None

    def _is_stuck(self, job):
        """Return whether a job is suspended for nothing but input that it has already been sent."""
        waits = job.wait.checkpoints
        is_suspended = job.state == types.JOB_STATE_DELAYED and len(waits) > 0
        return is_suspended and all(
            wait.kind in _INPUT_WAITS and (job.job_id, wait.name) in self._sent for wait in waits
        )

    async def _answer(self, job_id, wait):
        if (job_id, wait.name) in self._sent:
            return
        self._sent.add((job_id, wait.name))
        with contextlib.suppress(errors.JobStateConflict):  # The wait has lost a race.
            if wait.kind == types.CHECKPOINT_KIND_SIGNAL_WAIT:
                await self._app.signal(job_id, wait.signal, "sent")
            elif wait.name.endswith("/late"):
                await self._app.send(job_id, wait.signals[0], "sent")

    async def _release(self, leases):
        """Return the jobs that the worker was running. The broker rejects the other leases."""
        items = [
            wire.Settlement(
                job_id=job_id,
                lease_token=token,
                outcome=wire.SETTLE_OUTCOME_RELEASE,
                uncounted=True,
            )
            for job_id, token in leases
        ]
        if items:
            await self._request(Admin.settle_jobs, wire.SettleJobsRequest(settlements=items))

    async def _record(self, events):
        for event in events:
            case = self._cases[event["job"]]
            if event["event"] == "winner":
                case.winners[event["path"]].add(event["index"])
            elif event["event"] == "effect" and not await self._was_interrupted(event):
                case.effects.append((event["path"], event["value"]))

    async def _was_interrupted(self, effect):
        """Return whether the kill came before the step was saved, so that it must run again."""
        case = self._cases[effect["job"]]
        if case.outcome is not None or case.program["disturbance"] != "kill":
            return False
        job = await self._load(effect["job"])
        return all(saved.name != effect["name"] for saved in job.checkpoints)


async def _run_plain(command, cases):
    """Return the events of each case's plain run."""
    inputs = [
        {
            "job": job_id,
            "program": case.program,
            "winners": {path: min(indexes) for path, indexes in case.winners.items()},
        }
        for job_id, case in cases.items()
    ]
    process = await asyncio.create_subprocess_exec(
        *command, "plain", stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE
    )
    output, _ = await process.communicate(json.dumps(inputs).encode())
    assert process.returncode == 0
    events = {job_id: [] for job_id in cases}
    for event in map(json.loads, output.splitlines()):
        events[event["job"]].append(event)
    return events


def _compare(case, plain_events):
    """Return the first difference between a job and its plain run, or None."""
    counts = Counter(path for path, _ in case.effects)
    if repeated := [path for path, count in counts.items() if count > 1]:
        return f"these effects were repeated: {repeated}"
    if changed := [path for path, indexes in case.winners.items() if len(indexes) > 1]:
        return f"these races changed their winners: {changed}"
    if case.program["may_be_held"] and "has the arguments" in case.outcome:
        return None
    (result,) = [event["value"] for event in plain_events if event["event"] == "result"]
    if case.outcome != result:
        return f"the outcome is {case.outcome!r} instead of {result!r}"
    # The losers of a race, and the siblings of a failed branch, can stop at any point.
    optional = tuple(f"{event['path']}/" for event in plain_events if event["event"] == "optional")

    def required(effects):
        return {(path, value) for path, value in effects if not f"{path}/".startswith(optional)}

    plain_effects = [event for event in plain_events if event["event"] == "effect"]
    expected = required((event["path"], event["value"]) for event in plain_effects)
    actual = required(case.effects)
    if actual != expected:
        return f"the effects lack {expected - actual}, and include {actual - expected}"
    return None
