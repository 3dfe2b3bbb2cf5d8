"""What a client shares with its views, and the order in which that is closed."""

import asyncio
import os
import weakref
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass

from . import _limits as limits
from ._cluster import Cluster
from ._encoding import Parameter, segment, with_query
from ._http import Http
from ._session import Session
from ._settings import Settings
from ._time import Scope


class RetryBudget:
    """A token bucket for the retries after `overloaded`."""

    def __init__(self) -> None:
        self._successes_to_fill = 0

    def deposit(self) -> None:
        self._successes_to_fill = max(0, self._successes_to_fill - 1)

    def withdraw(self) -> bool:
        """Takes the token for one retry; returns False if there is none."""
        if self._successes_to_fill > (limits.RETRY_BUDGET - 1) * limits.SUCCESSES_PER_RETRY:
            return False
        self._successes_to_fill += limits.SUCCESSES_PER_RETRY
        return True


class Connection:
    """The pool, the picture of the cluster and the open handles, in one process and event loop."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.http = Http(settings.tls)
        self.budget = RetryBudget()
        self.calls = Scope()
        self.cleanup = Scope()
        self.cluster = Cluster(settings, self.http, self.calls)
        # Each open watch, mirror and lease keeps here the function that ends it.
        self.closers: set[Callable[[], Awaitable[None]]] = set()
        self._pid = os.getpid()
        self._closing: asyncio.Task[None] | None = None

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a fork of the one that owns the connection."""
        return self._pid != os.getpid()

    def end_when_collected(self, handle: object, end: Callable[[], None]) -> None:
        """Calls `end`, which must not refer to `handle`, in the running loop once the application has dropped that."""
        loop = asyncio.get_running_loop()

        def schedule() -> None:
            if not self.is_inherited:
                with suppress(RuntimeError):  # The loop is closed.
                    loop.call_soon_threadsafe(end)
        weakref.finalize(handle, schedule).atexit = False

    async def close(self) -> None:
        if self._closing is None:
            self.calls.close()
            self._closing = asyncio.create_task(self._close())
        await asyncio.shield(self._closing)

    async def _close(self) -> None:
        # A lease that cannot be revoked expires.
        await asyncio.gather(*(close() for close in self.closers), return_exceptions=True)
        self.cleanup.close()
        await self.cluster.stopped()
        await self.http.close()


@dataclass(frozen=True)
class View:
    """A connection with the settings in which views of a client differ."""

    connection: Connection
    namespace: str
    timeout: float
    session: Session | None = None

    def __post_init__(self) -> None:
        segment(self.namespace)

    def path(self, route: str, /, **parameters: Parameter) -> str:
        return with_query(f"/v1/ns/{segment(self.namespace)}/{route}", **parameters)
