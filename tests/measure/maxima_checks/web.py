"""An HTTP/1.1 client on asyncio's streams, which can leave a request unfinished or a response unread."""

import asyncio
import json
import socket
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

from servers import Failure

Headers = dict[str, str]
# Ephemeral ports suffice for about 28,000 connections from one address.
CONNECTIONS_PER_SOURCE = 10_000
LINE_BYTES_MAX = 1 << 20


@dataclass
class Response:
    status: int
    headers: Headers
    body: bytes = b""

    def json(self) -> Any:
        return json.loads(self.body)

    def lines(self) -> list[Any]:
        return [json.loads(line) for line in self.body.splitlines() if line]

    def ok(self) -> "Response":
        if not 200 <= self.status <= 304:
            raise Failure(f"refused within the limit: {self.status} {self.body[:300]!r}")
        return self

    def refused(self, status: int, code: str = "") -> None:
        if self.status != status or (code and self.json()["code"] != code):
            raise Failure(f"expected {status} {code} beyond the limit, not {self.status} {self.body[:300]!r}")


def head(method: str, path: str, headers: Headers | None = None) -> bytes:
    fields = "".join(f"{name}: {value}\r\n" for name, value in {"Host": "127.0.0.1", **(headers or {})}.items())
    return f"{method} {path} HTTP/1.1\r\n{fields}\r\n".encode()


def chunk(data: bytes) -> bytes:
    return b"%x\r\n%s\r\n" % (len(data), data)


def encoded(body: Any) -> bytes:
    return body if isinstance(body, bytes) else json.dumps(body, separators=(",", ":")).encode()


class Connection:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    @classmethod
    async def open(cls, port: int, number: int = 0, reads_slowly: bool = False) -> "Connection":
        """`number` counts the connections that the caller holds. A slow reader has little room for unread bytes."""
        sock = socket.socket()
        try:
            sock.setblocking(False)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if reads_slowly:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
            if number >= CONNECTIONS_PER_SOURCE:
                sock.bind((f"127.0.0.{1 + number // CONNECTIONS_PER_SOURCE}", 0))
            await asyncio.get_running_loop().sock_connect(sock, ("127.0.0.1", port))
        except BaseException:
            sock.close()
            raise
        return cls(*await asyncio.open_connection(sock=sock, limit=1 << 16 if reads_slowly else LINE_BYTES_MAX))

    def close(self) -> None:
        self.writer.transport.abort()

    def send(self, data: bytes) -> "Connection":
        self.writer.write(data)
        return self

    def ask(self, method: str, path: str, body: Any = b"", headers: Headers | None = None) -> "Connection":
        data = encoded(body)
        return self.send(head(method, path, {"Content-Length": str(len(data)), **(headers or {})}) + data)

    async def response_head(self) -> Response:
        first, *fields = (await self.reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
        pairs = (field.partition(":") for field in fields)
        return Response(int(first.split()[1]), {name.lower(): value.strip() for name, _, value in pairs})

    async def chunks(self) -> AsyncIterator[bytes]:
        while length := int(await self.reader.readuntil(b"\r\n"), 16):
            yield (await self.reader.readexactly(length + 2))[:-2]
        await self.reader.readline()

    async def finish(self, response: Response) -> Response:
        """Reads the body that follows a head."""
        if response.headers.get("transfer-encoding") == "chunked":
            response.body = b"".join([part async for part in self.chunks()])
        else:
            response.body = await self.reader.readexactly(int(response.headers.get("content-length", 0)))
        return response

    async def response(self) -> Response:
        return await self.finish(await self.response_head())

    async def closed(self) -> None:
        """Waits until the node closes the connection."""
        try:
            while await self.reader.read(1 << 16):
                pass
        except ConnectionError:
            pass
