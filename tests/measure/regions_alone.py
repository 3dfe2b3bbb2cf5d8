"""The measurements of `regions.py` that show whether a region reads and serves without the others.

They start the nine nodes themselves, since `tetrarch dev` neither restarts a node nor cuts a single link.
"""

import argparse
import http.client
import itertools
import json
import random
import statistics
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from servers import BASE_PORT, NETWORK_ERRORS, Failure, Json, Servers, kill, wait_for

REGIONS = ("eu", "us", "ap")
# The nodes go to the regions in turn, as those of `tetrarch dev` do.
ZONES = {node: f"{region}/{zone}" for node, (zone, region) in enumerate(itertools.product("abc", REGIONS), 1)}
HOMES = {f"{region}-{number}": region for region in REGIONS for number in (1, 2)}
KEYS = [f"key-{number}" for number in range(20)]
SETUP_TIMEOUT_S = 30
# The nodes need some seconds to measure their distances, and to use them.
SETTLE_S = 5
# After this time a home counts as not serving.
PATIENCE_S = 10
RESTART_PATIENCE_S = 30
# The flaps end early after so many that have stopped a home, since each takes PATIENCE_S.
BAD_FLAPS_MAX = 5
RESTART_TARGET_S = 5
ROUND_TRIPS_TARGET = 1.1


def region_of(node: int) -> str:
    return ZONES[node].split("/")[0]


def nodes_in(region: str) -> list[int]:
    return [node for node in ZONES if region_of(node) == region]


def nodes_outside(region: str) -> list[int]:
    return [node for node in ZONES if region_of(node) != region]


@dataclass
class Reply:
    """A response. Its status is 0 if there was none."""

    status: int
    body: bytes
    served_by: int = 0
    seconds: float = 0

    @property
    def is_ok(self) -> bool:
        return 200 <= self.status < 300

    def json(self) -> Json:
        document: Json = json.loads(self.body)
        return document


@dataclass
class Result:
    """What one measurement has found."""

    text: str
    meets_target: bool
    figures: Json


class Lab:
    """Nine nodes in three regions that require tokens, with keys in `default` and two homes in each region."""

    def __init__(self, servers: Servers, arguments: argparse.Namespace) -> None:
        self.servers = servers
        self.arguments = arguments
        self.token = ""
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.cuts: dict[int, set[int]] = {node: set() for node in ZONES}

    def start(self, node: int) -> None:
        founders = ",".join(f"{other}=127.0.0.1:{BASE_PORT + other}" for other in ZONES)
        delays = ",".join(f"{other}={self.arguments.rtt_ms / 2}" for other in nodes_outside(region_of(node)))
        name = f"node-{node}"
        self.processes[node] = self.servers.start(name, [
            self.arguments.binary, "serve", f"--node={node}", f"--listen=127.0.0.1:{BASE_PORT + node}",
            f"--data-dir={self.servers.directory / name}", f"--founders={founders}", f"--zone={ZONES[node]}",
            f"--lab-seed={node}", f"--lab-delay-to={delays}",
        ])

    def set_up(self) -> None:
        for node in ZONES:
            self.start(node)
        wait_for("the nodes", lambda: all(self.send(node, "GET", "/readyz").is_ok for node in ZONES), 180)
        for name, region in HOMES.items():
            self.expect(1, "POST", "/v1/namespaces", {"name": name, "home": region})
        self.expect(1, "POST", "/v1/ns/default/txn", {"then": [{"put": key, "value": "v"} for key in KEYS]})
        self.token = self.expect(1, "POST", "/v1/auth/require", {"user": "admin"}).json()["token"]
        self.expect(1, "PUT", "/v1/auth/users/stranger", {"roles": []})

    def send(self, node: int, method: str, path: str, body: Json | None = None, timeout_s: int = 2) -> Reply:
        headers = {"Request-Timeout": f"{timeout_s}s", "Content-Type": "application/json"}
        if self.token:
            headers["Authorization"] = f"Bearer {self.token}"
        connection = http.client.HTTPConnection("127.0.0.1", BASE_PORT + node, timeout=timeout_s + 2)
        try:
            connection.connect()
            began = time.perf_counter()
            connection.request(method, path, None if body is None else json.dumps(body).encode(), headers)
            response = connection.getresponse()
            served_by = int(response.headers.get("KV-Served-By", 0))
            return Reply(response.status, response.read(), served_by, time.perf_counter() - began)
        except NETWORK_ERRORS as error:
            return Reply(0, repr(error).encode())
        finally:
            connection.close()

    def expect(self, node: int, method: str, path: str, body: Json | None = None) -> Reply:
        reply = self.send(node, method, path, body, SETUP_TIMEOUT_S)
        if not reply.is_ok:
            raise Failure(f"{method} {path} at node {node}: {reply.status} {reply.body.decode()}")
        return reply

    def is_at_rest(self) -> bool:
        """Whether no replica has to move, and each group has its preferred leader."""
        reply = self.send(1, "GET", "/v1/cluster", timeout_s=SETUP_TIMEOUT_S)
        view = reply.json() if reply.is_ok else {}
        placement = view.get("placement")
        if not placement or placement["changes"] or placement["changes_left"]:
            return False
        return all(group["leader"] == group["preferred"] for group in view["groups"])

    def rest(self) -> None:
        wait_for("the placement of replicas and leaders", self.is_at_rest, 300)
        time.sleep(SETTLE_S)

    def order(self, node: int) -> None:
        self.expect(node, "PUT", "/internal/lab", {"cut": sorted(self.cuts[node])})

    def cut(self, node: int, others: list[int]) -> None:
        """Cuts the links between a node and others, at both ends."""
        self.cuts[node].update(others)
        for other in others:
            self.cuts[other].add(node)
        for end in [node, *others]:
            self.order(end)

    def heal(self) -> None:
        for node, cuts in self.cuts.items():
            cuts.clear()
            self.order(node)

    def serves(self, home: str) -> bool:
        """Whether each node of the home's region takes a write and a linearizable read."""
        path = f"/v1/ns/{home}/keys/probe"
        calls = itertools.product(nodes_in(HOMES[home]), [("PUT", {"probe": True}), ("GET", None)])
        return all(self.send(node, method, path, body).is_ok for node, (method, body) in calls)

    def stopped_homes(self, homes: list[str], patience_s: float) -> list[str]:
        """Waits until the homes serve, and returns those that do not."""
        deadline = time.monotonic() + patience_s
        while (homes := [home for home in homes if not self.serves(home)]) and time.monotonic() < deadline:
            time.sleep(0.05)
        return homes


def stale_reads(lab: Lab) -> Result:
    groups = lab.expect(1, "GET", "/v1/cluster").json()["groups"]
    shared = [group for group in groups if any(first < 16384 for first, _ in group["slots"])]
    if any({region_of(voter) for voter in group["voters"]} != set(REGIONS) for group in shared):
        raise Failure("a shared group lacks a voter in some region")
    reads = list(itertools.product(ZONES, KEYS))
    left = 0
    for node, key in reads:
        reply = lab.expect(node, "GET", f"/v1/ns/default/keys/{key}?read=stale")
        left += region_of(reply.served_by) != region_of(node)
    text = f"{left} of {len(reads)} stale reads left their region ({100 * left / len(reads):.0f} %)"
    return Result(text, left == 0, {"reads": len(reads), "left_region": left})


def round_trips(lab: Lab) -> Result:
    def read(node: int, key: str) -> float:
        seconds = lab.expect(node, "GET", f"/v1/ns/default/keys/{key}").seconds
        return 1000 * seconds / int(lab.arguments.rtt_ms)

    for node in ZONES:
        # A node's first request also confirms its catalog.
        read(node, KEYS[0])
    trips = [read(node, key) for node, key in itertools.product(ZONES, KEYS)]
    mean, median = statistics.mean(trips), statistics.median(trips)
    text = f"a linearizable read of a spread namespace took {mean:.2f} round trips on average (p50 {median:.2f})"
    return Result(text, mean <= ROUND_TRIPS_TARGET, {"reads": len(trips), "mean": mean, "p50": median})


def change_catalog(lab: Lab, rng: random.Random, stop: threading.Event) -> Counter[str]:
    """Revokes tokens and changes namespaces at random nodes. Returns how many changes were or may have been made."""
    counts: Counter[str] = Counter()

    def change(kind: str, method: str, path: str, body: Json | None = None) -> None:
        reply = lab.send(node, method, path, body, timeout_s=1)
        # A change that cannot reach every home ends with 504, and goes on in the background.
        counts[kind] += reply.is_ok or reply.status == 504

    while not stop.wait(rng.uniform(0, 0.2)):
        node, choice = rng.choice(list(ZONES)), rng.random()
        if choice < 0.6:
            created = lab.send(node, "POST", "/v1/auth/tokens", {"user": "stranger"}, timeout_s=1)
            if created.is_ok:
                change("revocations", "DELETE", f"/v1/auth/tokens/{created.json()['id']}")
        elif choice < 0.9:
            settings = {"history": f"{rng.randrange(10, 60)}m"}
            change("namespace_changes", "PATCH", f"/v1/namespaces/{rng.choice(list(HOMES))}", settings)
        else:
            name = f"scratch-{rng.randrange(1 << 30)}"
            if lab.send(node, "POST", "/v1/namespaces", {"name": name}, timeout_s=1).is_ok:
                change("namespace_changes", "DELETE", f"/v1/namespaces/{name}")
    return counts


def flap(lab: Lab, rng: random.Random) -> list[str]:
    """Cuts a region off from one node after the other, and returns the homes that then do not serve."""
    region = rng.choice(REGIONS)
    time.sleep(rng.uniform(0.3, 1.5))
    longest_pause_s = rng.choice((0, 0.1, 0.3))
    others = nodes_outside(region)
    for other in rng.sample(others, len(others)):
        lab.cut(other, nodes_in(region))
        time.sleep(rng.uniform(0, longest_pause_s))
    # What was on its way arrives.
    time.sleep(lab.arguments.rtt_ms / 1000)
    stopped = lab.stopped_homes(list(HOMES), PATIENCE_S)
    lab.heal()
    return stopped


def flaps(lab: Lab) -> Result:
    rng, stop = random.Random(lab.arguments.seed), threading.Event()
    stops: list[list[str]] = []
    done = 0
    with ThreadPoolExecutor(1) as pool:
        changes = pool.submit(change_catalog, lab, random.Random(rng.random()), stop)
        try:
            while done < lab.arguments.flaps and len(stops) < BAD_FLAPS_MAX:
                done += 1
                if stopped := flap(lab, rng):
                    stops.append(stopped)
                if stopped or done % 10 == 0:
                    print(f"  flap {done} of {lab.arguments.flaps}: stopped homes: {stopped or 'none'}", flush=True)
        finally:
            stop.set()
    revocations, namespace_changes = changes.result()["revocations"], changes.result()["namespace_changes"]
    if not revocations or not namespace_changes:
        raise Failure(f"too few flaps: {revocations} revocations and {namespace_changes} changes ran beside them")
    serving = len(set(HOMES).difference(*stops))
    text = (
        f"{serving} of {len(HOMES)} homes served after each of {done} flaps, beside {revocations} revocations and "
        f"{namespace_changes} namespace changes; {len(stops)} flaps stopped a home"
    )
    counts = {"revocations": revocations, "namespace_changes": namespace_changes, "bad_flaps": len(stops)}
    return Result(text, not stops, {"flaps": done, "homes": len(HOMES), "serving": serving, **counts})


def restart(lab: Lab) -> Result:
    region = REGIONS[0]
    homes = [home for home in HOMES if HOMES[home] == region]
    for node in nodes_in(region):
        lab.cut(node, nodes_outside(region))
    if stopped := lab.stopped_homes(homes, PATIENCE_S):
        raise Failure(f"{stopped} do not serve even before the restart")
    # A restart ends the cut only at this end of the links.
    for node in nodes_in(region):
        kill(lab.processes[node])
    began = time.monotonic()
    for node in nodes_in(region):
        lab.start(node)
    seconds = None if lab.stopped_homes(homes, RESTART_PATIENCE_S) else time.monotonic() - began
    if lab.send(nodes_in(region)[0], "PUT", "/v1/ns/default/keys/probe", {"probe": True}).is_ok:
        raise Failure(f"{region} is not cut off: it took a write to a spread namespace")
    for node in nodes_outside(region):
        lab.cuts[node].clear()
        lab.order(node)
    for node in nodes_in(region):
        lab.cuts[node].clear()
    when = f"not within {RESTART_PATIENCE_S} s" if seconds is None else f"after {seconds:.1f} s"
    text = f"the homes of a cut-off region whose nodes were all killed and started served {when}"
    return Result(text, seconds is not None and seconds <= RESTART_TARGET_S, {"seconds": seconds})


# In the order in which they run: those that need an undisturbed cluster come first.
MEASUREMENTS: dict[str, Callable[[Lab], Result]] = {
    "stale-reads": stale_reads,
    "round-trips": round_trips,
    "restart": restart,
    "flaps": flaps,
}


def measure(servers: Servers, arguments: argparse.Namespace, names: list[str]) -> dict[str, Result]:
    print("starting nine nodes", flush=True)
    lab = Lab(servers, arguments)
    lab.set_up()
    results = {}
    for name in names:
        print(f"{name}: waiting until the cluster is at rest", flush=True)
        lab.rest()
        result = results[name] = MEASUREMENTS[name](lab)
        print(f"{name}: {result.text}{'' if result.meets_target else ' (MISSES THE TARGET)'}", flush=True)
    for process in lab.processes.values():
        kill(process)
    return results
