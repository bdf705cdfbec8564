"""Jobs that the real SDKs of earlier releases suspended resume with this SDK and this broker."""

import asyncio
import contextlib
import itertools
import os
import random
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from anvilmq import errors
from tests.compatibility import generated_app, suspending_app
from tests.support import git_history, handler_programs
from tests.support.broker_process import BrokerProcess
from tests.support.waiting import until
from tests.unit.sdk.durable.oracle import compare

ROOT = Path(__file__).parents[2]
PARTS = ("broker", "common", "proto", "sdk")
ORDERS = ("calling", "sleeping", "awaiting", "retrying")


def check_out(release, directory):
    """Return the environment in which Python imports the release."""
    git_history.extract(release, directory, *PARTS)
    return {"PYTHONPATH": os.pathsep.join([*(str(directory / part) for part in PARTS), str(ROOT)])}


@pytest.mark.parametrize(
    ("release", "first_broker"),
    [
        ("b93a2b5", "released"),
        (git_history.PREVIOUS_RELEASE, "current"),
        pytest.param("a7a97acc", "released", marks=pytest.mark.thorough),
        pytest.param("0bd1a236", "released", marks=pytest.mark.thorough),
        pytest.param("63bc88ad", "released", marks=pytest.mark.thorough),
        pytest.param("69ed2db9", "released", marks=pytest.mark.thorough),
        pytest.param("3b696691", "released", marks=pytest.mark.thorough),
        pytest.param("1c729800", "released", marks=pytest.mark.thorough),
        pytest.param("a6e2566c", "released", marks=pytest.mark.thorough),
        pytest.param("bb9142bb", "released", marks=pytest.mark.thorough),
        (git_history.PREVIOUS_RELEASE, "released"),
    ],
)
async def test_jobs_resume_without_repeating_a_step(tmp_path, release, first_broker):
    released, saves_failures = check_out(release, tmp_path), release != "b93a2b5"
    with BrokerProcess(tmp_path, settings=released if first_broker == "released" else {}) as broker:
        command = [
            sys.executable,
            "-P",
            "-c",
            f"import asyncio, {suspending_app.__name__} as app; asyncio.run(app.main({broker.url!r}))",
        ]
        effects = subprocess.check_output(  # noqa: ASYNC221
            command, env=os.environ | released, text=True, timeout=200
        ).splitlines()

    # Version 0.2 repeated a caught failure in every run. The first newer run saves it.
    effects = [effect for effect in effects if saves_failures or not effect.startswith("decline")]
    with BrokerProcess(tmp_path) as broker:
        app, fulfil = suspending_app.define(broker.url, effects, upgraded=True)
        async with app, app.worker():
            handles = {order: await fulfil.add(order, idempotency_key=order) for order in ORDERS}
            stored = [await handle.info() for handle in handles.values()]
            assert {info.state for info in stored} == {"delayed"}
            assert saves_failures == any(
                checkpoint.kind == "step_failure"
                for info in stored
                for checkpoint in info.checkpoints
            )
            await app.queue("q").promote_jobs(name="label")
            await handles["sleeping"].promote()
            await handles["awaiting"].signal("picked-up", "DHL")
            await handles["retrying"].promote()
            for order, handle in handles.items():
                paid = [["hold-a", "charge-a"], ["hold-b", "charge-b"]]
                assert await handle.result(timeout="120s") == [
                    [51, "str", "UUID"],
                    paid,
                    None,
                    "sent early",
                    f"label-{order}",
                    "DHL",
                    "ship",
                ]

    steps = ("decline", "hold-a", "charge-a", "hold-b", "charge-b", "label", "ship")
    assert sorted(effects) == sorted(f"{step} {order}" for order in ORDERS for step in steps)


class Order:
    """A generated job, and the sender of its signals and messages."""

    def __init__(self, directory, seed):
        rng = random.Random(seed)
        blocks = (
            handler_programs.Generator(rng, concurrent=True, changes=["patch"] * 2).block(2)
            for _ in itertools.count()
        )
        # Sleeps would take real time, and the losers of races are not in the journal.
        body = next(
            block
            for block in blocks
            if "patch" in str(block) and "race" not in str(block) and "sleep" not in str(block)
        )
        self.program = [
            ["signal", "start"],
            ["try", "all", body, "Exception", [], []],
            ["signal", "end"],
            ["step", "ship"],
        ]
        self.seed, self.stem, self.handle, self._sent = (
            seed,
            str(directory / str(seed)),
            None,
            Counter(),
        )

    async def run_to(self, signal):
        """End the job's waits until it waits for this signal, or has completed."""
        while await self.handle.state() != "completed":
            why = await self.handle.why()
            for wait in why.checkpoints if why else ():
                if wait.name == signal:
                    return
                with contextlib.suppress(errors.JobStateConflict):
                    if wait.kind == "message_wait":
                        self._sent[wait.signal] += 1
                        await self.handle.send(wait.signal, self._sent[wait.signal])
                    elif wait.signal:
                        await self.handle.signal(wait.signal, f"value of {wait.signal}")
            await asyncio.sleep(0.1)

    def decisions(self):
        return generated_app.SharedWorld(self.stem).paths.get("patch", set())


async def run_to(signal, orders):
    await asyncio.gather(*(order.run_to(signal) for order in orders))


@contextlib.asynccontextmanager
async def released_worker(broker, environment):
    """Run the first version of the handlers, which shuts down gracefully when its input ends."""
    command = [sys.executable, "-P", generated_app.__file__, broker.url]
    process = await asyncio.create_subprocess_exec(*command, env=environment, stdin=subprocess.PIPE)
    try:
        yield
    finally:
        process.stdin.close()
        await process.wait()


async def test_generated_handlers_survive_a_rolling_update_from_released_workers_and_a_rollback(
    tmp_path,
):
    orders, environment = (
        [Order(tmp_path, seed) for seed in range(24)],
        os.environ | check_out(git_history.PREVIOUS_RELEASE, tmp_path),
    )
    # The broker chooses between two workers, so only `after_update` is certain to reach its patch
    # in the new code.
    before_update, finished_in_update, during_update, after_update = (
        orders[index::4] for index in range(4)
    )
    with BrokerProcess(tmp_path) as broker:
        app, generated = generated_app.define(broker.url, 2, strict=True)
        async with app:
            for order in orders:
                order.handle = await generated.add((order.stem, order.program))
            async with contextlib.AsyncExitStack() as new_version:
                async with released_worker(broker, environment):
                    await run_to("start", orders)
                    await run_to("end", before_update)
                    worker = await new_version.enter_async_context(app.worker())
                    await until(lambda: worker.ready)
                    await asyncio.gather(
                        run_to(None, finished_in_update), run_to("end", during_update)
                    )
                await asyncio.gather(run_to(None, before_update[1:]), run_to("end", after_update))

            patched = [order for order in during_update + after_update if True in order.decisions()]
            assert set(patched) & set(after_update)
            async with released_worker(broker, environment):
                for order in patched:
                    await order.handle.signal("end", "value of end")
                await run_to(None, [order for order in orders if order not in patched])
                await until(
                    lambda: (
                        f'anvilmq_jobs_blocked{{queue="q"}} {len(patched)}'
                        in broker.get("/metrics")
                    ),
                    interval=0.2,
                )
            assert not any(
                "ship" in generated_app.SharedWorld(order.stem).tries() for order in patched
            )
            async with app.worker():
                results = [await order.handle.result() for order in orders]

    for order, result in zip(orders, results, strict=True):
        assert (
            await compare(order.seed, order.program, result, generated_app.SharedWorld(order.stem))
            is None
        )
