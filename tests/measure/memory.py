#!/usr/bin/env python3
"""Measures the memory of one node with default settings. Each load gets a new node.

    hot-keys   800,000 batched puts with idempotency keys to 40,000 keys of 128 bytes: the peak, and the CPU per put
    burst      twelve clients write and read values of 900 kB, which are then deleted: the memory a minute later
    long-keys  100,000 keys of 4,000 bytes (382 MiB), and a restart: the memory of the idle node

A peak is all resident memory, with about 30 MiB of the binary. Idle memory is the anonymous part. The script needs
Linux and 2 GiB of disk, and fails if a figure is above its limit.
"""

import argparse
import http.client
import json
import os
import random
import shutil
import sys
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "kit"))
from servers import BASE_PORT, Failure, Json, Servers, argument_parser, expect, memory_mib, run_test  # noqa: E402
from servers import wait_for  # noqa: E402

# The peak is about 143 MiB, and varies by some MiB with the moments of the flushes.
LIMITS_MIB = {"hot_keys_peak_mib": 160, "burst_idle_mib": 40, "long_keys_idle_mib": 80}
BATCH_LINES = 1000
HOT_KEYS = 40_000
HOT_PUTS = 800_000
BURST_CLIENTS = 12
BURST_IDLE_SECONDS = 60
LONG_KEYS = 100_000
RESTART_IDLE_SECONDS = 30


class Node:
    """A cluster of one node."""

    def __init__(self, servers: Servers, binary: str, name: str) -> None:
        self.servers = servers
        self.name = name
        self.directory = servers.directory / name
        address = f"127.0.0.1:{BASE_PORT + 1}"
        self.command = [binary, "serve", "--node=1", f"--listen={address}", f"--founders=1={address}"]
        self.command.append(f"--data-dir={self.directory}")
        self.start()

    def start(self) -> None:
        self.process = self.servers.start(self.name, self.command)
        wait_for("the node", lambda: self.send("GET", "/readyz")[0] == 200)

    def stop(self) -> None:
        self.process.terminate()
        expect("the exit status of the node", self.process.wait(), 0)

    def send(self, method: str, path: str, body: bytes = b"", **headers: str) -> tuple[int, bytes]:
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        with closing(http.client.HTTPConnection("127.0.0.1", BASE_PORT + 1, timeout=120)) as connection:
            connection.request(method, path, body, {"Request-Timeout": "60s", **named})
            response = connection.getresponse()
            return response.status, response.read()

    def request(self, method: str, path: str, body: bytes = b"", **headers: str) -> bytes:
        status, answer = self.send(method, path, body, **headers)
        if status >= 300:
            raise Failure(f"{method} {path}: {status} {answer[:300]!r}")
        return answer

    def create_namespace(self, **settings: str) -> None:
        self.request("POST", "/v1/namespaces", json.dumps(settings).encode(), Content_Type="application/json")

    def put_batch(self, namespace: str, rows: Iterable[tuple[str, str]], **headers: str) -> None:
        body = "".join(f'{{"put":"{key}","value":"{value}"}}\n' for key, value in rows).encode()
        answer = self.request("POST", f"/v1/ns/{namespace}/batch", body, Content_Type="application/x-ndjson", **headers)
        summary = json.loads(answer.splitlines()[-1])
        expect("the lines of a batch, and those that failed", (summary["ops"], summary["failed"]), (BATCH_LINES, 0))

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def idle_mib(self, seconds: int) -> float:
        time.sleep(seconds)
        return memory_mib(self.process, "RssAnon")


def hot_keys(node: Node, rng: random.Random) -> Json:
    before = node.cpu_seconds()
    for batch in range(HOT_PUTS // BATCH_LINES):
        rows = ((f"key-{rng.randrange(HOT_KEYS):08}", rng.randbytes(64).hex()) for _ in range(BATCH_LINES))
        node.put_batch("default", rows, Idempotency_Key=f"batch-{batch}")
    cpu_us = (node.cpu_seconds() - before) * 1e6 / HOT_PUTS
    return {"hot_keys_peak_mib": memory_mib(node.process), "hot_keys_cpu_us_per_put": cpu_us}


def burst(node: Node, rng: random.Random) -> Json:
    node.create_namespace(name="burst", history="0s")
    value = rng.randbytes(900_000)

    def write_and_read(client: int) -> None:
        for number in range(25):
            path = f"/v1/ns/burst/keys/k{client}-{number % 5}"
            node.request("PUT", path, value)
            node.request("GET", path)

    with ThreadPoolExecutor(BURST_CLIENTS) as pool:
        list(pool.map(write_and_read, range(BURST_CLIENTS)))
    node.request("DELETE", "/v1/ns/burst/keys?prefix=k", KV_Confirm="prefix")
    return {"burst_peak_mib": memory_mib(node.process), "burst_idle_mib": node.idle_mib(BURST_IDLE_SECONDS)}


def long_keys(node: Node, rng: random.Random) -> Json:
    node.create_namespace(name="long", history="0s", layout="ordered")
    for _ in range(LONG_KEYS // BATCH_LINES):
        node.put_batch("long", ((rng.randbytes(8).hex().ljust(4000, "p"), "1") for _ in range(BATCH_LINES)))
    peak = memory_mib(node.process)
    node.stop()
    node.start()
    return {"long_keys_peak_mib": peak, "long_keys_idle_mib": node.idle_mib(RESTART_IDLE_SECONDS)}


LOADS = {"hot-keys": hot_keys, "burst": burst, "long-keys": long_keys}


def measure(servers: Servers, arguments: argparse.Namespace) -> None:
    figures: Json = {}
    for name in arguments.load or LOADS:
        node = Node(servers, arguments.binary, name)
        measured = LOADS[name](node, random.Random(arguments.seed))
        figures |= {figure: round(value, 1) for figure, value in measured.items()}
        node.stop()
        shutil.rmtree(node.directory)
    print(json.dumps(figures) if arguments.json else "\n".join(f"{name:26}{figures[name]:8}" for name in figures))
    above = [f"{name} is above {limit}" for name, limit in LIMITS_MIB.items() if figures.get(name, 0) > limit]
    if above:
        raise Failure(", ".join(above))


if __name__ == "__main__":
    parser = argument_parser(__doc__)
    parser.add_argument("--load", choices=LOADS, action="append", help="default: all")
    parser.add_argument("--json", action="store_true", help="print the figures as one line of JSON")
    run_test(measure, parser.parse_args())
