"""Which group has a key, and who leads it. An outdated route costs only a forwarded request."""

import math
from bisect import bisect_right
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from xxhash import xxh3_64_intdigest

from . import _limits as limits
from ._encoding import Document

SLOTS = 16384


def slot_of(namespace_id: int, layout: str, key: bytes) -> int:
    partition = b""
    if layout == "spread":
        tag, closing, _ = key.partition(b"{")[2].partition(b"}")
        partition = tag if tag and closing else key
    return xxh3_64_intdigest(namespace_id.to_bytes(8, "little") + partition) % SLOTS


@dataclass
class Namespace:
    """What is known about where a namespace keeps its keys."""

    id: int = 0
    layout: str | None = None
    is_eventual: bool = False
    is_outdated: bool = True
    refresh_after: float = -math.inf

    def update(self, document: Document) -> None:
        self.id = int(document["id"])
        self.is_eventual = document["mode"] == "eventual"
        self.layout = None if self.is_eventual else document.get("layout")
        self.is_outdated = False


class Routes:
    """The slots and leaders of the groups."""

    def __init__(self) -> None:
        self.leaders: dict[int, str] = {}
        self._ranges: list[tuple[int, int, int]] = []
        self._namespaces: dict[str, Namespace] = {}

    def namespace(self, name: str) -> Namespace:
        if name not in self._namespaces:
            if len(self._namespaces) >= limits.NAMESPACES_MAX:
                del self._namespaces[next(iter(self._namespaces))]
            self._namespaces[name] = Namespace()
        return self._namespaces[name]

    def group(self, namespace: Namespace, keys: Sequence[bytes]) -> int | None:
        """Returns the group of the highest slot, which is the one that decides a transaction."""
        layout = namespace.layout
        if layout is None or layout not in ("spread", "ordered", "etcd"):
            return None
        slot = max(slot_of(namespace.id, layout, key) for key in keys)
        after = bisect_right(self._ranges, slot, key=lambda slots: slots[0])
        if after == 0:
            return None
        _, last, group = self._ranges[after - 1]
        return group if slot <= last else None

    def compare(self, namespace: Namespace, key: bytes, group: int | None) -> None:
        """Notes whether a response came from the expected group."""
        if namespace.is_eventual != (group is None) or self.group(namespace, [key]) not in (group, None):
            namespace.is_outdated = True

    def update(self, cluster: Document, url: Callable[[str], str]) -> None:
        urls = {node["id"]: url(node["address"]) for node in cluster["nodes"]}
        groups = cluster["groups"]
        ranges = [(int(first), int(last), int(group["id"])) for group in groups for first, last in group["slots"]]
        if not ranges:
            raise ValueError("the node knows no groups yet")
        self._ranges = sorted(ranges)
        self.leaders = {group["id"]: urls[group["leader"]] for group in groups if group.get("leader") in urls}

    def forget_leader(self, address: str) -> None:
        self.leaders = {group: leader for group, leader in self.leaders.items() if leader != address}
