"""Finds the leaders that are farther from the client than another replica of their group. No I/O.

A read sent to such a leader would leave the client's zone, so it goes to an endpoint, which takes the nearest replica.
The client counts as being in the zones of its endpoints, or else in that of the node that has described the cluster.
"""

from collections.abc import Collection, Mapping
from itertools import takewhile

from ._encoding import Document


def nearness(zone: str, other: str) -> int:
    """Returns how many leading parts two zones share."""
    are_shared = (part != "" and part == other_part for part, other_part in zip(zone.split("/"), other.split("/")))
    return sum(takewhile(bool, are_shared))


class Nearness:
    """How many leading parts the zones of nodes share with the client's."""

    def __init__(self) -> None:
        self._by_url: dict[str, int] = {}
        # That of the nearest replica of each shared group.
        self._by_group: dict[int, int] = {}

    def update(
        self, cluster: Document, urls: Mapping[int, str], endpoints: Collection[str], homes: Collection[int]
    ) -> None:
        """Keeps what it knows if the document lacks the zones."""
        if not (placement := cluster.get("placement")):
            return
        zones = {node["id"]: node["zone"] for node in placement["nodes"]}
        own_nodes = [node for node, url in urls.items() if url in endpoints] or [cluster["answered_by"]]
        own_zones = {zones.get(node, "") for node in own_nodes}
        by_node = {node: max(nearness(own, zones.get(node, "")) for own in own_zones) for node in urls}
        self._by_url = {url: by_node[node] for node, url in urls.items()}
        self._by_group = {
            group["id"]: max((by_node.get(node, 0) for node in group["voters"] + group["learners"]), default=0)
            for group in cluster["groups"] if group["id"] not in homes
        }

    def is_far(self, group: int, url: str) -> bool:
        """Whether another replica of the group is nearer than the node at the URL."""
        return url in self._by_url and self._by_url[url] < self._by_group.get(group, 0)
