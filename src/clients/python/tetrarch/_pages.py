"""Scans and histories, which are read one page at a time."""

from collections import deque
from collections.abc import AsyncIterator, Callable
from typing import TypeVar

from . import _limits as limits
from ._call import Call
from ._connection import View
from ._encoding import Document, Key, Parameter, to_bytes, with_query
from ._retry import send

T = TypeVar("T")


class Pages(AsyncIterator[T]):
    """The items of a paginated route, at most `limit` in total. Each page has the whole timeout."""

    def __init__(
        self, view: View, path: str, read: Callable[[Document], list[T]], limit: int | None = None,
        is_weak_read: bool = False,
    ) -> None:
        self._view = view
        self._path = path
        self._read = read
        self._left = limit
        self._is_weak_read = is_weak_read
        self._cursor: str | None = None
        self._items: deque[T] = deque()

    async def __anext__(self) -> T:
        if not self._items:
            self._items.extend(await self.next_page())
        if not self._items:
            raise StopAsyncIteration
        return self._items.popleft()

    async def next_page(self) -> list[T]:
        """Returns the next page that has items, or an empty list at the end."""
        items: list[T] = []
        while not items and self._left != 0:
            call = Call("GET", with_query(self._path, cursor=self._cursor), is_weak_read=self._is_weak_read)
            reply = await send(self._view, call)
            items, self._cursor = reply.parse(lambda page: (self._read(page)[:self._left], page.get("next")))
            if self._cursor is None:
                self._left = 0
            elif self._left is not None:
                self._left -= len(items)
        return items


def scan_query(
    prefix: Key, start: Key | None, end: Key | None, limit: int | None, page_size: int | None,
) -> dict[str, Parameter]:
    if not all(size is None or isinstance(size, int) for size in (limit, page_size)):
        raise TypeError("limit and page_size must be integers")
    if (limit is not None and limit < 0) or (page_size is not None and page_size < 1):
        raise ValueError("limit must not be negative, and page_size must be positive")
    return {
        "prefix": to_bytes(prefix) or None,
        "start": None if start is None else to_bytes(start),
        "end": None if end is None else to_bytes(end),
        "limit": page_size if limit is None else min(limit, page_size or limits.SCAN_PAGE_ITEMS_MAX),
    }
