"""Conversion of worker identities and pools."""

from __future__ import annotations

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.client_ids import unscoped
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.auth.tokens import Caller
from anvilmq_broker.gateway.errors import too_many_entries
from anvilmq_proto.v1 import worker_service_pb2


def parse_worker(
    worker: worker_service_pb2.WorkerIdentity, caller: Caller, field: str = "worker"
) -> commands.WorkerIdentity:
    """Who works."""
    worker_id = validate.name(worker.worker_id, f"{field}.worker_id")
    told = (worker.name, worker.pod, worker.node, worker.sdk, worker.sdk_version)
    for name, value in zip(("name", "pod", "node", "sdk", "sdk_version"), told, strict=True):
        validate.text(value, f"{field}.{name}", limits.MAX_KEY_BYTES)
    return commands.WorkerIdentity(caller.scoped(worker_id), *told)


def parse_pool(message: worker_service_pb2.Pool, field: str) -> commands.Pool:
    """Slots that serve 1–64 queues."""
    validate.number(message.id, f"{field}.id", 1, 0xFFFF_FFFF)
    validate.batch(len(message.queues), f"{field}.queues", limits.MAX_POOL_QUEUES, too_many_entries)
    validate.number(message.concurrency, f"{field}.concurrency", 0, 0x7FFF_FFFF)
    queues = [validate.queue(queue, f"{field}.queues[{index}]") for index, queue in enumerate(message.queues)]
    return commands.Pool(message.id, queues, message.concurrency)


def worker_message(record: commands.WorkerRecord) -> worker_service_pb2.Worker:
    """A worker as ListWorkers shows it."""
    who = record.identity
    return worker_service_pb2.Worker(
        identity=worker_service_pb2.WorkerIdentity(
            worker_id=unscoped(who.worker_id),
            name=who.name,
            pod=who.pod,
            node=who.node,
            sdk=who.sdk,
            sdk_version=who.sdk_version,
        ),
        pools=[
            worker_service_pb2.Pool(id=each.id, queues=each.queues, concurrency=each.concurrency)
            for each in record.pools
        ],
        running=record.running,
        open_credit=record.open_credit,
        connected_at_ms=record.connected_at_ms,
        last_seen_at_ms=record.last_seen_at_ms,
        draining=record.draining,
        session=record.session,
    )
