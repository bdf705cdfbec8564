"""Runs three workflows on one system, and prints their results. Each workflow kills the process
once.

Usage: python -m tests.e2e.dbos.program dbos|anvilmq URL DIRECTORY
"""

import asyncio
import importlib
import json
import os
import signal
import sys
from pathlib import Path

ANSWERS = [True, False, True]


class DeclinedError(Exception):
    pass


class Workflows:
    """`run` has the methods `step`, `receive`, `sleep` and `call` of the system under test."""

    def __init__(self, directory):
        self._directory, self._journal = directory, directory / "journal"

    def effect(self, name, failures=0):
        async def run():
            with self._journal.open("a") as journal:
                print(name, file=journal)
            if self._journal.read_text().splitlines().count(name) <= failures:
                raise DeclinedError(name)
            await asyncio.sleep(0.1)
            return name

        return run

    def kill_once(self, name):
        if not (marker := self._directory / f"killed in {name}").exists():
            marker.touch()
            os.kill(os.getpid(), signal.SIGKILL)

    async def saga(self, run):
        await run.step("reserve", self.effect("reserve", failures=1), tries=3)
        try:
            # A second try would succeed, so a system that forgets the failure ships the order.
            await run.step("charge", self.effect("charge", failures=1))
        except DeclinedError as error:
            await run.step("release", self.effect("release"))
            self.kill_once("saga")
            await run.sleep("pause", 0.1)
            await run.step("apologise", self.effect("apologise"))
            return f"undone after {error}"
        return await run.step("ship", self.effect("ship"))

    async def approvals(self, run):
        answers = []
        for action in ("read", "delete", "pay", "publish"):
            answers.append(
                await run.receive(
                    f"approve-{action}", "approval", 1 if action == "publish" else 120
                )
            )
            if action == "delete":
                self.kill_once("approvals")
            if answers[-1]:
                await run.step(action, self.effect(action))
        return answers

    async def fan_out(self, run):
        payments = (
            run.step(f"pay-{name}", self.effect(f"pay-{name}", failures=name == "a"), tries=3)
            for name in "abc"
        )
        paid = await asyncio.gather(*payments)
        self.kill_once("fan_out")
        return [paid, await run.call_all(paid)]

    async def receipt(self, run, payment):
        return await run.step("receipt", self.effect(f"receipt-{payment}"))


async def on_anvilmq(url, workflows):
    from anvilmq import Anvil, Job, StepOptions, fixed

    app = Anvil(url)

    class Run:
        def __init__(self, job):
            self.job = job

        def step(self, name, fn, tries=1):
            return self.job.step(StepOptions(name, max_attempts=tries, backoff=fixed("50ms")), fn)

        def receive(self, name, topic, seconds):
            return self.job.receive(name, topic, timeout=f"{seconds}s")

        def sleep(self, name, seconds):
            return self.job.sleep(name, f"{seconds}s")

        def call_all(self, payments):
            return asyncio.gather(
                *(
                    self.job.call(f"receipt-{name}", workflow.spec(["receipt", name]))
                    for name in payments
                )
            )

    @app.job(queue="workflows", lease="2s")
    async def workflow(job: Job, arguments: list[str]) -> object:
        return await getattr(workflows, arguments[0])(Run(job), *arguments[1:])

    async with app, app.worker():
        for name in ("saga", "approvals", "fan_out"):
            handle = await workflow.add([name], idempotency_key=name)
            for index, answer in enumerate(ANSWERS if name == "approvals" else []):
                await handle.send("approval", answer, message_id=str(index))
            yield name, await handle.result()


async def on_dbos(url, workflows):
    package = importlib.import_module("dbos")
    dbos = package.DBOS
    dbos(config={"name": "comparison", "system_database_url": url, "log_level": "CRITICAL"})

    class Run:
        def step(self, name, fn, tries=1):
            options = {
                "name": name,
                "retries_allowed": tries > 1,
                "max_attempts": tries,
                "interval_seconds": 0.05,
            }
            return dbos.run_step_async(options, fn)

        def receive(self, name, topic, seconds):
            return dbos.recv_async(topic, seconds)

        def sleep(self, name, seconds):
            return dbos.sleep_async(seconds)

        async def call_all(self, payments):
            handles = [
                await dbos.start_workflow_async(workflow, ["receipt", name]) for name in payments
            ]
            return [await handle.get_result() for handle in handles]

    @dbos.workflow()
    async def workflow(arguments):
        return await getattr(workflows, arguments[0])(Run(), *arguments[1:])

    dbos.launch()
    for name in ("saga", "approvals", "fan_out"):
        with package.SetWorkflowID(name):
            handle = await dbos.start_workflow_async(workflow, [name])
        for index, answer in enumerate(ANSWERS if name == "approvals" else []):
            await dbos.send_async(name, answer, "approval", idempotency_key=f"answer-{index}")
        yield name, await handle.get_result()
    await asyncio.to_thread(dbos.destroy)


async def main(system, url, directory):
    run = on_dbos if system == "dbos" else on_anvilmq
    print(json.dumps({name: result async for name, result in run(url, Workflows(Path(directory)))}))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
