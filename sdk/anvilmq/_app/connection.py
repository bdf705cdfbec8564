"""Connection lifecycle of `Anvil`."""

import os
from typing import Any, Self

from anvilmq import errors
from anvilmq._producer.client import Client
from anvilmq._transport import threads
from anvilmq._transport.routines import blocking
from anvilmq._transport.settings import Settings, read_settings
from anvilmq.jobs import JobRef
from anvilmq.middleware import Middleware
from anvilmq_proto.v1 import types_pb2


class AppConnection:
    """Owns the app's client, which is created on first use and shared by all calls."""

    def __init__(self) -> None:
        self._arguments: dict[str, Any] = {}
        self._client: Client | None = None
        self.middleware: list[Middleware] = []

    def configure(
        self,
        url: str | None = None,
        *,
        token: str | None = None,
        token_file: str | os.PathLike[str] | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        client_cert_file: str | os.PathLike[str] | None = None,
        client_key_file: str | os.PathLike[str] | None = None,
    ) -> None:
        """Set the connection after the app was created, as in an application factory.

        The arguments are those of `Anvil`. Omitted ones keep their values, except that passing
        `token` clears `token_file`, and vice versa. In a test environment, the app uses the test's
        broker regardless of these settings.

        Raises:
            RuntimeError: The app has already connected with other settings.
        """
        given = {
            "url": url,
            "ca_file": ca_file,
            "client_cert_file": client_cert_file,
            "client_key_file": client_key_file,
        }
        arguments = self._arguments | {
            name: value for name, value in given.items() if value is not None
        }
        if token is not None or token_file is not None:
            arguments |= {"token": token, "token_file": token_file}
        client = self._client
        # `outlives_app` marks a client that a test environment or a local run has supplied. It
        # ignores these settings, so they cannot conflict with it.
        if client is not None and not client.outlives_app:
            new_settings = _read_settings(arguments)
            if new_settings != client.settings:
                raise RuntimeError(
                    f"the app is already connected to {client.settings.address}. "
                    "Call configure() before its first use, or close the app first."
                )
        self._arguments = arguments

    def _ref_of(self, job: types_pb2.Job) -> JobRef[Any, Any]:
        """Return the app's definition of a job, or an untyped reference if it has none."""
        raise NotImplementedError

    @property
    def client(self) -> Client:
        """The internal client, created on first use in each process.

        Raises:
            SettingInvalid: A connection setting is invalid.
        """
        client = self._client
        return self._open() if client is None or client.inherited else client

    def use_client(self, client: Client | None) -> Client | None:
        """Replace the internal client.

        `anvilmq.testing` uses this to connect the app to its broker.

        Args:
            client: The new client, or None to create one on next use.

        Returns:
            The previous client, which is left open.
        """
        with threads.process_lock():
            previous, self._client = self._client, client
        return previous

    async def flush(self) -> None:
        """Wait until every `add` call made so far has succeeded or failed."""
        if (client := self._client) is not None and not client.inherited:
            await client.io.run(client.adds.flush)

    flush_sync = blocking(flush)

    async def close(self) -> None:
        """Wait for pending adds, then close the connection.

        Each pending add waits for up to its own timeout. To close sooner, wrap this call in
        `asyncio.timeout`. The connection then closes anyway, and unacknowledged adds raise
        `Unavailable`. The app reconnects if you use it again.
        """
        if self._client is not None and self._client.outlives_app:
            # A test environment or a local run owns this client, so leave it open.
            await self.flush()
        elif (client := self.use_client(None)) is not None and not client.inherited:
            # A client inherited through a fork is skipped, because the parent process owns it.
            await client.close()

    close_sync = blocking(close)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        await self.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close_sync()

    def _open(self) -> Client:
        with threads.process_lock():
            if self._client is None:
                self._client = Client.over_grpc(_read_settings(self._arguments))
            elif self._client.inherited:
                # After a fork, the child needs its own client. Only the parent sends the jobs that
                # were pending.
                self._client = Client.over_grpc(self._client.settings)
            return self._client


def _read_settings(arguments: dict[str, Any]) -> Settings:
    """Read the settings. An error names the argument instead of the variable, if the value came
    from there.
    """
    try:
        return read_settings(**arguments)
    except errors.SettingInvalid as error:
        if arguments.get(name := error.variable.removeprefix("ANVILMQ_").lower()):
            error.args = (error.message.replace(error.variable, name, 1),)
        raise
