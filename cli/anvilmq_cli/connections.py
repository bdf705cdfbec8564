"""Connects to the broker. Options take precedence over environment variables."""

from __future__ import annotations

import contextlib
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import msgspec

from anvilmq_cli import pb

if TYPE_CHECKING:
    from anvilmq._transport.channel import Channel
    from anvilmq.admin import Admin
    from anvilmq.rpc.connection import Settings


class Connection(msgspec.Struct, frozen=True):
    """Connection options from the command line. None selects the environment's value or the
    default.
    """

    url: str | None = None
    token_file: str | None = None
    ca_file: str | None = None
    timeout_s: float | None = None
    client_cert_file: str | None = None
    client_key_file: str | None = None
    # Only the kubectl plugin sets these.
    token: str | None = None
    tls_server_name: str = ""
    user: str = ""

    @property
    def overrides_app(self) -> bool:
        """Whether an address or credential was given on the command line."""
        return any(
            (self.url, self.token_file, self.ca_file, self.client_cert_file, self.client_key_file)
        )

    def read_settings(self) -> Settings:
        from anvilmq.rpc.connection import read_settings

        settings = read_settings(
            url=self.url,
            token=self.token,
            token_file=self.token_file,
            ca_file=self.ca_file,
            client_cert_file=self.client_cert_file,
            client_key_file=self.client_key_file,
        )
        return msgspec.structs.replace(
            settings, tls_server_name=self.tls_server_name, user=self.user
        )


@asynccontextmanager
async def open_admin(connection: Connection) -> AsyncIterator[Admin]:
    """Open an admin client. Raises SettingInvalid if a connection setting is invalid.

    With --timeout, this waits for a broker that is still starting. Without it, an unreachable
    broker fails immediately, except in a job's command during a planned restart.
    """
    from anvilmq._transport.channel import Channel
    from anvilmq.admin import Admin
    from anvilmq.rpc.connection import for_running_job

    channel = Channel(connection.read_settings())
    try:
        if connection.timeout_s is None:
            # This includes the calls whose timeouts a command chooses by itself.
            yield Admin(for_running_job(channel))
        else:
            await _wait_ready(channel, connection.timeout_s)
            yield Admin(channel, timeout_s=connection.timeout_s)
    finally:
        await channel.close()


async def _wait_ready(channel: Channel, within_s: float) -> None:
    """Wait for the broker to respond. Errors are ignored because the command's own request will
    report them.
    """
    from anvilmq import errors
    from anvilmq.admin import GET_SERVER_INFO
    from anvilmq.rpc.connection import SystemClock, retry

    clock = SystemClock()
    deadline = clock.monotonic() + within_s
    with contextlib.suppress(errors.AnvilError):
        await retry.call_until(
            deadline,
            channel,
            clock,
            random.random,
            GET_SERVER_INFO,
            pb.system.GetServerInfoRequest(),
            try_s=within_s,
        )
