"""Connection lifecycle of `Anvil`."""

from __future__ import annotations

import os
import threading
from functools import partial
from typing import Any, Self

from anvilmq import _settings
from anvilmq._producer.client import Client
from anvilmq._transport.iothread import forbid_on_loop
from anvilmq.jobs import JobRef
from anvilmq.middleware import Middleware
from anvilmq_proto.v1 import types_pb2


class AppConnection:
    """Owns the app's client, which is created on first use and shared by all calls."""

    def __init__(
        self,
        url: str | None,
        token: str | None,
        token_file: str | os.PathLike[str] | None,
        ca_file: str | os.PathLike[str] | None,
    ) -> None:
        self._settings = partial(_settings.read, url=url, token=token, token_file=token_file, ca_file=ca_file)
        self._lock = threading.Lock()
        self._client: Client | None = None
        self.middleware: list[Middleware] = []

    def _ref_of(self, job: types_pb2.Job) -> JobRef[Any, Any]:
        """Return the app's definition of a job, or an untyped reference if it has none."""
        raise NotImplementedError

    @property
    def client(self) -> Client:
        """The internal client, created on first use.

        Raises:
            SettingInvalid: A connection setting is invalid.
        """
        return self._client or self._open()

    def use_client(self, client: Client | None) -> Client | None:
        """Replace the internal client. `anvilmq.testing` uses this to connect the app to its broker.

        Args:
            client: The new client, or None to create one on next use.

        Returns:
            The previous client, which is left open.
        """
        with self._lock:
            previous, self._client = self._client, client
        return previous

    async def flush(self) -> None:
        """Wait until every `add` call made so far has succeeded or failed."""
        if (client := self._client) is not None:
            await client.io.run(client.adds.flush)

    def flush_sync(self) -> None:
        """Blocking version of `flush`, for code that is not running in an event loop."""
        forbid_on_loop("flush")
        if (client := self._client) is not None:
            client.io.run(client.adds.flush).result()

    async def close(self) -> None:
        """Wait for pending adds, then close the connection.

        Each pending add waits for up to its own timeout. To close sooner, wrap this call in `asyncio.timeout`. The
        connection then closes anyway, and unacknowledged adds raise `Unavailable`. The app reconnects if you use it
        again.
        """
        if (client := self.use_client(None)) is not None:
            await client.close()

    def close_sync(self) -> None:
        """Blocking version of `close`, for code that is not running in an event loop."""
        forbid_on_loop("close")
        if (client := self.use_client(None)) is not None:
            client.close_sync()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        await self.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close_sync()

    def _open(self) -> Client:
        with self._lock:
            if self._client is None:
                self._client = Client.over_grpc(self._settings())
            return self._client
