#!/usr/bin/env python3
"""Compares the CPU that three nodes need for an operation, between two servers.

Each load gets two new clusters, and runs on both at the same time, since the speed of a shared machine varies from
second to second. Each build uses its own `kv` and `backup` commands. Without --other, the second server is the same
binary, with all requests passing through axum's router, and only the loads that can bypass the router run by default.
"""

import argparse
import http.client
import json
import os
import shutil
import statistics
import sys
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "kit"))
from servers import BASE_PORT, Cluster, Failure, Json, Servers, argument_parser, expect, kill, run_test  # noqa: E402

LOG_LEVEL = "info,openraft=error"
# Any debug directive turns off the fast path. This one matches no log line and no span.
LOG_LEVEL_FOR_ROUTER = LOG_LEVEL + ",no_such_target=debug"
VALUE = "v" * 100
DELETIONS = 30_000
QUEUE_SECONDS = 2
CLIENTS = 64
REQUESTS_PER_CLIENT = 150
# Checkpoints and followers finish their work after the client has its response.
SETTLE_SECONDS = 1


class Build:
    """One side of a comparison. Its loads return microseconds of the nodes' CPU per operation."""

    def __init__(self, servers: Servers, binary: str, port: int, arguments: argparse.Namespace) -> None:
        self.arguments = arguments
        self.directory = servers.directory / str(port)
        self.directory.mkdir()
        self.cluster = Cluster(Servers(self.directory, servers.cleanup), binary, [], port)

    def user_and_system_ticks(self) -> tuple[int, int]:
        user_ticks = system_ticks = 0
        for process in self.cluster.processes.values():
            user, system = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
            user_ticks += int(user)
            system_ticks += int(system)
        return user_ticks, system_ticks

    def cpu_us(self) -> float:
        return sum(self.user_and_system_ticks()) * 1e6 / os.sysconf("SC_CLK_TCK")

    def file_of(self, lines: Iterable[Json]) -> str:
        path = self.directory / "input.ndjson"
        with path.open("w") as file:
            file.writelines(json.dumps(line) + "\n" for line in lines)
        return str(path)

    def records(self, key_field: str) -> str:
        return self.file_of({key_field: f"key-{n:08}", "value": VALUE} for n in range(self.arguments.keys))

    def cost_per_key(self, *command: str) -> list[float]:
        before = self.cpu_us()
        self.cluster.run(*command)
        time.sleep(SETTLE_SECONDS)
        return [(self.cpu_us() - before) / self.arguments.keys]

    def bench(self, flags: str, clients: int) -> list[float]:
        """Returns a figure for each round of `bench kv`."""
        # Both servers get the same load generator.
        self.cluster.binary = self.arguments.binary
        pids = ",".join(str(process.pid) for process in self.cluster.processes.values())
        connections = ",".join([str(clients)] * self.arguments.pairs)
        rounds = [f"--connections={connections}", f"--duration={self.arguments.duration}"]
        result = self.cluster.attempt("bench", "kv", f"--pids={pids}", *rounds, *flags.split())
        if result.returncode != 0:
            raise Failure(f"bench kv: {result.stderr}")
        return [json.loads(line)["cpu_us_per_op"] for line in result.stdout.splitlines()]

    def bench_in_user_space(self, flags: str, clients: int) -> list[float]:
        """Returns the figures of `bench` without the kernel's share, which no compiler changes."""
        user_before, system_before = self.user_and_system_ticks()
        figures = self.bench(flags, clients)
        user_after, system_after = self.user_and_system_ticks()
        user = user_after - user_before
        system = system_after - system_before
        return [figure * user / (user + system) for figure in figures]

    def cost_per_request(self, method: str, path_of: Callable[[int], str]) -> list[float]:
        """Returns a figure for each round, in which clients at all nodes send the same number of requests."""
        addresses = list(self.cluster.addresses.values())

        def send(client: int) -> None:
            with closing(http.client.HTTPConnection(addresses[client % len(addresses)], timeout=30)) as connection:
                for _ in range(REQUESTS_PER_CLIENT):
                    connection.request(method, path_of(client), VALUE if method == "PUT" else None)
                    response = connection.getresponse()
                    expect(f"success of {path_of(client)}: {response.read()!r}", response.status < 300, True)

        figures = []
        for _ in range(self.arguments.pairs):
            before = self.cpu_us()
            with ThreadPoolExecutor(CLIENTS) as pool:
                list(pool.map(send, range(CLIENTS)))
            figures.append((self.cpu_us() - before) / (CLIENTS * REQUESTS_PER_CLIENT))
        return figures

    def puts_with_ttl(self) -> list[float]:
        return self.cost_per_request("PUT", lambda client: f"/v1/ns/default/keys/session-{client}?ttl=60s")

    def renewals(self) -> list[float]:
        leases = []
        with closing(http.client.HTTPConnection(self.cluster.addresses[1], timeout=30)) as connection:
            for _ in range(CLIENTS):
                connection.request("POST", "/v1/leases", json.dumps({"ttl": "60s"}))
                leases.append(json.load(connection.getresponse())["id"])
        return self.cost_per_request("POST", lambda client: f"/v1/leases/{leases[client]}/renew")

    def kv_import(self) -> list[float]:
        return self.cost_per_key("kv", "import", self.records("key"))

    def kv_batch(self) -> list[float]:
        return self.cost_per_key("kv", "batch", "--quiet", self.records("put"))

    def back_up(self) -> None:
        """Makes a backup, and replaces the cluster with an empty one."""
        self.cluster.run("kv", "import", self.records("key"))
        self.cluster.run("backup", "create", str(self.directory / "backup"))
        for process in self.cluster.processes.values():
            kill(process)
        servers = Servers(self.directory / "restored", self.cluster.servers.cleanup)
        servers.directory.mkdir()
        self.cluster = Cluster(servers, self.cluster.binary, [], self.cluster.base_port + 3)

    def restore(self) -> list[float]:
        return self.cost_per_key("backup", "restore", str(self.directory / "backup"))

    def create_queue(self) -> None:
        self.cluster.run("ns", "create", "jobs", "--layout=ordered")
        self.cluster.run("kv", "put", "--ns=jobs", "q/z", "waiting")

    def use_queue(self) -> None:
        keys = [f"q/{n:05}" for n in range(DELETIONS)]
        lines = [{"put": key, "value": "done"} for key in keys] + [{"delete": key} for key in keys]
        self.cluster.run("kv", "batch", "--quiet", "--ns=jobs", self.file_of(lines))

    def first_key(self) -> list[float]:
        return self.scan_cost("jobs/keys?prefix=q/&limit=1", ["q/z"])

    def small_scans(self) -> list[float]:
        keys = [f"s/{n}" for n in range(10)]
        self.cluster.run("kv", "batch", "--quiet", self.file_of({"put": key, "value": VALUE} for key in keys))
        return [cost for _ in range(self.arguments.pairs) for cost in self.scan_cost("default/keys?prefix=s/", keys)]

    def scan_cost(self, path: str, keys: list[str]) -> list[float]:
        time.sleep(SETTLE_SECONDS)
        scans, before, end = 0, self.cpu_us(), time.monotonic() + QUEUE_SECONDS
        while time.monotonic() < end:
            # The leader and the followers get equal shares.
            for address in self.cluster.addresses.values():
                with closing(http.client.HTTPConnection(address, timeout=30)) as connection:
                    for _ in range(50):
                        connection.request("GET", f"/v1/ns/{path}")
                        items = json.load(connection.getresponse()).get("items", [])
                        expect("the keys of a scan", [item["key"] for item in items], keys)
                        scans += 1
        return [(self.cpu_us() - before) / scans]


# The steps of a load. One that only prepares the next returns nothing.
Steps = list[Callable[[Build], list[float] | None]]


def bench(flags: str, connections: int = 256) -> Steps:
    return [partial(Build.bench, flags=flags, clients=connections)]


def in_user_space(flags: str) -> Steps:
    return [partial(Build.bench_in_user_space, flags=flags, clients=256)]


PLAIN_PUTS = "--keys=2000 --puts=100 --pinned"
PLAIN_GETS = "--keys=2000 --puts=0 --pinned"
FAST_PATH_LOADS = {
    "PUT, plain clients": bench(PLAIN_PUTS),
    "PUT, routing clients": bench("--keys=2000 --puts=100 --http2"),
    "GET, plain clients": bench(PLAIN_GETS),
    "GET, routing clients": bench("--keys=2000 --puts=0 --http2"),
}
LOADS: dict[str, Steps] = {
    **FAST_PATH_LOADS,
    "PUT, plain clients, user space": in_user_space(PLAIN_PUTS),
    "GET, plain clients, user space": in_user_space(PLAIN_GETS),
    "PUT, no idempotency key": bench("--keys=2000 --puts=100 --pinned --no-idempotency"),
    "PUT with a TTL": [Build.puts_with_ttl],
    "renewal": [Build.renewals],
    "PUT of 1 MiB": bench("--keys=96 --puts=100 --pinned --value-size=1048576", connections=8),
    # These keys are several times as many as the memtables hold.
    "GET of checkpointed data": bench("--keys=600000 --puts=0 --pinned --no-idempotency --batch=128"),
    "batched write": bench("--keys=100000 --puts=100 --pinned --no-idempotency --batch=128", connections=16),
    "kv import": [Build.kv_import],
    "kv batch": [Build.kv_batch],
    "backup restore": [Build.back_up, Build.restore],
    "scan of 10 keys": [Build.small_scans],
    "first key of a queue": [Build.create_queue, Build.first_key, Build.use_queue, Build.first_key],
}


def describe(first: list[float], second: list[float]) -> str:
    ratios = [one / two for one, two in zip(first, second)]
    spread = f" ({min(ratios):.2f} to {max(ratios):.2f})" if len(ratios) > 1 else ""
    costs = f"{statistics.median(first):.1f} µs to {statistics.median(second):.1f} µs"
    return f"{costs}, ratio {statistics.median(ratios):.2f}{spread}"


def compare(servers: Servers, arguments: argparse.Namespace) -> None:
    other = (arguments.other, LOG_LEVEL) if arguments.other else (arguments.binary, LOG_LEVEL_FOR_ROUTER)
    for load in arguments.load or (LOADS if arguments.other else FAST_PATH_LOADS):
        builds, figures = [], []
        with ExitStack() as cleanup, ThreadPoolExecutor() as pool:
            for port, (binary, log_level) in (BASE_PORT, (arguments.binary, LOG_LEVEL)), (BASE_PORT + 10, other):
                os.environ["TETRARCH_LOG_LEVEL"] = log_level
                builds.append(Build(Servers(servers.directory, cleanup), binary, port, arguments))
            for step in LOADS[load]:
                first, second = pool.map(step, builds)
                if first and second:
                    figures.append((first, second))
        print(f"{load}: {describe(*figures[0])}", flush=True)
        if Build.use_queue in LOADS[load]:
            for name, before, after in zip(("this", "the other"), *figures):
                print(f"  after {DELETIONS:,} deletions to before, {name} build: {describe(after, before)}")
        for build in builds:
            shutil.rmtree(build.directory)


if __name__ == "__main__":
    parser = argument_parser(__doc__)
    parser.add_argument("--other", help="another build of the program")
    parser.add_argument("--load", action="append", choices=LOADS, help="only this load; may be repeated")
    parser.add_argument("--pairs", type=int, default=5, help="the rounds of PUT, GET, scan and batched write")
    parser.add_argument("--duration", default="2s", help="the duration of such a round")
    parser.add_argument("--keys", type=int, default=500_000, help="the keys of kv import, kv batch and the restore")
    run_test(compare, parser.parse_args())
