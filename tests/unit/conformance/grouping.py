"""Helpers for the group tests."""

from anvilmq_broker.domain.messages import groups
from anvilmq_broker.store.handlers import group_gate
from tests.support.bundles import QUEUE, complete, new_job


def member(name, **fields):
    """Build a job whose group is the first letter of its name."""
    return new_job(name=name, group_id=name[0], **fields)


def members(names):
    return map(member, names.split())


def names(deliveries):
    return " ".join(delivery.name for delivery in deliveries)


def run_all(store):
    """Run the claimable jobs one at a time, and return their names."""
    started = []
    while claimed := store.claim():
        started += claimed
        store.settle(*map(complete, claimed))
    return names(started)


def group(store, group_id="a"):
    return store.query(groups.GetGroup(QUEUE, group_id)).group


def configure(store, **columns):
    batch = store.store.begin(store.now_ms)
    queue = batch.get_or_create_queue(QUEUE)
    for column, value in columns.items():
        batch.db.execute(f"UPDATE queues SET {column} = {value}")
    group_gate.refresh_queue(batch, queue)
    batch.commit()
