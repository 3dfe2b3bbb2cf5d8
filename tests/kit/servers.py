"""The processes of the Python scripts: a Tetrarch cluster, and other servers beside it.

All listen on 127.0.0.1, at 40 ports from TETRARCH_TEST_PORT (24400). A test that fails keeps its directory.
"""

import argparse
import http.client
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

Json = dict[str, Any]

BASE_PORT = int(os.environ.get("TETRARCH_TEST_PORT", "24400"))
# The cluster has the ports below this one.
OTHER_PORT = BASE_PORT + 30
NODES = (1, 2, 3)
NETWORK_ERRORS = (OSError, http.client.HTTPException)
SOURCES = {
    "etcd": "unpack etcd 3.5 from Debian 13's etcd-server (`dpkg -x`), or from github.com/etcd-io/etcd/releases",
    "etcdctl": "it comes with etcd, and with Debian 13's etcd-client",
    "etcdutl": "it comes with etcd",
    "cargo": "see rustup.rs",
    "protoc": "`apt-get install protobuf-compiler`",
    "traefik": "`micromamba create -p DIR -c conda-forge traefik=3.7.1` puts it into DIR/bin",
    "vault": "`micromamba create -p DIR -c conda-forge vault=2.0.1` puts it into DIR/bin",
    "kube-apiserver": "`micromamba create -p DIR -c conda-forge kubernetes-server=1.34` puts it into DIR/bin",
    "kube-controller-manager": "it comes with kube-apiserver",
    "kubectl": "`micromamba create -p DIR -c conda-forge kubernetes-client=1.34` puts it into DIR/bin",
    "helm": "`micromamba create -p DIR -c conda-forge kubernetes-helm` puts it into DIR/bin",
    "docker-compose": "`micromamba create -p DIR -c conda-forge docker-compose` puts it into DIR/bin",
    "bwrap": "`apt-get install bubblewrap`",
    "ip": "`apt-get install iproute2`",
    "openssl": "`apt-get install openssl`",
    "curl": "`apt-get install curl`",
    "ssh": "`apt-get install openssh-client`",
    "debootstrap": "`apt-get install debootstrap`",
    "qemu-system-x86_64": "`apt-get install qemu-system-x86`",
    "minio": "`micromamba create -p DIR -c conda-forge minio-server` puts it into DIR/bin",
    "systemd-run": "a cap on memory needs systemd, or control groups of version 1",
    "patroni": "`pip install 'patroni[etcd3]==4.1.5' psycopg2-binary`",
    **dict.fromkeys(
        ("initdb", "pg_basebackup", "pg_ctl", "postgres", "psql"),
        "`micromamba create -p DIR -c conda-forge postgresql` puts it into DIR/bin, "
        "and `apt-get install postgresql` into /usr/lib/postgresql/VERSION/bin",
    ),
}


class Failure(Exception):
    """A check has failed."""


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise Failure(f"{what}: {found}, not {wanted}")


def require(*programs: str) -> None:
    """Fails unless all programs are in PATH."""
    missing = [f"{name} is not in PATH: {SOURCES[name]}" for name in programs if not shutil.which(name)]
    if missing:
        raise Failure("\n".join(missing))


def wait_for(what: str, is_done: Callable[[], object], seconds: float = 120) -> None:
    """Polls a condition. An error of the network counts as "not yet"."""
    deadline = time.monotonic() + seconds
    last_error = ""
    while time.monotonic() < deadline:
        try:
            if is_done():
                return
        except NETWORK_ERRORS as error:
            last_error = f"; last error: {error!r}"
        time.sleep(0.2)
    raise Failure(f"waited {seconds} s for {what}{last_error}")


def kill(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    process.wait()


def memory_mib(process: subprocess.Popen[bytes], field: str = "VmHWM") -> float:
    """Returns a size in the /proc status of a process: by default the peak of its resident memory."""
    lines = Path(f"/proc/{process.pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"{field}:")) / 1024


class Servers:
    """Starts processes, each with a log in `directory`, and kills them when `cleanup` closes."""

    def __init__(self, directory: Path, cleanup: ExitStack) -> None:
        self.directory = directory
        self.cleanup = cleanup

    def memory_cap(self, mib: int) -> list[str]:
        """Returns the words before a command that give it a control group of its own with this much memory.

        As in a container, the cap includes the page cache, and the kernel kills a process that exceeds it.
        """
        memberships = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
        own_group = next((group for _, controllers, group in memberships if controllers == "memory"), None)
        if own_group is None:
            # Version 2 allows no group below one that has processes, so systemd has to make it.
            require("systemd-run")
            manager = "--system" if os.geteuid() == 0 else "--user"
            limits = [f"--property=MemoryMax={mib}M", "--property=MemorySwapMax=0"]
            return ["systemd-run", manager, "--scope", "--quiet", *limits]
        try:
            group = Path(tempfile.mkdtemp(prefix="tetrarch-", dir=f"/sys/fs/cgroup/memory{own_group}"))
        except OSError as error:
            raise Failure(f"cannot create a control group to cap the memory, which needs root: {error}") from error
        self.cleanup.callback(group.rmdir)
        (group / "memory.limit_in_bytes").write_text(f"{mib}M")
        (group / "memory.swappiness").write_text("0")
        return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(group / "cgroup.procs")]

    def start(
        self, name: str, command: list[str], memory_cap: int | None = None, **options: Any
    ) -> subprocess.Popen[bytes]:
        """`memory_cap` is in MiB. `options` are those of `subprocess.Popen`."""
        if memory_cap:
            command = self.memory_cap(memory_cap) + command
        options.setdefault("stdin", subprocess.DEVNULL)
        with (self.directory / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log, **options)
        self.cleanup.callback(kill, process)
        return process


class Cluster:
    """Three nodes with a listener for etcd's API for each of one or two namespaces, which it does not create.

    They reach each other at their own ports plus `proxy_offset`.
    """

    def __init__(
        self, servers: Servers, binary: str, namespaces: list[str], base_port: int = BASE_PORT, proxy_offset: int = 0
    ) -> None:
        self.founders = ",".join(f"{node}=127.0.0.1:{base_port + proxy_offset + node}" for node in NODES)
        self.base_port = base_port
        self.servers = servers
        self.binary = binary
        self.namespaces = namespaces
        self.addresses = {node: f"127.0.0.1:{base_port + node}" for node in NODES}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        for node in NODES:
            self.start(node)
        wait_for("the cluster", self.is_whole)

    def etcd_port(self, namespace: str, node: int) -> int:
        return self.base_port + 10 * (1 + self.namespaces.index(namespace)) + node

    def start(self, node: int) -> None:
        name = f"node-{node}"
        command = [self.binary, "serve", f"--node={node}", f"--listen={self.addresses[node]}"]
        command.append(f"--data-dir={self.servers.directory / name}")
        command.append(f"--founders={self.founders}")
        command += [f"--etcd-listen={ns}=127.0.0.1:{self.etcd_port(ns, node)}" for ns in self.namespaces]
        self.processes[node] = self.servers.start(name, command)

    def attempt(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        endpoints = ",".join(self.addresses.values())
        command = [self.binary, *arguments, f"--endpoint={endpoints}", "--timeout=30s", "--json"]
        return subprocess.run(command, capture_output=True, text=True, check=False, timeout=300)

    def run(self, *arguments: str) -> None:
        """Runs a command of `tetrarch` that must succeed."""
        result = self.attempt(*arguments)
        if result.returncode != 0:
            raise Failure(f"tetrarch {' '.join(arguments)}: {result.stdout}{result.stderr}")

    def status(self) -> Json:
        """Returns the status of the cluster, which is empty if no node answers."""
        for node, process in self.processes.items():
            if process.poll() is not None:
                raise Failure(f"node {node} has ended with status {process.returncode}")
        status: Json = json.loads(self.attempt("cluster", "status").stdout or "{}")
        return status

    def is_whole(self) -> bool:
        """Whether all nodes are reachable and all groups have a leader."""
        status = self.status()
        reachable = [node for node in status.get("nodes", []) if node["reachable"]]
        return len(reachable) == len(NODES) and all(group["leader"] for group in status["groups"])


def argument_parser(description: str | None) -> argparse.ArgumentParser:
    """Returns a parser of the arguments that all tests have."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", help="the tetrarch program")
    seed = os.environ.get("TETRARCH_SEED") or random.randrange(1 << 30)
    parser.add_argument("--seed", type=int, default=seed, help="default: TETRARCH_SEED, or a random one")
    return parser


def run_test(test: Callable[[Servers, argparse.Namespace], None], arguments: argparse.Namespace) -> None:
    """Runs a test in a new directory, and exits with 1 if it fails."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    print(f"seed {arguments.seed}", flush=True)
    directory = Path(tempfile.mkdtemp(prefix="tetrarch-etcd-"))
    try:
        binary = shutil.which(arguments.binary)
        if not binary:
            raise Failure(
                f"{arguments.binary} is not a program: `cargo build --release` builds target/release/tetrarch"
            )
        arguments.binary = os.path.abspath(binary)
        with ExitStack() as cleanup:
            test(Servers(directory, cleanup), arguments)
    except (Failure, *NETWORK_ERRORS) as failure:
        if any(directory.iterdir()):
            sys.exit(f"FAILED: {failure}\nlogs and data are in {directory}")
        directory.rmdir()
        sys.exit(f"FAILED: {failure}")
    shutil.rmtree(directory)
    print("ok")
