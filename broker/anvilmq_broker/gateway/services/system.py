"""SystemService handlers."""

from msgspec.structs import asdict

from anvilmq_broker.domain.messages.maintenance import GetInfo, Info
from anvilmq_broker.domain.messages.owners import (
    ClaimDatabase,
    ClaimedDatabase,
    DefinitionPage,
    ListDefinitions,
    ReleasedDefinition,
    ReleaseDefinition,
)
from anvilmq_broker.domain.state import DefinitionType
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.convert.common import proto_enum
from anvilmq_broker.gateway.convert.owners import (
    definition_message,
    parse_owner,
    parse_owner_filter,
)
from anvilmq_broker.gateway.convert.schedulers import parse_scheduler_name
from anvilmq_broker.gateway.errors import required
from anvilmq_proto.v1 import system_service_pb2 as pb


async def get_server_info(
    context: Context, call: Call, request: pb.GetServerInfoRequest
) -> pb.GetServerInfoResponse:
    """Return the broker's version, limits and storage settings."""
    info = await context.query(GetInfo(), Info)
    hello = context.broker.hello
    origin = hello.restore_origin
    return pb.GetServerInfoResponse(
        version=context.identity.version,
        caller=_caller_message(call) if request.include_caller else None,
        namespace=context.identity.namespace,
        instance_id=hello.instance_id,
        started_at_ms=hello.started_at_ms,
        now_at_ms=info.now_ms,
        durability=proto_enum(info.durability),
        limits=limits_message(context.limits),
        maintenance=info.maintenance_reason is not None,
        maintenance_reason=info.maintenance_reason,
        restore_held_at_ms=info.restore_held_at_ms,
        schema_version=info.schema_version,
        store_driver=hello.store_driver,
        leader=hello.leader,
        epoch=hello.epoch,
        store_id=hello.store_id,
        restore_origin=pb.RestoreOrigin(**asdict(origin)) if origin else None,
        replica=context.identity.replica,
        certificates=[
            pb.Certificate(
                name=name,
                expires_at_ms=expiry.expires_at_ms,
                renewal_overdue=info.now_ms >= expiry.warn_at_ms,
            )
            for name, expiry in context.certificates.expiries.items()
        ],
        gateway_count=context.identity.gateways,
        gateway_peak_cpu=context.cpu_load.peak,
        failing_calls=context.internal_errors.failing(),
    )


async def list_definitions(
    context: Context, call: Call, request: pb.ListDefinitionsRequest
) -> pb.ListDefinitionsResponse:
    """Return a page of the schedulers, templates and queues that Kubernetes resources own."""
    query = ListDefinitions(
        parse_owner_filter(request.owner_namespace, "owner_namespace"),
        parse_owner_filter(request.owner_kind, "owner_kind"),
        parse_owner_filter(request.owner_manager, "owner_manager"),
        validate.page_size(request.page_size),
        context.pages.position(request, tuple[str, str, str, int, str]),
        call.allowed,
    )
    page = await context.query(query, DefinitionPage)
    return pb.ListDefinitionsResponse(
        definitions=[definition_message(record) for record in page.definitions],
        next_page_token=context.pages.token(request, page.next),
    )


async def release_definition(
    context: Context, call: Call, request: pb.ReleaseDefinitionRequest
) -> pb.ReleaseDefinitionResponse:
    """Remove the owner from a scheduler, template or queue, which stays in effect."""
    if int(request.type) not in set(DefinitionType):
        raise required("type")
    name = parse_scheduler_name(request.name)
    if not request.HasField("owner"):
        raise required("owner")
    command = ReleaseDefinition(
        name,
        parse_owner(request.owner, "owner"),
        DefinitionType(request.type),
        call.allowed,
        request.await_resource,
    )
    result = await context.submit(command, ReleasedDefinition)
    return pb.ReleaseDefinitionResponse(released=result.released)


async def claim_database(
    context: Context, _call: Call, request: pb.ClaimDatabaseRequest
) -> pb.ClaimDatabaseResponse:
    """Store the UID of the Broker resource."""
    if not request.broker_uid:
        raise required("broker_uid")
    broker_uid = validate.plain_text(request.broker_uid, "broker_uid", limits.MAX_NAME_BYTES)
    result = await context.submit(ClaimDatabase(broker_uid), ClaimedDatabase)
    return pb.ClaimDatabaseResponse(changed=result.has_changed)


def _caller_message(call: Call) -> pb.Caller:
    grants = [pb.Grant(scope=scope, queues=queues) for scope, queues in call.caller.grants.items()]
    return pb.Caller(name=call.caller.token_name, grants=grants)


def limits_message(bounds: limits.Limits) -> pb.Limits:
    """Combine the fixed and configured limits for GetServerInfo."""
    return pb.Limits(
        max_message_bytes=limits.MAX_MESSAGE_BYTES,
        max_payload_bytes=bounds.max_payload_bytes,
        max_result_bytes=bounds.max_result_bytes,
        max_progress_bytes=limits.MAX_PROGRESS_BYTES,
        max_log_line_bytes=limits.MAX_LOG_LINE_BYTES,
        max_bulk_jobs=limits.MAX_BULK_JOBS,
        max_bulk_bytes=limits.MAX_BULK_BYTES,
        max_flow_depth=bounds.max_flow_depth,
        max_flow_nodes=bounds.max_flow_nodes,
        max_flow_bulk=bounds.max_flow_bulk,
        max_settle_batch=limits.MAX_SETTLE_BATCH,
        max_page_size=limits.MAX_PAGE_SIZE,
        max_admin_batch=limits.MAX_ADMIN_BATCH,
        max_wait_ms=limits.MAX_WAIT_MS,
    )
