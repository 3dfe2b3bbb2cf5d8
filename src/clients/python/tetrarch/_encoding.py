"""Checks arguments, and turns them into paths, headers and JSON fields."""

import base64
import json
import math
import os
import re
from collections.abc import Mapping
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from typing import Any, TypeAlias
from urllib.parse import quote

from . import _limits as limits

Key: TypeAlias = str | bytes
Value: TypeAlias = object
Duration: TypeAlias = float | timedelta
Number: TypeAlias = int | float | Decimal
Document: TypeAlias = Mapping[str, Any]
Parameter: TypeAlias = str | bytes | int | None

JSON = "application/json"
NDJSON = "application/x-ndjson"


def to_bytes(text: Key) -> bytes:
    if isinstance(text, str):
        return text.encode("utf-8", "surrogateescape")
    if isinstance(text, bytes):
        return text
    raise TypeError(f"expected str or bytes, not {type(text).__name__}")


def key_bytes(key: Key) -> bytes:
    if encoded := to_bytes(key):
        return encoded
    raise ValueError("a key must not be empty")


def key_text(key: bytes) -> str:
    return key.decode("utf-8", "surrogateescape")


def _mark_decimal(value: object) -> str:
    if not isinstance(value, Decimal):
        raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")
    if not value.is_finite():
        raise ValueError(f"JSON has no number {value}")
    return f"{_MARK}{value}{_MARK}"


# The json module cannot write a Decimal as an exact number, so it writes a marked string, which then loses its quotes.
_MARK = os.urandom(16).hex()
_ENCODER = json.JSONEncoder(separators=(",", ":"), allow_nan=False, ensure_ascii=False, default=_mark_decimal)


def to_json(value: object) -> bytes:
    return _ENCODER.encode(value).replace(f'"{_MARK}', "").replace(f'{_MARK}"', "").encode()


def encode_value(value: Value) -> tuple[bytes, str]:
    """Returns the bytes to store and their content type."""
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value), "application/octet-stream"
    if isinstance(value, str):
        return value.encode(), "text/plain; charset=utf-8"
    return to_json(value), JSON


def to_base64(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def from_base64(text: str) -> bytes:
    return base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)


def bytes_field(name: str, data: bytes) -> dict[str, str]:
    """Returns `name` with text, or `name64` if the bytes are not UTF-8 or JSON's escapes make them too long."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return {f"{name}64": to_base64(data)}
    longest_escape = len(r"\u0000")
    if longest_escape * len(data) > limits.VALUE_TEXT_BYTES_MAX and len(to_json(text)) > limits.VALUE_TEXT_BYTES_MAX:
        return {f"{name}64": to_base64(data)}
    return {name: text}


def read_bytes(document: Document, name: str) -> bytes | None:
    if (text := document.get(name)) is not None:
        return to_bytes(text)
    encoded = document.get(f"{name}64")
    return None if encoded is None else from_base64(encoded)


def present(**fields: object) -> dict[str, object]:
    """Returns the fields that are not None."""
    return {name: value for name, value in fields.items() if value is not None}


def seconds(duration: Duration) -> float:
    value = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise TypeError(f"a duration is a number of seconds or a timedelta, not {type(value).__name__}")
    if not 0 <= value < math.inf:
        raise ValueError(f"a duration must be finite and not negative, but is {value}")
    return value


def optional_seconds(timeout: Duration | None) -> float | None:
    return None if timeout is None else seconds(timeout)


def positive_seconds(duration: Duration) -> float:
    if value := seconds(duration):
        return value
    raise ValueError("a timeout or TTL must not be zero")


def duration_text(duration: Duration) -> str:
    # Without `round`, the error of a float would add a millisecond.
    return f"{max(1, math.ceil(round(seconds(duration) * 1000, 6)))}ms"


def ttl_text(ttl: Duration | None, keep_ttl: bool) -> str | None:
    parts = ["keep"] if keep_ttl else []
    if ttl is not None:
        parts.append(duration_text(positive_seconds(ttl)))
    return ",".join(parts) or None


def time_text(at: datetime | Duration | None) -> str | None:
    """Encodes a time, which is local if it is naive, or an age."""
    if isinstance(at, datetime):
        return at.astimezone(timezone.utc).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    return None if at is None else duration_text(at)


def number_text(number: Number) -> str:
    if isinstance(number, bool) or not isinstance(number, (int, float, Decimal)):
        raise TypeError(f"expected int, float or Decimal, not {type(number).__name__}")
    exact = Decimal(str(number) if isinstance(number, float) else number)
    if not exact.is_finite() or abs(exact.adjusted()) >= limits.NUMBER_DIGITS_MAX:
        raise ValueError(f"a number must be finite and have at most {limits.NUMBER_DIGITS_MAX} digits")
    return format(exact, "f")


def header_text(name: str, value: str) -> str:
    if not isinstance(value, str):
        raise TypeError(f"{name} must be a str, not {type(value).__name__}")
    if not (value and value.isascii() and value.isprintable()):
        raise ValueError(f"{name} must be printable ASCII, and not empty")
    return value


def segment(name: str) -> str:
    """Encodes a namespace or lease id so that no proxy can make another path of it."""
    if name in ("", ".", ".."):
        raise ValueError(f"{name!r} is not a valid name")
    return quote(name, safe="").replace("%2F", "%252F")


def is_safe_in_path(name: bytes) -> bool:
    """Whether proxies leave a path with this name alone."""
    escaped = len(re.findall(rb"[^0-9A-Za-z]", name))
    return (
        all(part not in (b"", b".", b"..") for part in name.removesuffix(b"/").split(b"/"))
        and not re.search(rb"[\x00-\x1f\x7f\\]", name)
        and len(name) + 2 * escaped <= limits.PATH_NAME_BYTES_MAX
    )


def key_route(key: bytes) -> str:
    return f"keys/{quote(key, safe='')}" if is_safe_in_path(key) else f"key?key64={to_base64(key)}"


def lock_route(name: str) -> str:
    if not isinstance(name, str):
        raise TypeError(f"a lock's name must be a str, not {type(name).__name__}")
    if name in ("", ".", ".."):
        raise ValueError(f"a lock cannot be named {name!r}")
    data = name.encode()
    return f"locks/{quote(data, safe='')}" if is_safe_in_path(data) else f"lock?name64={to_base64(data)}"


def with_query(path: str, **parameters: Parameter) -> str:
    """Appends the parameters that are neither None nor False."""
    for name, value in parameters.items():
        if value is None or value is False:
            continue
        if isinstance(value, bytes):
            name, value = bytes_field(name, value).popitem()
        text = "1" if value is True else quote(str(value), safe="")
        path += f"{'&' if '?' in path else '?'}{name}={text}"
    return path


def exactly_one(**arguments: object) -> tuple[str, Any]:
    """Returns the name and value of the only argument that is not None."""
    given = present(**arguments)
    if len(given) != 1:
        raise ValueError(f"give exactly one of {', '.join(arguments)}")
    return given.popitem()


def one_patch(**patches: object) -> tuple[str, object]:
    name, argument = exactly_one(**patches)
    return name, number_text(argument) if name in ("max", "min") else argument
