"""Runs a cluster of a released binary on loopback, and packs what it leaves behind."""

import http.client
import json
import pathlib
import re
import signal
import socket
import subprocess
import tempfile
import time
import urllib.parse
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, NamedTuple

Json = Any

HERE = pathlib.Path(__file__).parent
FOUNDERS = (1, 2, 3)
# The node that replaces the last founder.
NEWCOMER = 4
WAIT_S = 60
JSON = {"Content-Type": "application/json"}
TEXT = {"Content-Type": "text/plain"}
OPERATION = {"Content-Type": "application/kv-op+json"}
MERGE = {"Content-Type": "application/merge-patch+json"}
EVENTUAL_TYPES = ("lww", "mv", "counter", "set", "map")


@dataclass(frozen=True)
class Release:
    """A released binary."""

    binary: str
    version: str

    @staticmethod
    def of(binary: str) -> "Release":
        return Release(binary, subprocess.check_output([binary, "--version"], text=True).split()[1])

    @property
    def format(self) -> int:
        """The newest format of the catalog that it knows."""
        return int(self.version.split(".")[1])


class Response(NamedTuple):
    status: int
    # The names are in lower case.
    headers: dict[str, str]
    body: bytes


@dataclass(frozen=True)
class Endpoint:
    """A client of one node."""

    port: int
    token: str | None = None

    def send(self, method: str, path: str, body: bytes = b"", headers: dict[str, str] | None = None) -> Response:
        """Returns the response, whatever its status."""
        authorization = {"Authorization": f"Bearer {self.token}"} if self.token else {}
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=30)
        try:
            connection.request(method, path, body or None, authorization | (headers or {}))
            response = connection.getresponse()
            lower_case = {name.lower(): value for name, value in response.getheaders()}
            return Response(response.status, lower_case, response.read())
        finally:
            connection.close()

    def done(self, method: str, path: str, body: bytes = b"", headers: dict[str, str] | None = None) -> Response:
        """Returns the response, which must be a success."""
        response = self.send(method, path, body, headers)
        assert response.status < 300, (method, path, response.status, response.body)
        return response

    def get(self, path: str) -> Json:
        """Returns the JSON of a successful GET."""
        return json.loads(self.done("GET", path).body)

    def post(self, path: str, document: Json, headers: dict[str, str] | None = None) -> Json:
        """Returns the JSON of a successful POST."""
        return json.loads(self.done("POST", path, json.dumps(document).encode(), JSON | (headers or {})).body)

    def serves(self, path: str) -> bool:
        """Returns whether the node listens, and responds to a GET with 200."""
        try:
            return self.send("GET", path).status == 200
        except ConnectionError:
            return False

    def metric(self, name: str) -> int:
        """Returns the sum of a metric over all its labels."""
        lines = self.done("GET", "/metrics").body.decode().splitlines()
        return sum(int(float(line.split()[-1])) for line in lines if re.match(rf"tetrarch_{name}\b", line))


def key(ns: str, name: str) -> str:
    """Returns the path of a key."""
    return f"/v1/ns/{ns}/keys/{urllib.parse.quote(name)}"


def until(what: str, holds: Callable[[], object], interval_s: float = 0.1) -> None:
    """Waits until a condition holds."""
    end = time.monotonic() + WAIT_S
    while not holds():
        assert time.monotonic() < end, f"gave up waiting until {what}"
        time.sleep(interval_s)


def free_ports(count: int) -> list[int]:
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [listener.getsockname()[1] for listener in sockets]
    for listener in sockets:
        listener.close()
    return ports


class Cluster:
    """Nodes with small logs, so that an archive is small and has checkpoints. Leaving a `with` block kills them."""

    def __init__(self, release: Release, folder: pathlib.Path, groups: int = 3) -> None:
        self.release = release
        self.folder = folder
        self.groups = groups
        self.etcd_port, *ports = free_ports(NEWCOMER + 1)
        self.ports = dict(enumerate(ports, start=1))
        self.founders: tuple[int, ...] = FOUNDERS
        # Further flags of single nodes.
        self.flags: dict[int, list[str]] = {}
        self.token: str | None = None
        self.running: dict[int, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> "Cluster":
        return self

    def __exit__(self, *error: object) -> None:
        self.kill()

    def node(self, node: int) -> Endpoint:
        return Endpoint(self.ports[node], self.token)

    def launch(self, node: int) -> None:
        """Starts a node. One that is no founder joins."""
        command = [self.release.binary, "serve", "--node", str(node), "--listen", f"127.0.0.1:{self.ports[node]}"]
        if node in self.founders:
            founders = ",".join(f"{founder}=127.0.0.1:{self.ports[founder]}" for founder in self.founders)
            command += ["--founders", founders, "--groups", str(self.groups)]
        else:
            command += ["--join", f"http://127.0.0.1:{self.ports[1]}"]
        command += ["--segment-mib", "9", "--checkpoint-after-mib", "1", "--log-keep-entries", "16"]
        command += ["--data-dir", str(self.folder / f"node-{node}"), "--log-level", "error"]
        self.running[node] = subprocess.Popen(command + self.flags.get(node, []))

    def wait_for(self, path: str, nodes: Iterable[int]) -> None:
        """Waits until these nodes serve a path."""
        for node in nodes:
            until(f"node {node} serves {path}", lambda: self.node(node).serves(path))

    def start(self) -> None:
        """Starts the founders, and waits until they are ready."""
        for node in self.founders:
            self.launch(node)
        self.wait_for("/readyz", self.founders)

    def found(self) -> None:
        """Starts a new cluster, and waits until it has the format of its release."""
        self.start()
        until("the cluster has its newest format", lambda: not self.node(1).get("/v1/cluster").get("upgrade"))

    def run(self, *arguments: str) -> bytes:
        """Runs a command of the released binary against node 1, and returns its output."""
        command = [self.release.binary, *arguments, "--endpoint", f"http://127.0.0.1:{self.ports[1]}"]
        return subprocess.check_output(command, env={"TETRARCH_TOKEN": self.token} if self.token else {})

    def create(self, name: str, **settings: Json) -> None:
        """Creates a namespace, and waits until every node knows it."""
        self.node(1).post("/v1/namespaces", {"name": name, **settings})
        self.wait_for(f"/v1/namespaces/{name}", self.running)

    def converge(self, namespaces: Iterable[str]) -> None:
        """Waits until all nodes have the same data of these eventual namespaces."""
        for name in namespaces:
            path = f"/v1/ns/{name}/convergence"
            until(f"{name} has converged", lambda: self.node(1).get(path)["state"] == "converged")

    def pause(self, node: int) -> None:
        self.running[node].send_signal(signal.SIGSTOP)

    def terminate(self, nodes: Iterable[int]) -> None:
        """Stops these nodes cleanly."""
        stopping = [self.running.pop(node) for node in nodes]
        for process in stopping:
            process.terminate()
        for process in stopping:
            process.wait()

    def kill(self) -> None:
        """Sends SIGKILL to all nodes before it waits for any."""
        for process in self.running.values():
            process.kill()
        for process in self.running.values():
            process.wait()
        self.running.clear()


def pack(folder: pathlib.Path, names: list[str], archive: pathlib.Path) -> None:
    """Writes these entries of a folder into a compressed archive."""
    with tempfile.NamedTemporaryFile() as plain:
        subprocess.run(["tar", "--format=ustar", "--sort=name", "-cf", plain.name, "-C", folder, *names], check=True)
        archive.write_bytes(subprocess.check_output(["zstd", "-q", "-c", "-19", "--long=27", plain.name]))


def pack_nodes(folder: pathlib.Path, archive: pathlib.Path) -> None:
    """Writes the data directories in a folder into a compressed archive."""
    for lock in folder.glob("*/LOCK"):
        lock.unlink()
    pack(folder, sorted(path.name for path in folder.glob("node-*")), archive)
