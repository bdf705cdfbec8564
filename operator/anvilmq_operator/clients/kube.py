"""The Kubernetes client of the operator and the runner. Objects are plain JSON values.

The capacity for concurrent requests is divided into two parts, called lanes. The broker lane is
reserved for Brokers and periodic resyncs, so that they never wait behind thousands of other
resources. The bulk lane serves all other requests. Streams use neither lane.
"""

import asyncio
import contextlib
import contextvars
import json
import re
from collections.abc import AsyncIterator, Iterator, Mapping
from typing import Any, Final

import aiohttp
import msgspec

from anvilmq_operator import model
from anvilmq_operator.clients.connection import Connection, Response
from anvilmq_operator.errors import KubeError
from anvilmq_operator.render.names import MANAGER
from anvilmq_operator.settings import Access
from anvilmq_operator.telemetry import Telemetry

BULK_LANE: Final = 10
BROKER_LANE: Final = 3
PAGE: Final = 500

_JSON: Final = "application/json"
_MERGE_PATCH: Final = "application/merge-patch+json"
_METADATA_ONLY: Final = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
_HTTP_METHODS: Final = {
    "get": "GET",
    "create": "POST",
    "patch": "PATCH",
    "server_side_apply": "PATCH",
    "delete": "DELETE",
}
_LANE: Final[contextvars.ContextVar[str]] = contextvars.ContextVar("lane", default="bulk")
_TABLE: Final[Mapping[str, tuple[str, str, str]]] = {
    **{kind: (model.GROUP, model.VERSION, plural) for kind, plural in model.PLURALS.items()},
    "StatefulSet": ("apps", "v1", "statefulsets"),
    "ControllerRevision": ("apps", "v1", "controllerrevisions"),
    "Deployment": ("apps", "v1", "deployments"),
    "PodDisruptionBudget": ("policy", "v1", "poddisruptionbudgets"),
    "NetworkPolicy": ("networking.k8s.io", "v1", "networkpolicies"),
    "Job": ("batch", "v1", "jobs"),
    "CronJob": ("batch", "v1", "cronjobs"),
    "RoleBinding": ("rbac.authorization.k8s.io", "v1", "rolebindings"),
    "Service": ("", "v1", "services"),
    "ServiceAccount": ("", "v1", "serviceaccounts"),
    "Secret": ("", "v1", "secrets"),
    "PersistentVolumeClaim": ("", "v1", "persistentvolumeclaims"),
    "Pod": ("", "v1", "pods"),
    "Namespace": ("", "v1", "namespaces"),
    "Event": ("", "v1", "events"),
}
"""Group, version and plural name of each kind that the operator uses."""


@contextlib.contextmanager
def broker_lane() -> Iterator[None]:
    """Run this block's API requests in the lane that is reserved for Brokers and resyncs."""
    with _LANE.set("broker"):
        yield


class Kube:
    """Kubernetes API client. Failed requests raise KubeError."""

    def __init__(self, access: Access, telemetry: Telemetry) -> None:
        self._telemetry = telemetry
        self._connection = Connection(access)
        self._lanes = {
            "bulk": asyncio.Semaphore(BULK_LANE),
            "broker": asyncio.Semaphore(BROKER_LANE),
        }

    async def find(self, kind: str, namespace: str, name: str) -> dict[str, Any] | None:
        """Return the object, or None if it does not exist."""
        try:
            return _decoded(await self._request("get", api_path(kind, namespace, name), {}))
        except KubeError as error:
            if error.is_not_found:
                return None
            raise

    async def list(
        self,
        kind: str,
        namespace: str | None,
        *,
        metadata_only: bool = False,
        field_selector: str | None = None,
        label_selector: str | None = None,
    ) -> AsyncIterator[dict[str, Any]]:
        """Yield all objects of a kind, following pagination. A namespace of None lists the whole
        cluster.
        """
        query = {"limit": str(PAGE)}
        if field_selector:
            query["fieldSelector"] = field_selector
        if label_selector:
            query["labelSelector"] = label_selector
        accept = _METADATA_ONLY if metadata_only else _JSON
        while True:
            response = await self._request("get", api_path(kind, namespace), query, accept=accept)
            page = _decoded(response)
            for item in page.get("items") or ():
                yield item
            continuation = (page.get("metadata") or {}).get("continue", "")
            if not continuation:
                return
            query["continue"] = continuation

    async def create(
        self,
        kind: str,
        manifest: Mapping[str, Any],
        *,
        dry_run: bool = False,
        canonical: bool = False,
    ) -> dict[str, Any]:
        """Create the object, or only validate it. Fails with a conflict if it already exists.

        Set `canonical` for an object with an immutable raw JSON field, such as a
        ControllerRevision's `data`. Any later patch makes the API server re-encode that field, and
        fails if the bytes change. `canonical` sends the object as YAML, so that the server stores
        its own encoding from the start.
        """
        response = await self._request(
            "create",
            api_path(kind, manifest["metadata"]["namespace"]),
            _strict_write(dry_run),
            body=_as_yaml(manifest) if canonical else json.dumps(manifest),
            content_type="application/yaml" if canonical else _JSON,
        )
        return _decoded(response)

    async def apply(self, manifest: Mapping[str, Any], *, dry_run: bool = False) -> dict[str, Any]:
        """Apply the manifest server-side, or only validate it. This takes ownership of any
        conflicting fields.
        """
        meta = manifest["metadata"]
        path = api_path(manifest["kind"], meta["namespace"], meta["name"])
        return await self._apply(path, manifest, _strict_write(dry_run))

    async def apply_status(
        self, resource: model.Resource, status: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Replace the resource's status. Fails with a conflict if the resource has a new UID."""
        key = resource.key
        body = {
            "apiVersion": model.API_VERSION,
            "kind": key.kind,
            "metadata": {"name": key.name, "namespace": key.namespace, "uid": resource.uid},
            "status": dict(status),
        }
        return await self._apply(_status_path(key), body, {"fieldManager": MANAGER})

    async def save_notice(self, key: model.Key, uid: str, notice: Mapping[str, Any]) -> None:
        """Write `status.notice`. It has its own field manager, so `apply_status` skips it."""
        patch = {
            "metadata": {"uid": uid},
            "status": {"notice": {name: one or None for name, one in notice.items()}},
        }
        await self._request(
            "patch",
            _status_path(key),
            {"fieldManager": f"{MANAGER}-notices"},
            body=json.dumps(patch),
            content_type=_MERGE_PATCH,
        )

    async def patch(
        self, kind: str, namespace: str, name: str, patch: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Apply a merge patch. Fails with a conflict if it contains an outdated resourceVersion."""
        response = await self._request(
            "patch",
            api_path(kind, namespace, name),
            {"fieldManager": MANAGER},
            body=json.dumps(patch),
            content_type=_MERGE_PATCH,
        )
        return _decoded(response)

    async def delete(
        self, kind: str, namespace: str, name: str, uid: str, *, cascade: str = ""
    ) -> None:
        """Delete the object if it still has this UID. `cascade` is the propagation policy for its
        dependents.
        """
        body: dict[str, Any] = {
            "preconditions": {"uid": uid},
            "apiVersion": "v1",
            "kind": "DeleteOptions",
        }
        if cascade:
            body["propagationPolicy"] = cascade
        try:
            await self._request(
                "delete", api_path(kind, namespace, name), {}, body=json.dumps(body)
            )
        except KubeError as error:
            if not (error.is_not_found or error.is_conflict):
                raise

    async def log_tail(self, namespace: str, pod: str, container: str) -> str:
        """Return the last few lines of a container's log."""
        path = f"{api_path('Pod', namespace, pod)}/log"
        query = {"container": container, "tailLines": "5", "limitBytes": "16384"}
        log = await self._request("get", path, query)
        return log.decode(errors="replace")

    def stream(
        self, path: str, query: Mapping[str, str], accept: str, idle_timeout_s: float
    ) -> contextlib.AbstractAsyncContextManager[aiohttp.StreamReader]:
        """Open a watch or a log. Raises aiohttp.ClientError or TimeoutError, and not KubeError."""
        return self._connection.stream(path, query, accept, idle_timeout_s)

    async def served_kinds(self) -> set[str]:
        """Return the AnvilMQ kinds whose CRDs are installed."""
        try:
            response = _decoded(await self._request("get", f"/apis/{model.API_VERSION}", {}))
        except KubeError as error:
            if error.is_not_found:
                return set()
            raise
        return {item["kind"] for item in response.get("resources") or ()}

    async def close(self) -> None:
        """Close the connections."""
        await self._connection.close()

    async def _apply(
        self, path: str, manifest: Mapping[str, Any], query: Mapping[str, str]
    ) -> dict[str, Any]:
        response = await self._request(
            "server_side_apply",
            path,
            {**query, "force": "true"},
            body=_as_yaml(manifest),
            content_type="application/apply-patch+yaml",
        )
        return _decoded(response)

    async def _request(
        self,
        verb: str,
        path: str,
        query: Mapping[str, str],
        *,
        body: str | None = None,
        content_type: str = _JSON,
        accept: str = _JSON,
    ) -> bytes:
        """Send a request in the current lane, and return the body of a successful response."""
        method = _HTTP_METHODS[verb]
        headers = {"Accept": accept, "Content-Type": content_type}
        async with self._lanes[_LANE.get()]:
            try:
                response = await self._connection.request(method, path, query, headers, body)
                if not 200 <= response.status < 300:
                    raise _failure(response)
            except KubeError as error:
                self._telemetry.api_requests.labels(verb, str(error.code)).inc()
                raise
        self._telemetry.api_requests.labels(verb, "200").inc()
        return response.body


def api_path(kind: str, namespace: str | None, name: str = "") -> str:
    """Return the URL path of an object, or of its collection if it has no name."""
    group, version, plural = _TABLE[kind]
    root = f"/apis/{group}/{version}" if group else f"/api/{version}"
    collection = f"{root}/namespaces/{namespace}/{plural}" if namespace else f"{root}/{plural}"
    return f"{collection}/{name}" if name else collection


def _status_path(key: model.Key) -> str:
    return f"{api_path(key.kind, key.namespace, key.name)}/status"


def _strict_write(dry_run: bool) -> dict[str, str]:
    """Return the query of a write that fails on unknown fields."""
    query = {"fieldManager": MANAGER, "fieldValidation": "Strict"}
    if dry_run:
        query["dryRun"] = "All"
    return query


def _as_yaml(manifest: Mapping[str, Any]) -> str:
    """Encode an object as JSON, except for characters such as emoji, whose surrogate pairs are
    invalid in YAML.
    """

    def escape(match: re.Match[str]) -> str:
        code = ord(match[0])
        return f"\\u{code:04x}" if code <= 0xFFFF else f"\\U{code:08x}"

    return re.sub(r"[^ -~]", escape, json.dumps(manifest, ensure_ascii=False))


def _decoded(data: bytes) -> dict[str, Any]:
    try:
        response = msgspec.json.decode(data or b"{}")
    except msgspec.DecodeError, RecursionError:
        # This is slower, but the operator lets it decode objects of any depth.
        response = json.loads(data)
    return response if isinstance(response, dict) else {}


def _failure(response: Response) -> KubeError:
    try:
        status = json.loads(response.body or b"{}")
    except ValueError:
        status = {}
    status = status if isinstance(status, dict) else {}
    causes = (status.get("details") or {}).get("causes") or ()
    return KubeError(
        response.status,
        status.get("reason") or response.reason,
        status.get("message") or response.body.decode(errors="replace"),
        [str(item.get("reason", "")) for item in causes],
    )
