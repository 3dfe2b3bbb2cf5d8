"""The thread whose event loop does the work of a blocking client.

A finalizer or a signal handler can call the client between any two lines of this file, in any thread. Nothing here
therefore waits for a mutex: callers add to a queue first and read the flags second, and the thread does the reverse.
"""

import asyncio
import atexit
import contextvars
import os
import weakref
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from typing import Any, Generic, TypeVar

from ._connection import Connection
from ._errors import TetrarchError, closed
from ._native import Latch, has_eventlet, new_lock, new_loop, start_thread, thread_id
from ._time import Scope

T = TypeVar("T")

# In a forked child, this also keeps the parent's loops from being collected.
_running: set["LoopThread"] = set()


def _take_all(queue: deque[T]) -> Iterator[T]:
    with suppress(IndexError):  # Another thread took the last one.
        while queue:
            yield queue.popleft()


class _Job(Generic[T]):
    """A coroutine, and how it ended."""

    result: T
    error: BaseException | None = None
    task: asyncio.Task[None] | None = None
    is_abandoned = False

    def __init__(self, work: Coroutine[Any, Any, T]) -> None:
        self.work = work
        self.done = Latch()

    async def run(self) -> None:
        try:
            self.result = await self.work
        except (Exception, asyncio.CancelledError) as error:
            self.error = error
        self.done.open()

    def refuse(self) -> None:
        self.work.close()
        self.error = closed()
        self.done.open()

    def cancel(self) -> None:
        if self.task:
            self.task.get_loop().call_soon(self.task.cancel)  # Before its first step, it could not end `work`.


class LoopThread:
    """Runs coroutines for one connection. The thread starts with the first of them."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        connection.give_to_thread()
        # Each waiting caller has one entry.
        self._jobs: deque[_Job[Any]] = deque()
        self._joiners: deque[Latch] = deque()
        self._first = new_lock()
        self._context = contextvars.Context()
        self._life = Scope()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._id: int | None = None
        self._is_refusing = self._has_ended = False

    @property
    def is_current(self) -> bool:
        """Whether the caller has interrupted this very thread, as a finalizer can."""
        return self._id == thread_id() and not self.connection.is_inherited

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        if self.connection.is_inherited:
            work.close()
            raise TetrarchError("closed", "this belongs to the parent process; open it again after the fork")
        if self._id == thread_id():
            work.close()
            raise RuntimeError("a finalizer cannot wait for the client in its own thread; call it from another thread")
        job = _Job(work)
        try:
            self._submit(job)
            job.done.wait()
        except BaseException:  # Such as KeyboardInterrupt.
            job.is_abandoned = True
            self._call_soon(self._begin_jobs)
            self._call_soon(job.cancel)
            raise
        if job.error:
            raise job.error
        return job.result

    def schedule(self, work: Coroutine[Any, Any, object]) -> None:
        """Runs a coroutine without waiting for it."""
        self._submit(_Job(work))

    def stop(self) -> None:
        """Begins to close the connection, without waiting."""
        if not self.connection.is_inherited:
            self.connection.is_closing = True
            self._call_soon(self._life.close)

    def join(self) -> None:
        if self._loop and not (self.connection.is_inherited or self.is_current or self.connection.is_called_by_lead):
            self._joiners.append(ended := Latch())
            if not self._has_ended:
                ended.wait()

    def _submit(self, job: _Job[Any]) -> None:
        self._jobs.append(job)
        if self._is_refusing or (self.connection.is_closing and not self._loop):
            for waiting in _take_all(self._jobs):
                waiting.refuse()
        elif self._loop:
            self._call_soon(self._begin_jobs)
        else:
            self._start(job)

    def _start(self, job: _Job[Any]) -> None:
        if has_eventlet() and any(not other.connection.is_inherited for other in _running - {self}):
            self._jobs.remove(job)
            job.work.close()
            advice = "share one client, or use gevent or native threads"
            raise RuntimeError(f"with eventlet's monkey patch, only one tetrarch.Client can be open; {advice}")
        loop = new_loop()
        try:
            start_thread("tetrarch", lambda: self._serve(loop) if self._first.acquire(False) else loop.close())
        except RuntimeError as error:
            loop.close()
            with suppress(ValueError):  # Another caller has started the thread, which took the job.
                self._jobs.remove(job)
                job.work.close()
                advice = "on Python 3.12, make the first call before the main thread ends"
                raise RuntimeError(f"the client cannot start its thread ({error}); {advice}") from None

    def _call_soon(self, callback: Callable[[], object]) -> None:
        try:
            if self._loop:
                self._loop.call_soon_threadsafe(callback, context=self._context)
        except RuntimeError:
            pass  # The loop is closed.

    def _begin_jobs(self) -> None:
        for job in _take_all(self._jobs):
            if self._is_refusing or job.is_abandoned:
                job.refuse()
            else:
                job.task = asyncio.create_task(job.run())

    def _serve(self, loop: asyncio.AbstractEventLoop) -> None:
        try:
            _running.add(self)
            self._id, self._loop = thread_id(), loop
            loop.run_until_complete(self._live())
            # Every wait ends with the connection, so each caller now gets its true outcome.
            while tasks := asyncio.all_tasks(loop):
                loop.run_until_complete(asyncio.wait(tasks))
        finally:
            loop.close()
            _running.discard(self)
            self._id, self._has_ended = None, True
            for joiner in _take_all(self._joiners):
                joiner.open()

    async def _live(self) -> None:
        try:
            self._begin_jobs()
            if not self.connection.is_closing:
                await self._life.sleep(None)
            await self.connection.close()
        finally:
            self._is_refusing = True
            self._begin_jobs()


class Threads:
    """One `LoopThread` for each process that uses a client. They stop when nothing refers to this any more."""

    def __init__(self, connection: Connection) -> None:
        self.is_closed = False
        self._settings = connection.settings
        self._by_pid = {os.getpid(): LoopThread(connection)}
        weakref.finalize(self, _stop, self._by_pid).atexit = False

    def current(self) -> LoopThread:
        pid = os.getpid()
        thread = self._by_pid.get(pid) or self._by_pid.setdefault(pid, LoopThread(Connection(self._settings)))
        if self.is_closed:
            thread.stop()
        return thread

    def close(self) -> None:
        self.is_closed = True
        self.current().join()


def _stop(threads: dict[int, LoopThread]) -> None:
    for thread in threads.values():
        thread.stop()


class _AtExit:
    """Closes the clients after all exit handlers, even those registered earlier: atexit drops them once all ran."""

    is_exiting = False

    def __call__(self) -> None:
        self.is_exiting = True

    def __del__(self) -> None:
        threads = list(_running) if self.is_exiting else []
        for thread in threads:
            thread.stop()
        for thread in threads:
            thread.join()
            if thread.connection.is_inherited:
                _leak(thread)


atexit.register(_AtExit())


def _leak(thread: LoopThread) -> None:
    """Keeps destructors from running at exit. They would remove the parent's sockets from the shared epoll."""
    import ctypes
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(thread))
