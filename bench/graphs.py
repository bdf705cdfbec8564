"""Measures how the engine's time and memory grow with the width and depth of a graph. Linear growth
has a ratio of 1.
"""

from __future__ import annotations

import argparse
import asyncio
from collections.abc import Callable
from typing import Any, Final

from anvilmq import Anvil, Graph, Job
from anvilmq.graphs import Template, flow_state
from anvilmq.jobs import JobRef
from bench import harness, report
from bench.broker import Broker

NAME = "graphs"
ABOUT = "engine time and memory for graphs of the usual size, and of ten times that size"
_COLUMNS: Final = [
    report.Column("cpu", "engine ms per node", 2),
    report.Column("ratio", "ratio to the usual size", 2),
    report.Column("memory", "engine MiB added", 1),
]
Work = JobRef[Any, Any]
Flow = tuple[Graph, dict[str, Graph]]
"""A graph and the templates that it runs, innermost first."""


def _wide(work: Work, size: int) -> Flow:
    graph = Graph(timeout="1h")
    for index in range(size):
        graph.step(f"s{index}", work)
    graph.finally_step("report", work, flow_state)
    return graph, {}


def _chain(work: Work, size: int) -> Flow:
    graph = Graph(timeout="1h")
    step = graph.step("s0", work)
    for index in range(1, size):
        step = graph.step(f"s{index}", work, step.optional_result)
    graph.finally_step("report", work, flow_state)
    return graph, {}


def _loop(work: Work, size: int) -> Flow:
    graph = Graph()
    graph.step("each", Template("body"), for_each=list(range(size)), parallelism=10, max_failures=0)
    return graph, {"body": _chain(work, 1)[0]}


def _nested(work: Work, size: int) -> Flow:
    templates = {"level-0": _chain(work, 1)[0]}
    for level in range(1, size):
        graph = templates[f"level-{level}"] = _chain(work, 1)[0]
        graph.step("inner", Template(f"level-{level - 1}"))
    return templates.popitem()[1], templates


_SHAPES: Final[dict[str, tuple[Callable[[Work, int], Flow], int]]] = {
    "parallel steps": (_wide, 100),
    "steps in a chain": (_chain, 100),
    "items that run a template": (_loop, 100),
    "levels of templates": (_nested, 3),
}


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--factor", type=int, default=10, help="size of the larger graphs (default 10 times)"
    )


def run(options: argparse.Namespace) -> report.Result:
    cases = []
    for title, (build, size) in _SHAPES.items():
        usual, large = (
            report.Case(f"{size} {title}", []),
            report.Case(f"{size * options.factor} {title}", []),
        )
        for _ in range(options.runs):
            # Both sizes run the same number of nodes.
            small_run = _measure(options, build, size, options.factor)
            large_run = _measure(options, build, size * options.factor, 1)
            usual.runs.append(small_run | {"ratio": 1.0})
            large.runs.append(large_run | {"ratio": large_run["cpu"] / small_run["cpu"]})
        cases += [usual, large]
    return report.Result(NAME, "Growth of graphs", _COLUMNS, cases)


def _measure(
    options: argparse.Namespace, build: Callable[[Work, int], Flow], size: int, flows: int
) -> dict[str, float]:
    with harness.temporary_directory(options.directory) as directory:
        broker = Broker(directory)
        broker.settings |= {"ANVILMQ_MAX_FLOW_NODES": "100000", "ANVILMQ_MAX_FLOW_DEPTH": "100"}
        with broker:
            return asyncio.run(_run_flows(broker, build, size, flows))


async def _run_flows(
    broker: Broker, build: Callable[[Work, int], Flow], size: int, flows: int
) -> dict[str, float]:
    app = Anvil(broker.url)

    @app.job(queue="graphs")
    async def work(_job: Job, _args: Any) -> int:
        return 1

    graph, templates = build(work, size)
    async with app, app.worker(concurrency=10):
        for name, template in templates.items():
            await app.store_template(name, template)
        cpu_s, memory = broker.cpu_s()["engine"], broker.rss_mib()["engine"]
        for _ in range(flows):
            await (await app.add_flow(graph)).result()
        spent_ms = (broker.cpu_s()["engine"] - cpu_s) * 1_000
    return {
        "cpu": spent_ms / broker.completed("graphs"),
        "memory": broker.rss_mib()["engine"] - memory,
    }
