#!/usr/bin/env python3
"""Compares the CPU that three nodes need for a PUT and a GET, between two servers that run in turn.

Without --other, the second server is the same binary, with all requests passing through axum's router.
"""

import argparse
import json
import os
import statistics
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from etcd.servers import Cluster, Failure, Servers, argument_parser, run_test

LOG_LEVEL = "info,openraft=error"
# Any debug directive turns off the fast path. This one matches no log line and no span.
LOG_LEVEL_FOR_ROUTER = LOG_LEVEL + ",no_such_target=debug"
CLIENTS = {"plain": "--pinned", "routing": "--http2"}


def measure(directory: Path, server: str, log_level: str, arguments: argparse.Namespace) -> dict[str, float]:
    """Returns the microseconds of CPU for an operation of each load, on a new cluster."""
    os.environ["TETRARCH_LOG_LEVEL"] = log_level
    costs: dict[str, float] = {}
    with tempfile.TemporaryDirectory(dir=directory) as data, ExitStack() as cleanup:
        cluster = Cluster(Servers(Path(data), cleanup), server, [])
        # Both servers get the same load generator.
        cluster.binary = arguments.binary
        pids = ",".join(str(process.pid) for process in cluster.processes.values())
        load = ["--connections=256", "--keys=2000", f"--duration={arguments.duration}", f"--pids={pids}"]
        for clients, flag in CLIENTS.items():
            result = cluster.attempt("bench", "kv", *load, flag)
            if result.returncode != 0:
                raise Failure(f"bench kv: {result.stderr}")
            for report in map(json.loads, result.stdout.splitlines()):
                costs[f"{'PUT' if report['puts_percent'] else 'GET'}, {clients} clients"] = report["cpu_us_per_op"]
    return costs


def compare(servers: Servers, arguments: argparse.Namespace) -> None:
    other = (arguments.other, LOG_LEVEL) if arguments.other else (arguments.binary, LOG_LEVEL_FOR_ROUTER)
    sides = [(arguments.binary, LOG_LEVEL), other]
    runs: list[list[dict[str, float]]] = [[], []]
    for pair in range(arguments.pairs):
        print(f"pair {pair + 1} of {arguments.pairs}", file=sys.stderr)
        for side in (pair % 2, 1 - pair % 2):
            runs[side].append(measure(servers.directory, *sides[side], arguments))
    for load in runs[0][0]:
        first, second = ([run[load] for run in side] for side in runs)
        ratios = [one / two for one, two in zip(first, second)]
        print(
            f"{load}: {statistics.median(first):.1f} µs to {statistics.median(second):.1f} µs, "
            f"ratio {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        )


if __name__ == "__main__":
    parser = argument_parser(__doc__)
    parser.add_argument("--other", help="another build of the program")
    parser.add_argument("--pairs", type=int, default=5, help="the number of runs of each server")
    parser.add_argument("--duration", default="2s", help="the duration of each load")
    run_test(compare, parser.parse_args())
