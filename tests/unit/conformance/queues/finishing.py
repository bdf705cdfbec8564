"""Finishes jobs."""

from typing import Any

from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.state import State
from tests.support.bundles import complete, fail
from tests.support.store_driver import StoreDriver


def end(store: StoreDriver, state: State, **fields: Any) -> JobRef:
    """Add a job and move it to a terminal state."""
    added = store.add_one(**fields)
    if state is State.CANCELLED:
        store.cancel(added)
    else:
        running = store.start(fields.get("queue", "mail"))
        store.settle_one(
            complete(running, b"1")
            if state is State.COMPLETED
            else fail(running, non_retryable=True)
        )
    assert store.state(added) is state
    return added
