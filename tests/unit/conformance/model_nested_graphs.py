"""A model of rules 9.6, 9.8, 9.11 and 9.12. It shares no code with the broker, and recomputes
everything after each event.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

FINISHED = {"completed", "failed", "cancelled", "skipped_by_failure"}
RUNNING = {"active", "stopping"}


@dataclass(frozen=True)
class Graph:
    name: str
    steps: dict[str, Step]
    has_deadline: bool = False


@dataclass(frozen=True)
class Step:
    """`reads` names the steps whose states and optional results are in the payload."""

    after: tuple[str, ...] = ()
    reads: tuple[str, ...] = ()
    optional: bool = False
    cleanup: bool = False
    template: Graph | None = None
    items: int | None = None
    parallelism: int = 0
    max_failures: int | None = None


@dataclass
class Node:
    """A job, a loop or a graph. `stop` is its state once its clean-up has finished."""

    step: Step
    status: str = "held"
    children: dict[str, Node] = field(default_factory=dict)
    payload: Any = None
    result: Any = None
    stop: str = ""
    was_stopped: bool = False
    cleaning: bool = False
    cleanup_failed: bool = False
    has_timer: bool = False
    has_started: bool = False

    @property
    def finished(self) -> bool:
        return self.status in FINISHED

    @property
    def counts_as_failed(self) -> bool:
        return self.status == "skipped_by_failure" or (
            self.status in ("failed", "cancelled") and not self.step.optional
        )

    @property
    def cleanups(self) -> list[Node]:
        return [child for child in self.children.values() if child.step.cleanup]

    def walk(self, path: str = "") -> Iterator[tuple[str, Node]]:
        yield path, self
        for name, child in self.children.items():
            yield from child.walk(f"{path}/{name}".lstrip("/"))

    def start(self, payload: Any) -> None:
        step = self.step
        if step.items is not None:
            self.children = self.children or {
                str(n): Node(Step(template=step.template)) for n in range(step.items)
            }
        elif step.template:
            self.children = self.children or {
                name: Node(one) for name, one in step.template.steps.items()
            }
            self.has_timer = step.template.has_deadline
        else:
            self.status, self.payload = "waiting", payload if self.payload is None else self.payload
            return
        self.status, self.has_started = "started", True

    def settle(self) -> None:
        """Let this node and its descendants proceed as far as they can."""
        before = None
        while self.status == "started" and before != (
            before := [node.status for _, node in self.walk()]
        ):
            for child in self.children.values():
                child.settle()
            if self.step.items is None:
                self._start_steps()
            elif not self.stop:
                self._start_items()
            if all(child.finished for child in self.children.values()):
                self._finish()

    def _start_steps(self) -> None:
        main = [child for child in self.children.values() if not child.step.cleanup]
        if self.cleanups and not self.cleaning and all(child.finished for child in main):
            self.cleaning = self.has_timer = True
        for child in self.children.values():
            step = child.step
            dependencies = [self.children[name] for name in (*step.after, *step.reads)]
            if (
                child.status != "held"
                or not all(one.finished for one in dependencies)
                or step.cleanup > self.cleaning
            ):
                continue
            if any(
                one.counts_as_failed and one.step.cleanup == step.cleanup for one in dependencies
            ):
                child.status = "skipped_by_failure"
                continue
            payload: dict[str, Any] = {name: self.children[name].outcome() for name in step.reads}
            if step.cleanup:
                payload["flow"] = self.stop or (
                    "failed" if any(one.counts_as_failed for one in main) else "completed"
                )
            child.start(payload)

    def outcome(self) -> list[Any]:
        return [
            self.status.removesuffix("_by_failure"),
            self.result if self.status == "completed" else None,
        ]

    def _start_items(self) -> None:
        items, step = list(self.children.values()), self.step
        failures = sum(item.status in ("failed", "cancelled") for item in items)
        for index, item in enumerate(items):
            busy = sum(other.status != "held" and not other.finished for other in items)
            if step.max_failures is not None and failures > step.max_failures:
                if not item.finished and not item.has_started:
                    item.cancel(force=True)
                    item.status, item.was_stopped = "skipped_by_failure", False
            elif item.status == "held" and not 0 < step.parallelism <= busy:
                item.start({"item": index})

    def _finish(self) -> None:
        children = self.children
        completed = {
            name: child
            for name, child in children.items()
            if child.status == "completed" and not child.step.cleanup
        }
        below = any(child.cleanup_failed and not child.step.cleanup for child in children.values())
        self.cleanup_failed = any(child.counts_as_failed for child in self.cleanups) or bool(
            self.stop and below
        )
        if self.step.items is None:
            followed = {
                name
                for child in completed.values()
                for name in (*child.step.after, *child.step.reads)
            }
            self.result = {
                name: child.result for name, child in completed.items() if name not in followed
            }
            has_failed = any(child.counts_as_failed for child in children.values())
        else:
            self.result = [item.result for item in completed.values()]
            skipped = any(item.status == "skipped_by_failure" for item in children.values())
            has_failed = skipped or len(children) - len(completed) > (self.step.max_failures or 0)
        self.status = (
            "failed"
            if self.cleanup_failed
            else self.stop or ("failed" if has_failed else "completed")
        )

    def _owes_cleanup(self) -> bool:
        return any(
            not child.finished and (child.step.cleanup or child._owes_cleanup())
            for child in self.children.values()
        )

    def cancel(
        self, *, force: bool = False, state: str = "cancelled", is_awaited: bool = False
    ) -> None:
        if self.finished:
            return
        is_busy = not all(child.finished for child in self.children.values())
        waits = not force and (self._owes_cleanup() or (is_awaited and is_busy))
        if not waits:
            self.status, self.was_stopped = "stopping" if self.status in RUNNING else state, True
        elif not self.stop and not self.cleaning:
            self.status, self.stop, self.was_stopped, self.has_started = (
                "started",
                state,
                True,
                True,
            )
            self.has_timer = bool(self.cleanups)
        for child in self.children.values():
            if force or not child.step.cleanup:
                child.cancel(force=force, is_awaited=waits)

    def time_out(self, *, is_awaited: bool) -> None:
        if self.cleaning:
            for child in self.children.values():
                child.cancel(force=True)
            self.status, self.cleanup_failed = "failed", True
        elif self.stop and self.cleanups:
            self.cleaning = True
        elif self.stop:
            self.cancel(force=True, state=self.stop)
        else:
            self.cancel(state="failed", is_awaited=is_awaited)
            self.has_timer |= not self._owes_cleanup()

    def retry(self) -> None:
        """Reset a node that did not complete, keeping whatever does not depend on its failures."""
        failures, restarted = set[str](), set[str]()
        for name, child in self.children.items():
            step, reset = child.step, failures | restarted
            is_new_run = step.cleanup and any(
                not self.children[other].step.cleanup for other in reset
            )
            if is_new_run or reset & {*step.after, *step.reads}:
                restarted.add(name)
                self.children[name] = Node(step)
            elif child.counts_as_failed or (self.was_stopped and child.status == "cancelled"):
                failures.add(name)
                child.retry()
        self.status, self.stop = "held", ""
        self.was_stopped = self.cleaning = self.cleanup_failed = self.has_timer = (
            self.has_started
        ) = False
