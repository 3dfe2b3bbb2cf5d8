"""The limits of what a node serves at the same time. While one is reached, the groups must still take writes."""

import asyncio
from collections.abc import Awaitable, Callable

from servers import Failure, expect

from .rig import MIB, NDJSON, PATIENT, Rig, Stage, each, until
from .sizes import DEFAULT, puts
from .web import Connection, Headers, chunk, head

STAGE = Stage("concurrency")
entry = STAGE.entry
CHUNKED = {"Transfer-Encoding": "chunked"}
LINES = {"Accept": "application/x-ndjson"}
HTTP2_HEADERS, HTTP2_SETTINGS, HTTP2_GOAWAY, HTTP2_RESET = 1, 4, 7, 3


async def fill(rig: Rig, limit: str, begin: Callable[[], Awaitable[Connection]], code: str) -> list[Connection]:
    """Begins as many streamed responses as the limit allows, and one that is refused."""
    async def accepted(_: int) -> Connection:
        connection = await begin()
        response = await connection.response_head()
        if response.status != 200:
            (await connection.finish(response)).ok()
        return connection

    connections = await each(range(rig.limits[limit]), accepted)
    further = await begin()
    response = await further.response_head()
    (response if response.status == 200 else await further.finish(response)).refused(503, code)
    await rig.check_raft()
    return connections


def getter(rig: Rig, path: str, headers: Headers, reads_slowly: bool = False) -> Callable[[], Awaitable[Connection]]:
    async def begin() -> Connection:
        return (await rig.connect(reads_slowly)).send(head("GET", path, {**PATIENT, **headers}))

    return begin


async def receives(connection: Connection, text: bytes) -> None:
    async for part in connection.chunks():
        if text in part:
            return
    raise Failure(f"a response has ended without {text!r}")


@entry("watches")
async def watches(rig: Rig) -> None:
    watchers = await fill(rig, "watches", getter(rig, f"{DEFAULT}/watch?key=watched", LINES), "too_many_watches")
    (await rig.send("PUT", f"{DEFAULT}/keys/watched", b"seen", node=2)).ok()
    await each(watchers, lambda watcher: receives(watcher, b'"seen"'))


@entry("connections")
async def connections(rig: Rig) -> None:
    """The other nodes need none of them."""
    async def used(connection: Connection) -> Connection:
        (await connection.ask("GET", "/livez").response()).ok()
        return connection

    async def connect(_: int) -> Connection:
        return await used(await rig.connect())

    oldest = await connect(0)
    await rig.used("connections", 2)
    rig.idle[1].pop().close()
    others = await each(range(rig.limits["connections"] - 1), connect)
    await each(others, used)
    expect("whether the oldest was closed within the limit", oldest.reader.at_eof(), False)
    await connect(0)
    await asyncio.wait_for(oldest.closed(), 10)
    await rig.check_raft()


@entry("requests")
async def requests(rig: Rig) -> None:
    """Eventual writes wait for the acknowledgement of a node that is paused."""
    space, count = await rig.namespace("waiting", mode="eventual", type="lww"), rig.limits["requests"]
    writers = await each(range(count), lambda _: rig.connect())
    async with rig.paused(3):
        for first in range(0, count, 64):
            for number, writer in enumerate(writers[first:first + 64], first):
                writer.ask("PUT", f"{space}/keys/{number}?ack=3", b"v", PATIENT)
            await rig.used("requests", min(first + 64, count))
        (await rig.send("PUT", f"{space}/keys/more", b"v")).refused(503, "overloaded")
        await rig.check_raft()
    for writer in writers:
        (await writer.response()).ok()
    await rig.ready()


@entry("lock_queue", "lock_waits")
async def lock_waits(rig: Rig) -> None:
    queue, count = rig.limits["lock_queue"] - 1, rig.limits["lock_waits"]
    wait = {"ttl": "5m", "wait": "60s"}
    locks = [f"{DEFAULT}/locks/queue-{number}" for number in range(count // queue + 1)]
    tokens = [(await rig.send("POST", lock, {"ttl": "5m"})).ok().json()["token"] for lock in locks]
    waiters = [(await rig.connect()).ask("POST", locks[number // queue], wait) for number in range(count)]

    async def all_wait() -> bool:
        listed = (await rig.get(f"{DEFAULT}/locks?prefix=queue-", node=2)).ok().json()
        return bool(sum(lock["waiting"] for lock in listed["locks"]) == count)

    await until("the queues", all_wait, 45)
    (await rig.send("POST", locks[0], wait, node=2)).refused(409, "lock_queue_full")
    (await rig.send("POST", locks[-1], wait)).refused(503, "overloaded")

    async def pass_on(waiter: Connection) -> None:
        token = (await waiter.response()).ok().json()["token"]
        (await rig.send("DELETE", f"{locks[0]}?token={token}", node=2)).ok()

    (await rig.send("DELETE", f"{locks[0]}?token={tokens[0]}", node=2)).ok()
    await each(waiters[:queue], pass_on, queue)


@entry("batches")
async def batches(rig: Rig) -> None:
    async def begin() -> Connection:
        request = head("POST", f"{DEFAULT}/batch", {**CHUNKED, **NDJSON})
        return (await rig.connect()).send(request + chunk(b'{"put":"batched","value":"v"}\n'))

    for batch in await fill(rig, "batches", begin, "overloaded"):
        await receives(batch.send(chunk(b"")), b'"ops":1,"failed":0')


@entry("scan_streams", "row_streams")
async def unread_streams(rig: Rig) -> None:
    """The rows are more than the sockets hold, so each stream lasts until it is read."""
    space = await rig.namespace("streamed", layout="ordered")
    await rig.batch("streamed", puts(1000, "v" * 12_000))
    scans = await fill(rig, "scan_streams", getter(rig, f"{space}/keys", LINES, True), "overloaded")
    await each(scans, lambda scan: receives(scan, b'"count":1000'), len(scans))
    group = (await rig.get("/v1/route?ns=streamed&key=k")).ok().json()["group"]
    for rows in await fill(rig, "row_streams", getter(rig, f"/v1/cluster/groups/{group}/rows", {}, True), "overloaded"):
        expect("whether all rows arrive", sum([len(part) async for part in rows.chunks()]) > 12_000_000, True)


@entry("overviews")
async def overviews(rig: Rig) -> None:
    viewers = await fill(rig, "overviews", getter(rig, "/v1/cluster/overview?follow=1", {}), "overloaded")
    await each(viewers, lambda viewer: receives(viewer, b'"health"'))


@entry("imports")
async def imports(rig: Rig) -> None:
    """A namespace takes the rows of one import at a time."""
    count, importers = rig.limits["imports"], []
    for space in [await rig.namespace(f"import-{n}", mode="eventual", type="lww") for n in range(count + 1)]:
        (await rig.send("PUT", f"{space}/keys/k", b"v")).ok()
        export = (await rig.send("POST", f"{space}/export")).ok().body
        request = head("POST", f"{space}/import", {"Content-Length": str(len(export))}) + export
        importers.append((await rig.connect(), request))
    further, further_request = importers.pop()
    for importer, request in importers:
        importer.send(request[:-1])
    await rig.used("imports", count)
    (await further.send(further_request).response()).refused(503, "overloaded")
    for importer, request in importers:
        (await importer.send(request[-1:]).response()).ok()


async def displace(rig: Rig, limit: str, request: bytes) -> None:
    """Sends one request more than the limit, each without its last byte. Exactly one of them must fail."""
    async def status(connection: Connection) -> int:
        try:
            return (await connection.response()).status
        except (ConnectionError, asyncio.IncompleteReadError):
            return 0

    senders = await each(range(rig.limits[limit] + 1), lambda _: rig.connect())
    statuses = [asyncio.create_task(status(sender.send(request[:-1]))) for sender in senders]
    await asyncio.wait(statuses, return_when=asyncio.FIRST_COMPLETED)
    for sender, task in zip(senders, statuses, strict=True):
        if not task.done():
            sender.send(request[-1:])
    served = [status for status in await asyncio.gather(*statuses) if 200 <= status < 300]
    expect("the requests that were served", len(served), rig.limits[limit])


@entry("slow_bodies")
async def slow_bodies(rig: Rig) -> None:
    await displace(rig, "slow_bodies", head("PUT", f"{DEFAULT}/keys/slow", {**PATIENT, "Content-Length": "2"}) + b"ab")


@entry("long_heads")
async def long_heads(rig: Rig) -> None:
    await displace(rig, "long_heads", head("GET", "/livez", {"X": "x" * 9000}))


@entry("memory_budget")
async def memory_budget(rig: Rig) -> None:
    """Bodies that need twice the budget are announced at once. Each is served in its turn, or refused."""
    budget = rig.limits["memory_budget"]
    begin = head("PUT", f"{DEFAULT}/keys/budget", {**PATIENT, "Content-Length": str(MIB)}) + b"v" * 100_000
    senders = [(await rig.connect()).send(begin) for _ in range(budget // MIB)]

    async def is_used() -> bool:
        used = await rig.usage("memory_budget")
        expect(f"whether {used} bytes are within the budget", used <= budget, True)
        return used > budget / 2

    async def finish(sender: Connection) -> int:
        return (await sender.send(b"v" * (MIB - 100_000)).response()).status

    await until("half of the budget to be used", is_used, 4)
    await rig.check_raft()
    statuses = await each(senders, finish, len(senders))
    expect("the other statuses", set(statuses) - {201, 204, 503}, set())
    expect("whether a quarter was served", statuses.count(204) >= len(senders) // 4, True)


def http2_frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload


def http2_request(stream: int, method: str, path: str, has_body: bool) -> bytes:
    fields = {":method": method, ":scheme": "http", ":authority": "127.0.0.1", ":path": path}
    block = "".join(f"\0{chr(len(name))}{name}{chr(len(value))}{value}" for name, value in fields.items())
    return http2_frame(HTTP2_HEADERS, 4 if has_body else 5, stream, block.encode())


async def http2_connect(rig: Rig) -> Connection:
    window = http2_frame(8, 0, 0, (1 << 30).to_bytes(4))
    return (await rig.connect()).send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + http2_frame(HTTP2_SETTINGS, 0, 0) + window)


async def http2_next(connection: Connection) -> tuple[int, int, bytes]:
    """Returns the kind, stream and payload of the next frame that begins or refuses a response."""
    while True:
        header = await connection.reader.readexactly(9)
        payload = await connection.reader.readexactly(int.from_bytes(header[:3]))
        if header[3] in (HTTP2_HEADERS, HTTP2_RESET, HTTP2_GOAWAY):
            return header[3], int.from_bytes(header[5:]), payload
        if header[3:5] == bytes([HTTP2_SETTINGS, 0]):
            connection.send(http2_frame(HTTP2_SETTINGS, 1, 0))


@entry("http2_streams", "http2_waits")
async def http2(rig: Rig) -> None:
    """A response that begins with the byte 0x88 has the status 200, and one with 0x89 has 204."""
    (await rig.send("PUT", f"{DEFAULT}/keys/http2", b"")).ok()
    connection = await http2_connect(rig)
    *streams, further = range(1, 2 * rig.limits["http2_streams"] + 2, 2)
    for stream in (*streams, further):
        connection.send(http2_request(stream, "PUT", f"{DEFAULT}/keys/http2", has_body=True))
    expect("the first frame", (await http2_next(connection))[:2], (HTTP2_RESET, further))
    connection.send(b"".join(http2_frame(0, 1, stream, b"v") for stream in streams))
    for _ in streams:
        expect("the status of a put", (await http2_next(connection))[2][:1], b"\x89")
    connection = await http2_connect(rig)
    *streams, further = range(1, 2 * rig.limits["http2_waits"] + 2, 2)
    for stream in streams:
        connection.send(http2_request(stream, "GET", f"{DEFAULT}/watch?key=http2", has_body=False))
        expect("the status of a watch", (await http2_next(connection))[2][:1], b"\x88")
    connection.send(http2_request(further, "GET", f"{DEFAULT}/watch?key=http2", has_body=False))
    kinds = {(await http2_next(connection))[0] for _ in range(2)}
    expect("the frames after a further watch", kinds, {HTTP2_HEADERS, HTTP2_GOAWAY})


@entry("watch_unconfirmed")
async def watch_without_quorum(rig: Rig) -> None:
    """The last confirmation may be a second older than the pause."""
    watcher = await getter(rig, f"{DEFAULT}/watch?key=unconfirmed", LINES)()
    (await watcher.response_head()).ok()
    seconds, clock = rig.limits["watch_unconfirmed"] / 1000, asyncio.get_running_loop()
    async with rig.paused(2, 3):
        began = clock.time()
        await asyncio.wait_for(receives(watcher, b'"end"'), seconds + 10)
        expect("whether the watch lasted", clock.time() - began > seconds - 2, True)
    await rig.ready()
