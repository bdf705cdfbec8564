"""kopf as we run it: its settings, and the way it logs in."""

from __future__ import annotations

import asyncio
import random
import ssl
import time
from collections.abc import Iterable
from typing import Any, Final

import aiohttp
import kopf

from anvilmq_operator import model
from anvilmq_operator.app import handlers
from anvilmq_operator.controllers.reconciler import Reconciler
from anvilmq_operator.render.names import MANAGED_BY, MANAGER
from anvilmq_operator.settings import Access, Settings

CONNECTIONS: Final = 40
"""More than kinds × namespaces: each watch holds one."""
SAME_TOKEN_S: Final = 5.0


class NoDiffBase(kopf.DiffBaseStorage):
    """Has kopf compare nothing, and leave no note in an object to compare with: that is a write for each edit."""

    def build(self, *, body: kopf.Body, extra_fields: Iterable[Any] | None = None) -> Any:
        """See kopf."""
        return {}

    def fetch(self, *, body: kopf.Body) -> Any:
        """See kopf. None would be an object that it has not seen yet."""
        return {}

    def store(self, *, body: kopf.Body, patch: Any, essence: Any) -> None:
        """See kopf."""


class Backoffs:
    """Seconds between the tries of one request; with jitter, and anew each time it is gone through."""

    def __iter__(self) -> Any:
        return (delay * random.uniform(0.8, 1.2) for delay in (1, 2, 3, 5, 8))


async def run(settings: Settings, reconciler: Reconciler, stop: asyncio.Event, ready: asyncio.Event) -> None:
    """Watch until SIGTERM, or until `stop` is set."""
    registry = kopf.OperatorRegistry()
    _Login(settings.access).register(registry)
    handlers.register(registry, reconciler, with_finalizer=settings.is_clusterwide)
    await kopf.operator(
        registry=registry,
        settings=kopf_settings(settings),
        # By default it is made of the user's name, which the image's user does not have.
        identity=kopf_identity(settings),
        standalone=True,
        clusterwide=settings.is_clusterwide,
        namespaces=list(settings.watch_namespaces),
        stop_flag=stop,
        ready_flag=ready,
    )


def kopf_identity(settings: Settings) -> Any:
    """Who we are among operators; nothing but a name, since we look for no others."""
    return settings.pod_name or MANAGER


def kopf_settings(settings: Settings) -> kopf.OperatorSettings:
    """The table of settings; each line is there because of something that was seen to go wrong without it."""
    made = kopf.OperatorSettings()
    # Annotations would wake Argo CD at each write, and overflow.
    made.persistence.progress_storage = kopf.StatusProgressStorage(field="status.kopf.progress")
    made.persistence.diffbase_storage = NoDiffBase()
    made.persistence.finalizer = model.FINALIZER
    # A worker keeps the last event of its object for as long as it idles: at a start that is each object there is.
    made.queueing.idle_timeout = 0.5
    # Silent watches are noticed.
    made.watching.server_timeout = 300
    made.watching.client_timeout = 310
    made.watching.connect_timeout = 10
    made.watching.inactivity_timeout = settings.watch_timeout_seconds
    made.watching.chunk_size = 500
    made.watching.label_selectors["apps", "statefulsets"] = f"{MANAGED_BY}={MANAGER}"
    made.networking.request_timeout = 30
    made.networking.error_backoffs = Backoffs()
    made.posting.level = 30
    made.posting.reporting_component = MANAGER
    made.posting.reporting_instance = settings.pod_name or MANAGER
    made.posting.event_name_prefix = f"{MANAGER}-"
    # No watch on namespaces and resource definitions: a namespaced installation may not have it.
    made.scanning.disabled = True
    made.peering.standalone = True
    made.process.ultimate_exiting_timeout = 25
    return made


class _Login:
    """Reads the token when kopf asks, at first and at each 401."""

    def __init__(self, access: Access) -> None:
        self._access = access
        self._last = ("", 0.0)

    def register(self, registry: kopf.OperatorRegistry) -> None:
        kopf.on.login(id="login", registry=registry)(self._login)

    async def _login(self, **_: Any) -> kopf.AiohttpSession:
        token = self._access.token_file.read_text(encoding="utf-8").strip()
        before, at = self._last
        # The same token again would be refused again, and kopf would end the process: wait for a new file.
        if token == before and time.monotonic() - at < SAME_TOKEN_S:
            raise kopf.TemporaryError("the service account token was rejected and has not been renewed yet", delay=2)
        self._last = (token, time.monotonic())
        https = self._access.server.startswith("https:")
        context = ssl.create_default_context(cafile=str(self._access.ca_file)) if https else False
        session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=CONNECTIONS, ssl=context),
            headers={"Authorization": f"Bearer {token}"},
        )
        return kopf.AiohttpSession(server=self._access.server, aiohttp_session=session)
