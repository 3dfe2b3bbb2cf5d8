"""Watches."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator

from ._encoding import Duration, optional_seconds
from ._errors import TetrarchError
from ._feed import Feed, Item
from ._results import Event
from ._time import Scope, Stopwatch


def watch_closed() -> TetrarchError:
    return TetrarchError("closed", "the watch is closed")


class Reader:
    """The undelivered events of a watch.

    A read is a task that outlives a cancelled consumer. Otherwise a consumer with a short timeout would keep
    restarting the waits for a silent node and for a new connection, and never get another event.
    """

    def __init__(self, feed: Feed, items: list[Item], since: str | None) -> None:
        self.cursor = since if items else feed.position.cursor
        self.scope = Scope()
        self.feed = feed
        self._items = deque(items)
        self._reading: asyncio.Task[TetrarchError | None] | None = None
        self._has_consumer = False
        feed.view.connection.closers.add(self.close)

    def take(self) -> Event | None:
        while self._items:
            item = self._items.popleft()
            self.cursor = item.cursor
            self.feed.note_taken(item)
            if item.event:
                return item.event
        return None

    async def fill(self, timeout: float | None) -> bool:
        """Waits for more items, and returns False after `timeout`."""
        if self._has_consumer:
            raise RuntimeError("another consumer is waiting for this watch")
        if self._items or self.scope.closed:
            return True  # That happened after a blocking consumer looked.
        reading = self._reading = self._reading or asyncio.create_task(self._read(), name="tetrarch watch")
        self._has_consumer = True
        try:
            await asyncio.wait([reading], timeout=timeout)
        finally:
            self._has_consumer = False
        if not reading.done():
            return False
        self._reading = None
        if error := reading.result():
            self.stop()
            if error.code != "closed":
                raise error
        return True

    def stop(self) -> None:
        self.scope.close()
        self.feed.disconnect()
        self.feed.view.connection.closers.discard(self.close)

    async def close(self) -> None:
        self.stop()
        if self._reading:
            await asyncio.wait([self._reading])

    async def _read(self) -> TetrarchError | None:
        try:
            with self.scope.limit():
                self._items.extend(await self.feed.read())
        except asyncio.TimeoutError:
            pass  # The watch was closed.
        except TetrarchError as error:
            self.feed.note_end(error)
            return error
        finally:
            if self.scope.closed:
                self.feed.disconnect()
        return None


class BaseWatch:
    """What a blocking and an asyncio watch have in common."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    @property
    def cursor(self) -> str | None:
        """Pass this as `since` to continue after the last delivered event. None during the initial state."""
        return self._reader.cursor

    @property
    def is_stale(self) -> bool:
        """Whether the watch is not connected, or has a stale view. It notices that only while you wait for an event."""
        feed = self._reader.feed
        return not feed.is_connected or feed.is_behind

    @property
    def error(self) -> TetrarchError | None:
        """The last failure, which the watch retries unless it has ended. None while it is connected."""
        return self._reader.feed.error


class Watch(BaseWatch, AsyncIterator[Event]):
    """The changes of a key or prefix, for one consumer. It resumes after anything but a node's permanent error."""

    def __init__(self, feed: Feed, items: list[Item], since: str | None) -> None:
        super().__init__(Reader(feed, items, since))
        feed.view.connection.end_when_collected(self, self._reader.stop)

    async def close(self) -> None:
        """Ends the iteration, also one that is waiting."""
        await self._reader.close()

    async def next(self, timeout: Duration | None = None) -> Event | None:
        """Returns the next event, or None after `timeout`. Raises `closed` if the watch has ended."""
        started, limit = Stopwatch(), optional_seconds(timeout)
        while not self._reader.scope.closed:
            if (event := self._reader.take()) or not await self._reader.fill(started.left(limit)):
                return event
        raise watch_closed()

    async def __anext__(self) -> Event:
        while not self._reader.scope.closed:
            if event := self._reader.take():
                return event
            await self._reader.fill(None)
        raise StopAsyncIteration

    async def __aenter__(self) -> "Watch":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
