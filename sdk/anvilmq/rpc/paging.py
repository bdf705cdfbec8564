"""Follows the page tokens of a request."""

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Protocol


class _Request(Protocol):
    page_token: str


class _Page(Protocol):
    next_page_token: str


async def all_pages[P: _Page](
    request: _Request, fetch: Callable[[], Awaitable[P]]
) -> AsyncIterator[P]:
    """Yield every page. `fetch` sends `request`, whose page token this advances, and clears after
    the last page.
    """
    while True:
        page = await fetch()
        yield page
        request.page_token = page.next_page_token
        if not request.page_token:
            return
