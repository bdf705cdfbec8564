"""Random nested graphs with clean-up, deadlines and tolerant loops match `model_nested_graphs`."""

import json
import random

import pytest

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.flows import CancelFlow, RetryFlow
from anvilmq_broker.domain.messages.jobs import CancelJob
from anvilmq_broker.store.handlers.graphs import progress, waves
from tests.support import bundles, graphs, thorough
from tests.support.rules import rule
from tests.unit.conformance.model_nested_graphs import RUNNING, Graph, Node, Step

GRAPHS = thorough.size("ANVILMQ_TEST_GRAPHS", 6)
REPORTED = {"held": "waiting_children", "started": "waiting_children", "stopping": "active"}


def random_graph(rng, name, depth):
    steps, main = {}, rng.randint(1, 3)
    for index in range(main + rng.choice([0, 1, 1, 2])):
        options = {"optional": rng.random() < 0.2, "cleanup": index >= main}
        options["after"] = tuple(rng.sample(list(steps), min(index, rng.randint(0, 1))))
        if depth and rng.random() < 0.35:
            options["template"] = random_graph(rng, f"{name}-{index}", depth - 1)
        if rng.random() < 0.3:
            options |= {"items": rng.randint(1, 3), "parallelism": rng.randint(0, 2)}
            options["max_failures"] = rng.choice([None, 0, 0, 1])
        elif "template" not in options:
            options["reads"] = tuple(rng.sample(list(steps), min(index, rng.randint(0, 2))))
        steps[f"s{index}"] = Step(**options)
    return Graph(name, steps, has_deadline=rng.random() < 0.4)


def to_message(store, name, step):
    data = {other: [f"$(steps.{other}.state)", f"$(steps.{other}.result?)"] for other in step.reads}
    options = {
        "optional": step.optional,
        "data": data | ({"flow": "$(flow.state)"} if step.cleanup else {}),
    }
    if step.items is not None:
        options |= {
            "for_each": list(range(step.items)),
            "parallelism": step.parallelism,
            "data": {"item": "$(item)"},
        }
        options["max_failures"] = step.max_failures
    if step.template:
        steps, fields = to_messages(store, step.template)
        assert not isinstance(
            graphs.store_template(store, step.template.name, *steps, **fields), Rejection
        )
        options |= {"template": step.template.name, "data": {}}
    return graphs.step(name, *step.after, **options)


def to_messages(store, graph):
    main, cleanups = [], []
    for name, step in graph.steps.items():
        (cleanups if step.cleanup else main).append(to_message(store, name, step))
    return main, {"finally_steps": cleanups, "timeout_ms": 60_000 * graph.has_deadline}


class Run:
    """Applies each event to the store and to the model, and compares them."""

    def __init__(self, store, rng):
        definition = random_graph(rng, "t", 2)
        self.store, self.rng, self.root = store, rng, Node(Step(template=definition))
        steps, fields = to_messages(store, definition)
        self.graph, self.deliveries = graphs.add_graph(store, *steps, **fields), {}
        self.root.start(None)
        self.compare()

    def compare(self):
        if self.store.store.has_deferred_work() and self.rng.random() < 0.1:
            self.store.reopen()
        graphs.run_deferred_work(self.store)
        self.root.settle()
        self.nodes, self.records = dict(self.root.walk()), self.graph.records()
        expected = {
            path: REPORTED.get(node.status, node.status) for path, node in self.nodes.items()
        }
        assert {path: graphs.state_of(job) for path, job in self.records.items()} == expected
        started = {path: node for path, node in self.nodes.items() if node.status == "started"}
        assert {path: bool(self.records[path].expires_at_ms) for path in started} == {
            path: node.has_timer for path, node in started.items()
        }

    def pick(self, accept):
        paths = [path for path, node in self.nodes.items() if accept(node)]
        return self.rng.choice(paths) if paths else None

    def claim(self):
        for delivery in self.store.claim(2):
            (path,) = [path for path, job in self.records.items() if job.number == delivery.number]
            node = self.nodes[path]
            assert (node.status, node.payload) == ("waiting", json.loads(delivery.data)), path
            node.status, node.has_started, self.deliveries[path] = "active", True, delivery

    def complete(self, status="completed"):
        if path := self.pick(lambda node: node.status in RUNNING):
            node, delivery = self.nodes[path], self.deliveries.pop(path)
            node.status, node.result = (
                "cancelled" if node.status == "stopping" else status,
                self.rng.randrange(1_000),
            )
            done = bundles.complete(delivery, b"%d" % node.result)
            self.store.settle_one(done if status == "completed" else bundles.fail(delivery))

    def fail(self):
        self.complete("failed")

    def cancel(self):
        path, force = self.rng.choice(["", self.pick(lambda _: True)]), self.rng.random() < 0.2
        ref = bundles.ref(self.records[path])
        self.store.send(
            CancelJob(ref, force=force)
            if path or self.rng.random() < 0.5
            else CancelFlow(ref, force=force)
        )
        owes_cleanup = any(node.step.cleanup and not node.finished for node in self.nodes.values())
        self.nodes[path].cancel(force=force, is_awaited=owes_cleanup)

    def time_out(self):
        if (
            path := self.pick(lambda node: node.status == "started" and node.has_timer)
        ) is not None:
            self.store.clock.advance(3_600_000)
            self.store.reap(expired=[bundles.ref(self.records[path])])
            owes_cleanup = any(
                node.step.cleanup and not node.finished for node in self.nodes.values()
            )
            self.nodes[path].time_out(is_awaited=owes_cleanup)

    def retry(self):
        if self.root.finished and self.root.status != "completed" and not self.deliveries:
            assert self.store.send(RetryFlow(self.graph.ref)).count
            self.root.retry()
            self.root.start(None)

    def play(self):
        weights = {
            self.claim: 25,
            self.complete: 25,
            self.fail: 7,
            self.cancel: 3,
            self.time_out: 4,
            self.retry: 15,
        }
        for event in self.rng.choices(list(weights), list(weights.values()), k=40):
            event()
            self.compare()
        for _ in range(1_000):
            if self.root.finished and not self.deliveries:
                break
            self.claim()
            self.complete()
            self.compare()
        assert all(node.finished for node in self.nodes.values())
        assert self.store.claim() == []
        if self.root.status == "completed":
            assert self.graph.result() == self.root.result


@pytest.mark.thorough
@rule("9.11")
@rule("9.12")
@pytest.mark.parametrize("budget", [progress.BUDGET, 1])
def test_random_nested_graphs_match_the_model(store, monkeypatch, budget):
    """With a budget of 1, almost every change goes through a deferred task."""
    monkeypatch.setattr(progress, "BUDGET", budget)
    monkeypatch.setattr(waves, "_MIN_UNITS", min(budget, waves._MIN_UNITS))
    for seed in range(GRAPHS):
        print(f"seed {seed + budget}")
        Run(store, random.Random(seed + budget)).play()
        assert store.store.violations() == []
