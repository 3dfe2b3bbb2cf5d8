"""The blocking client, which runs the asyncio client in a thread. Application code stays in the caller's thread."""

import functools
import inspect
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from dataclasses import replace
from typing import Any, Concatenate, ParamSpec, TypeVar

from . import _keys
from ._base import BaseClient
from ._batch import Batch, chunks
from ._client import Client as AsyncClient
from ._connection import View
from ._election import Campaign, check_lead
from ._encoding import Duration, Key, Value, key_bytes
from ._errors import TetrarchError, closed
from ._handles import Election, Lease, Lock, Mirror, Watch
from ._lock import BaseLock
from ._pages import Pages
from ._results import BatchResult, Entry, Sibling
from ._thread import LoopThread, Threads
from ._transaction import Rounds, Transaction
from .op import Op

P = ParamSpec("P")
R = TypeVar("R")
H = TypeVar("H")
A = TypeVar("A", bound=AbstractAsyncContextManager[Any])


def _blocking(
    method: Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, R]],
) -> Callable[Concatenate["Client", P], R]:
    @functools.wraps(method)
    def call(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> R:
        return self._run(method(self._async_client(), *args, **kwargs))
    return call


def _opening(
    method: Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, A]], handle: Callable[[A, Threads], H],
) -> Callable[Concatenate["Client", P], H]:
    @functools.wraps(method)
    def call(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> H:
        client, opened = self._async_client(), AsyncExitStack()

        async def open_handle() -> A:
            return opened.push_async_exit(await method(client, *args, **kwargs))
        try:
            return handle(self._run(open_handle()), self._threads)
        except BaseException:
            # An interrupt can come too late to cancel the call. Nobody could then release its lock.
            with suppress(TetrarchError, RuntimeError):
                self._run(opened.aclose())
            raise
    return call


def _iterating(
    method: Callable[Concatenate[AsyncClient, P], Pages[R]],
) -> Callable[Concatenate["Client", P], Iterator[R]]:
    @functools.wraps(method)
    def call(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> Iterator[R]:
        return self._items(method(self._async_client(), *args, **kwargs), self._threads.current())
    return call


class Client(BaseClient):
    """A blocking client, which threads can share and forked processes can go on using.

    Durations are seconds or timedeltas. If KeyboardInterrupt ends a write, its outcome is unknown.
    """

    get = _blocking(AsyncClient.get)
    put = _blocking(AsyncClient.put)
    delete = _blocking(AsyncClient.delete)
    delete_prefix = _blocking(AsyncClient.delete_prefix)
    add = _blocking(AsyncClient.add)
    patch = _blocking(AsyncClient.patch)
    set_add = _blocking(AsyncClient.set_add)
    set_remove = _blocking(AsyncClient.set_remove)
    ttl = _blocking(AsyncClient.ttl)
    set_ttl = _blocking(AsyncClient.set_ttl)
    count = _blocking(AsyncClient.count)
    rollback = _blocking(AsyncClient.rollback)
    txn = _blocking(AsyncClient.txn)
    holder = _blocking(AsyncClient.holder)

    scan = _iterating(AsyncClient.scan)
    keys = _iterating(AsyncClient.keys)
    history = _iterating(AsyncClient.history)

    watch = _opening(AsyncClient.watch, Watch)
    mirror = _opening(AsyncClient.mirror, Mirror)
    lease = _opening(AsyncClient.lease, Lease)
    lock = _opening(AsyncClient.lock, Lock)

    def campaign(
        self, name: str, lead: Callable[[Lock], object], *, owner: str | None = None, ttl: Duration = 10,
    ) -> Election:
        """Returns at once, and runs `lead(lock)` in its own thread whenever this process leads the election `name`.

        `lead` must return once `lock.held` is false. After it has ended, for any reason, the election campaigns again.
        """
        check_lead(lead)
        if inspect.iscoroutinefunction(lead):
            raise TypeError("an async function needs tetrarch.asyncio.Client")
        if self._threads.is_closed:
            raise closed()
        campaign = Campaign(self._local_view(), name, owner, ttl)
        return Election(campaign, lambda lock: _not_async(lead(lock)), self._threads)

    def resolve(self, key: Key, merge: Callable[[Sequence[Sibling]], Value]) -> Entry | None:
        """Reads a key. If it has siblings, replaces them with the result of `merge`."""
        view = self._local_view()
        found = self._run(_keys.read(view, key_bytes(key)))
        if found is None or not found.entry.siblings:
            return found.entry if found else None
        return self._run(_keys.replace_siblings(view, found, _not_async(merge(found.entry.siblings))))

    def batch(self, ops: Iterable[Op]) -> list[BatchResult]:
        """Runs any number of independent operations, and returns a result for each: check their `error`.

        It raises a TetrarchError only if nothing was applied. If `ops` raises, earlier operations may have been.
        """
        batch = Batch(self._local_view())
        for chunk in chunks(ops):
            try:
                self._run(batch.send(chunk))
            except TetrarchError as error:  # The client may have been closed between two chunks.
                batch.refuse(chunk, error)
        return batch.results

    def transact(self, keys: Sequence[Key], fn: Callable[[Transaction], R], *, lock: BaseLock | None = None) -> R:
        """Reads `keys`, runs `fn`, and commits its writes if the keys are unchanged and `lock` is still held.

        After a conflict `fn` runs again, so it should have no other effects. Returns its result.
        """
        rounds = Rounds(self._local_view(), keys, lock)
        while True:
            transaction = self._run(rounds.read())
            result = _not_async(fn(transaction))
            if self._run(rounds.commit(transaction)):
                return result

    def close(self) -> None:
        """Ends elections, watches, mirrors, leases and locks, and fails running and later calls with `closed`."""
        if self._owns_connection:
            self._threads.close()

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _attach(self, view: View) -> None:
        super()._attach(view)
        self._threads = Threads(view.connection)

    def _local_view(self) -> View:
        """Returns the view with this process's connection."""
        if self._view.connection.is_inherited:
            self._view = replace(self._view, connection=self._threads.current().connection)
        return self._view

    def _async_client(self) -> AsyncClient:
        client = AsyncClient.__new__(AsyncClient)
        client._attach(self._local_view())
        return client

    def _run(self, work: Coroutine[Any, Any, R]) -> R:
        return self._threads.current().run(work)

    def _items(self, pages: Pages[R], thread: LoopThread) -> Iterator[R]:
        """A method, so that the iterator keeps the client from being collected."""
        while page := thread.run(pages.next_page()):
            yield from page


def _not_async(result: R) -> R:
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("an async function needs tetrarch.asyncio.Client")
    return result
