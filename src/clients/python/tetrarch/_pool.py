"""The connections to one address."""

import asyncio
import ipaddress
import socket
from contextlib import suppress
from typing import Any

import aiohappyeyeballs
from yarl import URL

from . import _limits as limits
from ._native import original, start_thread
from ._settings import Tls
from ._socket import Socket
from ._time import Scope, now


async def look_up(host: str, port: int) -> list[Any]:
    """Uses a thread of its own, so that it neither waits for the application's executor nor delays its shutdown."""
    with suppress(ValueError):
        family = socket.AF_INET if ipaddress.ip_address(host).version == 4 else socket.AF_INET6
        return [(family, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (host, port))]
    loop = asyncio.get_running_loop()
    answers: asyncio.Queue[list[Any] | OSError] = asyncio.Queue(1)

    def work() -> None:
        try:
            answer = original("socket", "getaddrinfo")(host, port, type=socket.SOCK_STREAM)
        except Exception as error:
            answer = OSError(f"the name lookup failed: {error}")
        with suppress(RuntimeError):  # The loop is closed.
            loop.call_soon_threadsafe(answers.put_nowait, answer)

    start_thread("tetrarch lookup", work)
    if isinstance(answer := await answers.get(), OSError):
        raise answer
    return answer


class Pool:
    """Each request that finds no idle connection starts a setup, and takes whichever connection is free first.

    A setup outlives the try that began it. A try can thus leave a blackhole early, and still a slow setup succeeds.
    """

    def __init__(self, address: str, tls: Tls) -> None:
        url = URL(address)
        self.host_header = url.host_port_subcomponent or ""
        self.path = url.raw_path.rstrip("/")
        # Limits the short requests that run at the address, and with them the connections.
        self.queue = asyncio.Semaphore(limits.REQUESTS_PER_ADDRESS_MAX)
        self.connect_max = limits.TLS_CONNECT if url.scheme == "https" else limits.CONNECT
        self._host, self._port = url.raw_host or "", url.port or 0
        self._tls = tls if url.scheme == "https" else None
        self._sockets: set[Socket] = set()
        # These three have the oldest first.
        self._idle_until: dict[Socket, float] = {}
        self._waiters: list[asyncio.Future[Socket | OSError]] = []
        self._setups: list[asyncio.Task[None]] = []
        self._tasks: set[asyncio.Task[Any]] = set()
        self._lookup: asyncio.Task[list[Any]] | None = None
        self._lookup_expires = 0.0
        self._expiry: asyncio.TimerHandle | None = None

    @property
    def is_used(self) -> bool:
        return bool(self._sockets or self._tasks)

    @property
    def has_idle(self) -> bool:
        return bool(self._idle_until)

    def take_idle(self) -> Socket | None:
        while self._idle_until:
            connection, until = self._idle_until.popitem()
            if connection.is_reusable and now() < until:
                return connection
            connection.close()
        return None

    async def connect(self) -> Socket:
        """Raises OSError if its own setup fails."""
        waiter: asyncio.Future[Socket | OSError] = asyncio.Future()
        self._waiters.append(waiter)
        self._setups.append(self._start(self._set_up(waiter)))
        try:
            if isinstance(result := await waiter, OSError):
                raise result
            return result
        except asyncio.CancelledError:
            if waiter.done() and not waiter.cancelled() and isinstance(unused := waiter.result(), Socket):
                self.release(unused)
            raise
        finally:
            self._waiters.remove(waiter)
            self._setups = [setup for setup in self._setups if not setup.done()]
            if len(self._setups) > len(self._waiters) + limits.SPARE_SETUPS_MAX:
                self._setups.pop().cancel()

    def release(self, connection: Socket) -> None:
        if not connection.is_reusable:
            return connection.close()
        for waiter in self._waiters:
            if not waiter.done():
                return waiter.set_result(connection)
        self._idle_until[connection] = now() + limits.KEEP_ALIVE
        if self._expiry is None:
            self._expire_idle()

    def note_failure(self, *, is_silent: bool) -> None:
        """What broke one connection, such as the failover of a load balancer, has probably broken the others too."""
        while connection := self.take_idle():
            connection.close()
        if self._lookup and self._lookup.done():
            self._lookup = None
        for connection in self._sockets if is_silent else ():
            connection.doubt()

    def close(self) -> list[asyncio.Task[Any]]:
        """Returns the tasks that are still to end."""
        for connection in list(self._sockets):
            connection.close()
        if self._expiry:
            self._expiry.cancel()
        return [task for task in self._tasks if task.cancel()]

    def _start(self, work: Any) -> asyncio.Task[Any]:
        task = asyncio.create_task(work, name="tetrarch connect")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.remove)
        # A lookup can fail after all who waited for it have left.
        task.add_done_callback(lambda _: task.cancelled() or task.exception())
        return task

    def _expire_idle(self) -> None:
        self._expiry = None
        for connection, until in list(self._idle_until.items()):
            if until > now():
                self._expiry = asyncio.get_running_loop().call_at(until, self._expire_idle)
                return
            del self._idle_until[connection]
            connection.close()

    async def _set_up(self, waiter: asyncio.Future[Socket | OSError]) -> None:
        try:
            with Scope().limit(limits.SETUP_MAX):
                connection = await self._open()
            if not connection.is_reusable:
                raise ConnectionError("the connection was closed at once")
            self.release(connection)
        except Exception as error:
            if not waiter.done():
                waiter.set_result(error if isinstance(error, OSError) else OSError(repr(error)))

    async def _open(self) -> Socket:
        if self._lookup is None or (self._lookup.done() and (self._lookup.exception() or now() > self._lookup_expires)):
            self._lookup = self._start(self._look_up())
        addresses = await asyncio.shield(self._lookup)
        tls = self._tls.context() if self._tls else None
        opened = await aiohappyeyeballs.start_connection(addresses, happy_eyeballs_delay=limits.HAPPY_EYEBALLS_DELAY)
        loop, name = asyncio.get_running_loop(), self._host.rstrip(".") if tls else None
        _, connection = await loop.create_connection(
            lambda: Socket(self._sockets), sock=opened, ssl=tls, server_hostname=name,
        )
        return connection

    async def _look_up(self) -> list[Any]:
        addresses = await look_up(self._host, self._port)
        self._lookup_expires = now() + limits.LOOKUP_KEPT
        return addresses
