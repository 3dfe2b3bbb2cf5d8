"""The register of entries, and the cluster that an entry uses."""

import asyncio
import os
import re
import secrets
import shutil
import signal
import subprocess
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any, TypeVar

from servers import BASE_PORT, Failure, Servers, expect, kill, memory_mib

from .web import Connection, Headers, Response

T = TypeVar("T")
MIB = 1 << 20
PATIENT = {"Request-Timeout": "60s"}
NDJSON = {"Content-Type": "application/x-ndjson"}
BROKEN = (OSError, asyncio.IncompleteReadError)

# An entry that leaves state returns a check of it, which runs at once, after a restart, and after a drain.
StateCheck = Callable[[], Awaitable[None]]
Entry = Callable[["Rig"], Awaitable[StateCheck | None]]


@dataclass
class Stage:
    """Entries that run on one cluster, each with the names of its limits."""

    name: str
    first_port: int = BASE_PORT
    nodes: int = 3
    flags: Callable[[dict[str, int]], list[str]] = lambda _: []
    is_concurrent: bool = False
    is_slow: bool = False
    entries: list[tuple[tuple[str, ...], Entry]] = field(default_factory=list)

    def entry(self, *limits: str) -> Callable[[Entry], Entry]:
        def register(entry: Entry) -> Entry:
            self.entries.append((limits, entry))
            return entry

        return register


async def until(what: str, is_done: Callable[[], Awaitable[object]], seconds: float = 120) -> None:
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        try:
            if await is_done():
                return
        except BROKEN:
            pass
        await asyncio.sleep(0.1)
    raise Failure(f"waited {seconds} s for {what}")


async def each(items: Iterable[Any], work: Callable[[Any], Awaitable[T]], at_once: int = 32) -> list[T]:
    """Returns the results in the order of the items."""
    waiting, results = enumerate(items), {}

    async def worker() -> None:
        for number, item in waiting:
            results[number] = await work(item)

    workers = [asyncio.create_task(worker()) for _ in range(at_once)]
    try:
        await asyncio.gather(*workers)
    finally:
        for task in workers:
            task.cancel()
    return [results[number] for number in range(len(results))]


class Rig:
    """A cluster whose nodes each have a cap on memory. Requests go to node 1 unless they name another."""

    def __init__(self, servers: Servers, binary: str, memory_cap: int, stage: Stage, limits: dict[str, int]) -> None:
        self.servers = servers
        self.binary = binary
        self.memory_cap = memory_cap
        self.stage = stage
        self.limits = limits
        self.directory = servers.directory / stage.name
        self.directory.mkdir()
        (self.directory / "secret").touch(0o600)
        (self.directory / "secret").write_text(secrets.token_hex(32))
        self.ports = {node: stage.first_port + node for node in range(1, stage.nodes + 1)}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.peak_mib = 0.0
        self.idle: dict[int, list[Connection]] = {node: [] for node in self.ports}
        self.held: list[Connection] = []

    async def start(self, variables: dict[str, str] | None = None) -> None:
        options: dict[str, Any] = {"cwd": self.directory, "env": {**os.environ, **(variables or {})}}
        founders = ",".join(f"{node}=127.0.0.1:{port}" for node, port in self.ports.items())
        for node, port in self.ports.items():
            command = [self.binary, "serve", f"--node={node}", f"--listen=127.0.0.1:{port}", f"--founders={founders}"]
            command += [f"--data-dir=node-{node}", f"--zone=eu/{node}", *self.stage.flags(self.limits)]
            name = f"{self.stage.name}-{node}"
            self.processes[node] = self.servers.start(name, command, memory_cap=self.memory_cap, **options)
        await self.ready()

    async def ready(self) -> None:
        async def all_are_ready() -> bool:
            self.check_nodes()
            return all([(await self.get("/readyz", node=node)).status == 200 for node in self.ports])

        await until("the nodes", all_are_ready, 180)

    def check_nodes(self) -> None:
        for node, process in self.processes.items():
            if process.poll() is not None:
                raise Failure(f"node {node} has ended with status {process.returncode}; -9 means out of memory")
            self.peak_mib = max(self.peak_mib, memory_mib(process))

    def stop(self) -> None:
        self.release()
        while self.processes:
            kill(self.processes.popitem()[1])

    async def delete(self) -> None:
        """Thousands of groups take half a minute, in which the entries that wait beside them must keep their times."""
        await asyncio.to_thread(shutil.rmtree, self.directory)

    async def restart(self) -> None:
        self.check_nodes()
        self.stop()
        await self.start()

    async def drain(self) -> None:
        """Takes all leaderships from node 1, so that each of its groups needs new streams."""
        endpoint = f"--endpoint=127.0.0.1:{self.ports[2]}"
        command = [self.binary, "cluster", "drain", "1", endpoint, "--timeout=60s"]
        result = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=300)
        expect(f"the exit code of the drain ({result.stderr[-300:]})", result.returncode, 0)

    @asynccontextmanager
    async def paused(self, *nodes: int) -> AsyncIterator[None]:
        for node in nodes:
            self.processes[node].send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            for node in nodes:
                self.processes[node].send_signal(signal.SIGCONT)

    async def connect(self, reads_slowly: bool = False) -> Connection:
        """Returns a connection to node 1 that stays open until the entry ends."""
        connection = await Connection.open(self.ports[1], len(self.held), reads_slowly)
        self.held.append(connection)
        return connection

    def release(self) -> None:
        for connections in (self.held, *self.idle.values()):
            while connections:
                connections.pop().close()

    async def send(
        self, method: str, path: str, body: Any = b"", headers: Headers | None = None, node: int = 1
    ) -> Response:
        idle = self.idle[node]
        while idle and idle[-1].reader.at_eof():
            idle.pop().close()
        connection = idle.pop() if idle else await Connection.open(self.ports[node])
        try:
            response = await connection.ask(method, path, body, {**PATIENT, **(headers or {})}).response()
        except BaseException:
            connection.close()
            raise
        if response.status < 400 and response.headers.get("connection") != "close":
            idle.append(connection)
        else:
            connection.close()
        return response

    async def get(self, path: str, headers: Headers | None = None, node: int = 1) -> Response:
        return await self.send("GET", path, headers=headers, node=node)

    async def batch(self, namespace: str, lines: list[bytes], headers: Headers | None = None) -> list[Any]:
        """Returns the results and the summary of a batch that must succeed."""
        path = f"/v1/ns/{namespace}/batch"
        results = (await self.send("POST", path, b"\n".join(lines), {**NDJSON, **(headers or {})})).ok().lines()
        expect(f"the lines that succeeded ({results[-1]})", results[-1]["ops"] - results[-1]["failed"], len(lines))
        return results

    async def namespace(self, name: str, **settings: Any) -> str:
        """Creates a namespace, and returns its path."""
        (await self.send("POST", "/v1/namespaces", {"name": name, **settings})).ok()
        path = f"/v1/ns/{name}"

        async def is_open() -> bool:
            return all([(await self.get(f"{path}/keys?limit=1", node=node)).status == 200 for node in self.ports])

        await until(f"the namespace {name}", is_open)
        return path

    async def has(self, path: str, value: bytes, node: int = 2) -> None:
        """Waits until a node returns a value, which in an eventual namespace has to be replicated first."""
        async def is_there() -> bool:
            return (await self.get(path, node=node)).body == value

        await until(f"the value of {path[:80]} at node {node}", is_there, 60)

    async def usage(self, limit: str) -> int:
        metrics = (await self.get("/metrics")).ok().body.decode()
        found = re.search(rf'^tetrarch_limit_used{{limit="{limit}"}} (\d+)', metrics, re.MULTILINE)
        if not found:
            raise Failure(f"no metric has the usage of {limit}")
        return int(found[1])

    async def used(self, limit: str, count: int) -> None:
        async def is_reached() -> bool:
            return await self.usage(limit) == count

        await until(f"{count} {limit}", is_reached, 45)

    async def check_raft(self) -> None:
        """Writes to all groups of a small cluster through another node than the one under test."""
        for number in range(16):
            (await self.send("PUT", f"/v1/ns/default/keys/raft-{number}", b"v", node=2)).ok()
