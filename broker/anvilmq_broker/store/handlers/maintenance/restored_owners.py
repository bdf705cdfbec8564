"""Marks the owners in a database that was restored or has a new Broker (rules 8.8 and 8.9)."""

from collections.abc import Callable
from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain import ownership
from anvilmq_broker.domain.messages.owners import ClaimDatabase, ClaimedDatabase, Owner
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.handlers.queues import settings
from anvilmq_broker.store.protocol import Applied
from anvilmq_broker.store.rows.scheduler_rows import ListOwned, decode_owner
from anvilmq_broker.store.transaction import Transaction

_PAGE: Final = 500
_Marker = Callable[[Owner], Owner]


def mark(tx: Transaction) -> None:
    """Mark the owners of all definitions, and the records of FlowRuns, as restored."""
    _mark_schedulers_and_templates(tx, ownership.restored)
    for queue in tx.cache.queues.values():
        controls = tx.controls(queue)
        if controls.owner is not None:
            settings.save(tx, queue, replace(controls, owner=ownership.restored(controls.owner)))
    sql.flag_restored_run_records(tx.db)
    # Everything is marked, so a new Broker's claim has nothing to add.
    sql.clear_broker_uid(tx.db)


def claim_database(tx: Transaction, command: ClaimDatabase) -> Applied:
    """Store a Broker's UID. If it replaces another, mark the schedulers and templates.

    Queues and records are not marked, because a reinstallation would then keep a pause that was
    removed from its manifests, or skip its migration.
    """
    stored_uids = [uid for (uid,) in sql.get_broker_uid(tx.db)]
    if command.broker_uid in stored_uids:
        return Applied(ClaimedDatabase(has_changed=False), [])
    sql.set_broker_uid(tx.db, command.broker_uid)
    if stored_uids:
        _mark_schedulers_and_templates(tx, ownership.outlived)
    return Applied(ClaimedDatabase(has_changed=bool(stored_uids)), [])


def _mark_schedulers_and_templates(tx: Transaction, marker: _Marker) -> None:
    _mark_rows(tx, sql.list_owned, sql.set_scheduler_owner, marker)
    _mark_rows(tx, sql.list_owned_templates, sql.set_template_owner, marker)


def _mark_rows(
    tx: Transaction,
    list_owned: ListOwned,
    set_owner: Callable[[Database, str, bytes], None],
    marker: _Marker,
) -> None:
    cursor = ("", "", "", "")
    while rows := list_owned(tx.db, *cursor, _PAGE):
        for row in rows:
            owner = marker(decode_owner(row.owner))
            set_owner(tx.db, row.name, msgspec.msgpack.encode(owner))
            cursor = (row.owner_kind, row.owner_namespace, row.owner_name, row.name)
