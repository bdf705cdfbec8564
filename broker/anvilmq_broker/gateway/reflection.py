"""gRPC server reflection, which lets tools such as grpcurl call the broker without .proto files."""

from collections.abc import AsyncIterator
from typing import Any, Final

from google.protobuf.message import DecodeError
from grpc_health.v1 import health

from anvilmq_broker.gateway.errors import malformed
from anvilmq_broker.gateway.methods import SERVICES
from anvilmq_broker.gateway.streams.wire import Wire

PATHS: Final = tuple(
    f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo"
    for version in ("v1", "v1alpha")
)
"""The library implements only v1alpha, but both versions have the same wire format."""


async def serve(wire: Wire) -> None:
    """Respond to reflection requests until the client closes the stream. Raises Rejected for a
    malformed request.
    """
    # Most gateways never receive this call, so they do not pay for the import.
    from grpc_reflection.v1alpha import reflection, reflection_pb2

    async def requests() -> AsyncIterator[Any]:
        while (data := await wire.read()) is not None:
            try:
                yield reflection_pb2.ServerReflectionRequest.FromString(data)
            except DecodeError:
                raise malformed("ServerReflection/ServerReflectionInfo") from None

    servicer = reflection.aio.ReflectionServicer([*SERVICES, health.SERVICE_NAME])
    async for response in servicer.ServerReflectionInfo(requests(), None):
        await wire.write(response.SerializeToString())
