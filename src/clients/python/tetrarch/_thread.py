"""The thread whose event loop does the work of a blocking client."""

import asyncio
import atexit
import os
import threading
import weakref
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, TypeVar

from ._connection import Connection
from ._errors import TetrarchError, closed

T = TypeVar("T")

# In a forked child, this also keeps the parent's loops from being collected.
_running: set["LoopThread"] = set()


class _Lookups(ThreadPoolExecutor):
    """Gives each DNS lookup a thread. A real pool refuses work once the main thread has ended, though others go on."""

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()

        def work() -> None:
            try:
                future.set_result(fn(*args, **kwargs))
            except Exception as error:
                future.set_exception(error)
        threading.Thread(target=work, name="tetrarch lookup", daemon=True).start()
        return future


class LoopThread:
    """Runs coroutines for one connection. The thread starts with the first of them."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self._lock = threading.RLock()  # Reentrant, because a signal handler may close the client.
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._is_stopping = False

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        if self.connection.is_inherited:
            work.close()
            raise TetrarchError("closed", "this belongs to the parent process; open it again after the fork")
        with self._lock:
            if self._is_stopping:
                work.close()
                raise closed()
            future = asyncio.run_coroutine_threadsafe(work, self._loop or self._start())
        try:
            return future.result()
        finally:
            future.cancel()  # Has an effect only if the wait was interrupted, as by KeyboardInterrupt.

    def stop(self) -> None:
        """Begins to close the connection, without waiting."""
        if self.connection.is_inherited:
            return
        with self._lock:
            was_stopping, self._is_stopping = self._is_stopping, True
            if self._loop and not was_stopping:
                self._loop.call_soon_threadsafe(self._loop.stop)

    def join(self) -> None:
        if self._thread and not self.connection.is_inherited:
            self._thread.join()

    def _start(self) -> asyncio.AbstractEventLoop:
        loop = asyncio.new_event_loop()
        loop.set_default_executor(_Lookups())
        thread = threading.Thread(target=self._serve, args=[loop], name="tetrarch", daemon=True)
        thread.start()
        self._loop, self._thread = loop, thread
        _running.add(self)
        return loop

    def _serve(self, loop: asyncio.AbstractEventLoop) -> None:
        try:
            loop.run_forever()
            loop.run_until_complete(self.connection.close())
            # Every wait ends with the connection, so each caller now gets its true outcome.
            while tasks := asyncio.all_tasks(loop):
                loop.run_until_complete(asyncio.wait(tasks))
            loop.run_until_complete(loop.shutdown_asyncgens())
        finally:
            loop.close()
            _running.discard(self)


class Threads:
    """One `LoopThread` for each process that uses a client. They stop when nothing refers to this any more."""

    def __init__(self, connection: Connection) -> None:
        self._settings = connection.settings
        self._by_pid = {os.getpid(): LoopThread(connection)}
        self._is_closed = False
        weakref.finalize(self, _stop, self._by_pid).atexit = False

    def current(self) -> LoopThread:
        pid = os.getpid()
        thread = self._by_pid.get(pid) or self._by_pid.setdefault(pid, LoopThread(Connection(self._settings)))
        if self._is_closed:
            thread.stop()
        return thread

    def close(self) -> None:
        self._is_closed = True
        self.current().join()


def _stop(threads: dict[int, LoopThread]) -> None:
    for thread in threads.values():
        thread.stop()


@atexit.register
def _stop_at_exit() -> None:
    threads = list(_running)
    for thread in threads:
        thread.stop()
    for thread in threads:
        thread.join()
        if thread.connection.is_inherited:
            _leak(thread)


def _leak(thread: LoopThread) -> None:
    """Keeps destructors from running at exit. They would remove the parent's sockets from the shared epoll."""
    import ctypes
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(thread))
