"""Sends one request, exactly once, and tells a request that was not sent from one that got no response."""

import asyncio

from . import _limits as limits
from ._call import Call, Reply
from ._encoding import JSON
from ._errors import TetrarchError, closed
from ._pool import Pool
from ._settings import Tls
from ._socket import Socket
from ._time import Scope, now

_HEADERS = {"Accept": "*/*", "Accept-Encoding": "identity", "User-Agent": "tetrarch-python"}


class LineSplitter:
    """Cuts chunks into lines, and leaves out empty ones."""

    def __init__(self) -> None:
        self._partial = bytearray()

    def feed(self, chunk: bytes) -> list[bytes]:
        first, *rest = chunk.split(b"\n")
        self._partial += first
        if max([len(self._partial), *map(len, rest)]) > limits.LINE_BYTES_MAX:
            raise TetrarchError("too_large", f"a line of the response exceeds {limits.LINE_BYTES_MAX} bytes")
        if not rest:
            return []
        lines = [bytes(self._partial), *rest[:-1]]
        self._partial = bytearray(rest[-1])
        return [line for line in lines if line.strip()]


class _Stream:
    def __init__(self, connection: Socket) -> None:
        self._connection = connection
        self._splitter = LineSplitter()

    async def read(self) -> list[bytes] | None:
        try:
            chunk = await self._connection.read()
        except ConnectionError:
            return None
        return self._splitter.feed(chunk) if chunk else None

    def close(self) -> None:
        self._connection.close()


class Http:
    """The connection pools of all addresses."""

    def __init__(self, tls: Tls) -> None:
        self._tls = tls
        self._pools: dict[str, Pool] = {}

    def pool(self, address: str) -> Pool:
        if address not in self._pools:
            if len(self._pools) >= limits.ADDRESSES_MAX:
                self._pools = {known: pool for known, pool in self._pools.items() if pool.is_used}
            self._pools[address] = Pool(address, self._tls)
        return self._pools[address]

    async def send(
        self, address: str, call: Call, headers: dict[str, str], timeout: float, scope: Scope,
        deadline: float | None = None,
    ) -> Reply:
        """Returns a response of any status. The lines of a batch may be incomplete.

        Up to a later `deadline`, the wait for a new connection takes no time from the request.
        """
        pool = self.pool(address)
        connection = None if scope.closed or timeout <= 0 else pool.take_idle()
        if connection is None:
            deadline = now() + timeout if deadline is None else deadline
            connection = await _connect(pool, address, min(timeout, pool.connect_max), scope)
            timeout = min(timeout, deadline - now())
        reply = None
        try:
            with scope.limit(timeout):
                status = await connection.request(_encode(pool, call, headers, timeout))
                reply = Reply(call, address, status, connection.headers)
                await _read(connection, reply)
                return reply
        except OSError as cause:
            is_silent = isinstance(cause, asyncio.TimeoutError)
            pool.note_failure(is_silent=is_silent)
            if reply and reply.lines:
                return reply
            if scope.closed:
                raise closed("unknown") from None
            call.has_slow_body |= reply is not None and is_silent
            detail = f"{address} gave no response{' in time' if is_silent else f': {cause}'}"
            raise TetrarchError("no_response", detail, "unknown") from None
        finally:
            if not connection.is_stream:
                pool.release(connection)

    def close(self) -> list[asyncio.Task[object]]:
        """Returns the tasks that are still to end."""
        return [task for pool in self._pools.values() for task in pool.close()]


async def _connect(pool: Pool, address: str, timeout: float, scope: Scope) -> Socket:
    reason = "no time was left"
    try:
        if timeout > 0:
            with scope.limit(timeout):
                connection = await pool.connect()
            if not scope.closed:
                return connection
            connection.close()
    except OSError as cause:
        pool.note_failure(is_silent=isinstance(cause, asyncio.TimeoutError))
        reason = str(cause) or "the name lookup or the connection setup did not end in time"
    raise closed() if scope.closed else TetrarchError("unreachable", f"{address} cannot be reached: {reason}")


def _encode(pool: Pool, call: Call, extra: dict[str, str], left: float) -> bytes:
    """Every part is free of line breaks: paths are quoted, and `Call` and `Token` check the headers."""
    headers: dict[str, object] = {"Host": pool.host_header, **_HEADERS, **extra}
    if call.body is not None:
        headers["Content-Type"] = JSON
    if call.body is not None or call.method == "POST":
        headers["Content-Length"] = len(call.body or b"")
    for name, value in call.headers.items():
        if value is not None:
            headers[name] = value
    if call.response != "stream":
        # The node gives up before the try does, because its error says more about the outcome.
        headers["Request-Timeout"] = f"{max(1, round(900 * max(left - call.wait, min(left, limits.TRY_SHARE_MIN))))}ms"
    fields = "".join([f"{name}: {value}\r\n" for name, value in headers.items()])
    head = f"{call.method} {pool.path}{call.path} HTTP/1.1\r\n{fields}\r\n"
    return head.encode("utf-8", "surrogateescape") + (call.body or b"")


async def _read(connection: Socket, reply: Reply) -> None:
    is_ok = reply.ok
    if is_ok and reply.headers.get("Content-Encoding", "identity").lower() != "identity":
        raise reply.unexpected(what="a compressed body; make the proxy obey Accept-Encoding")
    if is_ok and reply.call.response == "stream":
        connection.is_stream = True
        reply.stream = _Stream(connection)
    elif is_ok and reply.call.response == "lines":
        await _read_lines(connection, reply)
    else:
        limit = limits.BODY_BYTES_MAX if is_ok else limits.PROBLEM_BYTES_MAX
        body = bytearray()
        while chunk := await connection.read():
            body += chunk
            if len(body) > limit:
                raise reply.unexpected("too_large" if is_ok else "bad_response", f"more than {limit} bytes")
        reply.body = bytes(body)


async def _read_lines(connection: Socket, reply: Reply) -> None:
    stream = _Stream(connection)
    try:
        while len(reply.lines) < limits.BATCH_RESPONSE_LINES_MAX and (lines := await stream.read()) is not None:
            reply.lines += lines
    except TetrarchError as error:
        raise TetrarchError(error.code, error.detail, "unknown") from None
