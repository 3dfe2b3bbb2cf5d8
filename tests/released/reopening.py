"""Starts a released binary on a killed cluster, and checks that the fixture's expectations hold for that release."""

import pathlib
from dataclasses import dataclass, field

from cluster import FOUNDERS, Cluster, Endpoint, Json, Release, until
from responses import await_all


@dataclass
class Fixture:
    """The JSON file of a killed cluster. tests/cluster/released/killed.rs describes the fields."""

    releases: list[str]
    proof: dict[str, Json] = field(default_factory=dict)
    nodes: int = len(FOUNDERS)
    replaced: int | None = None
    token: str | None = None
    ends: list[Json] = field(default_factory=list)
    reads: list[Json] = field(default_factory=list)
    repairs: list[Json] = field(default_factory=list)
    accounts: list[str] = field(default_factory=list)
    total: int = 0
    retries: list[Json] = field(default_factory=list)
    reads_after_retries: list[Json] = field(default_factory=list)


def is_removed(node: Endpoint, replaced: int) -> bool:
    return all(view["state"] == "removed" for view in node.get("/v1/cluster")["nodes"] if view["id"] == replaced)


def is_applied(node: Endpoint, write: Json) -> bool:
    response = node.send(write["method"], write["path"], write["body"].encode(), write["headers"])
    assert response.status < 300 or response.status in (503, 504), (write, response)
    return response.status < 300


def check(cluster: Cluster, fixture: Fixture, staying: list[int]) -> None:
    """Waits for the end of the operations, and compares before and after the retries."""
    one = cluster.node(1)
    await_all(one, fixture.ends)
    if (replaced := fixture.replaced) is not None:
        until(f"node {replaced} is removed", lambda: is_removed(one, replaced))
    for node in staying:
        await_all(cluster.node(node), fixture.reads)
    assert sum(one.get(path) for path in fixture.accounts) == fixture.total, "a transfer is not whole"
    for write in fixture.retries:
        until(f"{write} is applied", lambda: is_applied(one, write))
    await_all(one, fixture.reads + fixture.reads_after_retries)


def reopen(release: Release, folder: pathlib.Path, fixture: Fixture) -> int:
    """Checks the data directories in a folder, at new addresses. Returns how many intents the nodes had to resolve."""
    with Cluster(release, folder) as cluster:
        cluster.founders = tuple(range(1, fixture.nodes + 1))
        cluster.token = fixture.token
        staying = [node for node in cluster.founders if node != fixture.replaced]
        for node in cluster.founders:
            cluster.launch(node)
        # Releases up to 0.3.0 are not ready while they lack a repair.
        cluster.wait_for("/livez", staying)
        check(cluster, fixture, staying)
        if "transactions" not in fixture.proof:
            return 0
        return sum(cluster.node(node).metric("txn_resolved_total") for node in staying)
