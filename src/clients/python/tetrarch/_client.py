"""The asyncio client. The blocking one takes its methods from here."""

import inspect
import math
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Literal, TypeVar, overload

from . import _keys
from . import _limits as limits
from ._base import BaseClient
from ._batch import Batch, chunks
from ._call import Call
from ._election import Campaign, Election, check_lead
from ._encoding import (
    Duration, Key, Number, Value, duration_text, encode_value, exactly_one, key_bytes, key_text, lock_route,
    number_text, one_patch, positive_seconds, present, seconds, time_text, to_bytes, ttl_text,
)
from ._errors import closed
from ._feed import Feed, staleness_query
from ._history import read_versions, roll_back
from ._keys import IfMatch, ReadMode, Write, check_read, is_weak
from ._lease import BaseLease, Lease, grant_in_namespace, lease_id, read_holder
from ._lock import Acquisition, BaseLock, Lock
from ._mirror import Mirror, Replica
from ._pages import Pages, scan_query
from ._results import (
    BatchResult, Entry, Holder, Patched, Rollback, Sibling, TxnResult, Version, Written, read_entry, read_key,
)
from ._retry import send
from ._steps import run_steps
from ._transaction import Rounds, Transaction, send_txn
from ._watch import Watch
from .check import Condition
from .op import Op

R = TypeVar("R")


class Client(BaseClient):
    """A client for one event loop. Close it, or use `async with`.

    Durations are seconds or timedeltas. If you cancel a write, its outcome is unknown.
    """

    async def get(
        self, key: Key, *, read: ReadMode | None = None,
        max_staleness: Duration | None = None, at: datetime | Duration | None = None, version: int | None = None,
    ) -> Entry | None:
        """Reads a key, and returns None if it does not exist.

        `read` or `max_staleness` chooses a guarantee. `at` (a time or an age) or `version` reads from the history.
        """
        if len(present(read=read, max_staleness=max_staleness, at=at, version=version)) > 1:
            raise ValueError("give at most one of read, max_staleness, at and version")
        check_read(read)
        bound = None if max_staleness is None else duration_text(max_staleness)
        found = await _keys.read(
            self._view, key_bytes(key), read="bounded" if bound else read, max_staleness=bound, at=time_text(at),
            version=version,
        )
        return found.entry if found else None

    async def put(
        self, key: Key, value: Value, *, ttl: Duration | None = None, keep_ttl: bool = False,
        if_match: IfMatch = ..., if_absent: bool = False, lease: BaseLease | str | None = None,
        content_type: str | None = None, context: str | None = None, ack: int | None = None,
        idempotency_key: str | None = None,
    ) -> Written:
        """Stores bytes, text, or anything else as JSON.

        It raises ConflictError unless `if_match` (an ETag, or "*" for any) or `if_absent` holds. With `keep_ttl`, `ttl`
        applies only if the key has none. In an eventual namespace, the value replaces those that were read with
        `context`, and the call waits until `ack` nodes have it.
        """
        if if_absent and if_match is not ...:
            raise ValueError("give if_match or if_absent, not both")
        body, default_type = encode_value(value)
        write = Write(self._view, key_bytes(key), ttl_text(ttl, keep_ttl), if_match, ack, idempotency_key, context)
        return await write.put(body, content_type or default_type, if_absent, lease_id(lease))

    async def delete(
        self, key: Key, *, if_match: IfMatch = ..., context: str | None = None, ack: int | None = None,
        idempotency_key: str | None = None,
    ) -> bool:
        """Deletes a key, and returns whether it existed. An eventual retry may find it deleted by the first try."""
        return await Write(self._view, key_bytes(key), None, if_match, ack, idempotency_key, context).delete()

    async def delete_prefix(self, prefix: Key) -> int:
        """Deletes all keys with a prefix, not atomically, and returns their number: a lower bound after a retry."""
        if not to_bytes(prefix):
            raise ValueError("an empty prefix would delete every key")
        path = self._view.path("keys", prefix=to_bytes(prefix))
        call = Call("DELETE", path, headers={"KV-Confirm": "prefix"}, kind="delete_prefix")
        return await run_steps(self._view, call, "deleted")

    async def add(
        self, key: Key, amount: Number = 1, *, ttl: Duration | None = None, keep_ttl: bool = False,
        if_match: IfMatch = ..., ack: int | None = None, idempotency_key: str | None = None,
    ) -> Patched:
        """Adds to a number or an eventual counter, at most once. A missing key counts as 0."""
        write = Write(self._view, key_bytes(key), ttl_text(ttl, keep_ttl), if_match, ack, idempotency_key)
        return await write.patch("add", number_text(amount))

    async def patch(
        self, key: Key, *, merge: object = None, json: Sequence[Mapping[str, object]] | None = None,
        append: str | None = None, max: Number | None = None, min: Number | None = None,
        fields: Mapping[str, Mapping[str, object]] | None = None, ttl: Duration | None = None, keep_ttl: bool = False,
        if_match: IfMatch = ..., ack: int | None = None, idempotency_key: str | None = None,
    ) -> Patched:
        """Changes a value atomically.

        Give exactly one of `merge` (RFC 7396), `json` (RFC 6902), `append`, `max`, `min` and, for an eventual map,
        `fields`.
        """
        write = Write(self._view, key_bytes(key), ttl_text(ttl, keep_ttl), if_match, ack, idempotency_key)
        return await write.patch(*one_patch(merge=merge, json=json, append=append, max=max, min=min, fields=fields))

    async def set_add(self, key: Key, *members: str, ack: int | None = None) -> Written:
        """Adds members to an eventual set. `get` returns the set as a JSON array."""
        return await Write(self._view, key_bytes(key), ack=ack).change_set("set_add", members)

    async def set_remove(self, key: Key, *members: str, ack: int | None = None) -> Written:
        """Removes members from an eventual set."""
        return await Write(self._view, key_bytes(key), ack=ack).change_set("set_remove", members)

    async def resolve(self, key: Key, merge: Callable[[Sequence[Sibling]], Value]) -> Entry | None:
        """Reads a key. If it has siblings, replaces them with the result of `merge`, which may be async."""
        found = await _keys.read(self._view, key_bytes(key))
        if found is None or not found.entry.siblings:
            return found.entry if found else None
        return await _keys.replace_siblings(self._view, found, await _awaited(merge(found.entry.siblings)))

    async def ttl(self, key: Key) -> float | None:
        """Returns the seconds until a key expires: `math.inf` if it never does, and None if it does not exist."""
        found = await _keys.read(self._view, key_bytes(key))
        return await _keys.time_left(self._view, found) if found else None

    async def set_ttl(
        self, key: Key, ttl: Duration | None, *, if_match: IfMatch = ..., idempotency_key: str | None = None,
    ) -> Written | None:
        """Gives a key a new TTL, or with None removes its TTL or lease. Returns None if the key does not exist.

        It is a write: the value stays, the ETag changes, and watches see a put. Eventual namespaces refuse it.
        """
        text = ttl_text(ttl, keep_ttl=False) or "none"
        return await Write(self._view, key_bytes(key), text, if_match, idempotency_key=idempotency_key).set_ttl()

    def scan(
        self, prefix: Key = "", *, start: Key | None = None, end: Key | None = None, reverse: bool = False,
        limit: int | None = None, snapshot: bool = False, page_size: int | None = None, read: ReadMode | None = None,
    ) -> Pages[Entry]:
        """Iterates in byte order over at most `limit` entries, from `start` up to but excluding `end`.

        With `snapshot`, all groups are read at the same point in time. With `read="stale"`, it needs no leader.
        """
        check_read(read)
        query = scan_query(prefix, start, end, limit, page_size)
        path = self._view.path("keys", **query, reverse=reverse, snapshot=snapshot, read=read)
        return Pages(self._view, path, lambda page: [read_entry(item) for item in page["items"]], limit, is_weak(read))

    def keys(
        self, prefix: Key = "", *, start: Key | None = None, end: Key | None = None, reverse: bool = False,
        limit: int | None = None, snapshot: bool = False, page_size: int | None = None, read: ReadMode | None = None,
    ) -> Pages[str]:
        """Like `scan`, but transfers only the keys."""
        check_read(read)
        query = scan_query(prefix, start, end, limit, page_size)
        path = self._view.path("keys", **query, reverse=reverse, snapshot=snapshot, read=read, fields="key")
        return Pages(
            self._view, path, lambda page: [key_text(read_key(item)) for item in page["items"]], limit, is_weak(read),
        )

    async def count(self, prefix: Key = "", *, read: ReadMode | None = None) -> int:
        """Counts the keys with a prefix. With `read="stale"`, it needs no leader."""
        check_read(read)
        path = self._view.path("keys", prefix=to_bytes(prefix) or None, read=read, fields="count")
        return await run_steps(self._view, Call("GET", path, is_weak_read=is_weak(read)), "count")

    def history(self, key: Key) -> Pages[Version]:
        """Iterates over the retained versions of a key, the newest first."""
        return Pages(self._view, self._view.path("history", key=key_bytes(key)), read_versions)

    async def rollback(
        self, *, key: Key | None = None, prefix: Key | None = None, at: datetime | Duration | None = None,
        version: int | None = None, dry_run: bool = False,
    ) -> Rollback:
        """Takes a `key` or a `prefix` back to its state `at` a time or age, or a key back to a `version`."""
        name, keys = exactly_one(key=key, prefix=prefix)
        target = dict([exactly_one(at=time_text(at), version=version)])
        if key is None and version is not None:
            raise ValueError("a version belongs to one key; give `at` with a prefix")
        path = self._view.path("rollback", **{name: to_bytes(keys) if key is None else key_bytes(key)})
        return await roll_back(self._view, path, target, dry_run)

    async def batch(self, ops: Iterable[Op]) -> list[BatchResult]:
        """Runs any number of independent operations, and returns a result for each: check their `error`.

        It raises a TetrarchError only if nothing was applied. If `ops` raises, earlier operations may have been.
        """
        batch = Batch(self._view)
        for chunk in chunks(ops):
            await batch.send(chunk)
        return batch.results

    async def txn(
        self, *, when: Sequence[Condition] = (), then: Sequence[Op] = (), otherwise: Sequence[Op] = (),
        idempotency_key: str | None = None,
    ) -> TxnResult:
        """Atomically runs `then` if all conditions in `when` hold, and `otherwise` if not."""
        return await send_txn(self._view, list(when), list(then), list(otherwise), idempotency_key)

    @overload
    async def transact(
        self, keys: Sequence[Key], fn: Callable[[Transaction], Awaitable[R]], *, lock: BaseLock | None = None,
    ) -> R: ...

    @overload
    async def transact(
        self, keys: Sequence[Key], fn: Callable[[Transaction], R], *, lock: BaseLock | None = None,
    ) -> R: ...

    async def transact(
        self, keys: Sequence[Key], fn: Callable[[Transaction], object], *, lock: BaseLock | None = None,
    ) -> object:
        """Reads `keys`, runs `fn`, and commits its writes if the keys are unchanged and `lock` is still held.

        After a conflict `fn` runs again, so it should have no other effects. It may be async. Returns its result.
        """
        rounds = Rounds(self._view, keys, lock)
        while True:
            transaction = await rounds.read()
            result = await _awaited(fn(transaction))
            if await rounds.commit(transaction):
                return result

    async def watch(
        self, prefix: Key = "", *, key: Key | None = None, since: str | None = None, initial: bool = False,
        previous: bool = False, read: Literal["stale"] | None = None, max_staleness: Duration | None = None,
    ) -> Watch:
        """Watches a prefix or one `key`. No change after this call returns is missed.

        `since` is "start" or a cursor. `initial` first delivers the existing keys and a `synced` event. `previous`
        adds the replaced entry to each event. With `read="stale"` or `max_staleness` the watch needs no leader, and
        `is_stale` tells whether it is behind.
        """
        if key is not None and prefix:
            raise ValueError("give a prefix or a key, not both")
        if since is not None and initial:
            raise ValueError("give since or initial, not both")
        if since in ("", "now"):
            raise ValueError('since is "start" or a cursor; leave it out to begin now')
        name = None if key is None else key_bytes(key)
        staleness = staleness_query(read, max_staleness)
        path = self._view.path("watch", prefix=to_bytes(prefix) or None, key=name, prev=previous, **staleness)
        subject = f"the watch of {key_text(name or to_bytes(prefix))!r}"
        feed = Feed(self._view, path, subject, since=since, initial=initial, accepts_stale=bool(staleness))
        return Watch(feed, await feed.open(), since)

    async def mirror(
        self, prefix: Key = "", *, max_bytes: int = limits.MIRROR_BYTES_DEFAULT, wait: bool = True,
        read: Literal["stale"] | None = None, max_staleness: Duration | None = None,
    ) -> Mirror:
        """Loads a prefix into memory, and keeps that copy up to date in the background.

        With `wait=False` it returns at once, even during an outage, and reads raise UnavailableError until `is_loaded`.
        With `read="stale"` or `max_staleness` it also loads in a region that is cut off. It may then have a part of a
        transaction across groups, until `wait_current` returns True.
        """
        if max_bytes <= 0:
            raise ValueError("max_bytes must be positive")
        staleness = staleness_query(read, max_staleness)
        path = self._view.path("watch", prefix=to_bytes(prefix) or None, **staleness)
        subject = f"the mirror of {key_text(to_bytes(prefix))!r}"
        feed = Feed(self._view, path, subject, initial=True, units=True, accepts_stale=bool(staleness))
        feed.awaits_namespace = not wait
        self._check_open()
        if wait:
            await feed.open()
        replica = Replica(feed, max_bytes)
        if wait:
            await replica.load()
        return Mirror(replica)

    async def lease(self, ttl: Duration = 10) -> Lease:
        """Creates a lease that renews itself. Keys that are put with it are deleted when it ends.

        A namespace with a home takes only the leases that were created on it, and no other namespace takes those.
        """
        return Lease(await grant_in_namespace(self._view, positive_seconds(ttl)))

    async def lock(
        self, name: str, *, ttl: Duration = 10, wait: Duration | None = None, owner: str | None = None,
    ) -> Lock:
        """Acquires a lock, or raises LockHeldError after `wait`. None waits for ever, also through outages."""
        if wait is None:
            acquisition = Acquisition(self._view, name, owner, math.inf, self._view.connection.may_recover)
        else:
            acquisition = Acquisition(self._view, name, owner, seconds(wait))
        return await acquisition.run(positive_seconds(ttl))

    def campaign(
        self, name: str, lead: Callable[[Lock], Awaitable[object]], *, owner: str | None = None, ttl: Duration = 10,
    ) -> Election:
        """Returns at once, and runs `lead(lock)` whenever this process leads the election `name`.

        A loss of the lock cancels `lead`. After it has ended, for any reason, the election campaigns again.
        """
        check_lead(lead)
        self._check_open()
        return Election(Campaign(self._view, name, owner, ttl), lead)

    async def holder(self, name: str) -> Holder | None:
        """Returns who holds a lock or leads an election, if anybody does."""
        reply = await send(replace(self._view, session=None), Call("GET", self._view.path(lock_route(name))))
        return read_holder(reply)

    async def close(self) -> None:
        """Ends elections, watches, mirrors, leases and locks, and fails running and later calls with `closed`."""
        if self._owns_connection:
            await self._view.connection.close()

    async def __aenter__(self) -> "Client":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _check_open(self) -> None:
        self._view.connection.bind()
        if self._view.connection.calls.closed:
            raise closed()


async def _awaited(result: object) -> object:
    return await result if inspect.isawaitable(result) else result
