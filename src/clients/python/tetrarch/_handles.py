"""The blocking watches, mirrors, leases, locks and elections."""

import contextvars
import threading
from collections.abc import Callable, Coroutine, Iterator
from functools import partial
from typing import Any, TypeVar

from . import _lease, _lock, _mirror, _watch
from ._election import BaseElection, Campaign, raise_as_exception
from ._encoding import Duration, optional_seconds
from ._errors import TetrarchError
from ._mirror import Snapshot
from ._results import Event
from ._thread import Threads
from ._time import Stopwatch

T = TypeVar("T")


class _Owner:
    """The thread that a handle was made on. It keeps running even if the application drops the client."""

    def __init__(self, threads: Threads) -> None:
        self.threads = threads
        self.thread = threads.current()

    def run_if_open(self, work: Coroutine[Any, Any, T]) -> T | None:
        """If the client is closed instead, that ends the handle too, and this waits until it has."""
        try:
            return self.thread.run(work)
        except TetrarchError as error:
            if error.code != "closed":
                raise
            self.thread.join()
            return None

    def end(self, work: Coroutine[Any, Any, None]) -> None:
        """A finalizer that runs in the client's thread cannot wait for the end."""
        if self.thread.is_current:
            self.thread.schedule(work)
        else:
            self.run_if_open(work)

    def check_process(self) -> None:
        if self.thread.connection.is_inherited:
            raise TetrarchError("closed", "this belongs to the parent process; open it again after the fork")


class Watch(_watch.BaseWatch, Iterator[Event]):
    """The changes of a key or prefix, for one consumer. It resumes after anything but a node's permanent error."""

    def __init__(self, watch: _watch.Watch, threads: Threads) -> None:
        super().__init__(watch._reader)
        self._watch = watch  # Its collection stops the reader.
        self._owner = _Owner(threads)

    def close(self) -> None:
        """Ends the iteration. Any thread may call it."""
        self._owner.end(self._watch.close())

    def next(self, timeout: Duration | None = None) -> Event | None:
        """Returns the next event, or None after `timeout`. Raises `closed` if the watch has ended."""
        self._owner.check_process()
        reader, started, limit = self._reader, Stopwatch(), optional_seconds(timeout)
        while not reader.scope.closed:
            if (event := reader.take()) or self._owner.run_if_open(reader.fill(started.left(limit))) is False:
                return event
        raise _watch.watch_closed()

    def __next__(self) -> Event:
        self._owner.check_process()
        reader = self._reader
        while not reader.scope.closed:
            if event := reader.take():
                return event
            self._owner.run_if_open(reader.fill(None))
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

    def wait_loaded(self, timeout: Duration | None = None) -> bool:
        """Waits for the first copy, and returns whether it has arrived. Raises a permanent error."""
        return self._owner.thread.run(self._replica.wait_loaded(timeout))

    def wait_current(self, timeout: Duration | None = None) -> bool:
        """Waits until `is_stale` is false, and returns whether it is. Raises a permanent error."""
        return self._owner.thread.run(self._replica.wait_current(timeout))

    def wait(self, snapshot: Snapshot, timeout: Duration | None = None) -> bool:
        """Waits for a newer snapshot than this one, and returns whether there is one."""
        return self._owner.thread.run(self._replica.wait(snapshot, timeout))

    def close(self) -> None:
        """Stops following the prefix, and ends iterations. Any thread may call it."""
        self._owner.end(self._replica.close())

    def __iter__(self) -> Iterator[Snapshot]:
        self._owner.check_process()
        try:
            self.wait_loaded()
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
        """Ends the lease, which deletes its keys. After an error, you can call it again."""
        self._owner.end(self._keeper.revoke())

    def __enter__(self) -> "Lease":
        return self

    def __exit__(self, *_: object) -> None:
        self._owner.end(self._keeper.revoke(quiet=True))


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
        """Frees the lock and revokes its lease. After an error, you can call it again."""
        self._owner.end(self._keeper.revoke())

    def __enter__(self) -> "Lock":
        return self

    def __exit__(self, *_: object) -> None:
        self._owner.end(self._keeper.revoke(quiet=True))


class Election(BaseElection):
    """Runs `lead` in a thread whenever this process holds the lock. `lead` sees a loss through that lock."""

    def __init__(self, campaign: Campaign, lead: Callable[[Lock], object], threads: Threads) -> None:
        super().__init__(campaign)
        self._owner = _Owner(threads)
        # Under gevent this is a greenlet, like the rest of the application.
        threading.Thread(target=self._serve, args=[lead], name="tetrarch election", daemon=True).start()

    def wait(self, timeout: Duration | None = None) -> bool:
        """Waits until the election is closed, and returns whether it is."""
        self._owner.check_process()
        self._owner.run_if_open(self._campaign.wait(timeout))
        return self._campaign.is_closed

    def close(self) -> None:
        """Stops campaigning, shows `lead` its lock as lost, and releases the lock once `lead` has returned."""
        self._owner.end(self._campaign.stop() if self._campaign.is_called_by_lead else self._campaign.close())

    def __enter__(self) -> "Election":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _serve(self, lead: Callable[[Lock], object]) -> None:
        try:
            while lock := self._owner.run_if_open(self._campaign.next_term()):
                with self._campaign.term(lock):
                    _lead_in_thread(partial(lead, Lock(lock, self._owner.threads)))
        finally:
            self._owner.run_if_open(self._campaign.finish())


def _lead_in_thread(lead: Callable[[], object]) -> None:
    """Keeps from the election whatever `lead` leaves behind, such as a gevent.Timeout that still runs."""
    errors: list[BaseException] = []

    def run() -> None:
        try:
            lead()
        except BaseException as error:
            errors.append(error)

    thread = threading.Thread(target=contextvars.copy_context().run, args=[run], name="tetrarch lead", daemon=True)
    try:
        thread.start()
    except RuntimeError:  # Python 3.12 starts no thread once the main thread has ended.
        run()
    else:
        thread.join()
    if errors:
        raise_as_exception(errors.pop())
