"""The state of the endpoints and members, and the choice among them. No I/O."""

import math
from dataclasses import dataclass

from . import _limits as limits
from ._encoding import Document
from ._settings import Settings
from ._time import RANDOM, now


@dataclass
class Address:
    """What the last requests to an address have shown."""

    has_failed: bool = False
    # Whether it was seen to belong to this cluster. Until then, an advertised address gets no token.
    is_checked: bool = False
    check_failed_at: float = -math.inf
    rests_until: float = -math.inf
    retry_after: float = -math.inf

    def wait(self) -> float:
        return max(0, max(self.rests_until, self.retry_after) - now())


class Addresses:
    """Keeps calls at one endpoint until it fails. Members substitute only while all endpoints have failed."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._endpoints = {url: Address() for url in settings.endpoints}
        self._advertised: dict[str, Address] = {}
        self._current = RANDOM.choice(settings.endpoints)
        self._epoch = 0
        self.cluster: str | None = None
        self.members: list[str] = []

    def __getitem__(self, url: str) -> Address:
        if known := self._endpoints.get(url) or self._advertised.get(url):
            return known
        if len(self._advertised) >= limits.ADDRESSES_MAX:
            del self._advertised[next(iter(self._advertised))]
        return self._advertised.setdefault(url, Address())

    def all_endpoints_failed(self) -> bool:
        return all(endpoint.has_failed for endpoint in self._endpoints.values())

    def is_one_node(self, url: str) -> bool:
        """Whether the address cannot be a load balancer in front of several nodes."""
        return url in self.members

    def choose(self, avoid: str | None = None, is_urgent: bool = False) -> str:
        urls = list(self._endpoints)
        if self.all_endpoints_failed():
            urls += [url for url in self.members if url not in self._endpoints and self[url].is_checked]
        # Among equals the first wins, so that addresses which have all failed take turns.
        start = urls.index(self._current) if self._current in urls else 0
        self._current = min(urls[start:] + urls[:start], key=lambda url: self._rank(url, avoid, is_urgent))
        return self._current

    def _rank(self, url: str, avoid: str | None, is_urgent: bool) -> tuple[float, bool, bool, bool]:
        state = self[url]
        until = state.rests_until if is_urgent else state.retry_after
        return max(0, until - now()), url == avoid, state.wait() > 0, state.has_failed

    def set_cluster(self, document: Document) -> None:
        cluster = document.get("cluster") or self.cluster
        if self.cluster not in (None, cluster):
            self._advertised.clear()
            self.members, self._epoch = [], 0
        self.cluster = cluster

    def set_members(self, document: Document) -> None:
        members = [self._settings.url(address) for address in document["addresses"]]
        self.set_cluster(document)
        if document["epoch"] < self._epoch:
            members = self.members + members
        for removed in set(self.members) - set(members):
            self._advertised.pop(removed, None)
        self.members = list(dict.fromkeys(members))[:limits.ADDRESSES_MAX]
        self._epoch = max(self._epoch, document["epoch"])
