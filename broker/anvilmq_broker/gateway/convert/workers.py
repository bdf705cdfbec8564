"""Conversion of worker identities and pools."""

from anvilmq_broker.domain.client_ids import unscoped
from anvilmq_broker.domain.messages.attempts import WorkerIdentity
from anvilmq_broker.domain.messages.workers import HandlerLimits, Pool, WorkerRecord
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.auth.tokens import Caller
from anvilmq_broker.gateway.convert.policies import (
    HANDLER_LIMITS,
    parse_lease_options,
    parse_numbers,
)
from anvilmq_broker.gateway.convert.rate_limits import parse_rate_limit
from anvilmq_broker.gateway.errors import too_many_entries
from anvilmq_proto.v1 import worker_service_pb2


def parse_worker(
    worker: worker_service_pb2.WorkerIdentity, caller: Caller, field: str = "worker"
) -> WorkerIdentity:
    """Parse a worker's description of itself, and scope its ID to the caller."""
    worker_id = validate.name(worker.worker_id, f"{field}.worker_id")
    details = (worker.name, worker.pod, worker.node, worker.sdk, worker.sdk_version)
    for name, value in zip(("name", "pod", "node", "sdk", "sdk_version"), details, strict=True):
        validate.text(value, f"{field}.{name}", limits.MAX_KEY_BYTES)
    return WorkerIdentity(caller.scoped(worker_id), *details, worker.supports_patches)


def parse_pool(message: worker_service_pb2.Pool, field: str) -> Pool:
    """Parse a pool, which is a group of worker slots that serve the same queues."""
    validate.number(message.id, f"{field}.id", 1, 0xFFFF_FFFF)
    validate.batch(len(message.queues), f"{field}.queues", limits.MAX_POOL_QUEUES, too_many_entries)
    validate.number(message.concurrency, f"{field}.concurrency", 0, 0x7FFF_FFFF)
    queues = [
        validate.queue(queue, f"{field}.queues[{index}]")
        for index, queue in enumerate(message.queues)
    ]
    if message.handlers:
        validate.batch(
            len(message.handlers), f"{field}.handlers", limits.MAX_POOL_HANDLERS, too_many_entries
        )
    handlers = [
        _parse_handler(handler, f"{field}.handlers[{index}]")
        for index, handler in enumerate(message.handlers)
    ]
    limit = parse_rate_limit(message.rate_limit, f"{field}.rate_limit")
    leases = parse_lease_options(message, field)
    return Pool(
        message.id,
        queues,
        message.concurrency,
        handlers,
        leases,
        limit,
        message.report_failures,
    )


def _parse_handler(message: worker_service_pb2.HandlerLimits, field: str) -> HandlerLimits:
    return HandlerLimits(
        validate.queue(message.queue, f"{field}.queue"),
        validate.name(message.name, f"{field}.name"),
        **parse_numbers(message, HANDLER_LIMITS, field),
    )


def worker_message(record: WorkerRecord) -> worker_service_pb2.Worker:
    """Convert a worker for ListWorkers."""
    identity = record.identity
    return worker_service_pb2.Worker(
        identity=worker_service_pb2.WorkerIdentity(
            worker_id=unscoped(identity.worker_id),
            name=identity.name,
            pod=identity.pod,
            node=identity.node,
            sdk=identity.sdk,
            sdk_version=identity.sdk_version,
            supports_patches=identity.supports_patches,
        ),
        pools=[
            worker_service_pb2.Pool(id=pool.id, queues=pool.queues, concurrency=pool.concurrency)
            for pool in record.pools
        ],
        running=record.running,
        open_credit=record.open_credit,
        connected_at_ms=record.connected_at_ms,
        last_seen_at_ms=record.last_seen_at_ms,
        draining=record.draining,
        session=record.session,
    )
