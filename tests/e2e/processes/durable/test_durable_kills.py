"""Killing the broker and its workers never repeats a saved step, and never loses a signal or a
wake-up.

Set ANVILMQ_TEST_KILLS to change the number of kills.
"""

import asyncio
import itertools
import random
from collections import Counter, defaultdict
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

import pytest

from anvilmq import Anvil
from tests.e2e.processes.durable.kills import KILLS, insist
from tests.e2e.processes.worker_process import WorkerProcess
from tests.support.rules import rule
from tests.support.waiting import until

APP = Path(__file__).with_name("durable_app.py").read_text()
WORKFLOWS = 12


class Load:
    """Runs workflows, and sends each one a signal at about the moment when its wait times out."""

    def __init__(self, app):
        self.outcomes = Counter()
        self.stopping = False
        self._app = app
        self._rng = random.Random(0)

    async def run(self, name):
        while not self.stopping:
            key = str(self._rng.getrandbits(64))
            handle = await insist(
                self._app.ref("q", name).add, None, lease="1s", max_stalled=100, idempotency_key=key
            )
            wait = await self._first_wait(handle)
            if wait.status == "pending":
                await asyncio.sleep(
                    (wait.due_at - datetime.now(UTC)).total_seconds()
                    + self._rng.uniform(-0.03, 0.02)
                )
            sent = await insist(handle.signal, "race", "in time")
            await insist(handle.signal, "go", handle.id)
            assert await handle.result(timeout="120s") == [
                None if sent.late else "in time",
                handle.id,
            ]
            self.outcomes[name, sent.late] += 1

    async def progress(self):
        """Wait until another workflow has finished."""
        finished = self.outcomes.total()
        await until(lambda: self.outcomes.total() != finished)

    async def _first_wait(self, handle):
        async def waits():
            return [one for one in (await insist(handle.info)).checkpoints if one.name == "race"]

        return (await until(waits, interval=0.1))[0]


def violations(journal):
    """List the steps that ran in a later start than the one that saved them, or that returned
    different values.
    """
    runs, saves = defaultdict(list), defaultdict(list)
    for line in journal.splitlines():
        event, step, start, value = line.split(maxsplit=3)
        (runs if event == "ran" else saves)[step].append((int(start), value))
    assert saves
    return [
        (step, runs[step], saved)
        for step, saved in saves.items()
        if len({value for _, value in saved}) > 1
        or any(start > min(saved)[0] for start, _ in runs[step])
    ]


@rule("10.1")
@rule("10.4")
@pytest.mark.timeout(120 + 15 * KILLS)
async def test_workflows_survive_kills(broker, tmp_path):
    def start_worker(index):
        flags = ("--concurrency", "2")
        return stack.enter_context(
            WorkerProcess(broker, tmp_path / f"worker-{index}", "q", shop=APP, flags=flags)
        )

    broker.start()
    rng = random.Random(0)
    with ExitStack() as stack:
        workers = [start_worker(index) for index in range(2)]
        async with Anvil(broker.url) as app, asyncio.TaskGroup() as group:
            load = Load(app)
            for index in range(WORKFLOWS):
                group.create_task(load.run("in_loop" if index % 4 else "in_child_process"))
            for victim in itertools.islice(itertools.cycle([0, "broker", 1, "engine"]), KILLS):
                await load.progress()
                await asyncio.sleep(rng.uniform(0, 0.3))
                if victim == "broker":
                    broker.kill_all()
                    await asyncio.to_thread(broker.start)
                elif victim == "engine":
                    broker.kill("engine")
                    await asyncio.to_thread(broker.wait_gone_and_back, ("engine",))
                else:
                    workers[victim].process.kill()
                    workers[victim] = start_worker(victim)
            load.stopping = True
    print(
        f"{KILLS} kills; workflows by handler and by whether the signal was late: {dict(load.outcomes)}"
    )
    assert violations((tmp_path / "journal").read_text()) == []
    assert {name for name, _ in load.outcomes} == {"in_loop", "in_child_process"}
