"""Loads and saves flow templates."""

from collections.abc import Sequence
from typing import Final

import msgspec

from anvilmq_broker.domain.flows.template import Template
from anvilmq_broker.domain.messages.templates import TemplateSpec
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows.scheduler_rows import decode_owner

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_spec: Final = msgspec.msgpack.Decoder(TemplateSpec).decode
_MAX_SMALL_BYTES: Final = 16 << 10
"""Larger templates are loaded one at a time, because a request can use only a few of them."""


def find(db: Database, name: str) -> Template | None:
    """Return the template with this name, if it exists."""
    rows = sql.get_template(db, name)
    return to_template(rows[0]) if rows else None


def load_small(db: Database, names: Sequence[str]) -> dict[str, Template]:
    """Load templates together, by name. Those that are missing may be large, so `find` them."""
    rows = sql.get_small_templates(db, names, _MAX_SMALL_BYTES) if names else []
    return {row.name: to_template(row) for row in rows}


def find_spec(db: Database, name: str) -> TemplateSpec | None:
    """Return the specification of the template with this name, if it exists."""
    template = find(db, name)
    return template.spec if template else None


def with_nested(db: Database, template: Template) -> list[Template]:
    """Return a template and the existing templates that it runs, at any depth."""
    templates, names = [template], {template.name}
    for outer in templates:
        templates += filter(None, [find(db, name) for name in sorted(outer.spec.nested - names)])
        names |= outer.spec.nested
    return templates


def nesting(db: Database, name: str) -> list[Template]:
    """Return the templates that run the one with this name, at any depth. This scans the table."""
    templates, names = dict[str, Template](), [name]
    for inner in names:
        for (candidate,) in sql.templates_mentioning(db, inner.encode()):
            if (
                candidate not in templates
                and (outer := find(db, candidate))
                and inner in outer.spec.nested
            ):
                templates[candidate] = outer
                names.append(candidate)
    return list(templates.values())


def to_template(row: sql.TemplateRow) -> Template:
    """Convert a row of `get_template`."""
    return Template(
        name=row.name,
        spec=_decode_spec(row.spec),
        content_hash=row.content_hash,
        created_ms=row.created_ms,
        updated_ms=row.updated_ms,
        owner=decode_owner(row.owner) if row.owner else None,
    )


def save(db: Database, template: Template) -> None:
    """Insert or update a template."""
    owner = template.owner
    sql.put_template(
        db,
        name=template.name,
        content_hash=template.content_hash,
        owner_kind=owner.kind if owner else None,
        owner_namespace=owner.namespace if owner else None,
        owner_name=owner.name if owner else None,
        owner=_encode(owner) if owner else None,
        spec=_encode(template.spec),
        created_ms=template.created_ms,
        updated_ms=template.updated_ms,
    )
