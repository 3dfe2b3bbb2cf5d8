"""A live copy of a prefix that changes only by whole transactions."""

import asyncio
import copy
import threading
from collections.abc import AsyncIterator, Mapping
from types import MappingProxyType

from . import _limits as limits
from ._encoding import Duration, Key, key_bytes, key_text, seconds
from ._errors import TetrarchError, UnavailableError
from ._feed import Feed, Item, Position
from ._results import Entry
from ._time import Scope, Stopwatch

Snapshot = Mapping[str, Entry]


def _size(key: str, entry: Entry | None) -> int:
    values = [entry, *entry.siblings] if entry else []
    return limits.MIRROR_ENTRY_OVERHEAD_BYTES + len(key) + sum(len(value._value or b"") for value in values)


class Replica:
    """The entries of a mirror. One task changes them, and any thread may read them."""

    def __init__(self, feed: Feed, max_bytes: int) -> None:
        self.feed = feed
        self._max_bytes = max_bytes
        self._lock = threading.Lock()
        self._entries: dict[str, Entry] = {}
        self._bytes = 0
        self._snapshot: Snapshot | None = None
        self._pending: dict[str, Entry | None] = {}
        self._pending_bytes = 0
        self._is_loaded = False
        # A load that starts over makes progress only once it gets further than before.
        self._most_pending = 0
        self._progress = Stopwatch()
        self._error: TetrarchError | None = None
        # Closed and replaced at each change, which wakes those who sleep in it.
        self._unchanged = Scope()
        self._task = asyncio.create_task(self._follow(), name="tetrarch mirror")
        feed.view.connection.closers.add(self.close)

    async def load(self) -> None:
        try:
            while not self._is_loaded:
                left = self.feed.view.timeout - self._progress.elapsed()
                if left <= 0:
                    raise UnavailableError("no_response", "loading the mirror made no progress for a whole timeout")
                await self._unchanged.sleep(left)
                self._check()
        except BaseException:
            await self.close()
            raise

    def get(self, key: str) -> Entry | None:
        self._check()
        with self._lock:
            return self._entries.get(key)

    def snapshot(self) -> Snapshot:
        self._check()
        with self._lock:
            if self._snapshot is None:
                self._snapshot = MappingProxyType(self._entries.copy())
            return self._snapshot

    async def wait(self, snapshot: Snapshot, timeout: Duration | None) -> bool:
        if snapshot is self._snapshot:
            await self._unchanged.sleep(None if timeout is None else seconds(timeout))
        self._check()
        return snapshot is not self._snapshot

    def stop(self) -> None:
        self._end(TetrarchError("closed", "the mirror is closed"))
        self._task.cancel()

    async def close(self) -> None:
        self.stop()
        await asyncio.wait([self._task])

    def _check(self) -> None:
        if self.feed.view.connection.is_inherited:
            raise TetrarchError("closed", "the mirror belongs to the parent process; open one after the fork")
        if self._error:
            raise copy.copy(self._error)  # The same object would collect the tracebacks of all reads.

    def _end(self, error: TetrarchError) -> None:
        self._error = self._error or error
        self._unchanged.close()
        self.feed.disconnect()
        self.feed.view.connection.closers.discard(self.close)

    async def _follow(self) -> None:
        try:
            while self._error is None:
                for item in await self._read():
                    self._take(item)
                if len(self._pending) > self._most_pending:
                    self._most_pending, self._progress = len(self._pending), Stopwatch()
        except TetrarchError as error:
            self._end(error)
        finally:
            self._end(TetrarchError("aborted", "the mirror's task has ended"))

    async def _read(self) -> list[Item]:
        try:
            return await self.feed.read()
        except TetrarchError as error:
            needs_new_copy = error.status == 410 or error.code in ("invalid_cursor", "mode_unsupported")
            if not needs_new_copy or self.feed.position.cursor is None:
                raise
            self.feed.position = Position()
            return []

    def _take(self, item: Item) -> None:
        if item.type in ("break", "reset"):
            self._pending, self._pending_bytes = {}, 0
        elif item.type == "synced":
            self._apply(replace=True)
        elif item.event:
            self._pending[item.event.key] = item.event.entry
            self._pending_bytes += _size(item.event.key, item.event.entry)
            self._check_size(self._pending_bytes)
        ends_unit = item.type == "commit" or not self.feed.position.has_units
        if ends_unit and item.cursor is not None and self._pending:
            self._apply(replace=False)

    def _apply(self, *, replace: bool) -> None:
        with self._lock:
            if replace:
                self._entries, self._bytes = {}, 0
            for key, entry in self._pending.items():
                if old := self._entries.pop(key, None):
                    self._bytes -= _size(key, old)
                if entry:
                    self._entries[key] = entry
                    self._bytes += _size(key, entry)
            self._snapshot = None
        self._pending, self._pending_bytes = {}, 0
        self._check_size(self._bytes)
        self._is_loaded = True
        self._unchanged.close()
        self._unchanged = Scope()

    def _check_size(self, size: int) -> None:
        if size > self._max_bytes:
            raise TetrarchError("too_large", f"the mirror exceeds its max_bytes of {self._max_bytes}")


class BaseMirror:
    """The reads of a mirror, which need no I/O. After a final error, each raises that error."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica

    def snapshot(self) -> Snapshot:
        """Returns an immutable copy by full key, in no order. It never has half a transaction."""
        return self._replica.snapshot()

    def get(self, key: Key) -> Entry | None:
        """Looks up a full key. A transaction can fall between two calls; use `snapshot` for several keys."""
        return self._replica.get(key_text(key_bytes(key)))

    @property
    def age(self) -> float:
        """The seconds since a node last sent a change or a sign of life."""
        return self._replica.feed.last_line.elapsed()


class Mirror(BaseMirror):
    """A live copy of a prefix. Iteration yields the present snapshot, then the newest after each change."""

    def __init__(self, replica: Replica) -> None:
        super().__init__(replica)
        replica.feed.view.connection.end_when_collected(self, replica.stop)

    async def wait(self, snapshot: Snapshot, timeout: Duration | None = None) -> bool:
        """Waits for a newer snapshot than this one, and returns whether there is one."""
        return await self._replica.wait(snapshot, timeout)

    async def close(self) -> None:
        """Stops following the prefix, and ends iterations."""
        await self._replica.close()

    async def __aiter__(self) -> AsyncIterator[Snapshot]:
        try:
            while True:
                snapshot = self.snapshot()
                yield snapshot
                await self.wait(snapshot)
        except TetrarchError as error:
            if error.code != "closed":
                raise

    async def __aenter__(self) -> "Mirror":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
