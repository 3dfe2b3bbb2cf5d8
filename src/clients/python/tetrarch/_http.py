"""Sends one request, exactly once, and tells a request that was not sent from one that got no response."""

import asyncio
import io
import re
import ssl
from contextlib import suppress
from weakref import WeakValueDictionary

import aiohttp
from yarl import URL

from . import _limits as limits
from ._call import Call, Reply
from ._connector import BEFORE_SENDING, Connector
from ._encoding import JSON
from ._errors import CertificateRefusal, TetrarchError, closed
from ._settings import Tls, TlsConnection
from ._time import Scope, now

_BROKEN = (aiohttp.ClientError, aiohttp.http.HttpProcessingError, OSError)
_HEADERS = {"Accept": "*/*", "Accept-Encoding": "identity", "User-Agent": "tetrarch-python"}
# OpenSSL's names for the alerts with which a server refuses a certificate. A wrong signature is a "decrypt error".
_CERTIFICATE_ALERT = re.compile(r"ALERT_(\w*CERTIFICATE\w*|UNKNOWN_CA|DECRYPT_ERROR|ACCESS_DENIED)")
# OpenSSL's names for a response in plain text.
_NO_TLS = re.compile("WRONG_VERSION_NUMBER|RECORD_LAYER_FAILURE|PACKET_LENGTH_TOO_LONG")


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


class _Pool:
    """Connections to one address. Once retired, it takes no new request, and closes after its last one."""

    def __init__(self, address: str, pools: set["_Pool"]) -> None:
        """It is a member of `pools` until it has closed."""
        self.address = address
        self.connector = Connector()
        self.session = aiohttp.ClientSession(
            connector=self.connector, cookie_jar=aiohttp.DummyCookieJar(), timeout=aiohttp.ClientTimeout(total=None),
            max_line_size=limits.HEADER_BYTES_MAX, max_field_size=limits.HEADER_BYTES_MAX, trust_env=False,
        )
        self.requests = 0
        self.streams: set[_Stream] = set()
        self.is_retired = False
        self.ended = Scope()
        self._closing: asyncio.Task[None] | None = None
        self._pools = pools
        pools.add(self)

    def retire(self) -> None:
        self.is_retired = True
        self.close_if_due()

    def close_if_due(self) -> None:
        if self.is_retired and not (self.requests or self.streams or self._closing):
            with suppress(RuntimeError):  # The loop has ended.
                self._closing = asyncio.get_running_loop().create_task(self._close(), name="tetrarch disconnect")

    async def _close(self) -> None:
        try:
            await self.connector.stop_setups()
            with suppress(asyncio.TimeoutError), Scope().limit(limits.DISCONNECT_MAX):
                await self.session.close()
        finally:
            self._pools.remove(self)
            self.ended.close()


class _Stream:
    def __init__(self, response: aiohttp.ClientResponse, pool: _Pool) -> None:
        self._response = response
        self._pool = pool
        self._splitter = LineSplitter()
        self._is_doubted = False
        self._waits_since: float | None = None
        self._expiry: asyncio.TimerHandle | None = None

    async def read(self) -> list[bytes] | None:
        self._waits_since = now()
        if self._is_doubted:
            self.doubt()
        try:
            chunk = await self._response.content.readany()
        except _BROKEN:
            return None
        finally:
            if self._expiry:
                self._expiry.cancel()
            self._is_doubted, self._waits_since, self._expiry = False, None, None
        return self._splitter.feed(chunk) if chunk else None

    def doubt(self) -> None:
        """Gives the running or the next read only a short time."""
        self._is_doubted = True
        if self._waits_since is not None and not self._expiry:
            end = self._waits_since + limits.WATCH_DOUBTED_SILENCE_MAX
            self._expiry = asyncio.get_running_loop().call_at(end, self.close)

    def close(self) -> None:
        # TLS would wait for the farewell of a node that may be silent.
        if (connection := self._response.connection) and connection.transport:
            with suppress(RuntimeError):  # The loop is closed.
                connection.transport.abort()
        self._response.close()
        self._pool.streams.discard(self)
        self._pool.close_if_due()


class Http:
    """The connection pools of all addresses."""

    def __init__(self, tls: Tls) -> None:
        self._tls = tls
        self._pools: set[_Pool] = set()
        # The newest pool of each address.
        self._current: dict[str, _Pool] = {}
        self._queues: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()

    def queue(self, address: str) -> asyncio.Semaphore:
        """Limits the short requests that run at an address, and with them the connections."""
        return self._queues.setdefault(address, asyncio.Semaphore(limits.REQUESTS_PER_ADDRESS_MAX))

    def has_late_connection(self, address: str) -> bool:
        """Whether a setup has succeeded after its try gave up."""
        return (pool := self._current.get(address)) is not None and not pool.is_retired and pool.connector.late > 0

    async def send(
        self, address: str, call: Call, headers: dict[str, str], timeout: float, scope: Scope,
        deadline: float | None = None,
    ) -> Reply:
        """Returns a response of any status. The lines of a batch may be incomplete.

        Up to a later `deadline`, the wait for a new connection takes no time from the request.
        """
        is_sent, reply = False, None
        tls: TlsConnection | None = None

        def before_sending(request: aiohttp.ClientRequest, transport: asyncio.Transport) -> None:
            nonlocal is_sent, tls
            if (left := min(timeout, end - now())) <= 0 or scope.closed:
                raise asyncio.TimeoutError
            is_sent = True
            if tls := transport.get_extra_info("ssl_object"):
                tls.requests_sent += 1
            limit.postpone(left)
            if call.response != "stream":
                # The node gives up before the try does, because its error says more about the outcome.
                share = max(left - call.wait, min(left, limits.TRY_SHARE_MIN))
                request.headers["Request-Timeout"] = f"{max(1, round(900 * share))}ms"

        if scope.closed or timeout <= 0:
            raise closed() if scope.closed else TetrarchError("unreachable", f"no time was left to ask {address}")
        end = now() + timeout if deadline is None else deadline
        pool = self._pool(address)
        limit = scope.limit(min(timeout, limits.TLS_CONNECT if address.startswith("https:") else limits.CONNECT))
        outside = BEFORE_SENDING.set(before_sending)
        pool.requests += 1
        try:
            with limit:
                response = await self._request(pool, call, headers)
                reply = Reply(call, address, response.status, response.headers)
                await _read(response, reply, pool)
                if reply.status == 401 and self._tls.cert_file:
                    pool.retire()  # Only a new connection presents a renewed certificate.
                return reply
        except _BROKEN as cause:
            if is_silent := isinstance(cause, asyncio.TimeoutError):
                self._doubt_streams(address)
            if is_sent:
                # What broke one connection, such as the failover of a load balancer, has probably broken the others.
                pool.retire()
            if reply and reply.lines:
                return reply
            if scope.closed:
                raise closed("unknown" if is_sent else "not_applied") from None
            if reply is None and (alert := _certificate_alert(tls and tls.read_error or cause)):
                raise self._refused_certificate(address, alert, tls) from None
            if not is_sent:
                reason = str(cause) or "the name lookup or the connection setup did not end in time"
                if _NO_TLS.search(reason):
                    plain = address.replace("https:", "http:", 1)
                    reason = f"it does not speak TLS; to send requests and the token unencrypted, write {plain}"
                raise TetrarchError("unreachable", f"{address} cannot be reached: {reason}") from None
            call.has_slow_body |= reply is not None and is_silent
            # Only the name, because aiohttp's exceptions can hold the request's headers.
            detail = f"{address} gave no response{' in time' if is_silent else f': {type(cause).__name__}'}"
            raise TetrarchError("no_response", detail, "unknown") from None
        finally:
            pool.requests -= 1
            pool.close_if_due()
            with suppress(ValueError):  # The garbage collector ends a coroutine in another context.
                BEFORE_SENDING.reset(outside)

    def close(self) -> None:
        """Each pool closes once its requests have ended."""
        for pool in list(self._pools):
            pool.retire()
            for stream in list(pool.streams):
                stream.close()

    async def stopped(self) -> None:
        await asyncio.gather(*(pool.ended.sleep(limits.DISCONNECT_MAX) for pool in self._pools))

    def _pool(self, address: str) -> _Pool:
        pool = self._current.get(address)
        if pool is None and len(self._current) >= limits.ADDRESSES_MAX:
            self._current.pop(next(iter(self._current))).retire()
        if pool is None or pool.is_retired:
            pool = self._current[address] = _Pool(address, self._pools)
        return pool

    def _refused_certificate(self, address: str, alert: str, tls: TlsConnection | None) -> TetrarchError:
        if file := self._tls.cert_file:
            advice = "use one that is valid now, allows client authentication, and is signed by the node's tls-ca"
            detail = f"{address} refused the client certificate {file} ({alert}); {advice}"
        else:
            detail = f"{address} requires a client certificate; give cert_file and key_file"
        # With TLS 1.3, a refused handshake shows after the first request was sent, which the node has not read.
        # An alert after a later request proves nothing, because the handshake had succeeded.
        if tls and tls.requests_sent > 1:
            return CertificateRefusal("no_response", detail, "unknown")
        return CertificateRefusal("unreachable", detail)

    def _doubt_streams(self, address: str) -> None:
        for pool in self._pools:
            for stream in pool.streams if pool.address == address else ():
                stream.doubt()

    async def _request(self, pool: _Pool, call: Call, extra: dict[str, str]) -> aiohttp.ClientResponse:
        headers, body = {**_HEADERS, **extra}, call.body
        if body is not None:
            headers["Content-Type"] = JSON
        headers.update((name, value) for name, value in call.headers.items() if value is not None)
        return await pool.session.request(
            call.method, URL(pool.address + call.path, encoded=True), headers=headers, allow_redirects=False,
            data=io.BytesIO(body) if body and len(body) > limits.SINGLE_WRITE_BYTES_MAX else body,
            ssl=self._tls.front() if pool.address.startswith("https:") else True,
            skip_auto_headers=["Content-Type"] if body is None and call.method == "PATCH" else None,
        )


def _certificate_alert(error: BaseException | None) -> str | None:
    """Returns the TLS alert among the causes of an error, if it is about the client's certificate."""
    while error:
        if isinstance(error, ssl.SSLError) and (alert := _CERTIFICATE_ALERT.search(str(error))):
            return alert[1].lower().replace("_", " ")
        error = error.__cause__
    return None


async def _read(response: aiohttp.ClientResponse, reply: Reply, pool: _Pool) -> None:
    if reply.ok and reply.call.response == "stream":
        reply.stream = stream = _Stream(response, pool)
        return pool.streams.add(stream)
    try:
        if reply.ok and reply.call.response == "lines":
            await _read_lines(_Stream(response, pool), reply)
        else:
            await _read_body(response, reply)
    finally:
        # After a complete body, the connection is already back in the pool.
        response.close()


async def _read_lines(stream: _Stream, reply: Reply) -> None:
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
