"""Runs generated programs in Python, and prints what they do as lines of JSON.

With the argument "worker", they run as jobs. With "plain", they are read from the standard input,
and run without AnvilMQ.
"""

import asyncio
import contextlib
import functools
import hashlib
import json
import sys
from dataclasses import dataclass
from typing import NamedTuple

from anvilmq import Anvil, Job, JobFailed


class Declined(Exception):
    pass


@dataclass
class Audience:
    readers: set[str]
    blocked: set[str]


class Scope(NamedTuple):
    """Where a node is.

    Attributes:
        name: The name of its step or wait, which has the index or the key of each loop's item.
        path: The same with keys only, which identifies its effect.
    """

    name: str
    path: str

    def enter(self, name, path=None):
        return Scope(f"{self.name}/{name}", f"{self.path}/{path or name}")


def mix(*parts):
    return hashlib.sha256(" ".join(parts).encode()).hexdigest()[:8]


class Interpreter:
    """The language, which leaves steps, waits and the choice of a race's winner to a subclass."""

    def __init__(self, label):
        self._label = label

    def emit(self, event, **fields):
        print(json.dumps({"event": event, **self._label, **fields}), flush=True)

    async def main(self, program):
        with contextlib.suppress(Declined, JobFailed):
            return await self.run(program["body"], Scope("", ""), "start")
        return "failed"

    async def run(self, node, scope, value):
        return await getattr(self, f"_{node['kind']}")(node, scope.enter(node["id"]), value)

    async def _step(self, node, scope, value):
        async def work(path, argument):
            await asyncio.sleep(node["delay_ms"] / 1_000)
            self.emit("effect", name=scope.name, path=path, value=argument)
            if node["fails"]:
                raise Declined
            return mix(path, argument)

        return await self.step(scope.name, work, scope.path, value)

    async def _call(self, node, scope, value):
        return await self.call(scope, value, node["fails"])

    async def _sleep(self, node, scope, value):
        await self.sleep(scope.name)
        return value

    async def _signal(self, node, scope, value):
        return mix(value, await self.signal(scope.name))

    async def _ask(self, node, scope, value):
        """Wait for an answer, send a reminder when it is late, and wait again."""
        early = asyncio.create_task(self.receive(f"{scope.name}/early", scope.name))
        reminder = asyncio.create_task(self.sleep(f"{scope.name}/reminder"))
        try:
            await asyncio.wait([early, reminder], return_when=asyncio.FIRST_COMPLETED)
        finally:
            early.cancel()
            reminder.cancel()
        return mix(value, await self.receive(f"{scope.name}/late", scope.name))

    async def _sequence(self, node, scope, value):
        for part in node["parts"]:
            value = await self.run(part, scope, value)
        return value

    async def _keys(self, node, scope):
        async def as_list() -> list[str]:
            return node["keys"]

        async def as_set() -> set[str]:
            return set(node["keys"])

        async def as_audience() -> Audience:
            return Audience(readers={*node["keys"], "eve"}, blocked={"eve"})

        async def look_up(key):
            return key

        if node["source"] == "nested sets":
            audience = await self.step(scope.name, as_audience)
            return audience.readers - audience.blocked
        if node["source"] != "finished tasks":
            return await self.step(scope.name, as_set if node["source"] == "set" else as_list)
        lookups = [self.step(f"{scope.name}/find-{key}", look_up, key) for key in node["keys"]]
        done, _ = await asyncio.wait([asyncio.create_task(lookup) for lookup in lookups])
        return [task.result() for task in done]

    async def _loop(self, node, scope, value):
        async def visit(index, key):
            item = scope.enter(key if node["naming"] == "key" else str(index), key)
            return f"{key} {await self.run(node['body'], item, mix(value, key))}"

        items = list(enumerate(await self._keys(node, scope)))
        with self.abandoning_on_error(scope):
            if node["is_concurrent"]:
                results = await asyncio.gather(*(visit(index, key) for index, key in items))
            else:
                results = [await visit(index, key) for index, key in items]
        return mix(*sorted(results))

    async def _unstable(self, node, scope, value):
        step = {"kind": "step", "id": "mail", "fails": False, "delay_ms": 0}
        for index, key in enumerate(set(node["keys"])):
            await self.run(step, scope.enter(str(index), key), key)
        return value

    def _start(self, node, scope, value, create_task=asyncio.create_task):
        options = {"eager_start": True} if node["is_eager"] else {}
        return [create_task(self.run(part, scope, value), **options) for part in node["parts"]]

    async def _join(self, node, scope, value):
        with self.abandoning_on_error(scope):
            if node["method"] == "group":
                async with asyncio.TaskGroup() as group:
                    tasks = self._start(node, scope, value, group.create_task)
                return mix(*(task.result() for task in tasks))
            tasks = self._start(node, scope, value)
            results = await asyncio.gather(*tasks, return_exceptions=node["method"] == "settled")
        return mix(*(result if isinstance(result, str) else "failed" for result in results))

    async def _try(self, node, scope, value):
        try:
            try:
                result = await self.run(node["body"], scope, value)
            except* Declined, JobFailed:
                result = await self.run(node["on_error"], scope, value)
        finally:
            if node["cleanup"]:
                await self.run(node["cleanup"], scope, value)
        return result

    @contextlib.contextmanager
    def abandoning_on_error(self, scope):
        """Note that an error may end the other parts of a block at any point."""
        try:
            yield
        except Exception:
            self.emit("optional", path=scope.path)
            raise


class Plain(Interpreter):
    """Runs a program once. Each race has the winner that it had in the job."""

    def __init__(self, label, winners):
        super().__init__(label)
        self._winners = winners

    async def step(self, name, work, *arguments):
        return await work(*arguments)

    async def call(self, scope, value, fails):
        self.emit("effect", name=scope.name, path=scope.path, value=value)
        if fails:
            raise Declined
        return mix(scope.path, value)

    async def sleep(self, name):
        pass

    async def signal(self, name):
        return "sent"

    async def receive(self, name, topic):
        return "sent"

    async def _race(self, node, scope, value):
        winner = node["parts"][self._winners.get(scope.path, 0)]
        for part in node["parts"]:
            if part is not winner:
                self.emit("optional", path=scope.enter(part["id"]).path)
        return await self.run(winner, scope, value)


class Durable(Interpreter):
    """Runs a program as a job, until it has saved one more step."""

    def __init__(self, job, child, disturbance):
        super().__init__({"job": job.id, "token": job._attempt.token})
        self._job = job
        self._child = child
        self._disturbance = disturbance
        self._is_frozen = False

    async def freeze(self):
        """Do nothing more until the process is killed."""
        self._is_frozen = True
        self.emit("frozen")
        await asyncio.Future()

    async def _unless_frozen(self, operation, *arguments, **options):
        if self._is_frozen:
            await self.freeze()
        try:
            return await operation(*arguments, **options)
        finally:
            if self._is_frozen:
                await self.freeze()

    async def step(self, name, work, *arguments):
        has_run = False

        @functools.wraps(work)
        async def tracked(*arguments):
            nonlocal has_run
            has_run = True
            return await work(*arguments)

        try:
            result = await self._unless_frozen(self._job.step, name, tracked, *arguments)
        except Declined:
            await self._disturb(name, has_run)
            raise
        await self._disturb(name, has_run)
        return result

    async def _disturb(self, name, has_run):
        if self._disturbance == "suspend":
            await self.sleep(f"{name}/pause")
        elif has_run:
            await self.freeze()

    async def call(self, scope, value, fails):
        payload = {"job": self._job.id, "path": scope.path, "value": value, "fails": fails}
        return await self._unless_frozen(self._job.call, scope.name, self._child.spec(payload))

    async def sleep(self, name):
        await self._unless_frozen(self._job.sleep, name, "1ms")

    async def signal(self, name):
        return await self._unless_frozen(self._job.wait_for_signal, name)

    async def receive(self, name, topic):
        return await self._unless_frozen(self._job.receive, name, topic)

    async def _race(self, node, scope, value):
        tasks = self._start(node, scope, value)
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
        winner = min(map(tasks.index, done))
        self.emit("winner", path=scope.path, index=winner)
        if node["method"] == "settled":
            await asyncio.gather(*tasks, return_exceptions=True)
        return tasks[winner].result()


async def work():
    app = Anvil()
    child = app.ref("children", "child")
    started = set()

    @app.job(queue="programs", name="program")
    async def run_program(job: Job, program: dict) -> str:
        interpreter = Durable(job, child, program["disturbance"])
        if job.id in started:
            await interpreter.freeze()
        started.add(job.id)
        return await interpreter.main(program)

    async with app, app.worker(concurrency=200):
        await asyncio.Future()


async def run_plain(cases):
    for case in cases:
        interpreter = Plain({"job": case["job"]}, case["winners"])
        interpreter.emit("result", value=await interpreter.main(case["program"]))


if __name__ == "__main__":
    asyncio.run(work() if sys.argv[1] == "worker" else run_plain(json.load(sys.stdin)))
