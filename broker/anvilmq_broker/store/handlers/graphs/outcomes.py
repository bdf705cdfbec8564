"""Loads the values of the references to states, errors and items (rule 9.5)."""

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from anvilmq_broker.domain.flows import cleanup, step_rules
from anvilmq_broker.domain.flows.references import Source
from anvilmq_broker.domain.flows.step_rules import Outcome
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.graphs import StepOptions
from anvilmq_broker.store import sql
from anvilmq_broker.store.rows import graph_rows
from anvilmq_broker.store.rows.graph_rows import BYTES_PER_UNIT, ROWS_PER_UNIT
from anvilmq_broker.store.transaction import Transaction
from anvilmq_common.references import SubstitutionError

MAX_ERRORS: Final = 100
"""Maximum length of `$(flow.errors)`."""


def load(
    tx: Transaction, job: Job, step: StepOptions, dependencies: Sequence[Outcome]
) -> tuple[dict[str, Source], int]:
    """Return the sources that a step reads, apart from results, and the cost of loading them."""
    reads = set(step.reads)
    values: dict[str, Any] = (
        _of_flow(tx, job) if any(source.startswith(".") for source in reads) else {}
    )
    jobs = _unsuccessful(
        tx, [outcome for outcome in dependencies if f"{outcome.name}.error" in reads]
    )
    cost = len(values) + len(jobs)
    for outcome in dependencies:
        values[f"{outcome.name}.state"] = outcome.status
        values[f"{outcome.name}.error"] = outcome.error(jobs.get(outcome.number))
        if f"{outcome.name}.items" in reads:
            values[f"{outcome.name}.items"] = items = _of_items(tx, outcome)
            cost += 1 + len(items) // ROWS_PER_UNIT
    encoded = {source: msgspec.json.encode(values[source]) for source in reads & values.keys()}
    return {source: Source(data) for source, data in encoded.items()}, cost + sum(
        map(len, encoded.values())
    ) // BYTES_PER_UNIT


def results(tx: Transaction, numbers: set[int]) -> dict[int, Source]:
    """Return the results of completed jobs."""
    rows = sql.get_results(tx.db, sorted(numbers)) if numbers else []
    # To a reference, empty bytes are no result.
    stored = {
        number: Source(data, content_type or "") for number, data, content_type in rows if data
    }
    return {number: stored.get(number) or Source(b"") for number in numbers}


def _of_flow(tx: Transaction, job: Job) -> dict[str, Any]:
    ((_, number),) = sql.graphs_of_steps(tx.db, [job.number])
    (owner,) = tx.load_many([number])
    failed = cleanup.failures(
        owner, graph_rows.outcomes(sql.step_outcomes(tx.db, [number]))[number]
    )
    jobs = _unsuccessful(tx, failed[:MAX_ERRORS])
    state, error = cleanup.outcome(owner, failed, jobs.get(failed[0].number) if failed else None)
    if owner.timed_out:
        # Leave out the names of the steps, so that a condition can recognize a timeout.
        error = cleanup.DEADLINE_EXCEEDED
    errors = [
        {"step": step.name, "error": step.error(jobs.get(step.number))}
        for step in failed[:MAX_ERRORS]
    ]
    return {".state": state, ".error": error, ".errors": errors}


def _of_items(tx: Transaction, loop: Outcome) -> list[dict[str, Any]]:
    values = graph_rows.items(tx.db, [loop.number]).get(loop.number, [])
    stored = {
        item.name: item
        for item in graph_rows.outcomes(sql.item_outcomes(tx.db, [loop.number]))[loop.number]
    }
    items = [stored.get(str(index), Outcome(0, str(index))) for index in range(len(values))]
    if loop.completed and len(stored) < len(values):
        raise SubstitutionError(
            f"items of step {loop.name!r} have been removed; give its jobs a longer retention"
        )
    if (size := sum(item.result_bytes for item in items)) > step_rules.MAX_INPUT_BYTES:
        raise SubstitutionError(
            f"the items of step {loop.name!r} total {size} bytes, but the limit is {step_rules.MAX_INPUT_BYTES}"
        )
    jobs, sources = (
        _unsuccessful(tx, items),
        results(tx, {item.number for item in items if item.completed}),
    )
    for item in items:
        if item.completed and (problem := sources[item.number].problem()):
            raise SubstitutionError(
                f"the result of item {item.name} of step {loop.name!r} {problem}"
            )
    return [
        {
            "item": value,
            "state": item.status,
            "result": msgspec.Raw(sources[item.number].get()) if item.completed else None,
            "error": item.error(jobs.get(item.number)),
        }
        for value, item in zip(values, items, strict=True)
    ]


def _unsuccessful(tx: Transaction, outcomes: Sequence[Outcome]) -> dict[int, Job]:
    return {
        job.number: job
        for job in tx.load_many([outcome.number for outcome in outcomes if not outcome.completed])
    }
