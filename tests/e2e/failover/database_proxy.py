"""A TCP proxy in front of PostgreSQL that adds latency or loses the response to a commit."""

import asyncio
from contextlib import asynccontextmanager, closing, suppress

from tests.support import postgres


class DatabaseProxy:
    """If `lose_commit_of` is set, the next transaction that contains those bytes commits without a
    response.
    """

    def __init__(self, latency_s):
        self.url = ""
        self.lose_commit_of = b""
        self.lost_commits = 0
        self._latency_s = latency_s

    async def relay(self, from_client, to_client):
        from_server, to_server = await asyncio.open_connection("127.0.0.1", postgres.server().port)
        marked = False

        async def requests():
            nonlocal marked
            with closing(to_server), suppress(OSError):
                while data := await from_client.read(1 << 20):
                    if self.lose_commit_of and self.lose_commit_of in data:
                        marked, self.lose_commit_of = True, b""
                    to_server.write(data)

        async def responses():
            with closing(to_client), suppress(OSError):
                while data := await from_server.read(1 << 20):
                    if marked and b"COMMIT\0" in data:
                        self.lost_commits += 1
                        return
                    await asyncio.sleep(self._latency_s)
                    to_client.write(data)

        await asyncio.gather(requests(), responses())


@asynccontextmanager
async def database_proxy(url, latency_s=0.0):
    proxy = DatabaseProxy(latency_s)
    async with asyncio.TaskGroup() as relays:
        server = await asyncio.start_server(
            lambda *streams: relays.create_task(proxy.relay(*streams)), "127.0.0.1"
        )
        with closing(server):
            proxy.url = url.replace(
                f":{postgres.server().port}/", f":{server.sockets[0].getsockname()[1]}/"
            )
            yield proxy
