"""Paging options and the loop that fetches pages."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Annotated, Any, Final, Protocol, TypedDict

from anvilmq_cli.input.options import option

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from anvilmq_cli.output.printer import Listing

DEFAULT_LIMIT: Final = 100
MAX_PAGE_SIZE: Final = 1_000


class PageFlags(TypedDict):
    """Options that select how much of a list to fetch."""

    limit: Annotated[
        int | None, option("--limit N", "Maximum number of items to list. Defaults to 100.", min=1)
    ]
    all: Annotated[bool, option("--all", "List all items.")]
    page_token: Annotated[
        str | None,
        option(
            "--page-token TOKEN",
            "Fetch the next page, using the token printed with the previous page.",
        ),
    ]


class PageRequest(Protocol):
    """A list request with paging fields."""

    page_size: int
    page_token: str


class Page(Protocol):
    """A list response with paging fields."""

    next_page_token: str


async def pages[Q: PageRequest, P: Page](
    call: Callable[[Q], Awaitable[P]],
    request: Q,
    get_items: Callable[[P], Iterable[Any]],
    limit: int | None,
) -> AsyncIterator[P]:
    """Yield pages until `limit` items are fetched, or all pages if it is None. This modifies the
    request.
    """
    left = limit
    while left is None or left > 0:
        request.page_size = MAX_PAGE_SIZE if left is None else min(MAX_PAGE_SIZE, left)
        page = await call(request)
        yield page
        if left is not None:
            left -= sum(1 for _ in get_items(page))
        request.page_token = page.next_page_token
        if not page.next_page_token:
            return


async def fetch_all[Q: PageRequest, P: Page, M: "Message"](
    call: Callable[[Q], Awaitable[P]],
    request: Q,
    get_items: Callable[[P], Iterable[M]],
    limit: int | None = None,
) -> list[M]:
    """Return the items of every page, or only the first `limit`."""
    return [
        item async for page in pages(call, request, get_items, limit) for item in get_items(page)
    ]


async def print_pages[M: "Message", Q: PageRequest, P: Page](
    listing: Listing[M],
    flags: PageFlags,
    call: Callable[[Q], Awaitable[P]],
    request: Q,
    get_items: Callable[[P], Iterable[M]],
) -> None:
    """Fetch and print the items that the paging options select."""
    request.page_token = flags["page_token"] or ""
    limit = None if flags["all"] else flags["limit"] or DEFAULT_LIMIT
    token = ""
    async for page in pages(call, request, get_items, limit):
        listing.add(get_items(page))
        token = page.next_page_token
    listing.end(token)
