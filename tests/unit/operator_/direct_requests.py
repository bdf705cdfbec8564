"""Passes the Kubernetes client's requests straight to a FakeApi.

The client still encodes each request and decodes its response, but it uses no socket. That would
take a large part of the time of an operator test.
"""

import asyncio

from anvilmq_operator.clients.connection import Response
from anvilmq_operator.clients.kube import Kube
from tests.unit.operator_.fake_api import FakeApi


def connect(kube: Kube, api: FakeApi) -> None:
    async def request(method, path, query, headers, body):
        response = api.handle(method, path, query, headers, body or "")
        # Other tasks run while a real response is on its way.
        await asyncio.sleep(0)
        return Response(response.status, response.reason, response.body or b"")

    kube._connection.request = request
