"""Loads the inputs that a run of a template was started with."""

from collections.abc import Sequence

from anvilmq_broker.domain.messages.flows import RunSource
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database


def find(db: Database, root: int) -> RunSource | None:
    """Return a flow's inputs, or None if the flow does not exist or has no template."""
    return load(db, [root]).get(root)


def load(db: Database, roots: Sequence[int]) -> dict[int, RunSource]:
    """Return the inputs of those flows that exist and have a template, by root."""
    rows = sql.flow_sources(db, roots) if roots else []
    return {row.root_id: _to_source(row) for row in rows}


def _to_source(row: sql.FlowSourceRow) -> RunSource:
    return RunSource(
        template=row.template,
        parameters_json=row.parameters,
        defaults_json=row.defaults,
        template_version=row.template_version,
        run_time_ms=row.run_time_ms,
        time_zone=row.time_zone,
        previous_time=row.previous_time,
        previous_date=row.previous_date,
    )
