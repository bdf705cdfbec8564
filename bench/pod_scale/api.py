"""An asynchronous client for the control plane's API server, with the administrator's
credentials.
"""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator
from typing import Final

import aiohttp
import msgspec

from bench.pod_scale.control_plane import ControlPlane
from tools.cluster.kubectl import Object

METADATA_ONLY: Final = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1"

_JSON: Final = "application/json"
_TRIES: Final = 10
_OVERLOADED: Final = (429, 500, 503, 504)
_OURS: Final = "/apis/anvilmq.io/v1alpha1"
_PREFIXES: Final = {
    "jobs": "/apis/batch/v1",
    "deployments": "/apis/apps/v1",
    "replicasets": "/apis/apps/v1",
    "rolebindings": "/apis/rbac.authorization.k8s.io/v1",
    "statefulsets": "/apis/apps/v1",
    "brokers": _OURS,
    "flowruns": _OURS,
    "flowtemplates": _OURS,
    "jobschedulers": _OURS,
    "workerpools": _OURS,
}


def path(namespace: str, plural: str, name: str = "") -> str:
    """Return the path of an object or a collection. An empty namespace stands for the whole
    cluster.
    """
    scope = f"/namespaces/{namespace}" if namespace else ""
    return f"{_PREFIXES.get(plural, '/api/v1')}{scope}/{plural}/{name}".removesuffix("/")


class Api:
    """Sends requests. A missing or duplicate object gives an empty result, and any other error
    fails an assertion.
    """

    def __init__(self, session: aiohttp.ClientSession) -> None:
        self._session = session

    async def get(self, path: str) -> Object:
        return await self._send("GET", path, None)

    async def create(self, path: str, body: Object) -> Object:
        return await self._send("POST", path, body)

    async def apply(self, path: str, body: Object) -> Object:
        return await self._send(
            "PATCH", f"{path}?fieldManager=user&force=true", body, "application/apply-patch+yaml"
        )

    async def patch(self, path: str, body: Object) -> Object:
        """Apply a merge patch, and return only the object's metadata."""
        return await self._send("PATCH", path, body, "application/merge-patch+json", METADATA_ONLY)

    async def delete(self, path: str, **options: object) -> Object:
        return await self._send("DELETE", path, {"propagationPolicy": "Background", **options})

    async def watch(self, path: str, accept: str = _JSON) -> AsyncIterator[tuple[str, Object]]:
        """Yield the type and the object of each event, starting with the objects that exist."""
        query = {"watch": "true", "resourceVersion": "0"}
        while True:
            async with self._session.get(
                path, params=query, headers={"Accept": accept}
            ) as response:
                response.raise_for_status()
                async for line in response.content:
                    event = msgspec.json.decode(line)
                    assert event["type"] != "ERROR", event
                    query["resourceVersion"] = event["object"]["metadata"]["resourceVersion"]
                    yield event["type"], event["object"]

    async def _send(
        self,
        method: str,
        path: str,
        body: Object | None,
        content_type: str = _JSON,
        accept: str = _JSON,
    ) -> Object:
        headers = {"Content-Type": content_type, "Accept": accept}
        data = None if body is None else msgspec.json.encode(body)
        for _ in range(_TRIES):
            async with self._session.request(method, path, data=data, headers=headers) as response:
                content = await response.read()
            if response.status not in _OVERLOADED:
                break
            await asyncio.sleep(1)
        # A creation that timed out can have succeeded.
        if response.status == 404 or (method, response.status) == ("POST", 409):
            return {}
        assert response.ok, f"{method} {path}: {content.decode()}"
        return dict(msgspec.json.decode(content))


@contextlib.asynccontextmanager
async def connect(plane: ControlPlane, connections: int = 16) -> AsyncIterator[Api]:
    """Provide a client. Each watch keeps one of its connections, and 0 removes the limit."""
    tls = ssl.create_default_context(cafile=plane.certificate)
    async with aiohttp.ClientSession(
        plane.url,
        connector=aiohttp.TCPConnector(limit=connections, ssl=tls),
        headers={"Authorization": f"Bearer {plane.token}"},
        timeout=aiohttp.ClientTimeout(),
        read_bufsize=1 << 20,
    ) as session:
        yield Api(session)
