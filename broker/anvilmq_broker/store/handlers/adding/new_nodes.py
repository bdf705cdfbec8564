"""Validates and counts the nodes that are about to join a flow."""

from collections import Counter
from collections.abc import Sequence

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.queues import receipt
from anvilmq_broker.store import protocol
from anvilmq_broker.store.handlers.adding.job_writer import JobWriter
from anvilmq_broker.store.protocol import Effect
from anvilmq_broker.store.transaction import Transaction

Nodes = Sequence[NewNode]
Key = tuple[str, str, str]


def added_effects(nodes: Nodes, source: str = "api") -> list[Effect]:
    """Return the effects that count the new jobs per queue."""
    by_queue = Counter([node.job.queue for node in nodes])
    return [protocol.Added(queue, count, source=source) for queue, count in by_queue.items()]


class Validator:
    """Checks idempotency keys, custom IDs and queue capacity across all the flows of a command."""

    def __init__(self, tx: Transaction, writer: JobWriter) -> None:
        self._tx = tx
        self._writer = writer
        self._keys: set[Key] = set()
        self._custom_ids: set[tuple[str, str]] = set()
        self._queues: Counter[str] = Counter()

    def check(self, nodes: Nodes, field: str) -> Rejection | None:
        """Return a rejection if the nodes in the request field `field` cannot be added."""
        if self._tx.staged.deferred.conflicts_with(node.job for node in nodes):
            # An unfinished bulk add uses the same key or group, so this command must wait for it.
            return protocol.BLOCKED
        bounded = self._tx.has_size_limit(node.job for node in nodes)
        for index, node in enumerate(nodes):
            new = node.job
            if new.key and (rejection := self._check_key(new)) is not None:
                return flow.with_node_path(rejection, nodes, index, field)
            if new.custom_id and (rejection := self._check_custom_id(new)) is not None:
                return flow.with_node_path(rejection, nodes, index, field)
            if not bounded:
                continue
            full = self._writer.check_capacity(new.queue, self._queues[new.queue])
            if full is not None:
                return full
            self._queues[new.queue] += 1
        return None

    def _check_custom_id(self, new: NewJob) -> Rejection | None:
        if (new.queue, new.custom_id) in self._custom_ids:
            return rejections.custom_id_in_use(new, None)
        self._custom_ids.add((new.queue, new.custom_id))
        match = self._writer.find_custom_id(new)
        return None if match is None else rejections.custom_id_in_use(new, match.ref)

    def _check_key(self, new: NewJob) -> Rejection | None:
        key = (new.queue, new.name, new.key)
        if key in self._keys:
            return rejections.duplicate_key(new)
        self._keys.add(key)
        held = self._writer.find_receipt(new)
        return (
            receipt.reused(held, new, self._writer.flow_of_holder(held))
            if held is not None
            else None
        )
