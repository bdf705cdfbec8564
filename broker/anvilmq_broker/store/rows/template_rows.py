"""Rows of flow templates to values and back."""

from __future__ import annotations

from typing import Final

import msgspec

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.flows.template import Template
from anvilmq_broker.store.db.protocol import Database, Row
from anvilmq_broker.store.rows.scheduler_rows import decode_owner

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_spec: Final = msgspec.msgpack.Decoder(commands.TemplateSpec).decode


def find(db: Database, name: str) -> Template | None:
    """The template of that name, as it stands in this transaction."""
    found = db.run("get_template", name)
    return to_template(found[0]) if found else None


def to_template(row: Row) -> Template:
    """From a row of `get_template`."""
    name, hashed, owner, spec, created_ms, updated_ms = row
    return Template(name, _decode_spec(spec), hashed, created_ms, updated_ms, decode_owner(owner) if owner else None)


def save(db: Database, it: Template) -> None:
    """Write a new or changed template."""
    of = it.owner
    whose = (of.kind, of.namespace, of.name, _encode(of)) if of else (None, None, None, None)
    db.run("put_template", it.name, it.content_hash, *whose, _encode(it.spec), it.created_ms, it.updated_ms)
