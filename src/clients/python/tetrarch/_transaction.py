"""Transactions, and the optimistic rounds of `transact`."""

from collections.abc import Sequence

from . import check, op
from ._call import Call
from ._connection import View
from ._encoding import Document, Duration, Key, Number, Value, key_bytes, key_text
from ._errors import ConflictError
from ._lease import BaseLease
from ._lock import BaseLock
from ._results import Entry, OpResult, TxnResult, read_optional_entry
from ._retry import send
from ._time import Backoff, Stopwatch


async def send_txn(
    view: View, when: Sequence[check.Condition], then: Sequence[op.Op], otherwise: Sequence[op.Op] = (),
    idempotency_key: str | None = None,
) -> TxnResult:
    ops = [*then, *otherwise]
    if not all(isinstance(item, check.Condition) for item in when) or not all(isinstance(item, op.Op) for item in ops):
        raise TypeError("make conditions with tetrarch.check, and operations with tetrarch.op")
    if any(condition.namespace not in (None, view.namespace) for condition in when):
        raise ValueError("the lock belongs to another namespace")

    def read(document: Document) -> TxnResult:
        pairs = zip(then if document["succeeded"] else otherwise, document["results"], strict=True)
        return TxnResult(document["succeeded"], [
            OpResult(key_text(item.key), result.get("etag"), read_optional_entry(result.get("row")))
            for item, result in pairs
        ])

    body = b'{"if":[%b],"then":[%b],"else":[%b]}' % (_join(when), _join(then), _join(otherwise))
    call = Call(
        "POST", view.path("txn"), body, kind="read" if all(item.kind == "get" for item in ops) else "write",
        idempotency_key=idempotency_key, keys=[item.key for item in when] + [item.key for item in ops],
    )
    return (await send(view, call)).parse(read)


def _join(items: Sequence[check.Condition | op.Op]) -> bytes:
    return b",".join(item.encoded for item in items)


class Transaction:
    """What a function under `transact` reads and writes. The writes are sent after it returns."""

    def __init__(self, entries: dict[bytes, Entry | None]) -> None:
        self._entries = entries
        self._writes: dict[bytes, op.Op] = {}
        self._is_finished = False

    def get(self, key: Key) -> Entry | None:
        """Returns a declared key as it was read, without this transaction's writes."""
        name = key_bytes(key)
        if name not in self._entries:
            raise ValueError(f"{key!r} is not among the keys given to transact")
        return self._entries[name]

    def put(
        self, key: Key, value: Value, *, ttl: Duration | None = None, keep_ttl: bool = False,
        lease: BaseLease | str | None = None, content_type: str | None = None,
    ) -> None:
        """Stores a value under any key, replacing an earlier put or delete of it."""
        self._write(op.put(key, value, ttl=ttl, keep_ttl=keep_ttl, lease=lease, content_type=content_type))

    def delete(self, key: Key) -> None:
        """Deletes any key, replacing an earlier put of it."""
        self._write(op.delete(key))

    def add(self, key: Key, amount: Number = 1) -> None:
        """Adds to any key that this transaction does not write otherwise."""
        self._write(op.add(key, amount))

    def _write(self, write: op.Op) -> None:
        if self._is_finished:
            raise ValueError("the transaction's function has already returned")
        earlier = self._writes.get(write.key)
        if earlier and "patch" in (earlier.kind, write.kind):
            raise ValueError(f"add cannot be combined with another write of {key_text(write.key)!r}")
        self._writes[write.key] = write

    def _finish(self) -> tuple[list[check.Condition], list[op.Op]]:
        self._is_finished = True
        read = self._entries.items()
        unchanged = [check.etag(key, entry.etag) if entry else check.absent(key) for key, entry in read]
        return unchanged, list(self._writes.values())


class Rounds:
    """The requests of `transact`. The client runs the application's function between `read` and `commit`."""

    def __init__(self, view: View, keys: Sequence[Key], lock: BaseLock | None) -> None:
        if isinstance(keys, (str, bytes)):
            raise TypeError("keys must be a list of keys, not one key")
        self._view = view
        self._keys = list(dict.fromkeys(map(key_bytes, keys)))
        self._lock = lock
        self._fence = [check.holds(lock)] if lock else []
        self._backoff = Backoff()
        self._started = Stopwatch()

    async def read(self) -> Transaction:
        if self._lock:
            self._lock.check()
        elif not self._keys:
            return Transaction({})
        found = await send_txn(self._view, self._fence, [op.get(key) for key in self._keys])
        if self._lock and not found:
            self._lock._keeper.mark_lost("it no longer holds the lock")
            self._lock.check()
        return Transaction({key: result.entry for key, result in zip(self._keys, found.results)})

    async def commit(self, transaction: Transaction) -> bool:
        """Returns False, after a pause, if there was a conflict and there is time for another round."""
        unchanged, writes = transaction._finish()
        if not (writes or self._fence) or await send_txn(self._view, unchanged + self._fence, writes):
            return True
        pause = self._backoff.next()
        if self._started.elapsed() + pause >= self._view.timeout:
            if self._lock:
                await self.read()  # Raises the better error if the lock was the reason.
            raise ConflictError("precondition_failed", "the keys kept changing until the timeout")
        await self._view.connection.calls.sleep(pause)
        return False
