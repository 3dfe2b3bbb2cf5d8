#!/usr/bin/env python3
"""Measures nine nodes in the regions eu, us and ap, with zones such as eu/a. `homes` and `alone` take 5 minutes each.

homes (the default) measures a home on the nodes of `tetrarch dev --regions eu,us,ap`. No request is retried. The exit
code is 1 if one fails, or if the cut causes an election in the home's group.

  latency   one client sends writes, linearizable reads, transactions on two keys and acquisitions of a lock, to the
            nodes of its region in turn. A second cluster without any delay gives the figures to compare with.
  cut       a client at each node of the home's region sends those requests while the region is cut off, and afterwards.
  move      a client at a node of each region does so while the home moves. A pause is the time between two of its
            successes, so it includes the round trip.

alone stands for these four, which can also be named one by one. The exit code is 1 if one misses its target.

  stale-reads   the stale reads of a spread namespace that another region serves. Target: none.
  round-trips   the mean time of its linearizable reads, at all nodes. Target: 1.1 round trips between regions.
  restart       the time until the homes of a cut-off region serve, after all its nodes were killed. Target: 5 s.
  flaps         the homes that serve after each of many cuts of a random region, whose links fail one by one while
                tokens are revoked and namespaces change. Target: all.
"""

import argparse
import http.client
import itertools
import json
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, redirect_stdout
from dataclasses import dataclass, field
from pathlib import Path
from typing import TextIO

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "kit"))
import regions_alone  # noqa: E402
from servers import BASE_PORT, NETWORK_ERRORS, Failure, Json, Servers, argument_parser, run_test, wait_for  # noqa: E402

HOME, OTHER, THIRD = "eu", "us", "ap"
ORDERS, SPREAD = "orders", "default"
KINDS = ("write", "read", "transaction", "lock")
VALUE = "v" * 100
KEYS_PER_TRANSACTION = 100
REQUEST_TIMEOUT_S = 5
# For requests that are not measured. Nine nodes that have just started are slow on a small machine.
SETUP_TIMEOUT_S = 60
# The nodes need some seconds to measure their distances, and to use them.
SETTLE_S = 5
# How long clients go on after a cut or a move, to see its late effects.
AFTER_S = 10
# The pause between two requests of a client, which keeps the nine nodes from competing for the processors.
THINK_S = 0.01


class Connection:
    """A connection to one node."""

    numbers = itertools.count()

    def __init__(self, url: str, timeout_s: int = REQUEST_TIMEOUT_S) -> None:
        self.url = url
        self.timeout_s = timeout_s
        self.http = http.client.HTTPConnection(url.removeprefix("http://"), timeout=2 * timeout_s)

    def close(self) -> None:
        self.http.close()

    def send(self, method: str, path: str, body: str | Json | None = None) -> bytes:
        """Returns the body of a successful response."""
        data = json.dumps(body) if isinstance(body, dict) else body
        headers = {"Request-Timeout": f"{self.timeout_s}s"}
        try:
            # As bytes, the body is sent in one packet with the headers.
            self.http.request(method, path, data.encode() if data else None, headers)
            response = self.http.getresponse()
            content = response.read()
        except NETWORK_ERRORS as error:
            self.http.close()
            raise Failure(f"{method} {self.url}{path}: {error!r}") from error
        if response.status >= 300:
            raise Failure(f"{method} {self.url}{path}: {response.status} {content.decode()}")
        return content

    def timed(self, namespace: str, kind: str) -> float:
        """Sends a request of a kind, and returns its milliseconds."""
        base, number = f"/v1/ns/{namespace}", next(self.numbers)
        began = time.perf_counter()
        if kind == "write":
            self.send("PUT", f"{base}/keys/written/{number}", VALUE)
        elif kind == "read":
            self.send("GET", f"{base}/keys/stored/{number % KEYS_PER_TRANSACTION}")
        elif kind == "transaction":
            puts = [{"put": f"{side}/{number}", "value": VALUE} for side in ("from", "to")]
            self.send("POST", f"{base}/txn", {"if": [{"key": f"from/{number}", "exists": False}], "then": puts})
        else:
            self.send("POST", f"{base}/locks/lock-{number}", {"ttl": "1h"})
        return 1000 * (time.perf_counter() - began)


def send(url: str, method: str, path: str, body: Json | None = None) -> Json:
    """Sends a request that is not measured, on a new connection."""
    with closing(Connection(url, SETUP_TIMEOUT_S)) as connection:
        answer: Json = json.loads(connection.send(method, path, body))
        return answer


@dataclass
class Regions:
    """A running `tetrarch dev`."""

    command: list[str]
    urls: dict[str, list[str]]

    def change_links(self, *flags: str) -> None:
        done = subprocess.run([*self.command, *flags], capture_output=True, text=True, check=False, timeout=60)
        if done.returncode != 0 or done.stderr:
            raise Failure(f"tetrarch dev {' '.join(flags)}: {done.stderr}")

    def is_at_rest(self) -> bool:
        """Whether no replica has to move, and each group has its preferred leader."""
        view = send(self.urls[HOME][0], "GET", "/v1/cluster")
        placement = view.get("placement")
        if not placement or placement["changes"] or placement["changes_left"]:
            return False
        return all(group["leader"] == group["preferred"] for group in view["groups"])

    def home(self) -> Json:
        return send(self.urls[HOME][0], "GET", f"/v1/namespaces/{ORDERS}")

    def term(self, group: int) -> int:
        """Returns the highest term that a node of the home's region has for a group."""
        series, terms = f'tetrarch_group_term{{group="{group}"}} ', []
        for url in self.urls[HOME]:
            with closing(Connection(url, SETUP_TIMEOUT_S)) as connection:
                lines = connection.send("GET", "/metrics").decode().splitlines()
            terms += [int(line.removeprefix(series)) for line in lines if line.startswith(series)]
        if not terms:
            raise Failure(f"no node of {HOME} has the metric {series}")
        return max(terms)

    def store(self, namespace: str, keys: int) -> None:
        for first in range(0, keys, KEYS_PER_TRANSACTION):
            puts = [{"put": f"stored/{first + offset}", "value": VALUE} for offset in range(KEYS_PER_TRANSACTION)]
            send(self.urls[HOME][0], "POST", f"/v1/ns/{namespace}/txn", {"then": puts})


@contextmanager
def start(servers: Servers, arguments: argparse.Namespace, rtt_ms: int) -> Iterator[Regions]:
    """Starts a cluster with keys in a home and in a spread namespace, and waits until it is at rest."""
    name = f"rtt-{rtt_ms}"
    command = [arguments.binary, "dev", f"--data-dir={servers.directory / name}"]
    flags = [f"--regions={HOME},{OTHER},{THIRD}", f"--rtt-ms={rtt_ms}", f"--base-port={BASE_PORT + 1}", "--json"]
    process = servers.start(name, command + flags)
    log = servers.directory / f"{name}.log"
    try:
        wait_for("tetrarch dev", lambda: process.poll() is not None or log.read_text().endswith("}\n"), 180)
        if process.poll() is not None:
            raise Failure(f"tetrarch dev has ended: {log.read_text()}")
        regions = Regions(command, json.loads(log.read_text().splitlines()[-1])["regions"])
        send(regions.urls[HOME][0], "POST", "/v1/namespaces", {"name": ORDERS, "home": HOME})
        regions.store(ORDERS, arguments.keys)
        regions.store(SPREAD, KEYS_PER_TRANSACTION)
        wait_for("the placement of replicas and leaders", regions.is_at_rest, 300)
        time.sleep(SETTLE_S)
        yield regions
    finally:
        process.terminate()
        process.wait(60)


def medians(urls: list[str], namespace: str, samples: int) -> list[float]:
    """Returns the p50 of each kind of request, in milliseconds."""
    connections = [Connection(url) for url in urls]
    times: dict[str, list[float]] = {kind: [] for kind in KINDS}
    for connection in connections:
        connection.timed(namespace, "read")
    for connection in itertools.islice(itertools.cycle(connections), samples):
        for kind in KINDS:
            times[kind].append(connection.timed(namespace, kind))
    for connection in connections:
        connection.close()
    return [statistics.median(times[kind]) for kind in KINDS]


def print_row(title: str, figures: list[float]) -> None:
    print(f"{title:<42}" + "".join(f"{figure:>13.2f}" for figure in figures), flush=True)


def latency(regions: Regions, arguments: argparse.Namespace, undelayed: list[float]) -> None:
    rtt_ms = arguments.rtt_ms
    at_home = medians(regions.urls[HOME], ORDERS, 10 * arguments.samples)
    print_row(f"at home, regions {rtt_ms} ms apart (ms)", at_home)
    print_row("  ratio to no delay", [delayed / base for delayed, base in zip(at_home, undelayed)])
    for title, region, namespace in (("from another region", OTHER, ORDERS), ("a spread namespace", HOME, SPREAD)):
        figures = medians(regions.urls[region], namespace, arguments.samples)
        print_row(f"{title} (ms)", figures)
        print_row("  in round trips", [figure / rtt_ms for figure in figures])


@dataclass
class Client:
    """Sends all kinds of requests to the home through one node, and records what became of them."""

    url: str
    successes: int = 0
    failures: list[str] = field(default_factory=list)
    longest_pause_ms: float = 0

    def work(self, stop: threading.Event) -> None:
        last_success = time.perf_counter()
        kinds = itertools.cycle(KINDS)
        with closing(Connection(self.url)) as connection:
            while not stop.wait(THINK_S):
                try:
                    connection.timed(ORDERS, next(kinds))
                except Failure as failure:
                    self.failures.append(str(failure))
                    continue
                finally:
                    self.longest_pause_ms = max(self.longest_pause_ms, 1000 * (time.perf_counter() - last_success))
                self.successes += 1
                last_success = time.perf_counter()


@contextmanager
def working(urls: list[str]) -> Iterator[list[Client]]:
    """Runs a client at each node, from a second before the block until AFTER_S after it."""
    clients, stop = [Client(url) for url in urls], threading.Event()
    with ThreadPoolExecutor(len(clients)) as pool:
        running = [pool.submit(client.work, stop) for client in clients]
        try:
            time.sleep(1)
            yield clients
            time.sleep(AFTER_S)
        finally:
            stop.set()
        for future in running:
            future.result()


def report(title: str, clients: list[Client]) -> list[str]:
    """Prints what the clients saw, and returns their failures."""
    failures = [failure for client in clients for failure in client.failures]
    requests = len(failures) + sum(client.successes for client in clients)
    pause_ms = max(client.longest_pause_ms for client in clients)
    print(f"{title}: {len(failures)} of {requests} requests failed; longest pause {pause_ms:.0f} ms", flush=True)
    return failures


def is_served(url: str) -> bool:
    with closing(Connection(url)) as connection:
        try:
            connection.timed(ORDERS, "write")
        except Failure:
            return False
    return True


def cut(regions: Regions, seconds: int) -> list[str]:
    group = regions.home()["group"]
    first_term = regions.term(group)
    with working(regions.urls[HOME]) as clients:
        regions.change_links(f"--cut-off={HOME}")
        end = time.monotonic() + seconds
        if is_served(regions.urls[OTHER][0]):
            raise Failure(f"{HOME} is not cut off: its home took a write from {OTHER}")
        time.sleep(max(0, end - time.monotonic()))
        regions.change_links("--heal")
    elections = regions.term(group) - first_term
    failures = report(f"{HOME} cut off for {seconds} s, and {AFTER_S} s more", clients)
    print(f"  {elections} elections in the home's group", flush=True)
    return failures + ([f"the cut caused {elections} elections"] if elections else [])


def move(regions: Regions) -> list[str]:
    wait_for("the placement of replicas and leaders", regions.is_at_rest, 300)
    with working([urls[0] for urls in regions.urls.values()]) as clients:
        began = time.monotonic()
        send(regions.urls[HOME][0], "PATCH", f"/v1/namespaces/{ORDERS}", {"home": OTHER})
        wait_for("the move", lambda: has_moved(regions.home()), 300)
        took = time.monotonic() - began
    return report(f"move from {HOME} to {OTHER} in {took:.1f} s, and {AFTER_S} s more", clients)


def has_moved(description: Json) -> bool:
    return description["home"] == OTHER and "moving" not in description


def measure_homes(servers: Servers, arguments: argparse.Namespace) -> None:
    print(f"{'p50':<42}" + "".join(f"{kind:>13}" for kind in KINDS), flush=True)
    with start(servers, arguments, 0) as regions:
        undelayed = medians(regions.urls[HOME], ORDERS, 10 * arguments.samples)
    print_row("at home, no delay (ms)", undelayed)
    with start(servers, arguments, arguments.rtt_ms) as regions:
        latency(regions, arguments, undelayed)
        failures = cut(regions, arguments.cut_seconds) + move(regions)
    if failures:
        raise Failure("\n".join(failures[:10]))


def measure(servers: Servers, arguments: argparse.Namespace, output: TextIO) -> None:
    wanted = arguments.measurements or ["homes"]
    if "homes" in wanted:
        measure_homes(servers, arguments)
    names = [name for name in regions_alone.MEASUREMENTS if name in wanted or "alone" in wanted]
    if not names:
        return
    results = regions_alone.measure(servers, arguments, names)
    if arguments.json:
        rows = {name: {**result.figures, "meets_target": result.meets_target} for name, result in results.items()}
        print(json.dumps({"seed": arguments.seed, "rtt_ms": arguments.rtt_ms, **rows}), file=output, flush=True)
    if missed := [name for name, result in results.items() if not result.meets_target]:
        raise Failure(f"these miss their targets: {', '.join(missed)}")


def measurement(text: str) -> str:
    names = ["homes", "alone", *regions_alone.MEASUREMENTS]
    if text not in names:
        raise argparse.ArgumentTypeError(f"give one of {', '.join(names)}")
    return text


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("give 1 or more")
    return int(text)


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("measurements", nargs="*", type=measurement, help="what to measure (homes)")
    parser.add_argument("--json", action="store_true", help="prints the figures of `alone`; all else goes to stderr")
    parser.add_argument("--flaps", type=positive, default=100, help="how often a region is cut off in `flaps` (100)")
    parser.add_argument("--rtt-ms", type=positive, default=80, help="the round trip between regions (80)")
    parser.add_argument("--samples", type=positive, default=90, help="of each request; ten times as many at home (90)")
    parser.add_argument("--cut-seconds", type=positive, default=60, help="how long the region is cut off (60)")
    parser.add_argument("--keys", type=positive, default=10_000, help="keys of 100 bytes in the home at first (10000)")
    arguments = parser.parse_intermixed_args()
    if arguments.json and "homes" in (arguments.measurements or ["homes"]):
        parser.error("--json is for `alone` and its parts: name one of them")
    output = sys.stdout
    with redirect_stdout(sys.stderr if arguments.json else output):
        run_test(lambda servers, arguments: measure(servers, arguments, output), arguments)


if __name__ == "__main__":
    main()
