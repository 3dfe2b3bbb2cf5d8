#!/usr/bin/env python3
"""Measures three nodes under overload, each condition in a new cluster. It needs Linux and two cores.

bandwidth, cpu   finds the capacity with a few clients, and then offers three times as many writes: without retries,
                 and with three immediate ones. Each node receives 3 Mbit/s, or all nodes share one core.
writes, scans    times small writes to one namespace, beside 32 writers of 1 MB or 64 readers of 4 MiB in another.
"""

import argparse
import asyncio
import os
import random
import socket
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "kit"))
from servers import BASE_PORT, NODES, Cluster, Servers, argument_parser, run_test  # noqa: E402

PROXY_OFFSET = 10
LINK_BYTES_PER_S = 375_000
PIECE_BYTES = 8192
CLIENT_TIMEOUT_S = 8
CALM_S = 5


@dataclass
class Result:
    status: int  # 0 without a response
    began: float
    took: float

    @property
    def is_ok(self) -> bool:
        return 200 <= self.status < 300


Request = Callable[[], Awaitable[Result]]


class SlowLink:
    """A proxy before a node that limits what the other nodes send to it."""

    def __init__(self, node: int) -> None:
        self.port, self.free_at = BASE_PORT + node, 0.0

    async def listen(self) -> asyncio.Server:
        listener = socket.create_server(("127.0.0.1", self.port + PROXY_OFFSET))
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 * PIECE_BYTES)
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return await asyncio.start_server(self.connect, sock=listener, limit=PIECE_BYTES)

    async def connect(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.CancelledError):
            from_node, to_node = await asyncio.open_connection("127.0.0.1", self.port)
            await asyncio.gather(self.copy(reader, to_node, True), self.copy(from_node, writer, False))
        writer.close()

    async def copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, is_limited: bool) -> None:
        while piece := await reader.read(PIECE_BYTES):
            if is_limited:
                self.free_at = max(self.free_at, time.monotonic()) + len(piece) / LINK_BYTES_PER_S
                await asyncio.sleep(self.free_at - time.monotonic())
            writer.write(piece)
            await writer.drain()
        writer.close()


class Client:
    """Sends HTTP requests to random nodes, on as many connections as that takes."""

    def __init__(self, timeout: str) -> None:
        self.timeout = timeout
        self.idle: dict[int, list[tuple[asyncio.StreamReader, asyncio.StreamWriter]]] = {node: [] for node in NODES}

    async def exchange(self, line: str, body: bytes) -> int:
        node = random.choice(NODES)
        idle = self.idle[node]
        reader, writer = idle.pop() if idle else await asyncio.open_connection("127.0.0.1", BASE_PORT + node)
        with ExitStack() as on_failure:
            on_failure.callback(writer.close)
            headers = f"Host: 127.0.0.1\r\nRequest-Timeout: {self.timeout}\r\nContent-Length: {len(body)}"
            writer.write(f"{line} HTTP/1.1\r\n{headers}\r\n\r\n".encode() + body)
            head = (await reader.readuntil(b"\r\n\r\n")).lower()
            await reader.readexactly(int(head.partition(b"content-length: ")[2].partition(b"\r")[0] or 0))
            if b"connection: close" not in head:
                on_failure.pop_all()
                idle.append((reader, writer))
        return int(head.split()[1])

    async def send(self, line: str, body: bytes = b"", tries: int = 1) -> Result:
        began = time.monotonic()
        for _ in range(tries):
            status = 0
            with suppress(OSError, asyncio.IncompleteReadError):
                async with asyncio.timeout(CLIENT_TIMEOUT_S):
                    status = await self.exchange(line, body)
            if 0 < status < 500:
                break
        return Result(status, began, time.monotonic() - began)

    def puts(self, namespace: str, size: int, tries: int = 1) -> Request:
        value = random.randbytes(size)
        return lambda: self.send(f"PUT /v1/ns/{namespace}/keys/{random.randrange(60)}", value, tries)


async def open_loop(request: Request, rate: float, seconds: float) -> list[Result]:
    began, tasks = time.monotonic(), []
    for number in range(int(rate * seconds)):
        if (pause := began + number / rate - time.monotonic()) > 0:
            await asyncio.sleep(pause)
        tasks.append(asyncio.ensure_future(request()))
    return await asyncio.gather(*tasks)


async def closed_loop(request: Request, clients: int, seconds: float) -> float:
    """Returns the successes per second."""
    end = time.monotonic() + seconds

    async def client() -> int:
        successes = 0
        while time.monotonic() < end:
            successes += (await request()).is_ok and time.monotonic() < end
        return successes

    return sum(await asyncio.gather(*(client() for _ in range(clients)))) / seconds


def p90_ms(results: list[Result]) -> float:
    return 1000 * sorted(result.took for result in results)[len(results) * 9 // 10]


async def storm(size: int, clients: int, seconds: float) -> None:
    client = Client("2s")
    capacity = await closed_loop(client.puts("default", size), clients, 2 * CALM_S)
    usual = max(result.took for result in await open_loop(client.puts("default", size), capacity / 3, CALM_S))
    print(f"  capacity {capacity:.0f} writes/s")
    for tries in (1, 4):
        request, end = client.puts("default", size, tries), time.monotonic() + seconds
        peak = asyncio.create_task(open_loop(request, 3 * capacity, seconds))
        await asyncio.sleep(seconds)
        calm, results = await open_loop(request, capacity / 3, 2 * CALM_S), await peak
        goodput = sum(it.is_ok and it.began + it.took <= end for it in results) / seconds / capacity
        unknown = sum(it.status in (0, 504) for it in results) / len(results)
        recovery = max((it.began - end for it in calm if not it.is_ok or it.took > 0.1 + 2 * usual), default=0)
        print(f"  {tries} tries: goodput {goodput:.0%}, unknown {unknown:.1%}, last slow write after {recovery:.1f} s")


async def neighbours(cluster: Cluster, scans: bool, seconds: float) -> None:
    client = Client("5s")
    cluster.run("ns", "create", "noisy")
    noise, clients = client.puts("noisy", 1_000_000), 32
    if scans:
        for number in range(1_000):
            await client.send(f"PUT /v1/ns/noisy/keys/{number}", b"x" * 4_200)
        noise, clients = lambda: client.send("GET /v1/ns/noisy/keys?limit=1000"), 64
    alone = await open_loop(client.puts("default", 1), 30, CALM_S / 2)
    quiet = open_loop(client.puts("default", 1), 30, seconds)
    rate, beside = await asyncio.gather(closed_loop(noise, clients, seconds), quiet)
    failed = sum(not result.is_ok for result in beside)
    print(f"  p90 {p90_ms(alone):.0f} ms alone, {p90_ms(beside):.0f} ms beside {rate:.0f} requests/s; {failed} failed")


async def measure(servers: Servers, arguments: argparse.Namespace, condition: str) -> None:
    offset, cores = 0, os.sched_getaffinity(0)
    if condition == "bandwidth":
        offset = PROXY_OFFSET
        for node in NODES:
            servers.cleanup.callback((await SlowLink(node).listen()).close)
    elif condition == "cpu":
        os.sched_setaffinity(0, {min(cores)})
        servers.cleanup.callback(os.sched_setaffinity, 0, cores)
    cluster = await asyncio.to_thread(Cluster, servers, arguments.binary, [], BASE_PORT, offset)
    before = await asyncio.to_thread(cluster.status)
    if condition == "bandwidth":
        await storm(30_000, 12, arguments.seconds)
    elif condition == "cpu":
        os.sched_setaffinity(0, {max(cores)})
        await storm(100_000, 32, arguments.seconds)
    else:
        await neighbours(cluster, condition == "scans", arguments.seconds)
    after = await asyncio.to_thread(cluster.status)
    terms = [sum(group["term"] or 0 for group in status["groups"]) for status in (before, after)]
    print(f"  {terms[1] - terms[0]} elections", flush=True)


def measure_all(servers: Servers, arguments: argparse.Namespace) -> None:
    random.seed(arguments.seed)
    for condition in arguments.conditions:
        print(condition, flush=True)
        (servers.directory / condition).mkdir()
        with asyncio.Runner() as runner, ExitStack() as cleanup:
            runner.run(measure(Servers(servers.directory / condition, cleanup), arguments, condition))


if __name__ == "__main__":
    parser, conditions = argument_parser(__doc__), ["bandwidth", "cpu", "writes", "scans"]
    parser.add_argument("--conditions", nargs="+", choices=conditions, default=conditions)
    parser.add_argument("--seconds", type=float, default=15, help="the duration of an overload")
    run_test(measure_all, parser.parse_args())
