"""Session tokens, which must be merged when responses overtake each other.

A token is base64url of a version byte, the index of each group, in version 2 the version vector of each eventual
namespace, and a checksum. Numbers are LEB128, and each map begins with its length.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from xxhash import xxh3_64_digest

from . import _limits as limits
from ._encoding import from_base64, to_base64

# Maps (group,) to an index, or (node, incarnation, run) to a counter.
Vector = dict[tuple[int, ...], int]


@dataclass
class Seen:
    """A decoded token. `spaces` has the least recently used namespace first."""

    groups: Vector
    spaces: dict[int, Vector]


@dataclass
class Session:
    """The newest state that the calls of a view have seen."""

    token: str | None

    def advance(self, sent: str | None, received: str | None) -> None:
        if received:
            self.token = received if self.token is None or self.token == sent else join(self.token, received)


def join(known: str, received: str) -> str:
    seen, more = decode(known), decode(received)
    if seen is None or more is None:
        return received
    seen.groups = _maximum(seen.groups, more.groups)
    for space, vector in more.spaces.items():
        seen.spaces[space] = _maximum(seen.spaces.pop(space, {}), vector)
    for oldest in list(seen.spaces):
        if len(seen.spaces) <= limits.SESSION_SPACES_MAX and len(encode(seen)) <= limits.SESSION_CHARS_MAX:
            break
        del seen.spaces[oldest]
    return encode(seen)


def decode(token: str) -> Seen | None:
    """Returns None for an unknown format."""
    try:
        data = from_base64(token)
        body, checksum = data[:-8], data[-8:]
        numbers = _read_numbers(body)
        version = next(numbers)
        if version not in (1, 2) or xxh3_64_digest(body) != checksum:
            return None
        groups = _read_vector(numbers, 1)
        count = next(numbers) if version == 2 else 0
        return Seen(groups, {next(numbers): _read_vector(numbers, 3) for _ in range(count)})
    except ValueError:
        return None


def encode(seen: Seen) -> str:
    numbers = [2 if seen.spaces else 1, *_flatten(seen.groups)]
    if seen.spaces:
        numbers.append(len(seen.spaces))
    for space, vector in seen.spaces.items():
        numbers += [space, *_flatten(vector)]
    body = bytearray()
    for number in numbers:
        while number >= 0x80:
            body.append(number & 0x7F | 0x80)
            number >>= 7
        body.append(number)
    return to_base64(bytes(body) + xxh3_64_digest(body))


def _maximum(one: Vector, other: Vector) -> Vector:
    return {name: max(one.get(name, 0), other.get(name, 0)) for name in one | other}


def _flatten(vector: Vector) -> Iterator[int]:
    yield len(vector)
    for name, position in sorted(vector.items()):
        yield from (*name, position)


def _read_vector(numbers: Iterator[int], width: int) -> Vector:
    return {tuple(next(numbers) for _ in range(width)): next(numbers) for _ in range(next(numbers))}


def _read_numbers(data: bytes) -> Iterator[int]:
    number = shift = 0
    for byte in data:
        number |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            yield number
            number = shift = 0
    raise ValueError("the token ends early")
