"""Loads and saves flow templates."""

from __future__ import annotations

from typing import Final

import msgspec

from anvilmq_broker.domain.flows.template import Template
from anvilmq_broker.domain.messages.templates import TemplateSpec
from anvilmq_broker.store.db.protocol import Database, Row
from anvilmq_broker.store.rows.scheduler_rows import decode_owner

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_spec: Final = msgspec.msgpack.Decoder(TemplateSpec).decode


def find(db: Database, name: str) -> Template | None:
    """Return the template with this name, if it exists."""
    rows = db.run("get_template", name)
    return to_template(rows[0]) if rows else None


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
        for (candidate,) in db.run("templates_mentioning", inner.encode()):
            if (
                candidate not in templates
                and (outer := find(db, candidate))
                and inner in outer.spec.nested
            ):
                templates[candidate] = outer
                names.append(candidate)
    return list(templates.values())


def to_template(row: Row) -> Template:
    """Convert a row of `get_template`."""
    name, hashed, owner, spec, created_ms, updated_ms = row
    return Template(
        name,
        _decode_spec(spec),
        hashed,
        created_ms,
        updated_ms,
        decode_owner(owner) if owner else None,
    )


def save(db: Database, template: Template) -> None:
    """Insert or update a template."""
    owner = template.owner
    owner_columns = (
        (owner.kind, owner.namespace, owner.name, _encode(owner))
        if owner
        else (None, None, None, None)
    )
    db.run(
        "put_template",
        template.name,
        template.content_hash,
        *owner_columns,
        _encode(template.spec),
        template.created_ms,
        template.updated_ms,
    )
