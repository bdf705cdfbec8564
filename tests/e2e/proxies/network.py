"""A TCP relay that can lose its connections without telling either side, as a NAT gateway or a
firewall does.
"""

import asyncio
import contextlib


class Link:
    """Forwards each connection to `target`. `address` is set on entry."""

    def __init__(self, target: str) -> None:
        self._host, _, self._port = target.rpartition(":")
        self._writers: list[asyncio.StreamWriter] = []
        self._dropped: set[asyncio.StreamWriter] = set()

    async def __aenter__(self):
        self._server = await asyncio.start_server(self._relay, "127.0.0.1", 0)
        self.address = f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_):
        self._server.close()
        for writer in self._writers:
            writer.transport.abort()
        await self._server.wait_closed()

    def drop_silently(self) -> None:
        """Discard everything on the open connections from now on. New connections work."""
        self._dropped.update(self._writers)

    async def _relay(
        self, client_reader: asyncio.StreamReader, client_writer: asyncio.StreamWriter
    ) -> None:
        try:
            target_reader, target_writer = await asyncio.open_connection(self._host, self._port)
        except OSError:
            client_writer.transport.abort()
            return
        self._writers += [client_writer, target_writer]
        await asyncio.gather(
            self._copy(client_reader, target_writer), self._copy(target_reader, client_writer)
        )

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                if writer not in self._dropped:
                    writer.write(data)
                    await writer.drain()
        if writer not in self._dropped:
            writer.close()
