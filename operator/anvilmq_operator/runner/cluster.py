"""The runner's access to the Jobs and pods in its namespace."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from typing import Any, Final, TypeVar

import aiohttp
import structlog

from anvilmq import errors
from anvilmq_operator.clients import credentials
from anvilmq_operator.clients.kube import Kube
from anvilmq_operator.errors import KubeError
from anvilmq_operator.pools import POOL_LABEL, Pool
from anvilmq_operator.render import attempt
from anvilmq_operator.settings import Access

T = TypeVar("T")

RETRY_S: Final = 2.0
_WATCH_S: Final = 300
_METADATA_ONLY: Final = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1"
_WATCHED: Final = {"jobs": "/apis/batch/v1", "pods": "/api/v1"}

_log = structlog.get_logger("anvilmq.runner")


async def patiently(call: Callable[[], Awaitable[T]], on_error: Callable[[str], None]) -> T:
    """Repeat a request for as long as the API server or the broker is unavailable. Other errors are raised."""
    while True:
        try:
            return await call()
        except KubeError as error:
            if not error.is_transient:
                raise
            on_error(f"waiting for the Kubernetes API: {error}")
        except (errors.Unavailable, errors.DeadlineExceeded, errors.ResourceExhausted) as error:
            on_error(f"waiting for the broker: {error}")
        await asyncio.sleep(RETRY_S)


async def wait_for(event: asyncio.Event, timeout_s: float) -> None:
    """Wait until the event is set or the time has passed, then clear the event."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
    event.clear()


class Cluster:
    """Sends requests through `kube`, and holds the watch and log streams, which would each need a thread there.

    Watches only signal that a Job has changed. Its state is always read from the API server, so it is never stale.
    """

    def __init__(self, pool: Pool, access: Access, kube: Kube) -> None:
        self.pool = pool
        self.kube = kube
        self._configuration = credentials.load(access)
        self._changed: dict[str, list[asyncio.Event]] = {}
        self._session = aiohttp.ClientSession(
            self._configuration.host,
            connector=aiohttp.TCPConnector(limit=0, ssl=credentials.stream_context(self._configuration)),
            read_bufsize=1 << 15,
        )

    async def close(self) -> None:
        """Close the connections."""
        await self._session.close()
        await self.kube.close()

    @contextlib.contextmanager
    def changes(self, job_name: str) -> Iterator[asyncio.Event]:
        """Provide an event that is set when a Job or one of its pods may have changed."""
        event = asyncio.Event()
        self._changed.setdefault(job_name, []).append(event)
        try:
            yield event
        finally:
            self._changed[job_name].remove(event)
            if not self._changed[job_name]:
                del self._changed[job_name]

    def wake_all(self) -> None:
        """Set every event that `changes` has provided."""
        for events in self._changed.values():
            for event in events:
                event.set()

    async def find_job(self, name: str) -> dict[str, Any] | None:
        """Return a Job, or None if it does not exist. Raises KubeError."""
        return await self.kube.find("Job", self.pool.namespace, name)

    async def unreported_jobs(self, label: str, value: str) -> list[dict[str, Any]]:
        """Return the metadata of the Jobs with a label that are running or not yet cleaned up. Raises KubeError."""
        selector = f"{label}={value},{attempt.ATTEMPT},!{attempt.REPORTED}"
        listing = self.kube.list("Job", self.pool.namespace, metadata_only=True, label_selector=selector)
        fields = ("name", "uid", "labels", "deletionTimestamp")
        return [{name: item["metadata"].get(name) for name in fields} async for item in listing]

    async def pods_of(self, job_name: str) -> list[dict[str, Any]]:
        """Return a Job's pods, oldest first. Raises KubeError."""
        listing = self.kube.list("Pod", self.pool.namespace, label_selector=f"{attempt.JOB_NAME}={job_name}")
        return sorted([pod async for pod in listing], key=lambda pod: pod["metadata"]["creationTimestamp"])

    def read_log(self, pod: str, query: Mapping[str, str]) -> contextlib.AbstractAsyncContextManager[Any]:
        """Open a container's log. Raises aiohttp.ClientError or TimeoutError."""
        return self._stream(f"/api/v1/namespaces/{self.pool.namespace}/pods/{pod}/log", query, "*/*")

    async def watch(self) -> None:
        """Signal changes until cancelled."""
        await asyncio.gather(*map(self._watch, _WATCHED))

    async def _watch(self, plural: str) -> None:
        path = f"{_WATCHED[plural]}/namespaces/{self.pool.namespace}/{plural}"
        query = {
            "watch": "true",
            "timeoutSeconds": str(_WATCH_S),
            "labelSelector": f"{POOL_LABEL}={self.pool.name},{attempt.ATTEMPT}",
        }
        while True:
            try:
                async with self._stream(path, query, _METADATA_ONLY) as content:
                    self.wake_all()
                    async for line in _lines(content):
                        metadata = json.loads(line)["object"].get("metadata") or {}
                        name = metadata.get("labels", {}).get(attempt.JOB_NAME, metadata.get("name"))
                        for event in self._changed.get(name, ()):
                            event.set()
            except (aiohttp.ClientError, TimeoutError, ValueError) as error:
                _log.warning("watch_failed", kind=plural, error=str(error) or type(error).__name__)
            await asyncio.sleep(RETRY_S)

    @contextlib.asynccontextmanager
    async def _stream(self, path: str, query: Mapping[str, str], accept: str) -> AsyncIterator[aiohttp.StreamReader]:
        token = self._configuration.get_api_key_with_prefix("BearerToken")
        headers = {"Accept": accept, "Accept-Encoding": "identity", **({"Authorization": token} if token else {})}
        # The read timeout detects a connection that has silently died.
        timeout = aiohttp.ClientTimeout(sock_connect=10, sock_read=_WATCH_S + 10)
        async with self._session.get(path, params=query, headers=headers, timeout=timeout) as response:
            response.raise_for_status()
            yield response.content


async def _lines(content: aiohttp.StreamReader) -> AsyncIterator[bytes]:
    """Yield lines of any length. An event with a payload annotation can exceed the limit of `readline`."""
    partial = b""
    async for chunk in content.iter_any():
        *lines, partial = (partial + chunk).split(b"\n")
        for line in lines:
            yield line
