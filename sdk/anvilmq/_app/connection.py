"""The connection of an app: made at first use, shared by all that the app calls, ended by `close`."""

from __future__ import annotations

import os
import threading
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from anvilmq import _settings
from anvilmq._producer.client import Client
from anvilmq._transport.iothread import forbid_on_loop

if TYPE_CHECKING:
    from anvilmq.jobs import JobRef
    from anvilmq_proto.v1 import types_pb2


class AppConnection:
    """See the module. What is not given comes from the environment at first use."""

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

    def _ref_of(self, job: types_pb2.Job) -> JobRef[Any, Any]:
        """The definition of a job that the broker has answered: the app's own, or one without types."""
        raise NotImplementedError

    @property
    def client(self) -> Client:
        """The connection, made at first use. SettingInvalid."""
        return self._client or self._open()

    def use_client(self, client: Client | None) -> Client | None:
        """Use that client from now on, None: make a new one at the next use. The one until now, which is not closed."""
        with self._lock:
            before, self._client = self._client, client
        return before

    async def flush(self) -> None:
        """Return when all jobs whose `add` was called before are answered."""
        if (client := self._client) is not None:
            await client.io.run(client.adds.flush)

    def flush_sync(self) -> None:
        """The same in a thread without a loop."""
        forbid_on_loop("flush_sync()", "await flush()")
        if (client := self._client) is not None:
            client.io.run(client.adds.flush).result()

    async def close(self) -> None:
        """Wait for the answers of all adds, and end the connection. The app can be used again: it connects anew.

        An add that gets no answer ends at its own timeout. Who cannot wait so long cancels this, such as by
        `asyncio.timeout`: the connection ends then as well, and adds without an answer fail as Unavailable.
        """
        if (client := self.use_client(None)) is not None:
            await client.close()

    def close_sync(self) -> None:
        """The same in a thread without a loop."""
        forbid_on_loop("close_sync()", "await close()")
        if (client := self.use_client(None)) is not None:
            client.close_sync()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close_sync()

    def _open(self) -> Client:
        with self._lock:
            if self._client is None:
                self._client = Client.over_grpc(self._settings())
            return self._client
