"""The blocking watches, mirrors, leases and locks."""

from collections.abc import Coroutine, Iterator
from typing import Any

from . import _lease, _lock, _mirror, _watch
from ._encoding import Duration
from ._errors import TetrarchError
from ._mirror import Snapshot
from ._results import Event
from ._thread import Threads


class _Owner:
    """The thread that a handle was made on. It keeps running even if the application drops the client."""

    def __init__(self, threads: Threads) -> None:
        self._threads = threads
        self.thread = threads.current()

    def run_if_open(self, work: Coroutine[Any, Any, object]) -> None:
        """If the client is closed instead, that ends the handle too, and this waits until it has."""
        try:
            self.thread.run(work)
        except TetrarchError as error:
            if error.code != "closed":
                raise
            self.thread.join()

    def check_process(self) -> None:
        if self.thread.connection.is_inherited:
            raise TetrarchError("closed", "this belongs to the parent process; open it again after the fork")


class Watch(Iterator[Event]):
    """The changes of a key or prefix, for one consumer. It resumes by itself after any transient failure."""

    def __init__(self, watch: _watch.Watch, threads: Threads) -> None:
        self._watch = watch
        self._owner = _Owner(threads)

    @property
    def cursor(self) -> str | None:
        """Pass this as `since` to continue after the last delivered event. None during the initial state."""
        return self._watch.cursor

    def close(self) -> None:
        """Ends the iteration. Any thread may call it."""
        self._owner.run_if_open(self._watch.close())

    def __next__(self) -> Event:
        self._owner.check_process()
        reader = self._watch._reader
        while not reader.scope.closed:
            if event := reader.take():
                return event
            self._owner.run_if_open(reader.fill())
        raise StopIteration

    def __enter__(self) -> "Watch":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Mirror(_mirror.BaseMirror):
    """A live copy of a prefix. Iteration yields the present snapshot, then the newest after each change."""

    def __init__(self, mirror: _mirror.Mirror, threads: Threads) -> None:
        super().__init__(mirror._replica)
        self._mirror = mirror  # Its collection stops the replica.
        self._owner = _Owner(threads)

    def wait(self, snapshot: Snapshot, timeout: Duration | None = None) -> bool:
        """Waits for a newer snapshot than this one, and returns whether there is one."""
        return self._owner.thread.run(self._replica.wait(snapshot, timeout))

    def close(self) -> None:
        """Stops following the prefix, and ends iterations. Any thread may call it."""
        self._owner.run_if_open(self._replica.close())

    def __iter__(self) -> Iterator[Snapshot]:
        self._owner.check_process()
        try:
            while True:
                snapshot = self.snapshot()
                yield snapshot
                self.wait(snapshot)
        except TetrarchError as error:
            if error.code != "closed":
                raise

    def __enter__(self) -> "Mirror":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Lease(_lease.BaseLease):
    """A lease that renews itself until it is revoked or lost. Leaving `with` revokes it."""

    def __init__(self, lease: _lease.Lease, threads: Threads) -> None:
        super().__init__(lease._keeper)
        self._owner = _Owner(threads)

    def wait_lost(self, timeout: Duration | None = None) -> bool:
        """Waits until the lease is lost or revoked, and returns whether it is."""
        self._owner.run_if_open(self._keeper.wait_lost(timeout))
        return not self.alive

    def revoke(self) -> None:
        """Ends the lease, which deletes its keys. Calling it again does nothing."""
        self._owner.run_if_open(self._keeper.revoke())

    def __enter__(self) -> "Lease":
        return self

    def __exit__(self, *_: object) -> None:
        self._owner.run_if_open(self._keeper.revoke(quiet=True))


class Lock(_lock.BaseLock):
    """A lock that renews itself. Leaving `with` releases it; losing it does not interrupt your thread."""

    def __init__(self, lock: _lock.Lock, threads: Threads) -> None:
        super().__init__(lock._keeper, lock.name, lock.token)
        self._owner = _Owner(threads)

    def wait_lost(self, timeout: Duration | None = None) -> bool:
        """Waits until the lock is lost or released, and returns whether it is."""
        self._owner.run_if_open(self._keeper.wait_lost(timeout))
        return not self.held

    def release(self) -> None:
        """Frees the lock and revokes its lease. Calling it again does nothing."""
        self._owner.run_if_open(self._keeper.revoke())

    def __enter__(self) -> "Lock":
        return self

    def __exit__(self, *_: object) -> None:
        self._owner.run_if_open(self._keeper.revoke(quiet=True))
