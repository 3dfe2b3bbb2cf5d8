"""Measures the CPU time that a get costs the Python clients, beside `http.client` and bare aiohttp.

    python tests/clients/cpu.py HOST:PORT

It needs the packages tetrarch and aiohttp, and writes the key `cpu`. The clients take turns, and the figures are the
medians of the rounds. They include all threads of this process, and none of the server's.
"""

import asyncio
import http.client
import statistics
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import closing

import aiohttp

import tetrarch

ROUNDS = 9
GETS = 320
CONCURRENT = 32
PATH = "/v1/ns/default/keys/cpu"
VALUE = b"x" * 128


async def repeat(get: Callable[[], Awaitable[bytes | None]], tasks: int) -> None:
    async def work() -> None:
        for _ in range(GETS // tasks):
            assert await get() == VALUE

    await asyncio.gather(*(work() for _ in range(tasks)))


async def main(address: str) -> None:
    async def with_http_client() -> bytes:
        plain.request("GET", PATH)
        return plain.getresponse().read()

    async def with_blocking() -> bytes | None:
        entry = blocking.get("cpu")
        return entry.value if entry else None

    async def with_aiohttp() -> bytes:
        async with session.get(f"http://{address}{PATH}") as response:
            body: bytes = await response.read()
            return body

    async def with_asyncio() -> bytes | None:
        entry = await kv.get("cpu")
        return entry.value if entry else None

    with closing(http.client.HTTPConnection(address)) as plain, tetrarch.Client(address) as blocking:
        async with aiohttp.ClientSession() as session, tetrarch.asyncio.Client(address) as kv:
            await kv.put("cpu", VALUE)
            for name, tasks, ours, theirs in [
                ("blocking / http.client", 1, with_blocking, with_http_client),
                ("asyncio / aiohttp", 1, with_asyncio, with_aiohttp),
                (f"asyncio / aiohttp, {CONCURRENT} at once", CONCURRENT, with_asyncio, with_aiohttp),
            ]:
                micros: list[float] = []
                for get in [ours, theirs] * ROUNDS:
                    started = time.process_time()
                    await repeat(get, tasks)
                    micros.append((time.process_time() - started) / GETS * 1e6)
                mine, other = statistics.median(micros[::2]), statistics.median(micros[1::2])
                print(f"{name}: {mine:.0f} / {other:.0f} µs = {mine / other:.2f}")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    asyncio.run(main(sys.argv[1]))
