"""Lets a template be rendered before the ID and time of its run are known.

The template is rendered with markers in place of those two values. Each marker is as long as the
value, so every size check still holds after a plain search and replace has filled them in.
"""

import hashlib

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain.flows import graph
from anvilmq_broker.domain.flows.template import DRY_RUN, RunValues, with_digest
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.graphs import StepOptions


def mark(run: RunValues, *inputs: object) -> RunValues:
    """Return a copy of `run` with markers in place of its ID and times.

    `inputs` are the other values that go into the rendered template. An input cannot contain its
    own hash, so deriving the markers from that hash keeps `fill` from altering an input's text.
    """
    values = run.values()
    dates = (values["run.date"], run.previous_date, bool(run.previous_time))
    encoded = msgspec.msgpack.encode((dates, run.id == DRY_RUN, inputs))
    digest = hashlib.sha256(encoded).hexdigest()
    # Each marker starts with a letter that is not a hexadecimal digit, so two matches
    # can never overlap when `fill` searches for the markers.
    run_id = DRY_RUN if run.id == DRY_RUN else f"I{digest}"[: len(run.id)]
    time = f"T{digest}"[: len(values["run.time"])]
    previous_time = f"P{digest}"[: len(run.previous_time)]
    return replace(run, id=run_id, time=time, previous_time=previous_time)


def fill(nodes: list[NewNode], marked: RunValues, run: RunValues) -> list[NewNode]:
    """Replace the markers in nodes that were rendered for `marked` with the values of `run`."""
    replacements = {marked.id: run.id, marked.time: run.values()["run.time"]}
    if run.previous_time:
        replacements[marked.previous_time] = run.previous_time

    def fill_text(text: str) -> str:
        for marker, value in replacements.items():
            text = text.replace(marker, value)
        return text

    def fill_values(texts: dict[str, str] | None) -> dict[str, str] | None:
        return texts and {key: fill_text(text) for key, text in texts.items()}

    def fill_data(data: bytes) -> bytes:
        for marker, value in replacements.items():
            data = data.replace(marker.encode(), value.encode())
        return data

    def fill_step(node: NewNode) -> StepOptions | None:
        if node.step is None:
            return None
        filled = {
            field: fill_data(document)
            for field, document in graph.documents(node)
            if field != "job.data"
        }
        step = graph.step_of(graph.with_documents(node, filled))
        limit = step.concurrency
        return replace(step, concurrency=limit and replace(limit, key=fill_text(limit.key)))

    def fill_job(job: NewJob) -> NewJob:
        return replace(
            job,
            data=fill_data(job.data),
            key=fill_text(job.key),
            group_id=fill_text(job.group_id),
            custom_id=fill_text(job.custom_id),
            labels=fill_values(job.labels),
            headers=fill_values(job.headers),
        )

    return [
        replace(node, job=with_digest(fill_job(node.job)), step=fill_step(node)) for node in nodes
    ]
