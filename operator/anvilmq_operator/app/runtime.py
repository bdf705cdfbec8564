"""Configuration and authentication for kopf."""

import asyncio
import contextlib
import random
import signal
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import aiohttp
import kopf

from anvilmq_operator import model
from anvilmq_operator.app import handlers
from anvilmq_operator.clients import credentials
from anvilmq_operator.controllers.reconciler import Reconciler
from anvilmq_operator.render.names import MANAGED_BY, MANAGER
from anvilmq_operator.settings import Access, Settings

SAME_TOKEN_S: Final = 5.0
_UNSUPERVISED_TASKS: Final = ("watcher for ", "spawner of ", "cleaner of ", "credentials retriever")
"""The names of kopf's tasks that must last as long as the process, but whose end kopf ignores."""


class NoDiffBase(kopf.DiffBaseStorage):
    """Disables kopf's last-handled state, which would cost an extra write for every edit."""

    def build(self, *, body: kopf.Body, extra_fields: Iterable[Any] | None = None) -> Any:
        """Return an empty state so that kopf detects no changes."""
        return {}

    def fetch(self, *, body: kopf.Body) -> Any:
        """Return an empty state. Returning None would mark the object as new."""
        return {}

    def store(self, *, body: kopf.Body, patch: Any, essence: Any) -> None:
        """Discard the state."""


class Backoffs:
    """Retry delays in seconds for one request. Each iteration draws new jitter."""

    def __iter__(self) -> Any:
        return (delay * random.uniform(0.8, 1.2) for delay in (1, 2, 3, 5, 8))


async def run(
    settings: Settings,
    reconciler: Reconciler,
    stop: asyncio.Event,
    ready: asyncio.Event,
    fail: Callable[[str], None],
) -> None:
    """Watch until `stop` is set. If one of kopf's tasks ends before that, call `fail`.

    kopf's shutdown can hang, so the caller must not rely on this function to return.
    """
    registry = kopf.OperatorRegistry()
    _Login(settings.access).register(registry)
    handlers.register(
        registry,
        reconciler,
        (*settings.kinds, *model.WORKLOADS),
        with_finalizer=settings.is_clusterwide,
    )
    other_tasks = asyncio.all_tasks()
    roots = await kopf.spawn_tasks(
        registry=registry,
        settings=kopf_settings(settings),
        # The default identity includes the user name, and the image's UID has none.
        identity=kopf_identity(settings),
        standalone=True,
        clusterwide=settings.is_clusterwide,
        namespaces=list(settings.watch_namespaces),
        stop_flag=stop,
        ready_flag=ready,
    )
    # Replace kopf's signal handlers, so that every deliberate shutdown sets `stop`.
    stop_on_signals(stop)

    def on_done(task: asyncio.Task[Any]) -> None:
        if not stop.is_set():
            fail(f"the watches have stopped, because the task {task.get_name()!r} ended")

    for root in roots:
        root.add_done_callback(on_done)
    with _observing_tasks(on_done):
        await kopf.run_tasks(roots, ignored=other_tasks)


def stop_on_signals(stop: asyncio.Event) -> None:
    """Set `stop` on SIGTERM or SIGINT."""
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)


@contextlib.contextmanager
def _observing_tasks(on_done: Callable[[asyncio.Task[Any]], None]) -> Iterator[None]:
    """Report the end of each of `_UNSUPERVISED_TASKS`, which kopf does not expose."""
    loop = asyncio.get_running_loop()

    def report(task: asyncio.Task[Any]) -> None:
        if task.get_name().startswith(_UNSUPERVISED_TASKS):
            on_done(task)

    def create_task(_: object, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
        task = asyncio.Task(coroutine, loop=loop, **options)
        task.add_done_callback(report)
        return task

    previous_factory = loop.get_task_factory()
    loop.set_task_factory(create_task)
    for task in asyncio.all_tasks():
        task.add_done_callback(report)
    try:
        yield
    finally:
        loop.set_task_factory(previous_factory)


def kopf_identity(settings: Settings) -> Any:
    """Return the name by which kopf identifies this process.

    It is only informational, because kopf's coordination between operators (peering) is disabled.
    """
    return settings.pod_name or MANAGER


def kopf_settings(settings: Settings) -> kopf.OperatorSettings:
    """Build the kopf settings."""
    config = kopf.OperatorSettings()
    # Storing progress in annotations would trigger Argo CD on every write and could exceed the size
    # limit.
    config.persistence.progress_storage = kopf.StatusProgressStorage(field="status.kopf.progress")
    config.persistence.diffbase_storage = NoDiffBase()
    config.persistence.finalizer = model.FINALIZER
    # kopf starts one task per object, which keeps the last event in memory. Stop idle tasks
    # quickly.
    config.queueing.idle_timeout = 0.5
    # These timeouts detect watch connections that have silently died.
    config.watching.server_timeout = 300
    config.watching.client_timeout = 310
    config.watching.connect_timeout = 10
    config.watching.inactivity_timeout = settings.watch_timeout_seconds
    config.watching.chunk_size = 500
    for plural in model.WORKLOADS.values():
        config.watching.label_selectors["apps", plural] = f"{MANAGED_BY}={MANAGER}"
    config.networking.request_timeout = 30
    config.networking.error_backoffs = Backoffs()
    config.posting.level = 30
    config.posting.reporting_component = MANAGER
    config.posting.reporting_instance = settings.pod_name or MANAGER
    config.posting.event_name_prefix = f"{MANAGER}-"
    # A namespaced installation is not allowed to watch namespaces or CRDs.
    config.scanning.disabled = True
    config.peering.standalone = True
    # kopf would send itself SIGKILL, which Linux ignores for process 1. See EXIT_WITHIN_S.
    config.process.ultimate_exiting_timeout = None
    return config


class _Login:
    """Reads the credentials at startup and after each 401 response."""

    def __init__(self, access: Access) -> None:
        self._access = access
        self._last = ("", 0.0)

    def register(self, registry: kopf.OperatorRegistry) -> None:
        kopf.on.login(id="login", registry=registry)(self._login)

    async def _login(self, **_: Any) -> kopf.AiohttpSession:
        current = await asyncio.to_thread(credentials.load, self._access)
        headers = await current.headers()
        token = headers.get("Authorization", "")
        before, at = self._last
        # kopf exits if the same token is rejected again, so wait for the kubelet to renew it.
        if token == before and time.monotonic() - at < SAME_TOKEN_S:
            raise kopf.TemporaryError(
                "the service account token was rejected and has not been renewed yet", delay=2
            )
        self._last = (token, time.monotonic())
        session = aiohttp.ClientSession(
            # Do not limit the connection pool, because each watch (one per kind and namespace)
            # keeps a connection open.
            connector=aiohttp.TCPConnector(limit=0, ssl=current.tls.context()),
            headers=headers,
        )
        return kopf.AiohttpSession(server=current.server, aiohttp_session=session)
