"""What a client shares with its views, and the order in which that is closed."""

import asyncio
import logging
import os
import weakref
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from . import _limits as limits
from ._cluster import Cluster
from ._encoding import Parameter, segment, with_query
from ._errors import TetrarchError, is_transient
from ._http import Http
from ._native import start_thread
from ._session import Session
from ._settings import Settings
from ._time import Scope, now

if TYPE_CHECKING:
    from ._election import Campaign

LOG = logging.getLogger("tetrarch")
# Identifies the election whose `lead` is running here, and which it therefore must not wait for.
LEADING: ContextVar[Scope | None] = ContextVar("tetrarch leading", default=None)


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
        self.elections: set["Campaign"] = set()
        self.is_closing = False
        self._pid: int | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._has_own_thread = False
        self._closing: asyncio.Task[None] | None = None

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a fork of the one that owns the connection. An unused one has no owner."""
        return self._pid is not None and self._pid != os.getpid()

    @property
    def is_called_by_lead(self) -> bool:
        return any(election.is_called_by_lead for election in list(self.elections))

    def give_to_thread(self) -> None:
        self._pid, self._has_own_thread = os.getpid(), True

    def bind(self) -> None:
        """Makes the running process and loop the owners, or checks that they are."""
        loop = asyncio.get_running_loop()
        if self._loop is None:
            self._pid, self._loop = os.getpid(), loop
            self.end_when_collected(self, partial(_abandon, self.calls, self.http))
        elif self.is_inherited:
            raise RuntimeError("the parent process has used this asyncio client; create another after the fork")
        elif self._loop is not loop and not self.calls.closed:
            raise RuntimeError("the client belongs to another event loop; create one for each loop")

    def may_recover(self, error: TetrarchError) -> bool:
        """Whether something that is open goes on after this error. Only a node can declare one permanent."""
        if error.code == "closed":
            return False
        if not error.problem or is_transient(error):
            return True
        return error.status == 401 and self.settings.has_credential_file

    def warn(self, message: str) -> None:
        """Keeps logging handlers out of a blocking client's thread, because they may call that client."""
        if self._has_own_thread:
            with suppress(RuntimeError):  # No thread can be started.
                start_thread("tetrarch log", partial(LOG.warning, message))
        else:
            LOG.warning(message)

    def end_when_collected(self, handle: object, end: Callable[[], None]) -> None:
        """Calls `end`, which must not refer to `handle`, in the running loop once the application has dropped that."""
        loop, pid = asyncio.get_running_loop(), os.getpid()

        def schedule() -> None:
            if os.getpid() == pid:
                with suppress(RuntimeError):  # The loop is closed.
                    loop.call_soon_threadsafe(end)
        weakref.finalize(handle, schedule).atexit = False

    async def close(self) -> None:
        if self.is_inherited:
            return
        if self._closing is None:
            self.is_closing = True
            if not self.elections:
                self.calls.close()
            self._closing = asyncio.create_task(self._close())
        if not self.is_called_by_lead:
            await asyncio.shield(self._closing)

    async def _close(self) -> None:
        # Until it has ended, a `lead` keeps its lock and can use the client.
        await asyncio.gather(*(election.close() for election in self.elections))
        for election in self.elections:
            election.abandon()
        self.calls.close()
        # A lease that cannot be revoked expires.
        await asyncio.gather(*(close() for close in self.closers), return_exceptions=True)
        self.cleanup.close()
        await self.cluster.stopped()
        self.http.close()
        await self.http.stopped()


class RetryLog:
    """Warns of the errors that one handle retries: at once for a new cause, and then at most once a minute."""

    def __init__(self, connection: Connection, subject: str) -> None:
        self._connection = connection
        self._subject = subject
        self._quiet_until: dict[tuple[str, int | None], float] = {}

    def warn(self, error: TetrarchError) -> None:
        self._quiet_until = {cause: end for cause, end in self._quiet_until.items() if end > now()}
        cause = (error.code, error.status)
        if cause not in self._quiet_until and not self._connection.calls.closed:
            self._quiet_until[cause] = now() + limits.WARNING_EVERY
            self._connection.warn(f"{self._subject}: {error}")


def _abandon(calls: Scope, http: Http) -> None:
    """Ends the background work of a client that was dropped. No handle is open, since each refers to its connection."""
    calls.close()
    http.close()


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
