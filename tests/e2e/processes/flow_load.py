"""Generates flows that cover every failure policy, and merges children into them while they run."""

import asyncio
import dataclasses
import itertools
import math
import random
import time
from collections import Counter
from typing import Final

from anvilmq import AwaitChildren, Fail, Job, JobDef, Spec, errors, fixed
from anvilmq.options import OnFailure
from tests.e2e.processes.load import Load
from tests.support.history import Add, AddOutcome, Edge

PRODUCERS: Final = 4
MERGED: Final = ("late-1", "late-2")
MERGE_WITHIN_S: Final = 0.05
"""Roughly the duration of a flow, so that some merges arrive before the root finishes and some
after.
"""


@dataclasses.dataclass(frozen=True)
class Node:
    """A flow node with its handler name, its children by key, and its expected final state."""

    handler: str
    children: tuple[tuple[str, Node], ...] = ()
    on_failure: OnFailure = "ignore"
    ends: str = "completed"


_LEAF: Final = Node("complete")
_SLOW: Final = Node("complete slowly")
_FLAKY: Final = Node("fail once")
_BROKEN: Final = Node("fail", ends="failed")

TREES: Final = (
    Node("complete", (("a", _LEAF), ("b", _LEAF))),
    Node("complete", (("a", Node("complete", (("a", _FLAKY), ("b", _LEAF)))), ("b", _FLAKY))),
    Node("complete", (("a", _BROKEN), ("b", _SLOW))),
    Node(
        "complete",
        (("a", dataclasses.replace(_BROKEN, on_failure="continue_parent")), ("b", _SLOW)),
    ),
    # The middle job fails with its child. The failure does not propagate further, so the root still
    # runs.
    Node(
        "complete",
        (
            (
                "a",
                Node(
                    "complete",
                    (("a", dataclasses.replace(_BROKEN, on_failure="fail_parent")),),
                    ends="failed",
                ),
            ),
            ("b", _LEAF),
        ),
    ),
    Node("add two children", (("a", _LEAF),)),
)


class FlowLoad:
    """Adds flows to a `Load`, sharing its queue, worker and history. `merges` counts merge requests
    by outcome.
    """

    def __init__(self, load: Load, rng: random.Random) -> None:
        self.merges: Counter[AddOutcome] = Counter()
        self._load = load
        self._rng = rng
        self._numbers = itertools.count(1)
        app, queue = load.app, load.queue

        @app.job(queue=queue, name="complete")
        async def complete(job: Job, args: str) -> None:
            with load.running(job, args):
                pass

        @app.job(queue=queue, name="complete slowly")
        async def complete_slowly(job: Job, args: str) -> None:
            with load.running(job, args):
                await asyncio.sleep(0.05)

        @app.job(queue=queue, name="fail once", max_attempts=2, backoff=fixed("20ms"))
        async def fail_once(job: Job, args: str) -> None:
            with load.running(job, args):
                if job.attempt == 1:
                    raise RuntimeError("the first attempt")

        @app.job(queue=queue, name="fail")
        async def fail(job: Job, args: str) -> None:
            with load.running(job, args):
                raise Fail("intentional failure")

        @app.job(queue=queue, name="add two children")
        async def add_two_children(job: Job, args: str) -> None:
            with load.running(job, args):
                await self._add_children(job, args)
                if any(child.state != "completed" for child in (await job.children()).values()):
                    raise AwaitChildren

        jobs: tuple[JobDef[str, None], ...] = (
            complete,
            complete_slowly,
            fail_once,
            fail,
            add_two_children,
        )
        self._jobs = {job.name: job for job in jobs}

    async def produce(self) -> None:
        """Add flows from several concurrent producers until the load stops."""
        async with asyncio.TaskGroup() as group:
            for _ in range(PRODUCERS):
                group.create_task(self._producer())

    async def _producer(self) -> None:
        while not self._load.stopping:
            number = next(self._numbers)
            await self.add(TREES[number % len(TREES)], f"flow-{number}")

    async def add(self, tree: Node, root: str) -> None:
        """Add one flow, and then try to merge children into it."""
        spec = self._spec(tree, root, idempotency_key=root)
        try:
            await self._load.app.add_flow(spec)
        except errors.Unavailable:
            outcome = AddOutcome.UNKNOWN
        else:
            outcome = AddOutcome.ACKNOWLEDGED
        self._record(tree, root, unit=root, outcome=outcome)
        if outcome is AddOutcome.ACKNOWLEDGED:
            await asyncio.sleep(self._rng.uniform(0, MERGE_WITHIN_S))
            await self._merge(tree, root)

    def _spec(
        self,
        node: Node,
        payload: str,
        on_failure: OnFailure | None = None,
        idempotency_key: str | None = None,
    ) -> Spec[None]:
        children = {
            key: self._spec(child, f"{payload}/{key}", child.on_failure)
            for key, child in node.children
        }
        return self._jobs[node.handler].spec(
            payload, children=children, on_failure=on_failure, idempotency_key=idempotency_key
        )

    def _record(self, node: Node, payload: str, unit: str, outcome: AddOutcome) -> None:
        self._load.history.adds.append(Add(payload, outcome, unit=unit, ends=node.ends))
        for key, child in node.children:
            child_payload = f"{payload}/{key}"
            self._load.history.edges.append(
                Edge(payload, child_payload, on_failure=child.on_failure)
            )
            self._record(child, child_payload, unit, outcome)

    async def _merge(self, tree: Node, root: str) -> None:
        children = {key: self._spec(_LEAF, f"{root}/{key}", "ignore") for key in MERGED}
        try:
            await self._load.app.add_flow_merge(self._jobs[tree.handler], root, children)
        except errors.FlowTargetTerminal, errors.FlowTargetActive:
            outcome = AddOutcome.REJECTED
        except errors.Unavailable:
            outcome = AddOutcome.UNKNOWN
        else:
            outcome = AddOutcome.ACKNOWLEDGED
        self.merges[outcome] += 1
        self._record_late(root, MERGED, f"merge under {root}", outcome)

    async def _add_children(self, job: Job, payload: str) -> None:
        # A later attempt repeats this call. It finds the existing children even if the first
        # response was lost.
        keys = ("grown-1", "grown-2")
        outcome = AddOutcome.UNKNOWN
        try:
            await job.add_children(
                {key: self._spec(_LEAF, f"{payload}/{key}", "ignore") for key in keys}
            )
            outcome = AddOutcome.ACKNOWLEDGED
        finally:
            self._record_late(payload, keys, f"children of {payload}", outcome)

    def _record_late(
        self, parent: str, keys: tuple[str, ...], unit: str, outcome: AddOutcome
    ) -> None:
        since_s = time.monotonic() if outcome is AddOutcome.ACKNOWLEDGED else math.inf
        for key in keys:
            child_payload = f"{parent}/{key}"
            self._load.history.adds.append(Add(child_payload, outcome, unit=unit))
            if outcome is not AddOutcome.REJECTED:
                self._load.history.edges.append(Edge(parent, child_payload, since_s))
