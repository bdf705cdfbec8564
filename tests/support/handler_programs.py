"""Generates small handlers, and runs them against anything that has the methods of a durable job.

A program is a list of nodes, and a node is a list that starts with its kind. The Node.js client's
test has the same kinds.
"""

import asyncio
import functools
import itertools
from collections import Counter

from anvilmq import CancelRequested
from tests.support.joins import JOINS
from tests.support.real_errors import LIBRARIES

MAX_TRIES = 3
ALWAYS = 99


class Declined(Exception):
    def __init__(self, step, *, code):
        super().__init__(f"{step} was declined")
        self.code = code


ERRORS = {"Declined": Declined, "OSError": OSError, "Exception": Exception}


class Generator:
    """Builds programs whose outcome does not depend on timing, apart from the winners of races."""

    def __init__(self, rng, *, concurrent, changes=()):
        """`changes` lists further kinds of node: "patch" and "real_error"."""
        self._changes = list(changes)
        self._rng, self._concurrent = rng, concurrent
        self._names = (f"n{number}" for number in itertools.count())

    def block(self, depth=3, topic="inbox"):
        return [self._node(depth, topic) for _ in range(self._rng.randint(1, 3))]

    def cancelled_tail(self, join):
        """Return a last node, in which the job is cancelled once all its branches are waiting."""
        branches = [self.block(1, f"tail-{index}") for index in range(2 if self._concurrent else 1)]
        return ["cancel", "tail", join if self._concurrent else None, branches, self.block(1)]

    def _step(self, failures=(0, 0, 0, 1, 2, ALWAYS)):
        return [
            "step",
            next(self._names),
            self._rng.choice(failures),
            self._rng.choice(["Declined", "OSError"]),
        ]

    def _node(self, depth, topic):
        rng, name = self._rng, next(self._names)
        kinds = ["step"] * 3 + ["sleep", "call", "signal", "message"]
        if depth:
            kinds += (
                ["try"] * 4
                + ["loop"]
                + (["gather", "fan_out", "ask", "race"] if self._concurrent else [])
            )
            kinds += self._changes * 3
        match rng.choice(kinds):
            case "patch":
                return [
                    "patch",
                    name,
                    *(self.block(depth - 1, topic) if rng.random() < 0.7 else [] for _ in range(2)),
                ]
            case "real_error":
                return [
                    "real_error",
                    name,
                    rng.choice(list(LIBRARIES)),
                    self.block(depth - 1, topic),
                ]
            case "step":
                return self._step()
            case "call":
                return ["call", name, rng.random() < 0.3]
            case "message":
                return ["message", name, topic]
            case "try":
                body, handler, last = (self.block(depth - 1, topic) for _ in range(3))
                return [
                    "try",
                    name,
                    body,
                    rng.choice([*ERRORS, None]),
                    handler,
                    last if rng.random() < 0.5 else [],
                ]
            case "loop":
                return ["loop", name, self.block(depth - 1, topic)]
            case "gather":
                return [
                    "gather",
                    name,
                    [
                        self.block(depth - 1, f"{name}-{index}")
                        for index in range(rng.randint(2, 3))
                    ],
                ]
            case "fan_out":
                steps = [self._step(), self._step((0, 1)), self._step((0,))]
                return ["fan_out", name, rng.sample(steps, 3)]
            case "race":
                racers = [
                    self._step((0,)),
                    self._step((0, 1)),
                    *([kind, next(self._names)] for kind in ("sleep", "signal")),
                ]
                return ["race", name, rng.sample(racers, 2)]
            case kind:
                return [kind, name]


class World:
    """The side effects of one job, which outlive its runs.

    Attributes:
        effects: Each try of a step, as its branch and name.
        paths: For each point at which the handler chose a path, every path that a run took.
        unfinished: The steps that the handler has called and that have not returned or raised.
        interrupted: How often each step was unfinished when the worker crashed.
        racers: The steps that took part in a race, which may have been cancelled.
    """

    def __init__(self):
        self.effects, self.paths = [], {}
        self.unfinished, self.interrupted, self.racers = set(), Counter(), set()

    def took(self, name, path):
        self.paths.setdefault(name, set()).add(path)

    def tries(self):
        return Counter(name for _, name in self.effects if name not in self.racers)

    def order(self):
        """Return the steps of each branch, in the order of their last tries."""
        by_branch = {}
        for branch, name in reversed(self.effects):
            if name not in self.racers:
                by_branch.setdefault(branch, {}).setdefault(name)
        return {branch: list(names) for branch, names in by_branch.items()}


class PlainJob:
    """Does what a durable job promises to do, in one process and with no broker."""

    def __init__(self, winners):
        self.winners = winners
        self._received = Counter()

    async def step(self, name, fn):
        for _ in range(MAX_TRIES - 1):
            try:
                return await fn()
            except Exception:  # noqa: BLE001
                continue
        return await fn()

    async def patched(self, name):
        return True

    async def sleep(self, name, duration):
        pass

    async def wait_for_signal(self, signal):
        return f"value of {signal}"

    async def receive(self, name, message):
        self._received[message] += 1
        return self._received[message]


class Interpreter:
    """Runs a program. `disturb` is called before each node and inside each step, and can suspend or
    crash the job.
    """

    def __init__(self, job, world, call, disturb, version=1):
        self._version = version
        self._job, self._world, self._run_child, self._disturb = job, world, call, disturb

    async def run(self, block, scope="", branch=""):
        values = []
        for kind, name, *arguments in block:
            await self._disturb(scope + name, can_suspend=True)
            values.append(await getattr(self, f"_{kind}")(scope + name, scope, branch, *arguments))
        return values

    def _took(self, name, path):
        self._world.took(name, path)
        return path

    async def _step(self, name, scope, branch, failures=0, error="", delay_s=0):
        async def effect():
            self._world.effects.append((branch, name))
            await self._disturb(name, can_suspend=False)
            if delay_s:
                await asyncio.sleep(delay_s)
            if error in LIBRARIES:
                LIBRARIES[error][0]()
            if self._world.effects.count((branch, name)) <= failures:
                raise (
                    Declined(name, code=51)
                    if error == "Declined"
                    else ConnectionResetError(104, name)
                )
            return name.upper()

        self._world.unfinished.add(name)
        try:
            return await self._job.step(name, effect)
        finally:
            self._world.unfinished.discard(name)

    async def _sleep(self, name, scope, branch):
        return await self._job.sleep(name, "1s")

    async def _signal(self, name, scope, branch):
        return await self._job.wait_for_signal(name)

    async def _message(self, name, scope, branch, topic):
        return await self._job.receive(name, topic)

    async def _call(self, name, scope, branch, fails):
        return await self._run_child(self._job, name, fails)

    async def _patch(self, name, scope, branch, new, old):
        is_new = self._version == 2 and self._took("patch", await self._job.patched("change"))
        return await self.run(new if is_new else old, scope, branch)

    async def _real_error(self, name, scope, branch, library, handler):
        _, kind, read = LIBRARIES[library]
        try:
            await self._step(name, scope, branch, error=library)
        except kind as error:
            return [self._took(name, repr(read(error))), await self.run(handler, scope, branch)]

    async def _cancel(self, name, scope, branch, join, blocks, compensation):
        is_plain = isinstance(self._job, PlainJob)

        async def work(index):
            await self._try(
                f"{name}/{index}", scope, f"{name}/{index}", blocks[index], "Exception", [], []
            )
            if not is_plain:
                await self._job.wait_for_signal(f"never {index}")

        try:
            await (
                JOINS[join]([functools.partial(work, index) for index in range(len(blocks))])
                if join
                else work(0)
            )
            if is_plain:
                raise CancelRequested
            await self._step("publish", scope, branch)
        except CancelRequested:
            await self.run([["step", "undo"], *compensation], scope, branch)
            raise

    async def _loop(self, name, scope, branch, body):
        return [await self.run(body, f"{name}.{index}.", branch) for index in range(2)]

    async def _try(self, name, scope, branch, body, caught, handler, last):
        try:
            values = await self.run(body, scope, branch)
        except ERRORS.get(caught, ()) as error:
            return [self._took(name, describe(error)), await self.run(handler, scope, branch)]
        else:
            return [self._took(name, "no error"), values]
        finally:
            await self.run(last, scope, branch)

    async def _gather(self, name, scope, branch, blocks):
        branches = (self.run(block, scope, f"{name}/{index}") for index, block in enumerate(blocks))
        results = await asyncio.gather(*branches, return_exceptions=True)
        return [
            describe(result) if isinstance(result, BaseException) else result for result in results
        ]

    async def _fan_out(self, name, scope, branch, steps):
        """At most one step fails permanently, and the slower ones are still running then."""
        return await asyncio.gather(
            *(
                self._step(
                    scope + step, scope, scope + step, failures, error, 0 if failures else 0.002
                )
                for _, step, failures, error in steps
            )
        )

    async def _ask(self, name, scope, branch):
        """The signal is sent only after the step that requests it."""

        async def request():
            await asyncio.sleep(0.002)
            return await self._step(f"request {name}", scope, name)

        return await asyncio.gather(self._job.wait_for_signal(f"reply {name}"), request())

    async def _race(self, name, scope, branch, racers):
        def start(kind, racer, *arguments):
            return getattr(self, f"_{kind}")(scope + racer, scope, name, *arguments)

        self._world.racers.update(scope + racer[1] for racer in racers)
        if isinstance(self._job, PlainJob):
            winner = self._took(name, min(self._job.winners.get(name, {0})))
            return [winner, await start(*racers[winner])]
        tasks = [asyncio.create_task(start(*racer)) for racer in racers]
        done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in pending:
            task.cancel()
        winner = min(map(tasks.index, done))
        value = tasks[winner].result()
        return [self._took(name, winner), value]


def describe(error):
    """Return what a handler can learn from an error."""
    if hasattr(error, "error_message"):
        return f"call failed: {error.error_message}"
    return f"{type(error).__name__} {error} {getattr(error, 'code', None)} {getattr(error, 'errno', None)}"
