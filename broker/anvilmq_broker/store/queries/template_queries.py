"""Queries about flow templates."""

from collections.abc import Iterator
from itertools import batched
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import filters, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import template
from anvilmq_broker.domain.flows.template import Template
from anvilmq_broker.domain.messages.templates import (
    GetTemplate,
    ListTemplates,
    TemplateFound,
    TemplatePage,
    TemplateRecord,
)
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.queries import name_scans
from anvilmq_broker.store.rows import (
    definition_scopes,
    template_results,
    template_rows,
    template_uses,
)

_ROWS: Final = 100
MAX_SCANNED_BYTES: Final = 32 << 20
"""A page ends once the templates that were loaded for it reach this size."""


def get_template(db: Database, query: GetTemplate) -> TemplateFound | Rejection:
    """Return a template with its run counts, its last run, and the queues that its runs use.

    The queues include those of nested templates.
    """
    if (rejection := definition_scopes.check_template(db, query.name, query.allowed)) is not None:
        return rejection
    stored = template_rows.find(db, query.name)
    if stored is None:
        return rejections.template_not_found(query.name)
    (record,) = _with_last_runs(db, [template_uses.describe(db, stored)])
    queues = {queue for used in template_rows.with_nested(db, stored) for queue in used.spec.queues}
    return TemplateFound(record, sorted(queues))


def list_templates(db: Database, query: ListTemplates) -> TemplatePage:
    records, cursor = _select(db, query)
    return TemplatePage(_with_last_runs(db, records), cursor)


def _select(db: Database, query: ListTemplates) -> tuple[list[TemplateRecord], str]:
    """Return the records on a page, and the name after which the next page starts, if any."""
    page: list[TemplateRecord] = []
    size, scanned_bytes, last = 0, 0, query.after
    for scanned, (name, spec_bytes, prefetched) in enumerate(_scan(db, query)):
        if scanned == filters.MAX_SCANNED_ROWS or scanned_bytes >= MAX_SCANNED_BYTES:
            return page, last
        scanned_bytes += spec_bytes
        stored = prefetched or template_rows.find(db, name)
        assert stored is not None
        matched = filters.template_matches(query, stored.spec.queues)
        if matched and stored.spec.nested:
            matched = definition_scopes.check_template(db, name, query.allowed) is None
        record = template.record(stored, nodes=False)
        size += template.listed_size(record) if matched else 0
        full = matched and bool(page) and (len(page) == query.limit or size > template.PAGE_BYTES)
        if full:
            return page, last
        last = stored.name
        if matched:
            page.append(record)
    return page, ""


def _scan(db: Database, query: ListTemplates) -> Iterator[tuple[str, int, Template | None]]:
    """Yield each template's name and size in order, with the template itself if it is small."""
    rows = name_scans.scan(db, sql.list_templates, query.after, query.name_prefix, _ROWS)
    for chunk in batched(rows, min(query.limit + 1, _ROWS), strict=False):
        small = template_rows.load_small(db, [name for name, _ in chunk])
        for name, spec_bytes in chunk:
            yield name, spec_bytes, small.get(name)


def _with_last_runs(db: Database, records: list[TemplateRecord]) -> list[TemplateRecord]:
    last_runs = template_results.load(db, [record.name for record in records])
    return [replace(record, last_run=last_runs[record.name]) for record in records]
