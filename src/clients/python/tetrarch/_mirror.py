"""A live copy of a prefix that changes only by whole transactions."""

import asyncio
import copy
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass
from types import MappingProxyType

from . import _limits as limits
from ._encoding import Duration, Key, key_bytes, key_text, optional_seconds
from ._errors import TetrarchError, UnavailableError
from ._feed import Feed, Item, Position
from ._results import Entry
from ._time import Scope, Stopwatch

Snapshot = Mapping[str, Entry]


def _size(key: str, entry: Entry | None) -> int:
    values = [entry, *entry.siblings] if entry else []
    return limits.MIRROR_ENTRY_OVERHEAD_BYTES + len(key) + sum(len(value._value or b"") for value in values)


def _change(entries: dict[str, Entry], changes: dict[str, Entry | None]) -> None:
    for key, entry in changes.items():
        if entry:
            entries[key] = entry
        else:
            entries.pop(key, None)


@dataclass(eq=False)
class _State:
    """The mirror after a transaction. `entries` may lack some of its `changes`, or have some of the `next` states'."""

    entries: dict[str, Entry]
    changes: dict[str, Entry | None]
    next: "_State | None" = None
    snapshot: Snapshot | None = None


class Replica:
    """The entries of a mirror. One task changes them.

    Reads take no mutex, because they can come from a signal handler or a finalizer in the middle of anything.
    """

    def __init__(self, feed: Feed, max_bytes: int) -> None:
        self.feed = feed
        self._max_bytes = max_bytes
        self._state = _State({}, {})
        self._bytes = 0
        self._pending: dict[str, Entry | None] = {}
        self._pending_bytes = 0
        self.is_loaded = False
        # A load that starts over makes progress only once it gets further than before.
        self._most_pending = 0
        self._progress = Stopwatch()
        self.error: TetrarchError | None = None
        # Closed and replaced at each change, which wakes those who sleep in it.
        self._unchanged = Scope()
        # The same for the moment at which the mirror becomes current.
        self._outdated = Scope()
        self._task = asyncio.create_task(self._follow(), name="tetrarch mirror")
        feed.view.connection.closers.add(self.close)

    async def load(self) -> None:
        try:
            while not self.is_loaded:
                left = self.feed.view.timeout - self._progress.elapsed()
                if left <= 0:
                    raise self._unavailable("no_response", "loading the mirror made no progress for a whole timeout")
                await self._unchanged.sleep(left)
                self._check()
        except BaseException:
            await self.close()
            raise

    async def wait_loaded(self, timeout: Duration | None) -> bool:
        if not self.is_loaded:
            await self._unchanged.sleep(optional_seconds(timeout))
        self._check()
        return self.is_loaded

    @property
    def is_readable(self) -> bool:
        return self.is_loaded and not self.error and not self.feed.view.connection.is_inherited

    @property
    def is_stale(self) -> bool:
        feed = self.feed
        return not (self.is_readable and feed.is_connected and feed.position.cursor) or feed.is_behind

    async def wait_current(self, timeout: Duration | None) -> bool:
        started, limit = Stopwatch(), optional_seconds(timeout)
        self._check()
        while self.is_stale and (limit is None or started.elapsed() < limit):
            await self._outdated.sleep(started.left(limit))
            self._check()
        return not self.is_stale

    def get(self, key: str) -> Entry | None:
        state = self._loaded_state()
        return state.changes[key] if key in state.changes else state.entries.get(key)

    def snapshot(self) -> Snapshot:
        state = self._loaded_state()
        if state.snapshot is None:
            entries = state.entries.copy()
            _change(entries, state.changes)
            while state.next:
                state = state.next
                _change(entries, state.changes)
            snapshot = MappingProxyType(entries)
            state.snapshot = snapshot if state.snapshot is None else state.snapshot
        return state.snapshot

    async def wait(self, snapshot: Snapshot, timeout: Duration | None) -> bool:
        if snapshot is self._state.snapshot:
            await self._unchanged.sleep(optional_seconds(timeout))
        self._check()
        return snapshot is not self._state.snapshot

    def stop(self) -> None:
        self._end(TetrarchError("closed", "the mirror is closed"))
        self._task.cancel()

    async def close(self) -> None:
        self.stop()
        await asyncio.wait([self._task])

    def _check(self) -> None:
        if self.feed.view.connection.is_inherited:
            raise TetrarchError("closed", "the mirror belongs to the parent process; open one after the fork")
        if self.error:
            raise copy.copy(self.error)  # The same object would collect the tracebacks of all reads.

    def _loaded_state(self) -> _State:
        self._check()
        if not self.is_loaded:
            raise self._unavailable("not_loaded", "the mirror has not loaded yet; try later, or call `wait_loaded`")
        return self._state

    def _unavailable(self, code: str, detail: str) -> UnavailableError:
        cause = self.feed.error
        return UnavailableError(code, f"{detail}; the last failure: {cause.detail}" if cause else detail)

    def _end(self, error: TetrarchError) -> None:
        self.error = self.error or error
        self._unchanged.close()
        self._outdated.close()
        self.feed.disconnect()
        self.feed.view.connection.closers.discard(self.close)

    async def _follow(self) -> None:
        try:
            while self.error is None:
                for item in await self._read():
                    self._take(item)
                    self.feed.note_taken(item)
                if not self.is_stale:
                    self._outdated.close()
                    self._outdated = Scope()
                if len(self._pending) > self._most_pending:
                    self._most_pending, self._progress = len(self._pending), Stopwatch()
        except TetrarchError as error:
            self.feed.note_end(error)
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
        last, changes = self._state, self._pending
        entries, self._bytes = ({}, 0) if replace else (last.entries, self._bytes)
        for key, entry in changes.items():
            self._bytes += (_size(key, entry) if entry else 0) - (_size(key, entries[key]) if key in entries else 0)
        if replace:
            _change(entries, changes)
            self._state = _State(entries, {})
        else:
            # Readers must know the changes before the first of them is in the shared entries.
            self._state = last.next = _State(entries, changes)
            _change(entries, changes)
        self._pending, self._pending_bytes = {}, 0
        self._check_size(self._bytes)
        self.is_loaded = True
        self.feed.awaits_namespace = False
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
        """Returns an immutable copy by full key, in no order. Only a stale view can have half a transaction."""
        return self._replica.snapshot()

    def get(self, key: Key) -> Entry | None:
        """Looks up a full key. A transaction can fall between two calls; use `snapshot` for several keys."""
        return self._replica.get(key_text(key_bytes(key)))

    @property
    def is_loaded(self) -> bool:
        """Whether reads succeed: the first copy has arrived, and the mirror has neither failed nor been closed."""
        return self._replica.is_readable

    @property
    def is_stale(self) -> bool:
        """Whether the copy may be out of date: the mirror is not connected, is loading, or has a stale view."""
        return self._replica.is_stale

    @property
    def error(self) -> TetrarchError | None:
        """The last failure, which the mirror retries unless it has ended. None while it is connected."""
        return self._replica.feed.error

    @property
    def age(self) -> float:
        """The seconds since a node last sent a change or a sign of life.

        For a mirror that accepts a stale view, it is the greatest possible age of the copy, and infinite if unknown.
        """
        return self._replica.feed.age


class Mirror(BaseMirror):
    """A live copy of a prefix. Iteration yields the present snapshot, then the newest after each change."""

    def __init__(self, replica: Replica) -> None:
        super().__init__(replica)
        replica.feed.view.connection.end_when_collected(self, replica.stop)

    async def wait_loaded(self, timeout: Duration | None = None) -> bool:
        """Waits for the first copy, and returns whether it has arrived. Raises a permanent error."""
        return await self._replica.wait_loaded(timeout)

    async def wait_current(self, timeout: Duration | None = None) -> bool:
        """Waits until `is_stale` is false, and returns whether it is. Raises a permanent error."""
        return await self._replica.wait_current(timeout)

    async def wait(self, snapshot: Snapshot, timeout: Duration | None = None) -> bool:
        """Waits for a newer snapshot than this one, and returns whether there is one."""
        return await self._replica.wait(snapshot, timeout)

    async def close(self) -> None:
        """Stops following the prefix, and ends iterations."""
        await self._replica.close()

    async def __aiter__(self) -> AsyncIterator[Snapshot]:
        try:
            await self.wait_loaded()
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
