"""Requests about one key."""

import math
from dataclasses import dataclass, replace
from types import EllipsisType
from typing import Literal, get_args

from . import _limits as limits
from ._call import Call, Reply
from ._connection import View
from ._encoding import Document, Parameter, Value, encode_value, key_route, segment, to_json
from ._results import Entry, Patched, Written, read_siblings
from ._retry import may_be_duplicate, send, send_unless

# `...` means no condition. None is refused, but is in the type so that `Entry.etag` can be passed as it is.
IfMatch = str | None | EllipsisType

ReadMode = Literal["linearizable", "session", "stale"]

_PATCH_TYPES = {"merge": "application/merge-patch+json", "json": "application/json-patch+json"}


@dataclass(frozen=True)
class Found:
    """An entry with the time that it has left, if it has a TTL."""

    entry: Entry
    expires_in_ms: int | None


def check_read(mode: ReadMode | None) -> None:
    if mode not in (None, *get_args(ReadMode)):
        raise ValueError("read is one of linearizable, session and stale")


def is_weak(mode: Parameter) -> bool:
    """Whether any replica may serve a read in this mode."""
    return mode not in (None, "linearizable")


async def read(view: View, key: bytes, **parameters: Parameter) -> Found | None:
    path = view.path(key_route(key), **parameters)
    call = Call("GET", path, keys=[key], is_weak_read=is_weak(parameters.get("read")))
    reply = await send_unless("key_not_found", view, call)
    if reply is None:
        return None
    entry = Entry(
        reply.body, key, reply.etag, reply.number("KV-Revision"), reply.number("KV-Version"),
        reply.headers.get("Content-Type"), reply.headers.get("KV-Lease"), reply.headers.get("KV-Context"),
    )
    if reply.status == 300:
        entry = replace(entry, _value=None, content_type=None, siblings=reply.parse(read_siblings))
    return Found(entry, reply.number("KV-Expires-In-Ms"))


async def time_left(view: View, found: Found) -> float:
    if found.expires_in_ms is not None:
        return found.expires_in_ms / 1000
    if found.entry.lease is None:
        return math.inf
    call = Call("GET", f"/v1/leases/{segment(found.entry.lease)}")
    reply = await send_unless("lease_not_found", replace(view, session=None), call)
    return reply.parse(_lease_time_left) if reply else 0.0


def _lease_time_left(lease: Document) -> float:
    left_ms = lease.get("expires_in_ms")
    return int(lease["ttl_ms"] if left_ms is None else left_ms) / 1000


@dataclass(frozen=True)
class Write:
    """A key with the options of a write to it."""

    view: View
    key: bytes
    ttl: str | None = None
    if_match: IfMatch = ...
    ack: int | None = None
    idempotency_key: str | None = None
    context: str | None = None

    def __post_init__(self) -> None:
        if self.if_match is None:
            raise TypeError("if_match must be an ETag, not None; for a missing key, put with if_absent=True instead")

    async def put(self, body: bytes, content_type: str, if_absent: bool = False, lease: str | None = None) -> Written:
        headers = {"Content-Type": content_type, "If-None-Match": "*" if if_absent else None, "KV-Lease": lease}
        return self._written(await send(self.view, self._call("PUT", body, headers)))

    async def delete(self) -> bool:
        return await send_unless("key_not_found", self.view, self._call("DELETE", None, {})) is not None

    async def patch(self, name: str, argument: object, minimal: bool = False) -> Patched:
        body = to_json(argument if name in _PATCH_TYPES else {name: argument})
        content_type = _PATCH_TYPES.get(name, "application/kv-op+json")
        headers = {"Content-Type": content_type, "Prefer": "return=minimal" if minimal else None}
        reply = await send(self.view, self._call("PATCH", body, headers))
        return Patched(None if reply.status == 204 else reply.body, **vars(self._written(reply)))

    async def set_ttl(self) -> Written | None:
        reply = await send_unless("key_not_found", self.view, self._call("PATCH", None, {}))
        return self._written(reply) if reply else None

    async def change_set(self, name: str, members: tuple[str, ...]) -> Written:
        if not members or not all(isinstance(member, str) for member in members):
            raise TypeError("give one or more members, each a str")
        return await self.patch(name, members, minimal=True)

    def _call(self, method: str, body: bytes | None, headers: dict[str, str | None]) -> Call:
        if_match = None if isinstance(self.if_match, EllipsisType) else self.if_match
        return Call(
            method, self.view.path(key_route(self.key), ttl=self.ttl, ack=self.ack), body,
            {"If-Match": if_match, "KV-Context": self.context, **headers},
            kind="patch" if method == "PATCH" else "write", idempotency_key=self.idempotency_key, keys=[self.key],
        )

    def _written(self, reply: Reply) -> Written:
        receipt, replayed = reply.headers.get("KV-Receipt"), "KV-Replayed" in reply.headers
        twice = bool(receipt) and may_be_duplicate(self.view, reply, replayed)
        context = reply.headers.get("KV-Context")
        return Written(reply.etag, reply.number("KV-Revision"), context, receipt, replayed, twice)


async def replace_siblings(view: View, found: Found, merged: Value) -> Entry:
    key = found.entry.key_bytes
    body, content_type = encode_value(merged)
    # The duration applies if the key has expired meanwhile.
    ttl = None if found.expires_in_ms is None else f"keep,{max(found.expires_in_ms, limits.TTL_MIN_MS)}ms"
    written = await Write(view, key, ttl, context=found.entry.context).put(body, content_type)
    return Entry(body, key, written.etag, content_type=content_type, context=written.context)
