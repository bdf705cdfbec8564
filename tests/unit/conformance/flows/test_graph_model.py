"""Random graphs with random failures, cancellations, removals, signals and retries behave like
`model_graphs`.
"""

import json
import random

import pytest

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.flows import CancelFlow, RetryFlow
from anvilmq_broker.domain.messages.jobs import DeleteJob, RetryJob
from anvilmq_broker.store.handlers.graphs import progress, waves
from tests.support import bundles, graphs, thorough
from tests.support.rules import rule
from tests.unit.conformance.model_graphs import FINISHED, RUNNING, Model, Step

GRAPHS = thorough.size("ANVILMQ_TEST_GRAPHS", 20)
TIMEOUT_MS = 60_000
REPORTED = {"held": "waiting_children", "started": "waiting_children", "stopping": "active"}


def random_steps(rng):
    steps = {}
    for index in range(rng.randint(2, 8)):
        earlier = list(steps)
        with_fields = [name for name in earlier if not steps[name].loops_over]
        step = Step(
            after=rng.sample(earlier, min(index, rng.randint(0, 2))), optional=rng.random() < 0.2
        )
        if index and rng.random() < 0.2:
            step.is_signal = True
        elif index:
            step.reads = rng.sample(earlier, rng.randint(0, 1))
            if rng.random() < 0.3:
                step.loops_over, step.parallelism = rng.choice(with_fields), rng.randint(0, 2)
        if index and rng.random() < 0.2:
            step.when = rng.choice(with_fields)
        if step.dependencies:
            step.run_if = rng.choices(["succeeded", "failed", "finished"], [6, 1, 2])[0]
        steps[f"s{index}"] = step
    return steps


def to_message(name, step):
    options = {"run_if": step.run_if, "optional": step.optional}
    data = {other: f"$(steps.{other}.result)" for other in step.reads}
    if step.is_signal:
        options["signal"] = TIMEOUT_MS
    if step.when:
        options["when"] = (f"$(steps.{step.when}.result.go)", [True])
    if step.loops_over:
        options |= {
            "for_each": f"$(steps.{step.loops_over}.result.items)",
            "parallelism": step.parallelism,
        }
        data["item"] = "$(item)"
    return graphs.step(name, *step.after, data=data, **options)


class Run:
    """Applies each event to the store and to the model, and compares them."""

    def __init__(self, store, rng):
        self.store, self.rng, self.model = store, rng, Model(random_steps(rng))
        messages = [to_message(name, step) for name, step in self.model.steps.items()]
        self.graph = graphs.add_graph(store, *rng.sample(messages, len(messages)))
        self.deliveries = {}
        self.compare()

    def compare(self):
        if self.store.store.has_deferred_work() and self.rng.random() < 0.1:
            self.store.reopen()
        graphs.run_deferred_work(self.store)
        self.model.settle()
        nodes = {
            path: node for path, node in self.model.nodes().items() if node.status != "removed"
        }
        assert self.graph.states() == {
            path: REPORTED.get(node.status, node.status) for path, node in nodes.items()
        }

    def pick(self, accept):
        paths = [
            path
            for path, node in self.model.nodes().items()
            if node.status != "removed" and accept(path, node)
        ]
        return self.rng.choice(paths) if paths else None

    def random_result(self):
        items = [self.rng.randrange(1_000) for _ in range(self.rng.randint(0, 4))]
        return {"go": self.rng.random() < 0.7, "items": items} if self.rng.random() < 0.95 else {}

    def claim(self):
        for delivery in self.store.claim(2):
            (path,) = [
                path for path, job in self.graph.records().items() if job.number == delivery.number
            ]
            node = self.model.nodes()[path]
            assert (node.status, node.payload) == ("waiting", json.loads(delivery.data))
            node.status, self.deliveries[path] = "active", delivery

    def complete(self, status="completed"):
        paths = self.rng.sample(
            sorted(self.deliveries), min(len(self.deliveries), self.rng.randint(1, 2))
        )
        settlements = []
        for path in paths:
            node, delivery = self.model.nodes()[path], self.deliveries.pop(path)
            node.status, node.result = (
                "cancelled" if node.status == "stopping" else status,
                self.random_result(),
            )
            done = bundles.complete(delivery, json.dumps(node.result).encode())
            settlements.append(done if status == "completed" else bundles.fail(delivery))
        assert not settlements or not self.store.settle(*settlements).rejected

    def fail(self):
        self.complete("failed")

    def cancel(self):
        path = self.pick(lambda *_: True)
        if not path and self.rng.random() < 0.5:
            self.store.send(CancelFlow(self.graph.ref))
        else:
            self.store.cancel(self.graph[path])
        self.model.cancel(path)

    def remove(self):
        # The model does not cover the loss of a result while a loop is still reading it.
        read = {
            name
            for step in self.model.steps.values()
            if step.status == "started"
            for name in step.uses
        }
        if path := self.pick(lambda path, _: path and path not in read):
            self.store.send(DeleteJob(self.graph[path], force=True))
            self.model.remove(path)
            self.deliveries = {
                key: job
                for key, job in self.deliveries.items()
                if self.model.nodes()[key].status in RUNNING
            }

    def signal(self, accept=lambda node: True):
        if path := self.pick(
            lambda _, node: (
                getattr(node, "is_signal", False) and node.signal is None and accept(node)
            )
        ):
            step, value = self.model.steps[path], self.random_result()
            assert isinstance(self.graph.signal(path, value), Rejection) == (
                step.status in FINISHED
            )
            step.signal = None if step.status in FINISHED else value

    def time_out(self):
        self.store.clock.advance(TIMEOUT_MS)
        steps = {
            name: step
            for name, step in self.model.steps.items()
            if step.is_signal and step.status != "removed"
        }
        self.store.reap(expired=[self.graph[name] for name in steps])
        for step in steps.values():
            step.status = "failed" if step.status == "started" else step.status

    def retry_flow(self):
        outcome = self.store.send(RetryFlow(self.graph.ref))
        assert isinstance(outcome, Rejection) != self.model.retry(""), outcome

    def retry_job(self):
        if path := self.pick(lambda path, node: path and node.status in FINISHED):
            outcome = self.store.send(RetryJob(self.graph[path], force=True))
            assert isinstance(outcome, Rejection) != self.model.retry(path), outcome

    def play(self):
        weights = {
            self.claim: 30, self.complete: 30, self.fail: 6, self.cancel: 3, self.remove: 1, self.signal: 5,
            self.time_out: 2, self.retry_flow: 5, self.retry_job: 5,
        }  # fmt: skip
        for event in self.rng.choices(list(weights), list(weights.values()), k=40):
            event()
            self.compare()
        for _ in range(100):
            if self.model.root.status in FINISHED and not self.deliveries:
                break
            for event in (
                self.claim,
                self.complete,
                lambda: self.signal(lambda node: node.status == "started"),
            ):
                event()
                self.compare()
        assert self.model.root.status in FINISHED
        assert self.store.claim() == []
        if self.model.root.status == "completed":
            assert self.graph.result() == self.model.root.result


@rule("9.2")
@rule("9.3")
@pytest.mark.parametrize("budget", [progress.BUDGET, 1])
def test_random_graphs_match_the_model(store, monkeypatch, budget):
    """With a budget of 1, almost every change goes through a deferred task."""
    monkeypatch.setattr(progress, "BUDGET", budget)
    monkeypatch.setattr(waves, "_MIN_UNITS", min(budget, waves._MIN_UNITS))
    for seed in range(GRAPHS):
        print(f"seed {seed + budget}")
        Run(store, random.Random(seed + budget)).play()
        assert store.store.violations() == []
