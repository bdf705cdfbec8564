"""Measures the calls and the engine's longest iteration for the pages of flow templates, with many
retained runs.
"""

import argparse
import asyncio
from pathlib import Path

from anvilmq_broker.clock import SystemClock
from anvilmq_broker.domain.commands import Command
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.attempts import Settle
from anvilmq_broker.domain.messages.long_calls import RunDeferred
from anvilmq_broker.domain.messages.templates import RunTemplate, TemplateSpec, UpsertTemplate
from anvilmq_broker.store import protocol
from anvilmq_broker.store.store import SqlStore
from bench import harness, many_queues, report, storage
from tests.support import bundles, graphs

NAME = "many-templates"
ABOUT = "the engine's longest pause for a dashboard page with 500 templates and 100,000 runs"

# The runs of the first template are the oldest, so a scan of all flows would find them last.
_PAGES = [
    "/template?name=t0",
    "/flows?template=t0",
    "/flows?template=t0&state=failed",
    "/templates?prefix=t4",
]


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--templates", type=int, default=500, help="number of templates")
    parser.add_argument(
        "--flows", type=int, default=200, help="number of completed runs of each template"
    )


def run(options: argparse.Namespace) -> report.Result:
    with harness.temporary_directory(options.directory) as directory:
        store = _fill(directory, options.templates, options.flows)
        cases = asyncio.run(many_queues.measure(store, _PAGES, ["flow template list --all"]))
    title = f"Longest engine iteration with {options.templates:,} templates and {options.templates * options.flows:,} runs"
    return report.Result(NAME, title, many_queues.COLUMNS, cases)


def _fill(directory: Path, templates: int, flows: int) -> SqlStore:
    with storage.fresh_store(directory) as store:
        for index in range(templates):
            # Each template has its own queue, because a queue keeps a limited number of completed
            # jobs.
            name, steps = f"t{index}", 1 if index else 20
            spec = TemplateSpec(
                graphs.template_nodes(
                    *(graphs.step(f"s{n}", job={"queue": name}) for n in range(steps))
                )
            )
            commands: list[Command] = [UpsertTemplate(name, spec), *[RunTemplate(name)] * flows]
            size = 200 // steps  # A larger batch would defer some of its work.
            for start in range(0, len(commands), size):
                batch, part = store.begin(SystemClock().wall_ms()), commands[start : start + size]
                assert not any(
                    isinstance(result, Rejection)
                    for result, _ in batch.apply(part, protocol.no_slot)
                )
                started = batch.claim(name, [protocol.Slot("bench")] * steps * size)
                assert len(started) == steps * sum(
                    isinstance(command, RunTemplate) for command in part
                )
                batch.apply(
                    [Settle([bundles.complete(one.delivery) for one in started])], protocol.no_slot
                )
                batch.commit()
                while store.has_deferred_work():
                    batch = store.begin(SystemClock().wall_ms())
                    batch.apply([RunDeferred()], protocol.no_slot)
                    batch.commit()
    return store
