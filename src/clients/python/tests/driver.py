"""The conformance driver: one JSON request per line in, one reply out. `--asyncio` selects that client.

Keys and values are Latin-1, one character per byte. One set of operations serves both clients.
"""

import asyncio
import inspect
import json
import math
import os
import sys
from collections.abc import AsyncIterable, AsyncIterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import tetrarch
from tetrarch import Entry, TetrarchError, check, op

Request = dict[str, Any]


def raw(text: str) -> bytes:
    return text.encode("latin-1")


def latin(data: bytes | None) -> str | None:
    return None if data is None else data.decode("latin-1")


def value_of(entry: Entry | None) -> str | None:
    return latin(entry.value) if entry and not entry.siblings else None


def describe(entry: Entry) -> object:
    return {
        "key": latin(entry.key_bytes), "value": value_of(entry), "etag": entry.etag, "context": entry.context,
        "siblings": [latin(sibling.value) for sibling in entry.siblings],
    }


def options(request: Request, *names: str) -> dict[str, Any]:
    """Returns those of the fields that are present, with `x_ms` as `x` in seconds."""
    return {
        name.removesuffix("_ms"): request[name] / 1000 if name.endswith("_ms") else request[name]
        for name in names if request.get(name) is not None
    }


def operation(item: Request) -> tetrarch.Op:
    key = raw(item["key"])
    if item["op"] == "put":
        return op.put(key, raw(item["value"]))
    if item["op"] == "add":
        return op.add(key, int(item["amount"]))
    return {"get": op.get, "delete": op.delete}[item["op"]](key)


async def done(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


async def each(items: Any) -> AsyncIterator[Any]:
    if isinstance(items, AsyncIterable):
        async for item in items:
            yield item
    else:
        for item in items:
            yield item


class Driver:
    """Each `do_` method is an operation. It gets the handle named by `on`, and the request."""

    def __init__(self, is_async: bool) -> None:
        self.is_async = is_async
        self.handles: dict[str, Any] = {}
        self.clients: list[Any] = []

    async def answer(self, request: Request) -> object:
        handle = self.handles.get(request.get("on", ""))
        try:
            return {"ok": await getattr(self, f"do_{request['op']}")(handle, request)}
        except TetrarchError as error:
            return {"error": {"code": error.code, "outcome": error.outcome, "detail": error.detail}}
        except (ValueError, TypeError) as error:
            return {"error": {"code": "argument", "outcome": "not_applied", "detail": str(error)}}

    async def keep(self, request: Request, handle: Any) -> Any:
        self.handles[request["as"]] = await done(handle)
        return self.handles[request["as"]]

    def condition(self, item: Request) -> tetrarch.Condition:
        if "lock" in item:
            return check.holds(self.handles[item["lock"]])
        key = raw(item["key"])
        if "exists" in item:
            return check.exists(key) if item["exists"] else check.absent(key)
        if "etag" in item:
            return check.etag(key, item["etag"])
        return check.value(key, item["compare"], int(item["amount"]))

    async def do_connect(self, _: None, request: Request) -> None:
        client = tetrarch.asyncio.Client if self.is_async else tetrarch.Client
        os.environ.update(request["env"])
        try:
            self.clients.append(await self.keep(request, client(**options(request, "timeout_ms"))))
        finally:
            for name in request["env"]:
                del os.environ[name]

    async def do_session(self, kv: Any, request: Request) -> None:
        await self.keep(request, kv.session(request.get("token")))

    async def do_session_token(self, kv: Any, _: Request) -> object:
        return kv.session_token

    async def do_close(self, handle: Any, _: Request) -> None:
        close = getattr(handle, "release", None) or getattr(handle, "revoke", None) or handle.close
        await done(close())

    async def do_get(self, kv: Any, request: Request) -> object:
        entry = await done(kv.get(raw(request["key"]), **options(request, "read", "version")))
        return entry and describe(entry)

    async def do_put(self, kv: Any, request: Request) -> object:
        given = options(request, "if_match", "if_absent", "ttl_ms", "keep_ttl", "lease", "context", "idempotency_key")
        written = await done(kv.put(raw(request["key"]), raw(request["value"]), **given))
        return {"etag": written.etag, "replayed": written.replayed, "maybe_duplicate": written.maybe_duplicate}

    async def do_delete(self, kv: Any, request: Request) -> object:
        return await done(kv.delete(raw(request["key"]), **options(request, "if_match")))

    async def do_delete_prefix(self, kv: Any, request: Request) -> object:
        return await done(kv.delete_prefix(raw(request["prefix"])))

    async def do_count(self, kv: Any, request: Request) -> object:
        return await done(kv.count(raw(request["prefix"])))

    async def do_add(self, kv: Any, request: Request) -> object:
        given = options(request, "ttl_ms", "keep_ttl")
        return str((await done(kv.add(raw(request["key"]), int(request["amount"]), **given))).number)

    async def do_add_each(self, kv: Any, request: Request) -> object:
        async def add(key: bytes) -> str:
            try:
                await (kv.add(key) if self.is_async else asyncio.wrap_future(threads.submit(kv.add, key)))
            except TetrarchError as error:
                return error.outcome
            return "applied"

        with ThreadPoolExecutor(16) as threads:
            return await asyncio.gather(*(add(raw(key)) for key in request["keys"]))

    async def do_merge(self, kv: Any, request: Request) -> object:
        return latin((await done(kv.patch(raw(request["key"]), merge=request["patch"]))).value)

    async def do_set_add(self, kv: Any, request: Request) -> None:
        await done(kv.set_add(raw(request["key"]), *request["members"]))

    async def do_set_remove(self, kv: Any, request: Request) -> None:
        await done(kv.set_remove(raw(request["key"]), *request["members"]))

    async def do_resolve(self, kv: Any, request: Request) -> object:
        def merge(siblings: Sequence[tetrarch.Sibling]) -> bytes:
            return b",".join(sorted(sibling.value for sibling in siblings))

        return value_of(await done(kv.resolve(raw(request["key"]), merge)))

    async def do_ttl(self, kv: Any, request: Request) -> object:
        left = await done(kv.ttl(raw(request["key"])))
        if left is None:
            return None
        return -1 if left == math.inf else round(left * 1000)

    async def do_set_ttl(self, kv: Any, request: Request) -> object:
        ttl = options(request, "ttl_ms").get("ttl")
        written = await done(kv.set_ttl(raw(request["key"]), ttl, **options(request, "if_match")))
        return written and {"etag": written.etag}

    async def do_scan(self, kv: Any, request: Request) -> object:
        entries = kv.scan(raw(request["prefix"]), **options(request, "reverse", "limit", "page_size"))
        return [describe(entry) async for entry in each(entries)]

    async def do_history(self, kv: Any, request: Request) -> object:
        versions = each(kv.history(raw(request["key"])))
        return [{"id": item.id, "type": item.type, "value": value_of(item.entry)} async for item in versions]

    async def do_rollback(self, kv: Any, request: Request) -> object:
        rollback = await done(kv.rollback(key=raw(request["key"]), version=request["version"]))
        return [
            {"key": latin(key.encode("utf-8", "surrogateescape")), "action": action, "status": status}
            for key, action, status in rollback.changes
        ]

    async def do_batch(self, kv: Any, request: Request) -> object:
        return [
            {
                "value": latin(item.value),
                "error": item.error and {"code": item.error.code, "outcome": item.error.outcome},
            }
            for item in await done(kv.batch(map(operation, request["ops"])))
        ]

    async def do_txn(self, kv: Any, request: Request) -> object:
        result = await done(kv.txn(
            when=[self.condition(item) for item in request.get("when", [])],
            then=[operation(item) for item in request.get("then", [])],
            otherwise=[operation(item) for item in request.get("otherwise", [])],
        ))
        return {"succeeded": result.succeeded, "values": [value_of(item.entry) for item in result.results]}

    async def do_transfer(self, kv: Any, request: Request) -> object:
        source, target, amount = raw(request["from"]), raw(request["to"]), int(request["amount"])
        runs = 0

        def transfer(transaction: tetrarch.Transaction) -> int:
            nonlocal runs
            runs += 1
            for key, change in ((source, -amount), (target, amount)):
                entry = transaction.get(key)
                transaction.put(key, str((entry.number if entry else 0) + change))
            return runs

        lock = self.handles[request["lock"]] if request.get("lock") else None
        return await done(kv.transact([source, target], transfer, lock=lock))

    async def do_watch(self, kv: Any, request: Request) -> None:
        await self.keep(request, kv.watch(raw(request["prefix"]), **options(request, "since", "initial", "read")))

    async def do_next(self, watch: Any, request: Request) -> object:
        events: list[object] = []
        source = each(watch)
        while len(events) < request["count"] and (event := await anext(source, None)):
            key, value = latin(event.key_bytes), value_of(event.entry)
            events.append({"type": event.type, "key": key, "value": value, "cursor": event.cursor})
        return events

    async def do_mirror(self, kv: Any, request: Request) -> None:
        await self.keep(request, kv.mirror(raw(request["prefix"]), **options(request, "wait", "read")))

    async def do_wait_current(self, mirror: Any, _: Request) -> object:
        return await done(mirror.wait_current())

    async def do_status(self, mirror: Any, _: Request) -> object:
        error = mirror.error
        return {"is_stale": mirror.is_stale, "error": error and error.code}

    async def do_snapshots(self, mirror: Any, request: Request) -> object:
        seen = []
        async for snapshot in each(mirror):
            seen.append({latin(entry.key_bytes): value_of(entry) for entry in snapshot.values()})
            if seen[-1].get(request["key"]) == request["value"]:
                break
        return seen

    async def do_lease(self, kv: Any, request: Request) -> object:
        return {"id": (await self.keep(request, kv.lease(**options(request, "ttl_ms")))).id}

    async def do_lock(self, kv: Any, request: Request) -> object:
        given = options(request, "name", "owner", "ttl_ms", "wait_ms")
        lock = await self.keep(request, kv.lock(**given))
        return {"token": lock.token, "lease": lock.lease}

    async def do_holder(self, kv: Any, request: Request) -> object:
        holder = await done(kv.holder(request["name"]))
        return holder and vars(holder)

    async def do_alive(self, handle: Any, _: Request) -> object:
        return handle.held if hasattr(handle, "held") else handle.alive

    async def do_wait_lost(self, handle: Any, _: Request) -> None:
        await done(handle.wait_lost())


async def main() -> None:
    driver = Driver("--asyncio" in sys.argv)
    while line := await asyncio.to_thread(sys.stdin.buffer.readline):
        print(json.dumps(await driver.answer(json.loads(line))), flush=True)
    for client in driver.clients:
        await done(client.close())


if __name__ == "__main__":
    asyncio.run(main())
