"""Finds a container engine as the `docker` command does, and calls it without blocking the event loop."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import socket
import subprocess
import tempfile
import threading
from collections.abc import AsyncIterator, Callable
from concurrent import futures
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeVar

import docker

from anvilmq.local.engine import settings

T = TypeVar("T")

ERRORS: Final = (docker.errors.DockerException, OSError)
"""The exceptions of a failed call. Those of the `requests` package are OSErrors."""
_DOCKER_SOCKET: Final = Path("/var/run/docker.sock")
_CALL_TIMEOUT_S: Final = 120
_CONNECT_TIMEOUT_S: Final = 30
_START_TIMEOUT_S: Final = 60
_PODMAN_SERVICE: Final = 'podman system service --time=0 "unix://$1/podman.sock" 2>"$1/log" & read -r _; kill $!; rm -r "$1"'
"""Runs Podman's service until standard input is closed, which also happens if this process is killed."""
_REMEDY: Final = "start Docker or install Podman, or stub every pod with --stub '*=null'"


class EngineError(Exception):
    """The engine is missing or has refused a request. The message has a remedy."""


class _Address(NamedTuple):
    url: str
    source: str
    tls: Any = None


class Engine:
    """A connection to a container engine.

    Attributes:
        api: The low-level client. Pass its methods to `call`.
        name: The product and its version, such as "Podman 4.3.1".
        identity: A value that is the same for each connection to this engine.
    """

    def __init__(
        self, api: Any, address: str, version: dict[str, Any], *, is_own_service: bool
    ) -> None:
        self.api = api
        self.address = address
        self.is_podman = any("Podman" in part["Name"] for part in version.get("Components", ()))
        self.name = f"{'Podman' if self.is_podman else 'Docker'} {version['Version']}"
        # A Podman service that this command started has a new temporary address each time.
        self.identity = "podman" if is_own_service else address
        self._pending: set[futures.Future[Any]] = set()

    async def call(self, function: Callable[..., T], *args: Any, **options: Any) -> T:
        """Run a short blocking call in a thread, and return its result.

        Cancelling the caller does not stop the call, so it is tracked for `wait_for_pending_calls`.
        """
        future = _in_thread(lambda: function(*args, **options))
        self._pending.add(future)
        future.add_done_callback(self._pending.discard)
        return await asyncio.wrap_future(future)

    async def call_long_running(self, function: Callable[[], T]) -> T:
        """Run a long blocking call, such as an image pull, in a thread. `wait_for_pending_calls` ignores it."""
        return await asyncio.wrap_future(_in_thread(function))

    async def wait_for_pending_calls(self) -> None:
        """Wait for the calls that `call` has started, so that none creates a container or a volume after a clean-up."""
        await asyncio.wrap_future(_in_thread(lambda: futures.wait(self._pending.copy())))


def explain(error: BaseException) -> str:
    """Return the engine's own message for a failed call, or else the error's root cause, on one line."""
    explanation = getattr(error, "explanation", None)
    if not explanation:
        explanation = _root_cause(error)
    return " ".join(str(explanation).split())


def _root_cause(error: BaseException) -> object:
    """Return the innermost exception of a chain, or only its description if it comes from the operating system."""
    cause = error.__cause__ or error.__context__
    while cause is not None:
        error = cause
        cause = error.__cause__ or error.__context__
    return getattr(error, "strerror", None) or error


def _in_thread(function: Callable[[], T]) -> futures.Future[T]:
    """Run a function in a new daemon thread, and return the future of its result.

    A thread pool is not used, because each running container occupies a thread and could fill it.
    """
    future: futures.Future[T] = futures.Future()
    # A thread cannot be cancelled, so mark the future as running, which prevents its cancellation.
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(function())
        except Exception as error:  # noqa: BLE001 - the caller receives it
            future.set_exception(error)

    threading.Thread(target=run, name="anvilmq-engine", daemon=True).start()
    return future


@contextlib.asynccontextmanager
async def connect(requested: str | None) -> AsyncIterator[Engine]:
    """Connect to the `requested` address, or to this machine's engine if it is None. Raises EngineError.

    If no engine is running, a temporary Podman service runs for the duration of the block.
    """
    async with contextlib.AsyncExitStack() as stack:
        address = _configured_address(requested)
        is_own_service = address is None
        if address is None:
            address = await stack.enter_async_context(_podman_service())
        api, version = await asyncio.wrap_future(_in_thread(lambda: _open(address)))
        stack.callback(api.close)
        yield Engine(api, address.url, version, is_own_service=is_own_service)


def _open(address: _Address) -> tuple[Any, dict[str, Any]]:
    """Return an API client for an address, and the engine's version details. Raises EngineError."""
    try:
        if address.url.startswith("unix://"):
            # Try the socket first, because the docker package leaks its own socket if it cannot
            # connect.
            with socket.socket(socket.AF_UNIX) as probe:
                probe.settimeout(_CONNECT_TIMEOUT_S)
                probe.connect(address.url.removeprefix("unix://"))
        api = docker.APIClient(
            address.url,
            version="auto",
            timeout=_CONNECT_TIMEOUT_S,
            tls=address.tls or False,
            max_pool_size=256,
        )
        api.timeout = _CALL_TIMEOUT_S
        return api, api.version()
    except ERRORS as error:
        problem = (
            f"cannot reach the container engine at {address.url}, which {address.source} selects"
        )
        raise EngineError(f"{problem} ({explain(error)}); {_REMEDY}") from None


def _configured_address(requested: str | None) -> _Address | None:
    """Return the engine's address, or None if Podman's service must be started. Raises EngineError.

    The `requested` address from --engine comes first, then Docker's settings, and then the default
    sockets.
    """
    selected = _selected_by_docker()
    if requested is not None:
        # Docker's TLS settings apply only to the address that they were configured for.
        tls = selected.tls if selected is not None and selected.url == requested else None
        return _Address(requested, "--engine", tls)
    if selected is not None:
        if not selected.url.startswith("unix://"):
            raise EngineError(
                f"{selected.source} selects the remote engine {selected.url}, which would receive the Secrets; "
                f"to use it, add --engine {selected.url}"
            )
        return selected
    for path in (_DOCKER_SOCKET, settings.podman_socket()):
        if path.exists():
            return _Address(url=f"unix://{path}", source="the default")
    if shutil.which("podman") is None:
        raise EngineError(f"no container engine is running; {_REMEDY}")
    return None


def _selected_by_docker() -> _Address | None:
    """Return the address that DOCKER_HOST or the current Docker context selects, or None for the default context."""
    try:
        if settings.docker_host():
            return _Address(
                settings.docker_host(), "DOCKER_HOST", docker.utils.kwargs_from_env().get("tls")
            )
        name = settings.docker_context() or docker.context.config.get_current_context_name()
        if name == "default":
            return None
        context = docker.ContextAPI.get_context(name)
    except ERRORS as error:
        raise EngineError(
            f"Docker's settings cannot be read ({explain(error)}); correct them"
        ) from None
    if context is None:
        raise EngineError(
            f"the Docker context {name} does not exist; choose another with `docker context use`"
        )
    return _Address(context.Host, f"the Docker context {name}", context.TLSConfig)


@contextlib.asynccontextmanager
async def _podman_service() -> AsyncIterator[_Address]:
    """Run Podman's API service on a temporary socket during the block, and yield its address."""
    directory = Path(tempfile.mkdtemp(prefix="anvilmq-podman-"))
    # A new session keeps Ctrl-C from stopping the service, which the clean-up still needs.
    service = await asyncio.create_subprocess_exec(
        *("sh", "-c", _PODMAN_SERVICE, "sh", directory),
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    try:
        await _wait_for_socket(directory)
        yield _Address(url=f"unix://{directory}/podman.sock", source="the default")
    finally:
        # A line on its standard input makes the shell script stop the service and delete the
        # directory.
        await service.communicate(b"\n")


async def _wait_for_socket(directory: Path) -> None:
    """Wait for Podman's service to create its socket. Raises EngineError if it logs an error or takes too long."""
    log = directory / "log"
    give_up_at = asyncio.get_running_loop().time() + _START_TIMEOUT_S
    while not (directory / "podman.sock").exists():
        output = " ".join(log.read_text(errors="replace").split()) if log.exists() else ""
        if "Error:" in output or asyncio.get_running_loop().time() > give_up_at:
            problem = f"Podman's service did not start ({output or 'no output'})"
            raise EngineError(
                f"{problem}; start it or its machine yourself, and name its socket with --engine"
            )
        await asyncio.sleep(0.02)
