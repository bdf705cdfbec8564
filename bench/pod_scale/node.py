"""A simulated node, which reports the status of pods and serves their logs, but runs no containers.

A pod of a Job starts at once, prints a line, and then does what its `Program` says. Every other pod
becomes ready.
"""

import asyncio
import contextlib
import ssl
import time
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Final, NamedTuple

from aiohttp import web

from bench.pod_scale.api import Api, path
from bench.pod_scale.control_plane import ControlPlane
from tests.support.broker_process import free_ports
from tools.cluster.kubectl import Object

JOB_NAME: Final = "batch.kubernetes.io/job-name"


class Program(NamedTuple):
    """The simulated behaviour of a container. It prints `output` as its last line, unless it is
    stopped.
    """

    seconds: float
    output: str = "done"
    exit_code: int = 0
    stop_seconds: float = 0.0
    stop_exit_code: int = 143


@dataclass
class Container:
    """The record of one pod. Its times are values of `time.monotonic`, or None if the event has not
    happened.

    Attributes:
        exit_code: The code with which the container exited by itself, before anyone had deleted its
            pod.
    """

    pod: Object
    program: Program
    started_at: float = field(default_factory=time.monotonic)
    ended_at: float | None = None
    deleted_at: float | None = None
    exit_code: int | None = None
    lines: list[tuple[datetime, str]] = field(default_factory=list)
    stopping: asyncio.Event = field(default_factory=asyncio.Event)
    exited: asyncio.Event = field(default_factory=asyncio.Event)


def variables(pod: Object) -> dict[str, str]:
    """Return the environment of a pod's first container."""
    return {item["name"]: item.get("value", "") for item in pod["spec"]["containers"][0]["env"]}


class Node:
    """Simulates the pods of one namespace. A subclass chooses their programs, and can observe
    them.
    """

    def __init__(self, plane: ControlPlane, namespace: str, name: str) -> None:
        self._plane = plane
        self._namespace = namespace
        self._name = name
        self._containers: dict[str, Container] = {}

    def choose_program(self, pod: Object) -> Program:
        raise NotImplementedError

    def on_start(self, container: Container) -> None:
        """Observe a container that has started."""

    async def on_exit(self, container: Container) -> None:
        """Observe a container whose exit has been reported."""

    def on_log_read(self, container: Container) -> None:
        """Observe that a container's log has been read to its end."""

    async def run_service(self, pod: Object) -> None:
        """Start a pod that does not belong to a Job."""
        await self._report(pod, "Running", {"running": {}})

    async def serve(self, api: Api) -> None:
        """Register the node, and simulate its pods until cancelled."""
        self._api = api
        (port,) = free_ports(1)
        app = web.Application()
        app.router.add_get("/containerLogs/{namespace}/{pod}/{container}", self._send_log)
        server = web.AppRunner(
            app, access_log=None, handler_cancellation=True, shutdown_timeout=0.1
        )
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self._plane.certificate, self._plane.key)
        await server.setup()
        status = {
            "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": port}},
        }
        try:
            await web.TCPSite(server, "127.0.0.1", port, ssl_context=tls, backlog=1_024).start()
            await api.create(
                path("", "nodes"), {"metadata": {"name": self._name}, "status": status}
            )
            await self._follow_pods()
        finally:
            await server.cleanup()

    async def set_ready(self, name: str, *, is_ready: bool) -> None:
        """Report the result of the readiness probe of a pod that does not belong to a Job."""
        status = {"conditions": [_readiness(is_ready=is_ready)]}
        await self._api.patch(path(self._namespace, "pods", f"{name}/status"), {"status": status})

    async def _follow_pods(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            async for change, pod in self._api.watch(path(self._namespace, "pods")):
                metadata = pod["metadata"]
                if JOB_NAME not in metadata["labels"]:
                    if change == "ADDED":
                        tasks.create_task(self.run_service(pod))
                    continue
                if change == "ADDED":
                    container = Container(pod, self.choose_program(pod))
                    self._containers[metadata["name"]] = container
                    self.on_start(container)
                    tasks.create_task(self._run(container))
                if change == "DELETED" or "deletionTimestamp" in metadata:
                    container = self._containers[metadata["name"]]
                    container.deleted_at = container.deleted_at or time.monotonic()
                    container.stopping.set()
                if change == "DELETED":
                    del self._containers[metadata["name"]]

    async def _run(self, container: Container) -> None:
        pod, program = container.pod, container.program
        container.lines.append((datetime.now(UTC), "starting"))
        started = {"startedAt": _now()}
        await self._report(pod, "Running", {"running": started})
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(container.stopping.wait(), program.seconds)
        if container.stopping.is_set():
            await asyncio.sleep(program.stop_seconds)
            exit_code = program.stop_exit_code
        else:
            container.lines.append((datetime.now(UTC), program.output))
            exit_code = program.exit_code
        container.ended_at = time.monotonic()
        container.exited.set()
        ended = {
            "exitCode": exit_code,
            "reason": "Error" if exit_code else "Completed",
            "finishedAt": _now(),
        }
        reported = await self._report(
            pod, "Failed" if exit_code else "Succeeded", {"terminated": started | ended}
        )
        if reported and "deletionTimestamp" not in reported["metadata"]:
            container.exit_code = exit_code
        else:
            # The API server removes a pod by itself only if the pod had already finished when it
            # was deleted.
            await self._api.delete(
                path(self._namespace, "pods", pod["metadata"]["name"]), gracePeriodSeconds=0
            )
        await self.on_exit(container)

    async def _report(self, pod: Object, phase: str, state: Object) -> Object:
        is_running = phase == "Running"
        containers = [
            {"name": item["name"], "image": item["image"], "imageID": "", "restartCount": 0}
            | {"ready": is_running, "started": is_running, "state": state}
            for item in pod["spec"]["containers"]
        ]
        status = {
            "phase": phase,
            "conditions": [_readiness(is_ready=is_running)],
            "containerStatuses": containers,
        }
        status_path = path(self._namespace, "pods", f"{pod['metadata']['name']}/status")
        return await self._api.patch(status_path, {"status": status})

    async def _send_log(self, request: web.Request) -> web.StreamResponse:
        if (container := self._containers.get(request.match_info["pod"])) is None:
            raise web.HTTPNotFound
        query, response = request.query, web.StreamResponse()
        since = datetime.fromisoformat(query.get("sinceTime", "1970-01-01T00:00:00Z"))
        sent = max(0, len(container.lines) - int(query.get("tailLines", len(container.lines))))
        with contextlib.suppress(ConnectionError):
            await response.prepare(request)
            while True:
                has_exited, lines, sent = (
                    container.exited.is_set(),
                    container.lines[sent:],
                    len(container.lines),
                )
                for at, text in (line for line in lines if line[0] >= since):
                    prefix = (
                        f"{at:%Y-%m-%dT%H:%M:%S.%f}000Z "
                        if query.get("timestamps") == "true"
                        else ""
                    )
                    await response.write(f"{prefix}{text}\n".encode())
                if has_exited:
                    self.on_log_read(container)
                if has_exited or query.get("follow") != "true":
                    break
                await container.exited.wait()
        return response


def _readiness(*, is_ready: bool) -> Object:
    return {"type": "Ready", "status": str(is_ready), "lastTransitionTime": _now()}


def _now() -> str:
    return f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"
