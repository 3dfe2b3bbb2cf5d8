"""Sends one request, exactly once, and tells a request that was not sent from one that got no response."""

import asyncio
import io
import ssl
from types import SimpleNamespace
from weakref import WeakValueDictionary

import aiohttp
from yarl import URL

from . import _limits as limits
from ._call import Call, Reply
from ._encoding import JSON, duration_text
from ._errors import TetrarchError, closed
from ._time import Scope, now

_BROKEN = (aiohttp.ClientError, aiohttp.http.HttpProcessingError, OSError, asyncio.TimeoutError)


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
    def __init__(self, response: aiohttp.ClientResponse) -> None:
        self._response = response
        self._splitter = LineSplitter()

    async def read(self) -> list[bytes] | None:
        try:
            chunk = await self._response.content.readany()
        except _BROKEN:
            return None
        return self._splitter.feed(chunk) if chunk else None

    def close(self) -> None:
        self._response.close()


class _Progress:
    """Whether a request may have been sent. Should aiohttp report nothing, it counts as sent from its start."""

    may_be_sent = False


def _trace_progress() -> aiohttp.TraceConfig:
    async def connecting(_session: object, context: SimpleNamespace, _details: object) -> None:
        context.trace_request_ctx["progress"].may_be_sent = False

    async def connected(_session: object, context: SimpleNamespace, _details: object) -> None:
        context.trace_request_ctx["progress"].may_be_sent = True

    trace = aiohttp.TraceConfig()
    trace.on_connection_create_start.append(connecting)
    trace.on_connection_create_end.append(connected)
    return trace


class Http:
    """A connection pool, bound to the event loop of its first request."""

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        self._tls = tls
        self._session: aiohttp.ClientSession | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._queues: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()

    def queue(self, address: str) -> asyncio.Semaphore:
        """Limits the short requests that run at an address, and with them the connections."""
        return self._queues.setdefault(address, asyncio.Semaphore(limits.REQUESTS_PER_ADDRESS_MAX))

    async def send(self, address: str, call: Call, headers: dict[str, str], timeout: float, scope: Scope) -> Reply:
        """Returns a response of any status. The lines of a batch may be incomplete."""
        deadline = now() + timeout
        progress = _Progress()
        reply = None
        try:
            async with scope.limit(timeout):
                if scope.closed or now() >= deadline:
                    raise asyncio.TimeoutError
                progress.may_be_sent = True
                response = await self._request(address, call, headers, deadline - now(), progress)
                reply = Reply(call, address, response.status, response.headers)
                await _read(response, reply)
                return reply
        except _BROKEN as cause:
            if reply and reply.lines:
                return reply
            if scope.closed:
                raise closed("unknown" if progress.may_be_sent else "not_applied") from None
            if not progress.may_be_sent:
                raise TetrarchError("unreachable", f"{address} could not be reached in time") from None
            call.has_slow_body |= reply is not None and isinstance(cause, asyncio.TimeoutError)
            raise _no_response(address, cause) from None

    async def close(self) -> None:
        if self._session:
            await self._session.close()

    async def _request(
        self, address: str, call: Call, extra: dict[str, str], left: float, progress: _Progress,
    ) -> aiohttp.ClientResponse:
        headers = {"Accept": "*/*", "Accept-Encoding": "identity", **extra}
        if call.body is not None:
            headers["Content-Type"] = JSON
        headers.update((name, value) for name, value in call.headers.items() if value is not None)
        connect = limits.TLS_CONNECT if address.startswith("https:") else limits.CONNECT
        if call.response != "stream":
            # The node gives up before the try does, because its error says more about the outcome.
            headers["Request-Timeout"] = duration_text(0.9 * max(left - call.wait, min(left, limits.TRY_SHARE_MIN), 0))
        body = call.body
        return await self._open().request(
            call.method, URL(address + call.path, encoded=True), headers=headers, allow_redirects=False,
            data=io.BytesIO(body) if body and len(body) > limits.SINGLE_WRITE_BYTES_MAX else body,
            timeout=aiohttp.ClientTimeout(total=None, connect=connect), trace_request_ctx={"progress": progress},
        )

    def _open(self) -> aiohttp.ClientSession:
        if self._session is None:
            self._loop = asyncio.get_running_loop()
            self._session = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(limit=0, keepalive_timeout=limits.KEEP_ALIVE, ssl=self._tls or True),
                cookie_jar=aiohttp.DummyCookieJar(), trust_env=False, middlewares=(_send_once,),
                max_line_size=limits.HEADER_BYTES_MAX, max_field_size=limits.HEADER_BYTES_MAX,
                trace_configs=[_trace_progress()],
            )
        if self._loop is not asyncio.get_running_loop():
            raise RuntimeError("the client belongs to another event loop; create one for each loop")
        return self._session


async def _send_once(request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """Hides failures from aiohttp, which would resend a PUT or DELETE and report only how the second try ended."""
    try:
        return await handler(request)
    except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError) as cause:
        raise TetrarchError("unreachable", f"{request.url.origin()} cannot be reached: {cause}") from None
    except _BROKEN as cause:
        raise _no_response(str(request.url.origin()), cause) from None


def _no_response(address: str, cause: Exception) -> TetrarchError:
    # Only the name, because aiohttp's exceptions can hold the request's headers.
    return TetrarchError("no_response", f"{address} gave no response: {type(cause).__name__}", "unknown")


async def _read(response: aiohttp.ClientResponse, reply: Reply) -> None:
    if reply.ok and reply.call.response == "stream":
        reply.stream = _Stream(response)
        return
    try:
        if reply.ok and reply.call.response == "lines":
            await _read_lines(response, reply)
        else:
            await _read_body(response, reply)
    finally:
        # After a complete body, the connection is already back in the pool.
        response.close()


async def _read_lines(response: aiohttp.ClientResponse, reply: Reply) -> None:
    stream = _Stream(response)
    try:
        while len(reply.lines) < limits.BATCH_RESPONSE_LINES_MAX and (lines := await stream.read()) is not None:
            reply.lines += lines
    except TetrarchError as error:
        raise TetrarchError(error.code, error.detail, "unknown") from None


async def _read_body(response: aiohttp.ClientResponse, reply: Reply) -> None:
    limit = limits.BODY_BYTES_MAX if reply.ok else limits.PROBLEM_BYTES_MAX
    body = bytearray()
    while chunk := await response.content.readany():
        body += chunk
        if len(body) > limit:
            raise reply.unexpected("too_large" if reply.ok else "bad_response", f"more than {limit} bytes")
    reply.body = bytes(body)
