"""Conditions for `Client.txn`."""

from dataclasses import dataclass
from typing import Literal, get_args

from ._encoding import Key, Number, bytes_field, header_text, key_bytes, number_text, to_bytes, to_json
from ._lock import BaseLock

__all__ = ["Comparison", "Condition", "absent", "etag", "exists", "holds", "value"]

Comparison = Literal["eq", "ne", "lt", "le", "gt", "ge"]


@dataclass(frozen=True)
class Condition:
    """A condition, made by a function of `tetrarch.check`. Only that on a lock is tied to a `namespace`."""

    key: bytes
    encoded: bytes
    namespace: str | None = None


def exists(key: Key) -> Condition:
    """Holds if the key exists."""
    return _condition(key, exists=True)


def absent(key: Key) -> Condition:
    """Holds if the key does not exist."""
    return _condition(key, exists=False)


def etag(key: Key, etag: str | None) -> Condition:
    """Holds if the key is unchanged since it had this ETag. Takes `Entry.etag` as it is, but refuses None."""
    return _condition(key, etag=header_text("etag", etag or ""))


def value(key: Key, comparison: Comparison, operand: str | bytes | Number) -> Condition:
    """Compares the key's value: numerically with a number, and byte by byte with text or bytes."""
    if comparison not in get_args(Comparison):
        raise ValueError(f"a comparison is one of {', '.join(get_args(Comparison))}")
    if isinstance(operand, (str, bytes)):
        return _condition(key, op=comparison, **bytes_field("value", to_bytes(operand)))
    # `to_json` would write some numbers with an exponent.
    start = _condition(key, op=comparison)
    return Condition(start.key, b'%b,"value":%b}' % (start.encoded.removesuffix(b"}"), number_text(operand).encode()))


def holds(lock: BaseLock) -> Condition:
    """Holds while the cluster counts this acquisition as the lock's holder."""
    encoded = to_json({"lock": lock.name, "lease": lock.lease, "token": lock.token})
    return Condition(lock.name.encode(), encoded, lock._keeper.view.namespace)


def _condition(key: Key, /, **fields: object) -> Condition:
    name = key_bytes(key)
    return Condition(name, to_json({**bytes_field("key", name), **fields}))
