"""Watches."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator

from ._errors import TetrarchError
from ._feed import Feed, Item
from ._results import Event
from ._time import Scope


class Watch(AsyncIterator[Event]):
    """The changes of a key or prefix, for one consumer. It resumes by itself after any transient failure."""

    def __init__(self, feed: Feed, items: list[Item], since: str | None) -> None:
        self._feed = feed
        self._items = deque(items)
        self._cursor = since if items else feed.position.cursor
        self._scope = Scope()
        self._is_reading = False
        feed.view.connection.closers.add(self.close)

    @property
    def cursor(self) -> str | None:
        """Pass this as `since` to continue after the last delivered event. None during the initial state."""
        return self._cursor

    async def close(self) -> None:
        """Ends the iteration, also one that is waiting."""
        self._scope.close()
        self._feed.disconnect()
        self._feed.view.connection.closers.discard(self.close)

    async def __anext__(self) -> Event:
        while not self._scope.closed:
            if event := self._take():
                return event
            await self._fill()
        raise StopAsyncIteration

    async def __aenter__(self) -> "Watch":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _take(self) -> Event | None:
        while self._items:
            item = self._items.popleft()
            self._cursor = item.cursor
            if item.event:
                return item.event
        return None

    async def _fill(self) -> None:
        if self._is_reading:
            raise RuntimeError("another consumer is waiting for this watch")
        self._is_reading = True
        try:
            async with self._scope.limit():
                self._items.extend(await self._feed.read())
        except asyncio.TimeoutError:
            pass  # The watch was closed.
        except TetrarchError as error:
            await self.close()
            if error.code != "closed":
                raise
        finally:
            self._is_reading = False
            if self._scope.closed:
                self._feed.disconnect()
