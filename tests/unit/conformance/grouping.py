"""Helpers for the group tests."""

from anvilmq_broker.domain.messages import groups
from anvilmq_broker.domain.messages.queues import QueueChanged, QueueSettings, UpdateQueue
from tests.support.bundles import QUEUE, complete, new_job

HALT = 2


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


def update_queue(queue=QUEUE, **settings):
    return UpdateQueue(queue, QueueSettings(**settings), list(settings))


def configure(store, **settings):
    assert isinstance(store.send(update_queue(**settings)), QueueChanged)
