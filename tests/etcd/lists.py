#!/usr/bin/env python3
"""Lists at real sizes, from one node with a memory budget of 256 MiB.

  secrets  Stores Secrets of 100 kB, starts kube-apiserver, and lists them through it. The node is killed if its
           anonymous memory exceeds 1 GiB, as in a container. kube-apiserver needs several times their size.
  cpu      Lists keys in pages of 500 at one revision, as kube-apiserver does, and compares the server's CPU time with
           that of etcd. Each list is of a new revision. Use an optimized build.
  count    Compares the CPU time of a Range with `limit=1` after a put, which reports the number of all keys, with
           that of etcd: for the first one, which has to read the keys, and for later ones. Use an optimized build.

Needs `grpcio`, and in PATH `kube-apiserver` (1.34) and `openssl`, or `etcd`.
"""

import argparse
import base64
import ctypes
import random
import re
import subprocess
import sys
import threading
import time
import urllib.parse
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "kit"))
from kubernetes import ApiServer, create_credentials  # noqa: E402
from servers import BASE_PORT, OTHER_PORT, Failure, Servers, argument_parser, require, run_test, wait_for  # noqa: E402

CAP_MIB = 1024
SECRET_BYTES = 100_000
PAGE_KEYS = 500


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def encode(*fields: int | bytes) -> bytes:
    """Returns a protobuf message with the fields 1, 2 and so on. Empty ones are left out."""
    return b"".join(
        varint(number << 3) + varint(value)
        if isinstance(value, int)
        else varint(number << 3 | 2) + varint(len(value)) + value
        for number, value in enumerate(fields, 1)
        if value
    )


def decode(message: bytes) -> Iterator[tuple[int, Any]]:
    """Returns the numbers and values of the fields of a protobuf message."""
    at = 0

    def number() -> int:
        nonlocal at
        byte = message[at]
        at += 1
        return byte if byte < 128 else byte & 127 | number() << 7

    while at < len(message):
        tag, value = number(), number()
        length = value if tag & 7 else 0
        at += length
        yield tag >> 3, message[at - length: at] if tag & 7 else value


class Store:
    """A server of etcd's API, and a client of it."""

    def __init__(self, process: subprocess.Popen[bytes], port: int) -> None:
        self.process = process
        self.url = f"http://127.0.0.1:{port}"
        self.peak_mib = 0
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        wait_for("the store", lambda: direct.open(f"{self.url}/health", timeout=10).read())
        options = [("grpc.max_receive_message_length", -1), ("grpc.enable_http_proxy", 0)]
        self.channel = grpc.insecure_channel(f"127.0.0.1:{port}", options)

    def call(self, method: str, *fields: int | bytes) -> bytes:
        return self.send(method, encode(*fields))

    def send(self, method: str, request: bytes) -> bytes:
        try:
            return bytes(self.channel.unary_unary(f"/etcdserverpb.KV/{method}")(request, timeout=120))
        except grpc.RpcError as error:
            raise Failure(f"{method}: {error}") from error

    def put_all(self, pairs: list[tuple[bytes, bytes]]) -> None:
        self.send("Txn", b"".join(encode(0, encode(0, encode(*pair))) for pair in pairs))

    def cpu_seconds(self) -> float:
        """Reads the CPU clock of the process, which is more precise than the ticks in /proc."""
        clock = ctypes.c_int()
        if ctypes.CDLL(None).clock_getcpuclockid(self.process.pid, ctypes.byref(clock)):
            raise Failure("the store has ended")
        return time.clock_gettime(clock.value)

    def cap_memory(self) -> None:
        """Records the peak of the anonymous memory until the process ends, and kills it at the cap."""
        status = Path(f"/proc/{self.process.pid}/status")
        while self.process.poll() is None and (found := re.search(r"RssAnon:\s*(\d+)", status.read_text())):
            self.peak_mib = max(self.peak_mib, int(found[1]) >> 10)
            if self.peak_mib > CAP_MIB:
                print(f"killed the node at {self.peak_mib} MiB", flush=True)
                self.process.kill()
            time.sleep(0.01)


def start_tetrarch(servers: Servers, binary: str) -> Store:
    address, port = f"127.0.0.1:{BASE_PORT + 1}", BASE_PORT + 11
    flags = [f"--listen={address}", f"--founders=1={address}", f"--data-dir={servers.directory / 'node'}"]
    flags += ["--node=1", "--memory-budget-mib=256", f"--etcd-listen=kube=127.0.0.1:{port}"]
    process = servers.start("node", [binary, "serve", *flags])
    create = [binary, "ns", "create", "kube", "--layout=kubernetes", f"--endpoint={address}"]
    wait_for("the namespace", lambda: subprocess.run(create, capture_output=True, check=False).returncode == 0)
    return Store(process, port)


def start_etcd(servers: Servers) -> Store:
    client, peer = (f"http://127.0.0.1:{OTHER_PORT + n}" for n in (0, 1))
    flags = [f"--listen-client-urls={client}", f"--advertise-client-urls={client}", f"--listen-peer-urls={peer}"]
    flags += [f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}"]
    return Store(servers.start("etcd", ["etcd", f"--data-dir={servers.directory / 'etcd'}", *flags]), OTHER_PORT)


def list_secrets(servers: Servers, arguments: argparse.Namespace) -> None:
    require("kube-apiserver", "openssl")
    store = start_tetrarch(servers, arguments.binary)
    cap = threading.Thread(target=store.cap_memory, daemon=True)
    cap.start()
    names = [f"s{number:06}" for number in range(arguments.megabytes * 10**6 // SECRET_BYTES)]

    def data(name: str) -> bytes:
        return random.Random(f"{arguments.seed} {name}").randbytes(SECRET_BYTES)

    def stored(name: str) -> tuple[bytes, bytes]:
        secret = encode(encode(name.encode(), 0, b"default", 0, name.encode()), encode(b"a", data(name)), b"Opaque")
        return f"/registry/secrets/default/{name}".encode(), b"k8s\0" + encode(encode(b"v1", b"Secret"), secret)

    for first in range(0, len(names), 10):
        store.put_all([stored(name) for name in names[first: first + 10]])
    print(f"stored {len(names)} Secrets; the node's peak so far is {store.peak_mib} MiB", flush=True)
    started = time.monotonic()
    api = ApiServer(servers, OTHER_PORT, [store.url], create_credentials(servers))
    # A list without a limit gets 429 until the cache has all Secrets.
    wait_for("the cache", lambda: api.send("GET", "/api/v1/namespaces/kube-system/secrets")[0] == 200, 300)
    print(f"kube-apiserver has filled its cache {time.monotonic() - started:.0f} s after its start", flush=True)
    listed, token = [], ""
    while token is not None:
        page = api.must("GET", f"/api/v1/secrets?limit={PAGE_KEYS}&continue={urllib.parse.quote(token)}")
        for item in page["items"]:
            listed.append(item["metadata"]["name"])
            if base64.b64decode(item["data"]["a"]) != data(listed[-1]):
                raise Failure(f"the Secret {listed[-1]} has wrong data")
        token = page["metadata"].get("continue")
    print(f"listed {len(listed)} Secrets, {arguments.megabytes} MB; the node's peak is {store.peak_mib} MiB")
    if listed != names or store.process.poll() is not None:
        raise Failure("the list is wrong, or the node has ended")
    if not cap.is_alive():
        raise Failure("the memory was not capped: that needs RssAnon in /proc/PID/status")


def list_in_pages(store: Store, keys: list[bytes]) -> None:
    start, revision = b"/registry/pods/", 0
    for first in range(0, len(keys), PAGE_KEYS):
        fields = list(decode(store.call("Range", start, b"/registry/pods0", PAGE_KEYS, revision)))
        found = [next(decode(value))[1] for number, value in fields if number == 2]
        if found != keys[first: first + PAGE_KEYS] or dict(fields)[4] != len(keys) - first:
            raise Failure(f"the page from {start!r} has wrong keys, or a wrong count")
        start, revision = found[-1] + b"\0", revision or dict(decode(dict(fields)[1]))[3]


def filled_stores(servers: Servers, arguments: argparse.Namespace) -> tuple[dict[str, Store], list[bytes], bytes]:
    """Starts both stores with the same keys. Returns them by name, the keys, and their value."""
    require("etcd")
    keys = [b"/registry/pods/default/%07d" % number for number in range(arguments.keys)]
    value = random.Random(arguments.seed).randbytes(arguments.value_bytes)
    stores = {"Tetrarch": start_tetrarch(servers, arguments.binary), "etcd": start_etcd(servers)}
    for store in stores.values():
        for first in range(0, len(keys), 100):
            store.put_all([(key, value) for key in keys[first: first + 100]])
    return stores, keys, value


def compare_cpu(servers: Servers, arguments: argparse.Namespace) -> None:
    stores, keys, value = filled_stores(servers, arguments)
    for store in stores.values():
        list_in_pages(store, keys)
    seconds = dict.fromkeys(stores, 0.0)
    for _ in range(arguments.rounds):
        for name, store in stores.items():
            store.call("Put", keys[0], value)
            before = store.cpu_seconds()
            list_in_pages(store, keys)
            seconds[name] += (store.cpu_seconds() - before) / arguments.rounds
    for name, mean in seconds.items():
        print(f"{name}: {mean:.3f} CPU seconds for a list of {len(keys)} keys of {len(value)} bytes")
    print(f"Tetrarch / etcd: {seconds['Tetrarch'] / seconds['etcd']:.2f}")


def count_after_put(store: Store, new_key: bytes, expected: int) -> float:
    """Creates a key and counts all. Returns the CPU seconds of the count."""
    store.call("Put", new_key, b"new")
    before = store.cpu_seconds()
    response = dict(decode(store.call("Range", b"/registry/pods/", b"/registry/pods0", 1)))
    seconds = store.cpu_seconds() - before
    if response[4] != expected:
        raise Failure(f"the count is {response[4]}, not {expected}")
    return seconds


def compare_counts(servers: Servers, arguments: argparse.Namespace) -> None:
    stores, keys, _ = filled_stores(servers, arguments)
    new_keys = [key + b"-new" for key in random.Random(arguments.seed).sample(keys, 1 + arguments.rounds)]
    means = {}
    for name, store in stores.items():
        first, *later = (count_after_put(store, key, len(keys) + added) for added, key in enumerate(new_keys, 1))
        means[name] = sum(later) / len(later)
        print(f"{name}: {1000 * first:.1f} ms of CPU for the first count, {1000 * means[name]:.1f} for a later one")
    print(f"Tetrarch / etcd, {len(keys)} keys: {means['Tetrarch'] / means['etcd']:.2f}")


if __name__ == "__main__":
    tests = {"secrets": list_secrets, "cpu": compare_cpu, "count": compare_counts}
    parser = argument_parser(__doc__)
    parser.add_argument("test", choices=tests)
    parser.add_argument("--megabytes", type=int, default=1000, help="for secrets; default: %(default)s")
    parser.add_argument("--keys", type=int, default=20_000, help="for cpu and count; default: %(default)s")
    parser.add_argument("--value-bytes", type=int, default=4000, help="for both, up to 15000; default: %(default)s")
    parser.add_argument("--rounds", type=int, default=10, help="for cpu and count; default: %(default)s")
    parsed = parser.parse_args()
    run_test(tests[parsed.test], parsed)
