"""Runs bulk actions against a store."""

from msgspec.structs import replace

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch, BulkResult
from anvilmq_broker.domain.messages.jobs import JobFilter
from tests.support.bundles import QUEUE


def bulk_batches(store, action, queue=QUEUE, **fields):
    """Yield the result of each batch. The fields are those of JobFilter and BulkBatch."""
    conditions = {name: fields.pop(name) for name in JobFilter.__struct_fields__ if name in fields}
    command = BulkBatch(BulkAction(action), JobFilter(queue, **conditions), **fields)
    for _ in range(1_000):
        result = store.send(command)
        yield result
        if isinstance(result, Rejection) or result.next is None:
            return
        command = replace(command, cursor=result.next)
    raise AssertionError(f"{action} did not terminate")


def run_bulk(store, action, queue=QUEUE, **fields):
    """Run an action to its end, and return the total counts or the rejection."""
    results = list(bulk_batches(store, action, queue, **fields))
    if isinstance(results[-1], Rejection):
        return results[-1]
    return BulkResult(
        *(
            sum(getattr(one, name) for one in results)
            for name in ("changed", "signalled", "skipped")
        )
    )
