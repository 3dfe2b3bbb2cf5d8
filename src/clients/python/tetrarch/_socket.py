"""One HTTP/1.1 connection, which carries one request at a time. The `on_` methods are the parser's callbacks."""

import asyncio
from contextlib import suppress
from typing import cast

from httptools import HttpParserError, HttpParserUpgrade, HttpResponseParser
from multidict import CIMultiDict

from . import _limits as limits


class Socket(asyncio.Protocol):
    """Its waits raise ConnectionError once the response cannot be completed."""

    headers: CIMultiDict[str]
    _transport: asyncio.Transport

    def __init__(self, sockets: set["Socket"]) -> None:
        """It is a member of `sockets` while it is open."""
        self.is_stream = False
        self._sockets = sockets
        self._loop = asyncio.get_running_loop()
        self._parser: HttpResponseParser | None = HttpResponseParser(self)
        self._status: int | None = None
        self._chunks: list[bytes] = []
        self._unread_bytes = 0
        self._framing_bytes = 0
        self._is_complete = self._keeps_alive = True
        self._failure: str | None = None
        self._heard_at = 0.0
        self._waiter: asyncio.Future[None] | None = None
        self._doubt: asyncio.TimerHandle | None = None

    @property
    def is_reusable(self) -> bool:
        if not (self._is_open and self._is_complete and self._keeps_alive) or self._chunks:
            return False
        # A refusal can come before the request is written. Before the first request, only TLS can have written.
        return self._status is None or not self._transport.get_write_buffer_size()

    @property
    def _is_open(self) -> bool:
        return not self._failure and not self._transport.is_closing()

    async def request(self, data: bytes) -> int:
        """Returns the status, once the headers have arrived."""
        self._status, self._is_complete, self.headers = None, False, CIMultiDict()
        if self._is_open:
            self._transport.write(data)
        while (status := self._status) is None:
            await self._progress()
        return status

    async def read(self) -> bytes:
        """Returns the next bytes of the body, or none at its end."""
        while not self._chunks and not self._is_complete:
            await self._progress()
        if self._unread_bytes > limits.UNREAD_BYTES_MAX and self._is_open:
            self._transport.resume_reading()
        data, self._chunks, self._unread_bytes = b"".join(self._chunks), [], 0
        return data

    def doubt(self) -> None:
        """Closes a stream that stays silent for a short time."""
        if self.is_stream and not self._doubt and self._unread_bytes <= limits.UNREAD_BYTES_MAX:
            self._doubt = self._loop.call_at(self._heard_at + limits.WATCH_DOUBTED_SILENCE_MAX, self.close)

    def close(self, reason: str = "the connection was closed") -> None:
        if not self._failure:
            self._failure = reason
            with suppress(RuntimeError):  # The loop is closed.
                self._transport.abort()
                self._wake()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._sockets.add(self)

    def connection_lost(self, error: Exception | None) -> None:
        self._failure = self._failure or str(error or "the connection was closed")
        self._parser = None
        self._sockets.discard(self)
        self._wake()

    def eof_received(self) -> None:
        if self._status and "Content-Length" not in self.headers and "Transfer-Encoding" not in self.headers:
            self._is_complete, self._keeps_alive = True, False

    def data_received(self, data: bytes) -> None:
        assert self._parser is not None
        self._heard_at = self._loop.time()
        self._framing_bytes += len(data)
        try:
            self._parser.feed_data(data)
        except (HttpParserError, HttpParserUpgrade):
            return self.close("the response is not valid HTTP")
        if self._framing_bytes > limits.HEADER_BYTES_MAX:
            self.close(f"the headers exceed {limits.HEADER_BYTES_MAX} bytes")
        elif self._unread_bytes > limits.UNREAD_BYTES_MAX and self._is_open:
            self._transport.pause_reading()
        self._wake()

    def on_message_begin(self) -> None:
        if self._is_complete:
            raise ValueError("a response without a request")

    def on_header(self, name: bytes, value: bytes) -> None:
        if self._status is None:  # Otherwise it is a trailer.
            self.headers.add(name.decode(), value.rstrip().decode("utf-8", "surrogateescape"))

    def on_headers_complete(self) -> None:
        assert self._parser is not None
        if (status := self._parser.get_status_code()) < 200:
            self.headers.clear()
        else:
            self._status, self._keeps_alive, self._framing_bytes = status, self._parser.should_keep_alive(), 0

    def on_body(self, chunk: bytes) -> None:
        if chunk:
            self._chunks.append(chunk)
            self._unread_bytes += len(chunk)
            self._framing_bytes = 0

    def on_message_complete(self) -> None:
        self._is_complete = self._status is not None

    def _progress(self) -> asyncio.Future[None]:
        if self._failure:
            raise ConnectionError(self._failure)
        self._waiter = self._loop.create_future()
        return self._waiter

    def _wake(self) -> None:
        if self._doubt:
            self._doubt.cancel()
            self._doubt = None
        if self._waiter and not self._waiter.done():
            self._waiter.set_result(None)
