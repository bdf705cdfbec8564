"""Async wrapper around the blocking Kubernetes client. Objects are plain JSON values.

Requests run in a thread pool whose capacity is divided into two parts, called lanes. The broker
lane is reserved for Brokers and periodic resyncs, so that they never wait behind thousands of other
resources. The bulk lane serves all other requests.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import json
import re
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

import msgspec
import urllib3
from kubernetes.client.exceptions import ApiException
from kubernetes.dynamic import DynamicClient

from anvilmq_operator import model
from anvilmq_operator.clients import credentials
from anvilmq_operator.errors import KubeError
from anvilmq_operator.render.names import MANAGER
from anvilmq_operator.settings import Access
from anvilmq_operator.telemetry import Telemetry

TIMEOUT_S: Final = (5, 20)
"""Connect and read timeouts."""
BULK_LANE: Final = 10
BROKER_LANE: Final = 3
PAGE: Final = 500

_METADATA_ONLY: Final = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
_STRICT: Final = ("fieldValidation", "Strict")
_HTTP_METHODS: Final = {
    "get": "get",
    "create": "post",
    "patch": "patch",
    "server_side_apply": "patch",
    "delete": "delete",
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
    """Run this block's API requests on the threads that are reserved for Brokers and resyncs."""
    with _LANE.set("broker"):
        yield


class Kube:
    """Kubernetes API client. Failed requests raise KubeError."""

    def __init__(self, access: Access, telemetry: Telemetry) -> None:
        self._telemetry = telemetry
        self._api = credentials.api_client(access, BULK_LANE + BROKER_LANE)
        # API discovery is unnecessary because the resource paths are fixed.
        untyped_client: Any = DynamicClient
        self._client = untyped_client(self._api, discoverer=lambda *_: None)
        self._executor = ThreadPoolExecutor(BULK_LANE + BROKER_LANE, thread_name_prefix="kube")
        self._lanes = {
            "bulk": asyncio.Semaphore(BULK_LANE),
            "broker": asyncio.Semaphore(BROKER_LANE),
        }

    async def find(self, kind: str, namespace: str, name: str) -> dict[str, Any] | None:
        """Return the object, or None if it does not exist."""
        try:
            return await self._call("get", api_path(kind, namespace, name))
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
        continuation = ""
        headers = {"Accept": _METADATA_ONLY} if metadata_only else {}
        while True:
            page = await self._call(
                "get",
                api_path(kind, namespace),
                limit=PAGE,
                field_selector=field_selector,
                label_selector=label_selector,
                _continue=continuation or None,
                header_params=dict(headers),
            )
            for item in page.get("items") or ():
                yield item
            continuation = (page.get("metadata") or {}).get("continue", "")
            if not continuation:
                return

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
        return await self._call(
            "create",
            api_path(kind, manifest["metadata"]["namespace"]),
            body=_as_yaml(manifest) if canonical else manifest,
            content_type="application/yaml" if canonical else "application/json",
            field_manager=MANAGER,
            dry_run="All" if dry_run else None,
            query_params=[_STRICT],
        )

    async def apply(self, manifest: Mapping[str, Any], *, dry_run: bool = False) -> dict[str, Any]:
        """Apply the manifest server-side, or only validate it. This takes ownership of any
        conflicting fields.
        """
        meta = manifest["metadata"]
        path = api_path(manifest["kind"], meta["namespace"], meta["name"])
        return await self._apply(
            path, manifest, dry_run="All" if dry_run else None, query_params=[_STRICT]
        )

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
        return await self._apply(_status_path(key), body)

    async def save_notice(self, key: model.Key, uid: str, notice: Mapping[str, Any]) -> None:
        """Write `status.notice`. It has its own field manager, so `apply_status` skips it."""
        await self._call(
            "patch",
            _status_path(key),
            body={
                "metadata": {"uid": uid},
                "status": {"notice": {name: one or None for name, one in notice.items()}},
            },
            content_type="application/merge-patch+json",
            field_manager=f"{MANAGER}-notices",
        )

    async def patch(
        self, kind: str, namespace: str, name: str, patch: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Apply a merge patch. Fails with a conflict if it contains an outdated resourceVersion."""
        return await self._call(
            "patch",
            api_path(kind, namespace, name),
            body=patch,
            content_type="application/merge-patch+json",
            field_manager=MANAGER,
        )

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
            await self._call("delete", api_path(kind, namespace, name), body=body)
        except KubeError as error:
            if not (error.is_not_found or error.is_conflict):
                raise

    async def log_tail(self, namespace: str, pod: str, container: str) -> str:
        """Return the last few lines of a container's log."""
        path = f"{api_path('Pod', namespace, pod)}/log"
        query = [("container", container), ("tailLines", 5), ("limitBytes", 16_384)]
        return await self._request(
            "get", path, lambda data: data.decode(errors="replace"), query_params=query
        )

    async def served_kinds(self) -> set[str]:
        """Return the AnvilMQ kinds whose CRDs are installed."""
        try:
            response = await self._call("get", f"/apis/{model.API_VERSION}")
        except KubeError as error:
            if error.is_not_found:
                return set()
            raise
        return {item["kind"] for item in response.get("resources") or ()}

    async def close(self) -> None:
        """Release the threads and connections."""
        self._executor.shutdown(wait=False, cancel_futures=True)
        self._api.rest_client.pool_manager.clear()

    async def _apply(
        self, path: str, manifest: Mapping[str, Any], **arguments: Any
    ) -> dict[str, Any]:
        return await self._call(
            "server_side_apply",
            path,
            body=_as_yaml(manifest),
            # Without the charset, version 36 of the client would encode the text again, as a JSON
            # string.
            content_type="application/apply-patch+yaml; charset=utf-8",
            field_manager=MANAGER,
            force_conflicts="true",
            **arguments,
        )

    async def _call(self, verb: str, path: str, **arguments: Any) -> dict[str, Any]:
        return await self._request(verb, path, _decoded, **arguments)

    async def _request[T](
        self, verb: str, path: str, decode: Callable[[bytes], T], **arguments: Any
    ) -> T:
        def blocking() -> T:
            response = self._client.request(
                _HTTP_METHODS[verb], path, _request_timeout=TIMEOUT_S, serialize=False, **arguments
            )
            # Reading the whole body returns the connection to the pool for reuse.
            return decode(response.data)

        async with self._lanes[_LANE.get()]:
            try:
                response = await asyncio.get_running_loop().run_in_executor(
                    self._executor, blocking
                )
            except ApiException as error:
                self._telemetry.api_requests.labels(verb, str(error.status or 0)).inc()
                raise _failure(error) from None
            except (urllib3.exceptions.HTTPError, OSError) as error:
                self._telemetry.api_requests.labels(verb, "0").inc()
                raise KubeError(0, type(error).__name__, str(error)) from None
        self._telemetry.api_requests.labels(verb, "200").inc()
        return response


def api_path(kind: str, namespace: str | None, name: str = "") -> str:
    """Return the URL path of an object, or of its collection if it has no name."""
    group, version, plural = _TABLE[kind]
    root = f"/apis/{group}/{version}" if group else f"/api/{version}"
    collection = f"{root}/namespaces/{namespace}/{plural}" if namespace else f"{root}/{plural}"
    return f"{collection}/{name}" if name else collection


def _status_path(key: model.Key) -> str:
    return f"{api_path(key.kind, key.namespace, key.name)}/status"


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


def _failure(error: ApiException) -> KubeError:
    try:
        status = json.loads(error.body or "{}")
    except ValueError:
        status = {}
    status = status if isinstance(status, dict) else {}
    causes = (status.get("details") or {}).get("causes") or ()
    return KubeError(
        error.status or 0,
        status.get("reason") or error.reason or "",
        status.get("message") or str(error.body or ""),
        [str(item.get("reason", "")) for item in causes],
    )
