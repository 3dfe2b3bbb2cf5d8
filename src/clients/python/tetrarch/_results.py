"""The immutable results of calls."""

import json
import re
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from typing import Any, Literal, NamedTuple

from ._encoding import Document, key_bytes, key_text, read_bytes
from ._errors import AppliedError, SiblingsError, TetrarchError


@dataclass(frozen=True)
class Content:
    """A stored value, readable as bytes, text, JSON or a number."""

    _value: bytes | None

    @property
    def value(self) -> bytes:
        """The stored bytes."""
        if self._value is None:
            raise self._why_missing()
        return self._value

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self.value.decode()

    def json(self, *, parse_float: Callable[[str], object] | None = None) -> Any:
        """Parses the value as JSON. Integers are exact; with `parse_float=Decimal`, other numbers are too."""
        return json.loads(self.value, parse_float=parse_float)

    @property
    def number(self) -> int | Decimal:
        """The value as an exact number. Raises ValueError if it is none."""
        text = self.text.strip()
        if not re.fullmatch(r"[-+]?[0-9]+(\.[0-9]+)?([eE][-+]?[0-9]{1,9})?", text):
            raise ValueError("the value is not a number")
        return int(text) if text.lstrip("+-").isdigit() else Decimal(text)

    def _why_missing(self) -> TetrarchError:
        return TetrarchError("value_omitted", "the node left out the value because of its size")


@dataclass(frozen=True)
class Sibling(Content):
    """One of the concurrently written values of a key in an eventual namespace."""

    content_type: str | None
    receipt: str


@dataclass(frozen=True)
class Entry(Content):
    """A key with its value. If it has `siblings`, reading the value raises SiblingsError."""

    key_bytes: bytes
    etag: str | None = None
    revision: int | None = None
    version: int | None = None
    content_type: str | None = None
    lease: str | None = None
    context: str | None = None
    siblings: tuple[Sibling, ...] = ()

    @property
    def key(self) -> str:
        """The key as text, with `surrogateescape` for bytes that are not UTF-8."""
        return key_text(self.key_bytes)

    def _why_missing(self) -> TetrarchError:
        if self.siblings:
            return SiblingsError("siblings", f"{self.key!r} has several values; read `siblings` or call `resolve`")
        return super()._why_missing()


@dataclass(frozen=True)
class Written:
    """An applied write. With `maybe_duplicate`, an eventual namespace may show it twice until its nodes meet."""

    etag: str | None
    revision: int | None
    context: str | None
    receipt: str | None
    replayed: bool
    maybe_duplicate: bool


@dataclass(frozen=True)
class Patched(Written, Content):
    """An applied patch, with the new value."""

    def _why_missing(self) -> TetrarchError:
        return AppliedError("value_omitted", "the node left out the new value because of its size", "applied")


@dataclass(frozen=True)
class Version:
    """One change in a key's history. Pass `id` as `version` to `get` or `rollback`."""

    id: int
    type: Literal["put", "delete", "expire"]
    time: datetime | None
    entry: Entry | None


@dataclass(frozen=True)
class Holder:
    """Who holds a lock, or leads an election."""

    owner: str
    token: int
    lease: str


class RollbackChange(NamedTuple):
    """What a rollback does to one key."""

    key: str
    action: str
    status: str


@dataclass(frozen=True)
class Rollback:
    """The changes of a rollback. Another rollback, to `undo_at`, undoes it."""

    changes: list[RollbackChange]
    atomic: bool
    undo_at: datetime


@dataclass(frozen=True)
class OpResult:
    """The result of one operation in a transaction. `entry` is what a get found or a patch produced."""

    key: str
    etag: str | None
    entry: Entry | None


@dataclass(frozen=True)
class TxnResult:
    """The results of the branch that ran. It is true if the conditions held."""

    succeeded: bool
    results: list[OpResult]

    def __bool__(self) -> bool:
        return self.succeeded


@dataclass(frozen=True)
class BatchResult:
    """The result of one operation in a batch. A missing key is not an error."""

    key: str
    error: TetrarchError | None = None
    etag: str | None = None
    value: bytes | None = None
    maybe_duplicate: bool = False


@dataclass(frozen=True)
class Event:
    """A change of a key, the end of the initial state (`synced`), or a new start of the watch (`reset`).

    After `reset`, discard what you have built from earlier events.
    """

    type: Literal["put", "delete", "expire", "synced", "reset"]
    key_bytes: bytes = b""
    entry: Entry | None = None
    previous: Entry | None = None
    initial: bool = False
    cursor: str | None = None

    @property
    def key(self) -> str:
        """The key as text; empty for `synced` and `reset`."""
        return key_text(self.key_bytes)


def read_key(document: Document) -> bytes:
    return key_bytes(read_bytes(document, "key") or b"")


def read_siblings(row: Document) -> tuple[Sibling, ...]:
    items = row.get("siblings") or ()
    return tuple(Sibling(read_bytes(item, "value"), item.get("content_type"), item["receipt"]) for item in items)


def read_entry(row: Document) -> Entry:
    siblings = read_siblings(row)
    return Entry(
        None if siblings else read_bytes(row, "value"), read_key(row), row.get("etag"), row.get("revision"),
        row.get("version"), row.get("content_type"), row.get("lease"), row.get("context"), siblings,
    )


def read_optional_entry(row: Document | None) -> Entry | None:
    return read_entry(row) if row else None
