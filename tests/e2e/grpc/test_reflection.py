"""gRPC server reflection."""

import grpc
import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from grpc_reflection.v1alpha.reflection_pb2 import ServerReflectionRequest, ServerReflectionResponse

from anvilmq_broker.gateway.auth.tokens import Tokens
from anvilmq_broker.gateway.methods import SERVICES
from tests.e2e.grpc.serving import serving


async def reflect(server, data, version="v1"):
    async with server.channel() as channel:
        call = channel.stream_stream(
            f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo"
        )(iter(data))
        return [ServerReflectionResponse.FromString(response) async for response in call]


@pytest.mark.parametrize("version", ["v1", "v1alpha"])
async def test_services_are_listed_and_described(version):
    requests = [
        ServerReflectionRequest(list_services=""),
        ServerReflectionRequest(file_containing_symbol="anvilmq.v1.JobService"),
    ]
    async with serving() as server:
        listed, described = await reflect(
            server, [request.SerializeToString() for request in requests], version
        )
    assert {service.name for service in listed.list_services_response.service} == {
        *SERVICES,
        "grpc.health.v1.Health",
    }
    file = FileDescriptorProto.FromString(
        described.file_descriptor_response.file_descriptor_proto[0]
    )
    assert "AddJob" in [method.name for method in file.service[0].method]


@pytest.mark.parametrize(
    ("options", "data", "code"),
    [
        ({}, [b"\xff"], "INVALID_ARGUMENT"),
        ({"authenticator": Tokens([])}, [], "UNAUTHENTICATED"),
        ({"reflection": False}, [], "UNIMPLEMENTED"),
    ],
)
async def test_malformed_unauthenticated_or_disabled_call_is_rejected(options, data, code):
    async with serving(**options) as server:
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await reflect(server, data)
    assert caught.value.code().name == code
