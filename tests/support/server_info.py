"""Lets a scripted gRPC server pass the client's version check."""

import grpc

from anvilmq import __version__
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoResponse


def handler():
    async def get_server_info(request, context):
        return GetServerInfoResponse(version=__version__).SerializeToString()

    methods = {"GetServerInfo": grpc.unary_unary_rpc_method_handler(get_server_info)}
    return grpc.method_handlers_generic_handler("anvilmq.v1.SystemService", methods)
