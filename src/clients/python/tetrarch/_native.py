"""Threads of the operating system, and waits for them, also where gevent has turned threads into greenlets."""

import asyncio
import importlib
import logging
import sys
import threading
from collections.abc import Callable
from typing import Any

from . import _limits as limits


def _has_gevent() -> bool:
    return "gevent.monkey" in sys.modules and bool(sys.modules["gevent.monkey"].saved)


def has_eventlet() -> bool:
    """Whether eventlet has turned threads into green threads, of which only one can run an event loop."""
    patcher = sys.modules.get("eventlet.patcher")
    return bool(patcher and patcher.is_monkey_patched("thread"))


def original(module: str, name: str) -> Any:
    """Returns a function or class of the standard library as it is without gevent's monkey patch."""
    if _has_gevent():
        return sys.modules["gevent.monkey"].get_original(module, name)
    return getattr(importlib.import_module(module), name)


thread_id: Callable[[], int] = original("_thread", "get_ident")
new_lock = original("_thread", "allocate_lock")


def start_thread(name: str, work: Callable[[], object]) -> None:
    """Starts a daemon thread. A pool would refuse work once the main thread has ended, though others go on."""
    def work_with_hub() -> None:
        try:
            work()
        finally:
            # gevent gives one to each thread that creates a socket.
            sys.modules["gevent"].get_hub().destroy(destroy_loop=True)

    if _has_gevent():
        original("_thread", "start_new_thread")(work_with_hub, ())
    else:
        threading.Thread(target=work, name=name, daemon=True).start()


def new_loop() -> asyncio.AbstractEventLoop:
    """Drops asyncio's debug message about the loop, for which a logging handler might call the client again."""
    def is_important(record: logging.LogRecord) -> bool:
        return record.levelno > logging.DEBUG

    logging.getLogger("asyncio").addFilter(is_important)
    try:
        if _has_gevent():
            return asyncio.SelectorEventLoop(original("selectors", "DefaultSelector")())
        return asyncio.new_event_loop()
    finally:
        logging.getLogger("asyncio").removeFilter(is_important)


class Latch:
    """Lets its creator wait until any thread calls `open`, once. Other greenlets run meanwhile."""

    def __init__(self) -> None:
        self._event: Any = None
        if _has_gevent() and (gevent := sys.modules["gevent"]).getcurrent() is not (hub := gevent.get_hub()):
            self._event = event = importlib.import_module("gevent.event").Event()
            self.open: Callable[[], None] = lambda: hub.loop and hub.loop.run_callback_threadsafe(event.set)
        else:
            self._lock = new_lock()
            self._lock.acquire()
            self.open = self._lock.release

    def wait(self) -> None:
        if self._event is None:
            self._lock.acquire()
            return
        # Without a timer, gevent would take the wait for a deadlock.
        while not self._event.wait(limits.CALL_MAX):
            pass
