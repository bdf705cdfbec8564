"""Finds a container engine as the `docker` command does, and calls it without blocking the event
loop.
"""

import asyncio
import contextlib
import grp
import importlib.util
import os
import shutil
import socket
import sys
from collections.abc import AsyncIterator, Callable
from concurrent import futures
from typing import Any, Final, NamedTuple

import docker

from anvilmq._transport.threads import call_in_thread
from anvilmq_local.engine import podman, settings

ERRORS: Final = (docker.errors.DockerException, OSError)
"""The exceptions of a failed call. Those of the `requests` package are OSErrors."""
_CALL_TIMEOUT_S: Final = 120
_CONNECT_TIMEOUT_S: Final = 30
_SUB_PATH_API_VERSION: Final = "1.45"  # Docker 26
_REMEDY: Final = "start Docker or install Podman, or stub every pod with --stub '*=null'"


class EngineError(Exception):
    """The engine is missing or has refused a request. The message has a remedy."""


class _Unreachable(EngineError):
    """The connection to an address has failed."""

    def __init__(self, problem: str, remedy: str) -> None:
        super().__init__(f"{problem}; {remedy}")
        self.problem = problem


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
        architecture: The architecture of its processor, such as "arm64".
        mounts_sub_paths: Whether it can mount a path inside a volume by the volume's name.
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
        self.architecture: str = version.get("Arch", "")
        api_version = version.get("ApiVersion", "0")
        has_sub_path_option = docker.utils.version_gte(api_version, _SUB_PATH_API_VERSION)
        self.mounts_sub_paths: bool = has_sub_path_option and not self.is_podman
        self._pending: set[futures.Future[Any]] = set()

    async def call[T](self, function: Callable[..., T], *args: Any, **options: Any) -> T:
        """Run a short blocking call in a thread, and return its result.

        Cancelling the caller does not stop the call, so it is tracked for `wait_for_pending_calls`.
        """
        # A thread pool could fill up, because each running container occupies a thread.
        future = call_in_thread(lambda: function(*args, **options))
        self._pending.add(future)
        future.add_done_callback(self._pending.discard)
        return await asyncio.wrap_future(future)

    async def call_long_running[T](self, function: Callable[[], T]) -> T:
        """Run a long blocking call, such as an image pull, in a thread. `wait_for_pending_calls`
        ignores it.
        """
        return await asyncio.wrap_future(call_in_thread(function))

    async def wait_for_pending_calls(self) -> None:
        """Wait for the calls that `call` has started, so that none creates a container or a volume
        after a clean-up.
        """
        await asyncio.wrap_future(call_in_thread(lambda: futures.wait(self._pending.copy())))


def explain(error: BaseException) -> str:
    """Return the engine's own message for a failed call, or else the error's root cause, on one
    line.
    """
    explanation = getattr(error, "explanation", None)
    if not explanation:
        explanation = _root_cause(error)
    return " ".join(str(explanation).split())


def _root_cause(error: BaseException) -> object:
    """Return the description of the operating system's error behind `error`, or else `error`."""
    innermost = error
    while cause := innermost.__cause__ or innermost.__context__:
        innermost = cause
    if isinstance(innermost, OSError):
        return innermost.strerror or innermost
    return error


@contextlib.asynccontextmanager
async def connect(requested: str | None) -> AsyncIterator[Engine]:
    """Connect to the `requested` address, or to this machine's engine if it is None. Raises
    EngineError.

    If no engine is running, a temporary Podman service runs for the duration of the block.
    """
    async with contextlib.AsyncExitStack() as stack:
        address = _configured_address(requested)
        if address is None:
            engine = await _open_default(stack)
        else:
            engine = await _open(address)
        stack.callback(engine.api.close)
        yield engine


async def _open_default(stack: contextlib.AsyncExitStack) -> Engine:
    """Connect to the first default socket that works, or else ask Podman. Raises EngineError."""
    failures: list[EngineError] = []
    for path in settings.default_sockets():
        if not os.path.lexists(path):  # noqa: ASYNC240 - the call is brief
            continue
        try:
            return await _open(_Address(f"unix://{path}", source="the default"))
        except _Unreachable as error:
            failures.append(error)
    if shutil.which("podman") is None:
        if failures:
            raise failures[0]
        raise EngineError(f"no container engine is running; {_REMEDY}")
    try:
        if sys.platform == "darwin":
            return await _open_podman_machine()
        path = await stack.enter_async_context(podman.service())
        return await _open(_Address(f"unix://{path}", source="the default"), is_own_service=True)
    except (podman.PodmanError, EngineError) as error:
        # The user may have meant Docker, so report its problem too.
        raise EngineError("\n".join(map(str, [*failures, error]))) from None


async def _open_podman_machine() -> Engine:
    """Connect to Podman's virtual machine. Raises EngineError or PodmanError."""
    path = await podman.machine_socket()
    try:
        return await _open(_Address(f"unix://{path}", source="`podman machine inspect`"))
    except _Unreachable as error:
        raise EngineError(f"{error.problem}; run `podman machine start`") from None


async def _open(address: _Address, *, is_own_service: bool = False) -> Engine:
    """Connect to the engine at an address. Raises EngineError."""
    if address.url.startswith("ssh://") and importlib.util.find_spec("paramiko") is None:
        raise EngineError(
            f"{address.source}: an ssh:// address needs another package; "
            "run: pip install 'docker[ssh]'"
        )
    api, version = await asyncio.wrap_future(call_in_thread(lambda: _create_client(address)))
    return Engine(api, address.url, version, is_own_service=is_own_service)


def _create_client(address: _Address) -> tuple[Any, dict[str, Any]]:
    """Return an API client, and the engine's version details. This blocks."""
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
    except Exception as error:  # noqa: BLE001 - the SSH library has exceptions of its own
        problem = (
            f"cannot reach the container engine at {address.url}, which {address.source} selects "
            f"({explain(error)})"
        )
        remedy = _REMEDY
        if isinstance(error, PermissionError):
            remedy = _permission_remedy(address.url.removeprefix("unix://"))
        raise _Unreachable(problem, remedy) from None


def _permission_remedy(socket_path: str) -> str:
    """Return advice for a user who is not allowed to connect to a socket."""
    with contextlib.suppress(OSError, KeyError):
        group_id = os.stat(socket_path).st_gid  # noqa: PTH116
        if group_id != 0:
            group = grp.getgrgid(group_id).gr_name
            return f"join the group {group} with `sudo usermod -aG {group} $USER`, and log in again"
    return "only root can use that socket, so use rootless Podman or Docker"


def _configured_address(requested: str | None) -> _Address | None:
    """Return the address that the user has chosen, if any. Raises EngineError.

    The `requested` address from --engine comes first, and then Docker's settings.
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
    return None


def _selected_by_docker() -> _Address | None:
    """Return the address that DOCKER_HOST or the current Docker context selects, or None for the
    default context.
    """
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
