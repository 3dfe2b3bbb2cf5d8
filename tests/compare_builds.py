#!/usr/bin/env python3
"""Compares the CPU that three nodes need for a PUT and a GET, between two servers.

Both clusters get their load at the same time, since the speed of a shared machine varies from second to second.
Without --other, the second server is the same binary, with all requests passing through axum's router.
"""

import argparse
import json
import os
import statistics
from concurrent.futures import ThreadPoolExecutor

from etcd.servers import BASE_PORT, Cluster, Failure, Servers, argument_parser, run_test

LOG_LEVEL = "info,openraft=error"
# Any debug directive turns off the fast path. This one matches no log line and no span.
LOG_LEVEL_FOR_ROUTER = LOG_LEVEL + ",no_such_target=debug"
LOADS = {
    "PUT, plain clients": ["--puts=100", "--pinned"],
    "PUT, routing clients": ["--puts=100", "--http2"],
    "GET, plain clients": ["--puts=0", "--pinned"],
    "GET, routing clients": ["--puts=0", "--http2"],
}


def start(servers: Servers, server: str, log_level: str, base_port: int) -> Cluster:
    os.environ["TETRARCH_LOG_LEVEL"] = log_level
    directory = servers.directory / str(base_port)
    directory.mkdir()
    return Cluster(Servers(directory, servers.cleanup), server, [], base_port)


def measure(cluster: Cluster, flags: list[str]) -> list[float]:
    """Returns the microseconds of CPU for an operation, for each round of `bench kv`."""
    pids = ",".join(str(process.pid) for process in cluster.processes.values())
    result = cluster.attempt("bench", "kv", "--keys=2000", f"--pids={pids}", *flags)
    if result.returncode != 0:
        raise Failure(f"bench kv: {result.stderr}")
    return [json.loads(line)["cpu_us_per_op"] for line in result.stdout.splitlines()]


def compare(servers: Servers, arguments: argparse.Namespace) -> None:
    other = (arguments.other, LOG_LEVEL) if arguments.other else (arguments.binary, LOG_LEVEL_FOR_ROUTER)
    clusters = [start(servers, arguments.binary, LOG_LEVEL, BASE_PORT), start(servers, *other, BASE_PORT + 10)]
    # Both servers get the same load generator.
    clusters[1].binary = arguments.binary
    rounds = ["--connections=" + ",".join(["256"] * arguments.pairs), f"--duration={arguments.duration}"]
    for load in arguments.load or LOADS:
        with ThreadPoolExecutor() as pool:
            first, second = pool.map(measure, clusters, [LOADS[load] + rounds] * 2)
        ratios = [one / two for one, two in zip(first, second)]
        print(
            f"{load}: {statistics.median(first):.1f} µs to {statistics.median(second):.1f} µs, "
            f"ratio {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        )


if __name__ == "__main__":
    parser = argument_parser(__doc__)
    parser.add_argument("--other", help="another build of the program")
    parser.add_argument("--load", action="append", choices=LOADS, help="only this load; may be repeated")
    parser.add_argument("--pairs", type=int, default=5, help="the number of runs of each load")
    parser.add_argument("--duration", default="2s", help="the duration of each load")
    run_test(compare, parser.parse_args())
