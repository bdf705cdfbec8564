"""A model of section 9 of the semantics. It shares no code with the broker, and recomputes
everything after each event.
"""

import itertools
from dataclasses import dataclass, field
from typing import Any

FINISHED = {"completed", "failed", "cancelled", "removed", "skipped", "skipped_by_failure"}
BROKEN = {"failed", "cancelled", "removed"}
RUNNING = {"active", "stopping"}


@dataclass
class Node:
    """An item or a step. Its status is held, started, waiting, or in RUNNING or FINISHED."""

    status: str = "held"
    result: Any = None
    payload: Any = None
    created: int = field(default_factory=itertools.count().__next__)

    def cancel(self) -> None:
        if self.status not in FINISHED:
            self.status = "stopping" if self.status in RUNNING else "cancelled"


@dataclass
class Step(Node):
    """`reads`, `when` and `loops_over` name the steps whose results are used as data, as a
    condition and as items.
    """

    after: list[str] = field(default_factory=list)
    reads: list[str] = field(default_factory=list)
    when: str = ""
    loops_over: str = ""
    parallelism: int = 0
    is_signal: bool = False
    run_if: str = "succeeded"
    optional: bool = False
    items: list[Node] = field(default_factory=list)
    signal: Any = None

    @property
    def uses(self) -> list[str]:
        return [name for name in (*self.reads, self.when, self.loops_over) if name]

    @property
    def dependencies(self) -> list[str]:
        return self.after + self.uses

    @property
    def counts_as_failed(self) -> bool:
        return self.status == "skipped_by_failure" or (self.status in BROKEN and not self.optional)


class Model:
    """The expected state of a graph whose steps are given in an order in which they could run."""

    def __init__(self, steps: dict[str, Step]) -> None:
        self.steps = steps
        self.root = Node("started")
        self.settle()

    def nodes(self) -> dict[str, Node]:
        items = {
            f"{name}/{index}": item
            for name, step in self.steps.items()
            for index, item in enumerate(step.items)
        }
        return {"": self.root, **self.steps, **items}

    def settle(self) -> None:
        """Let every node proceed as far as it can."""
        for step in self.steps.values():
            if step.status == "held" and all(
                self.steps[name].status in FINISHED for name in step.dependencies
            ):
                self._start(step)
            if step.status == "started" and step.loops_over:
                self._loop(step)
            elif step.status == "started" and step.signal is not None:
                step.status, step.result = "completed", step.signal
        steps = self.steps.values()
        if self.root.status == "started" and all(step.status in FINISHED for step in steps):
            completed = {
                name: step for name, step in self.steps.items() if step.status == "completed"
            }
            followed = {name for step in completed.values() for name in step.dependencies}
            self.root.status = (
                "failed" if any(step.counts_as_failed for step in steps) else "completed"
            )
            self.root.result = {
                name: step.result for name, step in completed.items() if name not in followed
            }

    def _start(self, step: Step) -> None:
        any_failed = any(self.steps[name].counts_as_failed for name in step.dependencies)
        missing = [self.steps[name] for name in step.uses if self.steps[name].status != "completed"]
        if step.run_if == "succeeded" and any_failed:
            step.status = "skipped_by_failure"
        elif step.run_if == "failed" and not any_failed:
            step.status = "skipped"
        elif any(other.counts_as_failed for other in missing):
            step.status = "skipped_by_failure"
        elif missing:
            condition = self.steps[step.when].status if step.when else "completed"
            is_decided = condition == "completed" or (condition == "skipped" and not step.is_signal)
            step.status = "skipped" if is_decided else "failed"
        elif step.when and "go" not in self.steps[step.when].result:
            step.status = "failed"
        elif step.when and not self.steps[step.when].result["go"]:
            step.status = "skipped"
        elif step.loops_over and "items" not in self.steps[step.loops_over].result:
            step.status = "failed"
        elif step.loops_over:
            count = len(self.steps[step.loops_over].result["items"])
            kept = [Node() if item.status == "removed" else item for item in step.items]
            step.status, step.items = "started", kept or [Node() for _ in range(count)]
        else:
            step.status, step.payload = "started" if step.is_signal else "waiting", self._data(step)
        if step.status in FINISHED:
            for item in step.items:
                item.cancel()

    def _data(self, step: Step) -> dict[str, Any]:
        return {name: self.steps[name].result for name in step.reads}

    def _loop(self, step: Step) -> None:
        # An item that a retry has recreated is released after the others.
        for index, item in sorted(enumerate(step.items), key=lambda pair: pair[1].created):
            busy = sum(other.status in ("waiting", *RUNNING) for other in step.items)
            if item.status == "held" and not 0 < step.parallelism <= busy:
                value = self.steps[step.loops_over].result["items"][index]
                item.status, item.payload = "waiting", {**self._data(step), "item": value}
        if all(item.status in FINISHED for item in step.items):
            step.status = (
                "completed" if all(item.status == "completed" for item in step.items) else "failed"
            )
            step.result = [item.result for item in step.items]

    def cancel(self, path: str) -> None:
        if self.nodes()[path].status in FINISHED:
            return
        for other, node in self.nodes().items():
            if not path or path in (other, other.partition("/")[0]):
                node.cancel()

    def remove(self, path: str) -> None:
        for other, node in self.nodes().items():
            if path in (other, other.partition("/")[0]):
                node.status = "removed"

    def retry(self, path: str) -> bool:
        """Retry a finished node, or the flow if the path is empty. Return False if that must be
        rejected.
        """
        nodes = self.nodes()
        if self.root.status == "completed" and any(
            step.status == "removed" for step in self.steps.values()
        ):
            return False
        targets = {path} if path else self._failures()
        for name in targets & self.steps.keys():
            if self.steps[name].status != "completed":
                targets |= self._broken_items(name)
        owners = {target.partition("/")[0] for target in targets}
        restarted = {
            name for name in targets & self.steps.keys() if self.steps[name].status == "completed"
        }
        restarted = {name for name in restarted if self.steps[name].loops_over}
        for name, step in self.steps.items():
            if (owners | restarted) & set(step.dependencies):
                restarted.add(name)
        reset = (
            targets | restarted | {name for name in owners if self.steps[name].status in FINISHED}
        )
        # Only a retry that names a loop runs the items that have been removed from it.
        for name in (reset & self.steps.keys()) - restarted - {path}:
            loop = self.steps[name]
            if loop.status in FINISHED - {"removed"} and any(
                item.status == "removed" for item in loop.items
            ):
                return False
        if any(
            node.status in RUNNING and reset & {other, other.partition("/")[0]}
            for other, node in nodes.items()
        ):
            return False
        for other in reset:
            node = nodes[other]
            if node.status not in ("held", "removed"):
                node.status, node.signal = "held", None
            if other in restarted and node.status != "removed":
                node.items = []
        if reset:
            self.root.status = "started"
        return True

    def _failures(self) -> set[str]:
        failures = set()
        for name, step in self.steps.items():
            was_cancelled = step.status == "stopping" or step.status == "cancelled"
            if step.status == "removed":
                continue
            if step.counts_as_failed or (
                was_cancelled and (not step.optional or self.root.status == "cancelled")
            ):
                failures.add(name)
            elif step.status == "started":
                failures |= self._broken_items(name)
        return failures

    def _broken_items(self, name: str) -> set[str]:
        items = enumerate(self.steps[name].items)
        return {
            f"{name}/{index}" for index, item in items if item.status in ("failed", "cancelled")
        }
