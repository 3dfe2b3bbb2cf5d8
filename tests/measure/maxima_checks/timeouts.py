"""The limits of time. The entries run at the same time, on nodes of their own."""

import asyncio
import time
from collections.abc import Awaitable
from typing import TypeVar

from servers import BASE_PORT, Failure, expect

from .concurrency import CHUNKED, LINES, getter, receives
from .rig import BROKEN, NDJSON, PATIENT, Rig, Stage
from .sizes import DEFAULT, puts, within
from .web import Connection, Headers, Response, chunk, head

T = TypeVar("T")
STAGE = Stage("timeouts", BASE_PORT + 10, nodes=1, is_concurrent=True)
TLS = Stage("tls", BASE_PORT + 20, nodes=1, flags=lambda _: ["--cluster-secret-file=secret", "--tls=optional"])
HOLDS = Stage("holds", BASE_PORT + 25, nodes=1)
entry = STAGE.entry
# Other entries load the machine meanwhile.
LATE_SECONDS = 10


async def ends_at(rig: Rig, limit: str, end: Awaitable[T]) -> T:
    """Waits for something that must take as long as a limit. The node may have begun to count a moment earlier."""
    began, seconds = time.monotonic(), rig.limits[limit] / 1000
    try:
        result = await asyncio.wait_for(end, seconds + LATE_SECONDS)
    except TimeoutError:
        raise Failure(f"nothing has happened {LATE_SECONDS} s after {limit}") from None
    took = time.monotonic() - began
    expect(f"whether {took:.1f} s are about {limit}", took > seconds * 0.9 - 1, True)
    return result


async def pause_within(rig: Rig, limit: str) -> None:
    await asyncio.sleep(rig.limits[limit] / 1000 * 0.7)


@entry("header_timeout")
async def header_timeout(rig: Rig) -> None:
    request = head("GET", "/v1/limits")
    slow, stuck = [(await rig.connect()).send(request[:-1]) for _ in range(2)]
    end = asyncio.ensure_future(ends_at(rig, "header_timeout", stuck.closed()))
    await pause_within(rig, "header_timeout")
    (await slow.send(request[-1:]).response()).ok()
    await end


@TLS.entry("tls_handshake")
async def tls_handshake(rig: Rig) -> None:
    first_bytes_of_client_hello = b"\x16\x03\x01"
    await ends_at(rig, "tls_handshake", (await rig.connect()).send(first_bytes_of_client_hello).closed())


@entry("idle_timeout")
async def idle_timeout(rig: Rig) -> None:
    connection = await rig.connect()
    (await connection.ask("GET", "/v1/limits").response()).ok()
    await ends_at(rig, "idle_timeout", connection.closed())


@entry("body_stall")
async def body_stall(rig: Rig) -> None:
    begin = head("PUT", f"{DEFAULT}/keys/stalled", {**PATIENT, "Content-Length": "2"}) + b"a"
    slow, stuck = [(await rig.connect()).send(begin) for _ in range(2)]
    end = asyncio.ensure_future(ends_at(rig, "body_stall", stuck.response()))
    await pause_within(rig, "body_stall")
    (await slow.send(b"b").response()).ok()
    (await end).refused(408, "request_timeout")


@entry("batch_stall")
async def batch_stall(rig: Rig) -> None:
    line = chunk(b'{"put":"stalled","value":"v"}\n')
    begin = head("POST", f"{DEFAULT}/batch", {**CHUNKED, **NDJSON}) + line
    slow, stuck = [(await rig.connect()).send(begin) for _ in range(2)]
    end = asyncio.ensure_future(ends_at(rig, "batch_stall", stuck.response()))
    await pause_within(rig, "batch_stall")
    expect("the lines of the slow batch", (await slow.send(line + chunk(b"")).response()).lines()[-1]["ops"], 2)
    expect("the code in the summary", (await end).lines()[-1].get("code"), "request_timeout")


@entry("write_stall")
async def write_stall(rig: Rig) -> None:
    space = await rig.namespace("unread")
    await rig.batch("unread", puts(1000, "v" * 12_000))

    async def is_complete(connection: Connection, seconds: float) -> bool:
        (await connection.response_head()).ok()
        await asyncio.sleep(seconds)
        try:
            await receives(connection, b'"count":1000')
        except BROKEN:
            return False
        return True

    begin, seconds = getter(rig, f"{space}/keys", LINES, reads_slowly=True), rig.limits["write_stall"] / 1000
    scans = [is_complete(await begin(), pause) for pause in (seconds * 0.7, seconds + LATE_SECONDS)]
    expect("which scans are complete", await asyncio.gather(*scans), [True, False])


@HOLDS.entry("history_holds", "hold_pause_min")
async def history_holds(rig: Rig) -> None:
    """Scans of as many views as a group holds outlast the history with the longest pauses. One more view ends one."""
    space = await rig.namespace("held", history="1s", layout="ordered")
    pause = rig.limits["hold_pause_min"] / 1000
    await rig.batch("held", puts(2, "v"))
    scans = []
    for number in range(rig.limits["history_holds"] + 1):
        first_page = (await rig.get(f"{space}/keys?limit=1")).ok().json()
        scans.append(f"{space}/keys?limit=1&cursor={first_page['next']}")
        (await rig.send("PUT", f"{space}/keys/k000001", b"%d" % number)).ok()

    # A view needs no hold in its first seconds.
    await asyncio.sleep(LATE_SECONDS)
    for scan in scans:
        (await rig.get(scan)).ok()
    # After two pauses, the history serves none of these views by itself.
    for _ in range(2):
        await asyncio.sleep(pause * 0.7)
        statuses = [(await rig.get(scan)).status for scan in scans]
    expect("the scans that go on", statuses.count(200), rig.limits["history_holds"])
    expect("the scans that have lost their view", statuses.count(410), 1)
    await asyncio.sleep(pause + LATE_SECONDS)
    (await rig.get(scans[statuses.index(200)])).refused(410, "view_gone")


@entry("request_timeout", "request_timeout_default")
async def request_timeouts(rig: Rig) -> None:
    """A wait for a lock lasts as long as it may, and a request whose body trickles as long as its timeout."""
    async def trickle(headers: Headers) -> Response:
        connection = (await rig.connect()).send(head("PUT", f"{DEFAULT}/keys/late", {**CHUNKED, **headers}))
        response = asyncio.ensure_future(connection.response())
        while not response.done():
            connection.send(chunk(b"v"))
            await asyncio.wait([response], timeout=0.5)
        return response.result()

    lock, longest = f"{DEFAULT}/locks/held", rig.limits["request_timeout"]
    (await rig.send("POST", lock, {"ttl": "1h"})).ok()
    default, longer, waiter = await asyncio.gather(
        ends_at(rig, "request_timeout_default", trickle({})),
        ends_at(rig, "request_timeout", trickle({"Request-Timeout": f"{2 * longest}ms"})),
        ends_at(rig, "request_timeout", rig.send("POST", lock, {"ttl": "1h", "wait": f"{longest}ms"})),
    )
    default.refused(408, "request_timeout")
    longer.refused(408, "request_timeout")
    waiter.refused(409, "lock_held")


@entry("watch_bookmark")
async def watch_bookmark(rig: Rig) -> None:
    watcher = await getter(rig, f"{DEFAULT}/watch?key=silent", LINES)()
    (await watcher.response_head()).ok()
    count, limit, began = 30, rig.limits["watch_bookmark"], time.monotonic()
    for _ in range(count):
        await receives(watcher, b'"bookmark"')
    interval_ms = (time.monotonic() - began) * 1000 / count
    within("the interval in ms", round(interval_ms), 0.7 * limit, 1.3 * limit)
