"""Operations for `Client.txn` and `Client.batch`. Their arguments are those of the client's methods."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from ._encoding import (
    Duration, Key, Number, Value, bytes_field, encode_value, key_bytes, number_text, one_patch, present, to_json,
    ttl_text,
)
from ._lease import BaseLease, lease_id

__all__ = ["Op", "add", "delete", "get", "patch", "put"]


@dataclass(frozen=True)
class Op:
    """An operation, made by a function of `tetrarch.op`."""

    kind: str
    key: bytes
    encoded: bytes


def get(key: Key) -> Op:
    """Reads a key."""
    return _op("get", key)


def put(
    key: Key, value: Value, *, ttl: Duration | None = None, keep_ttl: bool = False,
    lease: BaseLease | str | None = None, content_type: str | None = None,
) -> Op:
    """Stores bytes, text, or anything else as JSON."""
    body, default_type = encode_value(value)
    return _op(
        "put", key, **bytes_field("value", body), content_type=content_type or default_type,
        ttl=ttl_text(ttl, keep_ttl), lease=lease_id(lease),
    )


def delete(key: Key) -> Op:
    """Deletes a key, if it exists."""
    return _op("delete", key)


def add(key: Key, amount: Number = 1, *, ttl: Duration | None = None, keep_ttl: bool = False) -> Op:
    """Adds to a number. A missing key counts as 0."""
    return _op("patch", key, add=number_text(amount), ttl=ttl_text(ttl, keep_ttl))


def patch(
    key: Key, *, merge: object = None, json: Sequence[Mapping[str, object]] | None = None, append: str | None = None,
    max: Number | None = None, min: Number | None = None, ttl: Duration | None = None, keep_ttl: bool = False,
    remove_ttl: bool = False,
) -> Op:
    """Changes a value by exactly one of `merge`, `json`, `append`, `max` and `min`.

    `remove_ttl` also removes the key's TTL or lease.
    """
    if remove_ttl and (keep_ttl or ttl is not None):
        raise ValueError("remove_ttl cannot be combined with ttl or keep_ttl; give only one")
    name, argument = one_patch(merge=merge, json=json, append=append, max=max, min=min)
    return _op("patch", key, **{name: argument}, ttl="none" if remove_ttl else ttl_text(ttl, keep_ttl))


def _op(kind: str, key: Key, /, **fields: object) -> Op:
    name = key_bytes(key)
    return Op(kind, name, to_json({**bytes_field(kind, name), **present(**fields)}))
