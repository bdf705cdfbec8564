"""Starts, follows and stops single containers."""

import asyncio
import contextlib
import re
from collections.abc import AsyncIterator, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent import futures
from typing import Any, Final

import docker

from anvilmq.outcomes import HandlerFailed
from anvilmq_local.engine.connection import Engine, explain
from anvilmq_local.engine.container_config import Mount, Network
from anvilmq_local.pod_output import ContainerLog

START_ERROR_CODE: Final = 128
"""The exit code that Kubernetes reports for a container whose command could not be started."""
_LOG_DRAIN_S: Final = 10
_STATE_CHECK_INTERVAL_S: Final = 10.0
_MIN_PROBE_TIMEOUT_S: Final = 10.0
_LOG_DRAIN_AFTER_STOP_S: Final = 1.0
_MAX_HELD_BYTES: Final = 16_384
_LISTENING: Final = r"(?m)^\s*\d+: (0{{8}}|0{{32}}):{port:04X} \S+ 0A "
"""Matches a socket in /proc/net/tcp or tcp6 that listens on all addresses. The kubelet cannot reach
localhost.
"""


class Container:
    """A container that has been created.

    Attributes:
        writes_to: The directories on the engine's machine that it can change.
        start_error: The engine's message, if the container could not be started.
    """

    def __init__(self, engine: Engine, container_id: str, writes_to: Collection[str]) -> None:
        self.id = container_id
        self.writes_to = writes_to
        self.start_error = ""
        self._engine = engine
        self._copying_output: asyncio.Future[None] | None = None

    async def start(self, log: ContainerLog) -> None:
        """Start the container, and copy its output to `log` in the background.

        If the engine refuses, this sets `start_error` instead of raising. Attaching first ensures
        that no line is lost.
        """
        api = self._engine.api
        loop = asyncio.get_running_loop()
        try:
            frames = await self._engine.call(api.attach, self.id, stream=True, demux=True)
        except docker.errors.APIError as error:
            # Podman reports a missing program when attaching, before the start.
            self.start_error = explain(error)
            return
        # `frames.close()` shuts the socket down, which macOS refuses once the peer has finished.
        # It also leaves the response open, whose finalizer then fails.
        response = frames._response  # noqa: SLF001 - the package has no other way to close it

        def copy() -> None:
            """Pass the output from this thread to the log, until it ends or the connection or the
            loop is closed.
            """

            async def feed(chunk: bytes) -> None:
                """Write to the log. This is a coroutine so that the copying thread can run it on
                the event loop.
                """
                log.feed(chunk)

            # A closed connection raises OSError, and a closed event loop raises RuntimeError.
            with (
                contextlib.suppress(OSError, RuntimeError, futures.CancelledError),
                contextlib.closing(response),
            ):
                for chunk in _whole_lines(frames):
                    # Waiting for each chunk keeps a flood of output from filling the memory.
                    asyncio.run_coroutine_threadsafe(feed(chunk), loop).result()

        self._copying_output = asyncio.ensure_future(self._engine.call_long_running(copy))
        try:
            await self._engine.call(api.start, self.id)
        except docker.errors.APIError as error:
            self.start_error = explain(error)
            self._copying_output.cancel()

    async def wait(self) -> Mapping[str, Any]:
        """Wait until the container has exited and its output has been copied, and return its
        state.
        """
        if self.start_error:
            return {"ExitCode": START_ERROR_CODE}
        assert self._copying_output is not None
        api = self._engine.api
        # Detect the exit by the end of the output, because Podman's `api.wait` is much slower to
        # notice it. `_poll_state` returns as soon as the output ends.
        state = await self._poll_state()
        while state.get("Running"):
            if self._copying_output.done():
                # The output has ended but the container still runs, so fall back to `api.wait`.
                await self._engine.call_long_running(lambda: api.wait(self.id))
            state = await self._poll_state()
        await asyncio.wait([self._copying_output], timeout=_LOG_DRAIN_S)
        if self._copying_output.done():
            self._copying_output.result()  # Raises an unexpected error that cut the output short.
        return state

    async def _poll_state(self) -> Mapping[str, Any]:
        """Return the container's state as soon as its output ends, which usually means that it has
        exited.

        If the output stays open for the check interval, return the state anyway, which may still be
        running.
        """
        assert self._copying_output is not None
        await asyncio.wait([self._copying_output], timeout=_STATE_CHECK_INTERVAL_S)
        details = await self._engine.call(self._engine.api.inspect_container, self.id)
        state: Mapping[str, Any] = details["State"]
        return state

    async def stop(self, grace_s: int) -> None:
        """Send the stop signal, kill the container after its grace period, and wait briefly for its
        last output.
        """
        with contextlib.suppress(docker.errors.NotFound):
            await self._engine.call_long_running(
                lambda: self._engine.api.stop(self.id, timeout=grace_s)
            )
        if self._copying_output is not None:
            await asyncio.wait([self._copying_output], timeout=_LOG_DRAIN_AFTER_STOP_S)

    async def network_namespace(self) -> Network:
        """Return a Network that joins this sidecar by the path of its network namespace. Only
        Podman accepts this.
        """
        details = await self._engine.call(self._engine.api.inspect_container, self.id)
        path = details["NetworkSettings"].get("SandboxKey")
        if not path:
            raise HandlerFailed(
                "the pod's first sidecar has no network to share; check in its log whether it exited"
            )
        # Joining by path does not share the sidecar's hosts and DNS files, so they must be mounted
        # explicitly.
        sources = {
            "/etc/hosts": details.get("HostsPath"),
            "/etc/resolv.conf": details.get("ResolvConfPath"),
        }
        files = [
            Mount(source, target, is_read_only=False)
            for target, source in sources.items()
            if source
        ]
        return Network(f"ns:{path}", files)

    async def passes(self, probe: Mapping[str, Any], port: int) -> bool:
        """Run an exec or tcpSocket startup probe once, and return whether it succeeded.

        A tcpSocket probe does not connect. It looks for a listener on `port` in the container's own
        socket tables.
        """
        try:
            async with asyncio.timeout(max(probe.get("timeoutSeconds", 1), _MIN_PROBE_TIMEOUT_S)):
                if "exec" in probe:
                    exit_code, _ = await self._engine.call_long_running(
                        lambda: self._execute(probe["exec"].get("command", []))
                    )
                    return exit_code == 0
                exit_code, output = await self._engine.call_long_running(
                    lambda: self._execute(["cat", "/proc/net/tcp", "/proc/net/tcp6"])
                )
        except TimeoutError, docker.errors.APIError:
            return False
        if exit_code in (126, 127):  # The program is not executable, or was not found.
            remedy = "use an exec probe, or stub the step"
            raise HandlerFailed(
                f"a local run needs the program cat in the sidecar for a tcpSocket probe; {remedy}"
            )
        return re.search(_LISTENING.format(port=port), output) is not None

    def _execute(self, command: Sequence[str]) -> tuple[int, str]:
        """Run a command in the container, and return its exit code and output. This blocks."""
        api = self._engine.api
        exec_id = api.exec_create(self.id, list(command))["Id"]
        output = api.exec_start(exec_id)
        return api.exec_inspect(exec_id)["ExitCode"], output.decode(errors="replace")


def _whole_lines(frames: Iterable[tuple[bytes | None, bytes | None]]) -> Iterator[bytes]:
    """Merge standard output and standard error without mixing their lines, as a cluster's log does.

    Each frame is a pair of stdout and stderr chunks. An unfinished line is held back until it ends
    or grows too long.
    """
    unfinished = [b"", b""]  # The unfinished line of stdout, and that of stderr.
    for frame in frames:
        for stream, chunk in enumerate(frame):
            data = unfinished[stream] + (chunk or b"")
            whole_lines_length = data.rfind(b"\n") + 1  # This is 0 if no line has ended.
            is_too_long = len(data) > _MAX_HELD_BYTES
            ready_length = len(data) if is_too_long else whole_lines_length
            unfinished[stream] = data[ready_length:]
            if ready_length > 0:
                yield data[:ready_length]
    for line in unfinished:
        if line:
            yield line + b"\n"


@contextlib.asynccontextmanager
async def paused(engine: Engine, containers: Iterable[Container]) -> AsyncIterator[None]:
    """Pause containers during a block, so that they cannot change a volume while another mounts a
    subPath of it.

    Raises HandlerFailed if one cannot be paused.
    """
    to_resume: list[str] = []

    async def pause(container_id: str) -> None:
        """Pause a container. If the engine refuses, raise HandlerFailed unless the container has
        already exited.
        """
        try:
            # Record it first, because the pause can take effect even if this task is cancelled.
            to_resume.append(container_id)
            await engine.call(engine.api.pause, container_id)
        except docker.errors.APIError as error:
            with contextlib.suppress(docker.errors.NotFound):
                details = await engine.call(engine.api.inspect_container, container_id)
                if details["State"]["Running"]:
                    problem = f"a subPath cannot be mounted safely while another container runs ({explain(error)})"
                    remedy = "mount the volume with readOnly in any sidecar, and let the steps run one at a time"
                    raise HandlerFailed(f"{problem}; {remedy}") from None

    async def resume(container_id: str) -> None:
        """Unpause a container, which may have exited or never been paused."""
        with contextlib.suppress(docker.errors.APIError):
            await engine.call(engine.api.unpause, container_id)

    try:
        for container in containers:
            await pause(container.id)
        yield
    finally:
        # A pause that is still in progress must not take effect after the resume.
        await engine.wait_for_pending_calls()
        await asyncio.gather(*map(resume, to_resume))
