"""Keeps restored definitions until their resources arrive.

The database and the cluster go back in time separately, so a missing resource proves no deletion.
The same holds for the schedulers and templates of a database that has outlived its Broker.
"""

from anvilmq.admin import Admin
from anvilmq_operator.controllers.context import Context
from anvilmq_proto.v1 import system_service_pb2 as pb


async def make_wait(ctx: Context, namespace: str, stored: pb.Definition) -> None:
    """Make a restored definition wait, unless its resource has been applied. Raises AnvilError."""
    if stored.owner.waiting or not stored.owner.restored:
        return
    request = pb.ReleaseDefinitionRequest(
        type=stored.type, name=stored.name, owner=stored.owner, await_resource=True
    )
    await ctx.brokers.call(namespace, Admin.release_definition, request)
    ctx.log.info(
        "definition_waiting", kind=stored.owner.kind, namespace=namespace, name=stored.name
    )


async def may_be_from_backup(ctx: Context, namespace: str) -> bool:
    """Return False if the marked definitions have only outlived a Broker. Raises AnvilError."""
    info = await _server_info(ctx, namespace)
    return info.HasField("restore_origin")


async def is_kept_by_hold(ctx: Context, namespace: str) -> bool:
    """Return whether a hold protects definitions that are not marked as restored.

    A hold that version 0.8 or earlier stored has no such marks. Raises AnvilError.
    """
    broker = ctx.registry.brokers[namespace]
    if broker.is_on_hold:
        return True
    if broker.is_restoring:
        return False  # The operator ends this hold, and a deleted scheduler must not fire then.
    info = await _server_info(ctx, namespace)
    return bool(info.restore_held_at_ms)


async def _server_info(ctx: Context, namespace: str) -> pb.GetServerInfoResponse:
    """Ask the broker, because the Broker's status may predate a restore."""
    request = pb.GetServerInfoRequest()
    return await ctx.brokers.call(namespace, Admin.get_server_info, request)
