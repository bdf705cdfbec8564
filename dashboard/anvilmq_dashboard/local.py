"""Serves the dashboard beside a development broker. Importing it needs no dashboard extra."""

from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager

from anvilmq.rpc.connection import Settings
from anvilmq_common.install import missing_dependency


@asynccontextmanager
async def serve_if_possible(
    address: str, warn: Callable[[str], None], port: int | None = None
) -> AsyncIterator[str]:
    """Serve on loopback and yield the URL. If the dashboard cannot start, warn and yield ""."""
    async with AsyncExitStack() as stack:
        url = ""
        try:
            from anvilmq_dashboard import server

            # The host program may already use grpcio on another event loop, which grpcio does not
            # support.
            broker = Settings(address, transport="grpclib")
            url = await stack.enter_async_context(
                server.serve(server.listen(port=port), broker, api=True)
            )
        except ModuleNotFoundError as error:
            warn(f"the dashboard is disabled because {missing_dependency(error, 'dashboard')}")
        except OSError as error:
            warn(f"the dashboard is disabled because it cannot listen: {error.strerror}")
        yield url
