"""Puts in-memory brokers on hold, as a restore does."""

from anvilmq_broker.store import recovery
from anvilmq_broker.store.store import SqlStore


def restore_in_place(store, now_ms):
    """Finish a restore with a hold on an open store, and return what an engine would start with."""
    store.cache, opening = recovery.recover(store.database)
    store.finish_restore(opening, now_ms, hold=True)
    store.cache, opening = recovery.recover(store.database)
    return opening


def start_on_hold(monkeypatch):
    """Make every store start as though it had just been restored with a hold."""
    start = SqlStore.start
    monkeypatch.setattr(
        SqlStore, "start", lambda store: start(store) and restore_in_place(store, 1_000)
    )
