"""Scripted nodes, and an event loop whose clock jumps ahead whenever it would wait.

In simulated time, connections are Unix sockets, whose bytes are readable as soon as they are written. TCP may deliver
them later, even on loopback, and the clock would jump past a timeout meanwhile.
"""

import asyncio
import functools
import json
import logging
import random
import selectors
import socket
import tempfile
import unittest
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from typing import Any, TypeVar
from unittest import mock

from tetrarch import AppliedError, TetrarchError
from tetrarch.asyncio import Client

SIMULATED_SECONDS_MAX = 3600
PROBLEM_JSON = "application/problem+json"
REQUEST_ID = "Request-Id: 1\r\n"

logging.getLogger("tetrarch").addHandler(logging.NullHandler())


class _Selector(selectors.DefaultSelector):
    time = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        # Both ends of every socket are in this loop.
        ready = super().select(0)
        if not ready:
            assert timeout is not None and self.time < SIMULATED_SECONDS_MAX, "the test hangs"
            self.time += timeout + 1e-6
        return ready


@dataclass
class Request:
    line: str
    headers: dict[str, str]
    body: bytes
    time: float


@dataclass
class Response:
    """Bytes to send. After them the connection is kept for the next request, closed, or left hanging."""

    data: bytes = b""
    then: str = "keep"
    delay: float = 0


DROP = Response(then="close")
HANG = Response(then="hang")


def reply(document: object = None, status: int = 200, **headers: object) -> Response:
    body = b"" if document is None else json.dumps(document).encode()
    head = "".join(f"{name.replace('_', '-')}: {value}\r\n" for name, value in headers.items())
    return Response(f"HTTP/1.1 {status} X\r\n{REQUEST_ID}Content-Length: {len(body)}\r\n{head}\r\n".encode() + body)


def proxy_reply(status: int, body: str = "", header: str = "Content-Type: text/html") -> Response:
    """A response without a `Request-Id`."""
    return Response(f"HTTP/1.1 {status} X\r\nContent-Length: {len(body)}\r\n{header}\r\n\r\n{body}".encode())


def problem(status: int, code: str, outcome: str = "not_applied", **fields: object) -> Response:
    return reply({"code": code, "outcome": outcome, "detail": code, **fields}, status, Content_Type=PROBLEM_JSON)


def lines(*documents: object, then: str = "close", tail: str = "") -> Response:
    head = f"HTTP/1.1 200 OK\r\n{REQUEST_ID}Content-Type: application/x-ndjson\r\nConnection: close\r\n\r\n"
    return Response((head + "".join(json.dumps(line) + "\n" for line in documents) + tail).encode(), then)


@dataclass
class Node:
    """Answers the request lines in `fixed` from there, and others from `script`, whose last response repeats."""

    script: list[Response]
    fixed: dict[str, Response] = field(default_factory=lambda: {
        "GET /v1/cluster": problem(403, "forbidden"), "GET /v1/cluster/members": problem(403, "forbidden"),
    })
    requests: list[Request] = field(default_factory=list)
    fixed_requests: list[Request] = field(default_factory=list)
    stops_after_script: bool = False
    address: str = ""
    connections: set[asyncio.StreamWriter] = field(default_factory=set)
    # These connections get no response any more, as when a load balancer has forgotten them.
    forgotten: set[asyncio.StreamWriter] = field(default_factory=set)

    async def start(self) -> None:
        """Listens on loopback, for a test in real time."""
        self.server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.address = f"127.0.0.1:{self.server.sockets[0].getsockname()[1]}"

    async def start_simulated(self, directory: str, port: int) -> None:
        self.server = await asyncio.start_unix_server(self._serve, f"{directory}/{port}")
        self.address = f"127.0.0.1:{port}"

    def header(self, name: str) -> list[str | None]:
        return [request.headers.get(name) for request in self.requests]

    def asked(self, line: str) -> list[Request]:
        return [request for request in self.fixed_requests if request.line == line]

    def set_members(self, *nodes: "Node") -> None:
        members = {"cluster": "c", "epoch": 1, "addresses": [node.address for node in nodes]}
        self.fixed["GET /v1/cluster/members"] = reply(members)

    def _respond(self, request: Request) -> Response:
        if request.line in self.fixed:
            self.fixed_requests.append(request)
            return self.fixed[request.line]
        self.requests.append(request)
        if len(self.script) > 1:
            return self.script.pop(0)
        if self.stops_after_script:
            self.server.close()
        return self.script[0]

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections.add(writer)
        with suppress(asyncio.IncompleteReadError, ConnectionError):
            response = Response()
            while response.then == "keep":
                line, *fields = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
                headers = dict(item.split(": ", 1) for item in fields)
                body = await reader.readexactly(int(headers.get("Content-Length", 0)))
                time = asyncio.get_running_loop().time()
                request = Request(line.removesuffix(" HTTP/1.1"), headers, body, time)
                response = HANG if writer in self.forgotten else self._respond(request)
                if response.delay:
                    await asyncio.sleep(response.delay)
                writer.write(response.data)
            if response.then == "hang":
                await reader.read()
        self.connections.remove(writer)
        writer.close()


class Case(unittest.TestCase):
    """Has the nodes and clients of a `simulated` test. Adding to `suspended` moves only the clock of leases."""

    stack: AsyncExitStack
    directory: str
    suspended = 0.0
    # How long it takes to connect to a port.
    setup_seconds: Callable[[int], float] = staticmethod(lambda _: 0)
    _last_port = 0

    async def node(self, *script: Response) -> Node:
        node = Node(list(script))
        self._last_port += 1
        await node.start_simulated(self.directory, self._last_port)
        self.stack.callback(node.server.close)
        return node

    async def connect(self, addr_infos: list[Any], **_: object) -> socket.socket:
        """Replaces the function with which aiohttp opens a TCP connection."""
        _host, port = addr_infos[0][-1]
        await asyncio.sleep(self.setup_seconds(port))
        with socket.socket(socket.AF_UNIX) as connection:
            connection.setblocking(False)
            connection.connect(f"{self.directory}/{port}")
            return connection.dup()

    def client(self, *nodes: Node, **options: Any) -> Client:
        """Returns a client that begins at the first node."""
        first = mock.patch("tetrarch._time.RANDOM.choice", lambda urls: urls[0])
        with first, mock.patch.dict("os.environ", clear=True):
            client = Client([node.address for node in nodes], **options)
        self.stack.push_async_callback(client.close)
        return client

    async def fails(self, call: Awaitable[object], code: str, outcome: str = "not_applied") -> TetrarchError:
        with self.assertRaises(TetrarchError) as caught:
            await call
        self.assertEqual((caught.exception.code, caught.exception.outcome), (code, outcome))
        self.assertEqual(isinstance(caught.exception, AppliedError), outcome == "applied")
        return caught.exception


C = TypeVar("C", bound=Case)


def simulated(test: Callable[[C], Coroutine[Any, Any, None]]) -> Callable[[C], None]:
    """Runs a test in simulated time, and checks that closing its clients leaves no task or connection."""
    async def run(case: C) -> None:
        async with AsyncExitStack() as case.stack:
            await test(case)
        await asyncio.sleep(0.01)
        case.assertEqual(asyncio.all_tasks(), {asyncio.current_task()})

    @functools.wraps(test)
    def start(case: C) -> None:
        selector = _Selector()
        loop = asyncio.SelectorEventLoop(selector)
        case.addCleanup(loop.close)
        with (
            tempfile.TemporaryDirectory() as case.directory,
            mock.patch("aiohappyeyeballs.start_connection", case.connect),
            mock.patch("aiohttp.connector.monotonic", lambda: selector.time),
            mock.patch("tetrarch._time.RANDOM.random", random.Random(0).random),
            mock.patch.object(loop, "time", lambda: selector.time),
            mock.patch("tetrarch._time.read_clocks", lambda: (selector.time + case.suspended,)),
            case.assertNoLogs("asyncio", "ERROR"),
        ):
            loop.run_until_complete(run(case))
    return start
