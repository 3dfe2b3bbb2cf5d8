"""The limits of one request or response, and of what one key, lease or lock holds."""

import json
from collections.abc import Awaitable, Callable
from typing import Any

from servers import Failure, expect

from .rig import MIB, NDJSON, Rig, Stage, StateCheck, each, until
from .web import Response, encoded, head

STAGE = Stage("sizes")
entry = STAGE.entry
DEFAULT = "/v1/ns/default"
OPERATION = {"Content-Type": "application/kv-op+json"}
JSON_PATCH = {"Content-Type": "application/json-patch+json"}
MINIMAL = {**OPERATION, "Prefer": "return=minimal"}


async def boundary(limit: int, attempt: Callable[[int], Awaitable[Response]], status: int, code: str = "") -> Response:
    """Returns the response at the limit, after one more was refused."""
    response = (await attempt(limit)).ok()
    (await attempt(limit + 1)).refused(status, code)
    return response


def padded(body: Any, length: int) -> bytes:
    return encoded(body)[:-1].ljust(length - 1) + b"}"


def puts(count: int, value: str, prefix: str = "k") -> list[bytes]:
    return [encoded({"put": f"{prefix}{number:06}", "value": value}) for number in range(count)]


def within(what: str, found: int, lowest: float, highest: float) -> None:
    if not lowest <= found <= highest:
        raise Failure(f"{what}: {found}, not {lowest:.0f} to {highest:.0f}")


@entry("key_bytes", "value_bytes", "content_type_bytes", "idempotency_key_bytes")
async def longest_put(rig: Rig) -> StateCheck:
    """All four at once, in both modes, with each byte of the key escaped."""
    refusals = {
        "key_bytes": (414, "key_too_long"),
        "value_bytes": (413, "too_large"),
        "content_type_bytes": (400, "invalid"),
        "idempotency_key_bytes": (400, "invalid"),
    }

    async def put(space: str, longer: str = "") -> Response:
        key, value, content_type, once = (rig.limits[name] + (name == longer) for name in refusals)
        headers = {"Content-Type": "text/".ljust(content_type, "x"), "Idempotency-Key": "i" * once}
        return await rig.send("PUT", f"{space}/keys/{'%FF' * key}", b"v" * value, headers)

    spaces = [DEFAULT, await rig.namespace("longest", mode="eventual", type="lww")]
    for space in spaces:
        (await put(space)).ok()
        for name, refusal in refusals.items():
            (await put(space, name)).refused(*refusal)

    async def is_kept() -> None:
        for space in spaces:
            await rig.has(f"{space}/keys/{'%FF' * rig.limits['key_bytes']}", b"v" * rig.limits["value_bytes"])
            expect("the retry", (await put(space)).ok().headers.get("kv-replayed"), "?1")

    return is_kept


@entry("request_id_bytes")
async def request_id(rig: Rig) -> None:
    for more in (0, 1):
        sent = "r" * (rig.limits["request_id_bytes"] + more)
        returned = (await rig.get("/v1/limits", {"Request-Id": sent})).ok().headers["request-id"]
        expect(f"whether an id of {len(sent)} bytes is taken", returned == sent, not more)


@entry("headers", "head_bytes")
async def request_head(rig: Rig) -> None:
    async def with_headers(count: int) -> Response:
        others = {f"X-{number}": "x" for number in range(count - 1)}
        return await (await rig.connect()).send(head("GET", "/v1/limits", others)).response()

    def head_of(length: int) -> bytes:
        return head("GET", "/v1/limits", {"X": "x" * (length - len(head("GET", "/v1/limits", {"X": ""})))})

    await boundary(rig.limits["headers"], with_headers, 431)
    (await (await rig.connect()).send(head_of(rig.limits["head_bytes"])).response()).ok()
    # A head that is a little longer may arrive in one read, and is then served.
    (await (await rig.connect()).send(head_of(4 * rig.limits["head_bytes"])).response()).refused(431)


@entry("etags")
async def etags(rig: Rig) -> None:
    async def put(count: int) -> Response:
        etag = (await rig.send("PUT", f"{DEFAULT}/keys/etags", b"v")).ok().headers["etag"]
        others = [f'"99-{number}"' for number in range(1, count)]
        return await rig.send("PUT", f"{DEFAULT}/keys/etags", b"w", {"If-Match": ",".join([*others, etag])})

    await boundary(rig.limits["etags"], put, 400, "invalid")


@entry("admin_body_bytes")
async def admin_body(rig: Rig) -> None:
    async def create(length: int) -> Response:
        return await rig.send("POST", "/v1/namespaces", padded({"name": f"body-{length}"}, length))

    await boundary(rig.limits["admin_body_bytes"], create, 413, "too_large")


@entry("txn_ops", "txn_bytes", "txn_body_bytes")
async def transaction(rig: Rig) -> StateCheck:
    """All three at once, across groups."""
    ops, size, body = (rig.limits[name] for name in ("txn_ops", "txn_bytes", "txn_body_bytes"))
    value = "v" * (size // ops - len("txn000"))

    async def run(ops: int, last_value: str, body: int) -> Response:
        values = [value] * (ops - 1) + [last_value]
        writes = [{"put": f"txn{number:03}", "value": value} for number, value in enumerate(values)]
        return await rig.send("POST", f"{DEFAULT}/txn", padded({"then": writes}, body))

    (await run(ops, value, body)).ok()
    (await run(ops, value + "v", body)).refused(413, "too_large")
    (await run(ops, value, body + 1)).refused(413, "too_large")
    reads = [{"get": f"txn{number:03}"} for number in range(ops + 1)]
    (await rig.send("POST", f"{DEFAULT}/txn", {"then": reads})).refused(400, "invalid")

    async def is_kept() -> None:
        results = (await rig.send("POST", f"{DEFAULT}/txn", {"then": reads[:-1]}, node=2)).ok().json()["results"]
        expect("the values", sum(result["row"]["value"] == value for result in results), ops)

    return is_kept


@entry("txn_result_bytes")
async def transaction_result(rig: Rig) -> None:
    """Each row counts with up to 256 bytes of metadata."""
    count = 8
    size = rig.limits["txn_result_bytes"] // count

    async def read(size: int, node: int) -> Response:
        await rig.batch("default", puts(count, "v" * size, "result"))
        reads = [{"get": f"result{number:06}"} for number in range(count)]
        return await rig.send("POST", f"{DEFAULT}/txn", {"then": reads}, node=node)

    for node in rig.ports:
        expect("the results", len((await read(size - 256, node)).ok().json()["results"]), count)
    (await read(size + 1, 1)).refused(422, "result_too_large")


@entry("batch_line_bytes")
async def batch_line(rig: Rig) -> None:
    def line(length: int) -> bytes:
        return padded({"put": "line", "value": "v" * rig.limits["value_bytes"]}, length)

    await rig.batch("default", [line(rig.limits["batch_line_bytes"])])
    longer = await rig.send("POST", f"{DEFAULT}/batch", line(rig.limits["batch_line_bytes"] + 1), NDJSON)
    expect("the code of a longer line", longer.lines()[0].get("code"), "too_large")


@entry("patch_steps", "patch_depth", "patch_work")
async def patches(rig: Rig) -> None:
    async def patch(value: bytes, steps: list[Any]) -> Response:
        (await rig.send("PUT", f"{DEFAULT}/keys/patched", value)).ok()
        return await rig.send("PATCH", f"{DEFAULT}/keys/patched", steps, JSON_PATCH)

    add = {"op": "add", "path": "/-", "value": 1}
    await boundary(rig.limits["patch_steps"], lambda count: patch(b"[]", [add] * count), 422, "patch_invalid")
    await boundary(rig.limits["patch_depth"], lambda depth: patch(b"[" * depth + b"]" * depth, [add]), 409)

    async def patch_values(count: int) -> Response:
        """Each value leaves a thousandth of its part for the other work."""
        text = json.dumps({"text": "t" * (rig.limits["patch_work"] // 8 * 999 // 1000)})
        await rig.batch("default", puts(count, text, "{work}"))
        writes = [{"patch": f"{{work}}{number:06}", "merge": {"n": 1}} for number in range(count)]
        return await rig.send("POST", f"{DEFAULT}/txn", {"then": writes})

    await boundary(8, patch_values, 422, "patch_invalid")


@entry("scan_limit", "scan_limit_default", "watch_poll_events")
async def pages_by_count(rig: Rig) -> None:
    space, limit = await rig.namespace("many"), rig.limits["scan_limit"]
    await rig.batch("many", puts(limit + 1, "v"))
    page = await boundary(limit, lambda limit: rig.get(f"{space}/keys?limit={limit}"), 400, "invalid")
    expect("the longest page", len(page.json()["items"]), limit)
    page = (await rig.get(f"{space}/keys")).ok()
    expect("the default page", len(page.json()["items"]), rig.limits["scan_limit_default"])
    poll = (await rig.get(f"{space}/watch?since=start", {"Prefer": "wait=30"})).ok()
    expect("the events of a poll", len(poll.json()["events"]), rig.limits["watch_poll_events"])


@entry("scan_page_bytes", "watch_poll_bytes", "watch_poll_unit_bytes")
async def pages_by_size(rig: Rig) -> None:
    """The deletion of a prefix is one unit, which is as long as the previous values."""
    space, size = await rig.namespace("large", layout="ordered"), 64 * 1024
    count = 2 * rig.limits["watch_poll_unit_bytes"] // size
    await rig.batch("large", puts(count, "v" * size))

    def ends_at(limit: str, items: list[Any]) -> None:
        within(limit, len(items) * size, rig.limits[limit] * 0.9, rig.limits[limit] + 256 * 1024 + size)

    ends_at("scan_page_bytes", (await rig.get(f"{space}/keys")).ok().json()["items"])
    wait = {"Prefer": "wait=30"}
    ends_at("watch_poll_bytes", (await rig.get(f"{space}/watch?since=start", wait)).ok().json()["events"])
    cursor = (await rig.get(f"{space}/watch?units=1", {"Prefer": "wait=1"})).ok().headers["kv-cursor"]
    (await rig.send("DELETE", f"{space}/keys?prefix=k", headers={"KV-Confirm": "prefix"})).ok()
    poll = (await rig.get(f"{space}/watch?units=1&prev=1&since={cursor}", wait)).ok()
    ends_at("watch_poll_unit_bytes", poll.json()["events"])


@entry("history", "history_page")
async def history(rig: Rig) -> StateCheck:
    async def create(ms: int) -> Response:
        return await rig.send("POST", "/v1/namespaces", {"name": f"kept-{ms}", "history": f"{ms}ms"})

    await boundary(rig.limits["history"], create, 400)
    space, page = f"/v1/ns/kept-{rig.limits['history']}", rig.limits["history_page"]
    for written in await each(range(page + 1), lambda number: rig.send("PUT", f"{space}/keys/k", number)):
        written.ok()

    async def is_kept() -> None:
        for limit in (page, page + 1):
            listed = (await rig.get(f"{space}/history?key=k&limit={limit}")).ok().json()
            expect("the versions of a page", len(listed["versions"]), page)

    return is_kept


@entry("history_bytes")
async def history_beyond_memory(rig: Rig) -> StateCheck:
    space = await rig.namespace("overwritten", history="1h")
    (await rig.send("PUT", f"{space}/keys/k", b"first")).ok()
    first = (await rig.get(f"{space}/history?key=k")).ok().json()["versions"][0]["id"]
    for number in range(rig.limits["history_bytes"] // MIB + 16):
        (await rig.send("PUT", f"{space}/keys/k", b"%08d" % number * (MIB // 8))).ok()
    return lambda: rig.has(f"{space}/keys/k?version={first}", b"first")


@entry("once_result_bytes", "once_large_results_bytes")
async def kept_results(rig: Rig) -> StateCheck:
    """Long results displace the oldest long ones, and no short one. A result has up to 128 bytes of metadata."""
    space = await rig.namespace("results", layout="ordered")
    count = rig.limits["once_large_results_bytes"] // MIB
    (await rig.send("PUT", f"{space}/keys/short", b"s" * (rig.limits["once_result_bytes"] - 128))).ok()
    (await rig.send("PUT", f"{space}/keys/long", b"l" * (MIB - 1024))).ok()

    async def run(key: str, number: int) -> Response:
        body = {"then": [{"get": key}, {"put": "other", "value": ""}]}
        return await rig.send("POST", f"{space}/txn", body, {"Idempotency-Key": f"{key}-{number}"})

    (await run("short", 0)).ok()
    for number in range(count):
        (await run("long", number)).ok()
    expect("the retry of the oldest", (await run("long", 0)).ok().headers.get("kv-replayed"), "?1")
    (await run("long", count)).ok()

    async def is_kept() -> None:
        for retry in (await run("short", 0), await run("long", 2)):
            expect("the retry", retry.ok().headers.get("kv-replayed"), "?1")
        (await run("long", 0)).refused(409, "result_not_kept")

    return is_kept


@entry("lease_ttl", "lease_ttl_min", "lease_keys")
async def lease(rig: Rig) -> StateCheck:
    async def grant(ms: int) -> Response:
        return await rig.send("POST", "/v1/leases", {"ttl": f"{ms}ms"})

    async def attach(number: int) -> Response:
        return await rig.send("PUT", f"{DEFAULT}/keys/%7Bleased%7D{number}", b"v", {"KV-Lease": longest})

    shortest = (await grant(rig.limits["lease_ttl_min"])).ok().json()["id"]
    (await grant(rig.limits["lease_ttl_min"] - 1)).refused(400, "invalid")
    longest = (await boundary(rig.limits["lease_ttl"], grant, 400, "invalid")).json()["id"]
    count = rig.limits["lease_keys"]
    for attached in await each(range(count), attach, 128):
        attached.ok()

    async def has_expired() -> bool:
        return (await rig.get(f"/v1/leases/{shortest}")).status == 404

    async def is_kept() -> None:
        expect("the keys", (await rig.get(f"/v1/leases/{longest}/keys")).ok().json()["total"], count)
        (await attach(count)).refused(409, "lease_keys_exceeded")

    await until("the end of the shortest lease", has_expired)
    return is_kept


@entry("lock_owner_bytes")
async def lock_owner(rig: Rig) -> StateCheck:
    async def acquire(length: int) -> Response:
        return await rig.send("POST", f"{DEFAULT}/locks/owner-{length}", {"ttl": "1h", "owner": "o" * length})

    length = rig.limits["lock_owner_bytes"]
    await boundary(length, acquire, 400, "invalid")

    async def is_kept() -> None:
        lock = (await rig.get(f"{DEFAULT}/locks/owner-{length}")).ok().json()
        expect("the owner", lock["holder"]["owner"], "o" * length)

    return is_kept


@entry("siblings", "siblings_bytes", "context_bytes")
async def siblings(rig: Rig) -> StateCheck:
    """No context of three nodes is as long as `context_bytes`; that of the most siblings has to work."""
    space, count = await rig.namespace("siblings", mode="eventual", type="mv"), rig.limits["siblings"]
    for key in ("many", "replaced"):
        for number in range(count):
            (await rig.send("PUT", f"{space}/keys/{key}", number)).ok()
    (await rig.send("PUT", f"{space}/keys/many", b"more")).refused(409, "too_many_siblings")
    context = (await rig.get(f"{space}/keys/replaced")).headers["kv-context"]
    (await rig.send("PUT", f"{space}/keys/replaced", b"one", {"KV-Context": context})).ok()
    line = {"put": "replaced", "value": "", "context": "A" * (rig.limits["context_bytes"] + 1)}
    longer = (await rig.send("POST", f"{space}/batch", line, NDJSON)).lines()[0]
    expect(f"whether a longer context is too long ({longer})", "long" in longer["detail"], True)
    for digit in b"0123":
        (await rig.send("PUT", f"{space}/keys/large", bytes([digit]) * (rig.limits["siblings_bytes"] // 4))).ok()
    (await rig.send("PUT", f"{space}/keys/large", b"4")).refused(409, "too_many_siblings")

    async def are_replicated() -> bool:
        responses = [await rig.get(f"{space}/keys/{key}", node=2) for key in ("many", "large")]
        return [len(response.json().get("siblings", [])) for response in responses] == [count, 4]

    async def is_kept() -> None:
        await rig.has(f"{space}/keys/replaced", b"one")
        await until("the siblings at node 2", are_replicated)

    return is_kept


@entry("field_bytes", "op_cells", "key_cells", "watch_key_bytes")
async def sets(rig: Rig) -> StateCheck:
    """A field is an element and one byte for its kind."""
    space = await rig.namespace("sets", mode="eventual", type="set")

    async def add(key: str, elements: Any) -> Response:
        return await rig.send("PATCH", f"{space}/keys/{key}", {"set_add": list(map(str, elements))}, MINIMAL)

    await boundary(rig.limits["field_bytes"] - 1, lambda length: add("long", ["e" * length]), 413, "too_large")
    step, count = rig.limits["op_cells"], rig.limits["key_cells"]
    await boundary(step, lambda count: add("write", range(count)), 422, "patch_invalid")
    for key, elements in (("most", range(count)), ("more", range(count + 1))):
        for first in elements[::step]:
            (await add(key, elements[first:first + step])).ok()
    (await rig.get(f"{space}/keys/more")).refused(422, "mode_unsupported")
    for key, part, is_omitted in (("sent", 4, False), ("omitted", 1, True)):
        (await add(key, (f"{n:01000}" for n in range(rig.limits["watch_key_bytes"] // part // 1000 + 1)))).ok()
        poll = (await rig.get(f"{space}/watch?key={key}&initial=1", {"Prefer": "wait=30"})).ok()
        expect(f"value_omitted of {key}", poll.json()["events"][0].get("value_omitted", False), is_omitted)

    async def is_replicated() -> bool:
        response = await rig.get(f"{space}/keys/most", node=2)
        return response.status == 200 and len(response.json()) == count

    return lambda: until("the largest set at node 2", is_replicated)
