"""Which group has a key, and who leads it. An outdated route costs only a forwarded request."""

import math
from bisect import bisect_right
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass

from xxhash import xxh3_64_intdigest

from . import _limits as limits
from ._encoding import Document
from ._nearness import Nearness
from ._time import now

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
    # The group that has all its keys and leases, if it has a home.
    home: int | None = None
    is_described: bool = False
    is_outdated: bool = True
    refresh_after: float = -math.inf

    def update(self, document: Document) -> None:
        self.id = int(document["id"])
        self.is_eventual = document["mode"] == "eventual"
        self.layout = None if self.is_eventual else document.get("layout")
        self.home = int(document["group"]) if self.layout in ("home", "home-etcd") else None
        self.is_described = True
        self.is_outdated = False


class Routes:
    """The slots and leaders of the groups, and the voters of homes."""

    def __init__(self) -> None:
        self.leaders: dict[int, str] = {}
        self.nearness = Nearness()
        self._ranges: list[tuple[int, int, int]] = []
        # The addresses of each home's voters, with the time until which each is skipped.
        self._voters: dict[int, dict[str, float]] = {}
        self._namespaces: dict[str, Namespace] = {}

    def namespace(self, name: str) -> Namespace:
        if name not in self._namespaces:
            if len(self._namespaces) >= limits.NAMESPACES_MAX:
                del self._namespaces[next(iter(self._namespaces))]
            self._namespaces[name] = Namespace()
        return self._namespaces[name]

    def has_groups(self) -> bool:
        return bool(self._ranges)

    def group(self, namespace: Namespace, keys: Sequence[bytes]) -> int | None:
        """Returns the group of the highest slot, which writes most of the log entries of a transaction."""
        if namespace.home is not None:
            return namespace.home
        layout = namespace.layout
        if not keys or layout is None or layout not in ("spread", "ordered", "etcd"):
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

    def compare_home(self, namespace: Namespace, group: int) -> None:
        """Notes whether a home has been replaced, or has moved to other nodes."""
        leader = self.leaders.get(group)
        if group != namespace.home or (leader is not None and leader not in self._voters.get(group, ())):
            namespace.is_outdated = True

    def voters(self, namespace: Namespace) -> list[str]:
        """Returns the voters of a home, except those at which it has just failed."""
        if namespace.home is None:
            return []
        return [voter for voter, rests_until in self._voters.get(namespace.home, {}).items() if rests_until <= now()]

    def skip_voter(self, namespace: Namespace, address: str) -> None:
        if namespace.home is not None and address in self._voters.get(namespace.home, ()):
            self._voters[namespace.home][address] = now() + limits.VOTER_REST

    def update(self, cluster: Document, url: Callable[[str], str], endpoints: Collection[str]) -> None:
        urls = {node["id"]: url(node["address"]) for node in cluster["nodes"]}
        groups = cluster["groups"]
        ranges = [(int(first), int(last), int(group["id"])) for group in groups for first, last in group["slots"]]
        if not ranges:
            raise ValueError("the node knows no groups yet")
        self._ranges = sorted(ranges)
        self.leaders = {group["id"]: urls[group["leader"]] for group in groups if group.get("leader") in urls}
        homes = {group for first, _, group in ranges if first >= SLOTS}
        self._voters = {
            group["id"]: {urls[voter]: -math.inf for voter in group["voters"] if voter in urls}
            for group in groups if group["id"] in homes
        }
        self.nearness.update(cluster, urls, endpoints, homes)

    def forget_leader(self, address: str) -> None:
        self.leaders = {group: leader for group, leader in self.leaders.items() if leader != address}
