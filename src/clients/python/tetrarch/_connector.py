"""What the client adds to aiohttp's connector: no resends, setups that outlast a try, and a thread for lookups."""

import asyncio
import math
import socket
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, TypeAlias

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult
from aiohttp.connector import Connection

from . import _limits as limits
from ._native import original, start_thread
from ._time import Scope, now

_BeforeSending: TypeAlias = Callable[[aiohttp.ClientRequest, asyncio.Transport], None]
# Each try sets this, which entitles it to one connection. It is called with that in hand, and may refuse by raising.
BEFORE_SENDING: ContextVar[_BeforeSending | None] = ContextVar("tetrarch before sending")

_Setup: TypeAlias = asyncio.Task[Connection]


async def look_up(host: str, port: int) -> list[Any]:
    """Avoids the loop's executor, which the application may have filled, patched or shut down."""
    loop = asyncio.get_running_loop()
    answers: asyncio.Queue[list[Any] | OSError] = asyncio.Queue(1)

    def work() -> None:
        try:
            answer = original("socket", "getaddrinfo")(host, port, type=socket.SOCK_STREAM)
        except Exception as error:
            answer = OSError(None, f"the name lookup failed: {error}")
        with suppress(RuntimeError):  # The loop is closed.
            loop.call_soon_threadsafe(answers.put_nowait, answer)

    try:
        start_thread("tetrarch lookup", work)
    except RuntimeError:  # Python 3.12 starts no thread while it exits.
        work()
    if isinstance(answer := await answers.get(), OSError):
        raise answer
    return answer


class _Resolver(AbstractResolver):
    async def resolve(self, host: str, port: int = 0, family: int = socket.AF_UNSPEC) -> list[ResolveResult]:
        return [
            ResolveResult(
                hostname=host, host=f"{ip}%{ipv6[1]}" if ipv6 and ipv6[1] else ip, port=found_port,
                family=found_family, proto=proto, flags=socket.AI_NUMERICHOST,
            )
            for found_family, _, proto, _, (ip, found_port, *ipv6) in await look_up(host, port)
        ]

    async def close(self) -> None:
        pass


class Connector(aiohttp.TCPConnector):
    """Connections to one address. A try can leave a blackhole early, and still a slow setup succeeds."""

    def __init__(self) -> None:
        super().__init__(
            limit=0, keepalive_timeout=limits.KEEP_ALIVE, resolver=_Resolver(), ttl_dns_cache=limits.LOOKUP_KEPT,
        )
        # The connections that became ready after their tries had left.
        self.late = 0
        self._home = asyncio.get_running_loop()
        # Setups get tasks only at first and after a failure. Otherwise a connection is usually idle, so that is waste.
        self._races_until = math.inf
        self._setups: set[_Setup] = set()
        # The setups that no try waits for. There are never more than there were tries at once.
        self._spares: deque[_Setup] = deque()

    def __del__(self, _warnings: Any = None) -> None:
        """Only a closed loop or a fork leaves this open. In a fork, closing would disturb the parent's sockets."""

    @property
    def closed(self) -> bool:
        """True outside its loop, so that a session which outlives that is collected without a complaint."""
        with suppress(RuntimeError):
            return asyncio.get_running_loop() is not self._home or super().closed
        return True

    async def connect(self, req: aiohttp.ClientRequest, *args: Any, **kwargs: Any) -> Connection:
        if not (before_sending := BEFORE_SENDING.get()):
            # aiohttp would resend a PUT or DELETE, and report only how the second try ended.
            raise aiohttp.ServerDisconnectedError
        BEFORE_SENDING.set(None)
        connect = partial(super().connect, req, *args, **kwargs)
        self.late = max(0, self.late - 1)
        try:
            connection = await (self._race(connect) if now() < self._races_until else connect())
        except BaseException:
            self._races_until = now() + limits.SETUP_MAX
            self.clear_dns_cache()
            raise
        if self._races_until == math.inf:
            self._races_until = -math.inf
        try:
            if connection.transport is None:
                cause = connection.protocol.exception() if connection.protocol else None
                raise aiohttp.ClientConnectionError("the connection was closed before the request") from cause
            before_sending(req, connection.transport)
        except BaseException:
            connection.release()
            raise
        return connection

    async def stop_setups(self) -> None:
        await asyncio.gather(*[setup for setup in self._setups if setup.cancel()], return_exceptions=True)

    async def _race(self, connect: Callable[[], Coroutine[Any, Any, Connection]]) -> Connection:
        """Waits for a new setup and for an earlier one, since either may hang. Leaves at most one behind."""
        new = asyncio.create_task(_set_up(connect), name="tetrarch connect")
        self._setups.add(new)
        new.add_done_callback(self._setups.remove)
        # For one that is done, `_keep` is already scheduled.
        mine = [self._spares.popleft(), new] if self._spares and not self._spares[0].done() else [new]
        mine[0].remove_done_callback(self._keep)
        try:
            while True:
                await asyncio.wait(mine, return_when=asyncio.FIRST_COMPLETED)
                mine.remove(first := next(setup for setup in mine if setup.done()))
                if first is new or not first.exception():
                    return first.result()
        finally:
            for setup in mine:
                setup.add_done_callback(self._keep)
            if len(mine) == 2:
                mine.pop().cancel()
            self._spares.extend(mine)

    def _keep(self, setup: _Setup) -> None:
        """Gives the pool a connection that no try waits for."""
        with suppress(ValueError):
            self._spares.remove(setup)
        if not setup.cancelled() and not setup.exception():
            setup.result().release()
            self.late += 1


async def _set_up(connect: Callable[[], Coroutine[Any, Any, Connection]]) -> Connection:
    with Scope().limit(limits.SETUP_MAX):
        return await connect()
