"""Loads the inputs that a run of a template was started with."""

from anvilmq_broker.domain.messages.flows import RunSource
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database


def find(db: Database, root: int) -> RunSource | None:
    """Return a flow's inputs, or None if the flow does not exist or has no template."""
    rows = sql.flow_source(db, root)
    if not rows:
        return None
    (row,) = rows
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
