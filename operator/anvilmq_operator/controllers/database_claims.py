"""Tells a database which Broker uses it, so that it notices when it outlives one (rule 8.9)."""

from typing import Final

import structlog

from anvilmq.admin import Admin
from anvilmq_operator.clients.rpc import Brokers
from anvilmq_operator.controllers.registry import Registry
from anvilmq_proto.v1.system_service_pb2 import ClaimDatabaseRequest

_log: Final = structlog.get_logger("anvilmq.operator")


async def claim(brokers: Brokers, registry: Registry, namespace: str) -> None:
    """Claim a namespace's database, once for each start of its broker. Raises AnvilError.

    Call this before listing definitions to find those whose resources were deleted. Until then,
    the definitions of an earlier Broker are not marked as restored.
    """
    broker = registry.brokers.get(namespace)
    if broker is None or not broker.uid:
        return
    if registry.claims.get(namespace) == broker.uid:
        return
    request = ClaimDatabaseRequest(broker_uid=broker.uid)
    response = await brokers.call(namespace, Admin.claim_database, request)
    if response.changed:
        _log.info("database_outlived_broker", namespace=namespace)
    registry.claims[namespace] = broker.uid
