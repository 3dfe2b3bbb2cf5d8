#!/usr/bin/env python3
"""Runs unchanged applications against three nodes, and kills the node that leads their keys.

vault        two servers keep their secrets, and the standby takes over
traefik      routes follow their keys while each node is killed in turn
etcd-client  this crate calls the services Lock and Election, and competes with etcdctl, in both layouts

`micromamba create -p DIR -c conda-forge vault=2.0.1 traefik=3.7.1` puts the first two into DIR/bin. Cargo downloads
the crate, whose build needs `apt-get install protobuf-compiler`. `etcdctl` must be in PATH too.
"""

import argparse
import http.client
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "kit"))
from servers import (  # noqa: E402
    NODES,
    OTHER_PORT,
    Cluster,
    Failure,
    Json,
    Servers,
    argument_parser,
    expect,
    kill,
    require,
    run_test,
    wait_for,
)

# Each namespace is named after its layout.
LAYOUTS = ["etcd", "kubernetes"]
LOCK_CLIENT = Path(__file__).resolve().parent / "lock_client/Cargo.toml"
LOCK = "/locks/job"


def output(*command: str) -> str:
    result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=600)
    if result.returncode != 0:
        raise Failure(f"{' '.join(command)}: {result.stdout}{result.stderr}")
    return result.stdout


def request(port: int, method: str, path: str, body: Json | None = None, token: str = "") -> tuple[int, bytes]:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=90)) as connection:
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        connection.request(method, path, json.dumps(body) if body else None, headers)
        response = connection.getresponse()
        return response.status, response.read()


class Store:
    """One namespace of the cluster."""

    def __init__(self, cluster: Cluster, namespace: str = "etcd") -> None:
        self.cluster = cluster
        self.namespace = namespace

    def urls(self, *nodes: int) -> str:
        return ",".join(f"http://127.0.0.1:{self.cluster.etcd_port(self.namespace, node)}" for node in nodes or NODES)

    def etcdctl(self, *arguments: str) -> list[str]:
        return ["etcdctl", f"--endpoints={self.urls()}", "--dial-timeout=30s", "--command-timeout=30s", *arguments]

    def count(self, prefix: str) -> int:
        return len(output(*self.etcdctl("get", "--prefix", "--keys-only", prefix)).split())

    def leader(self, key: str = "any") -> int:
        _, route = request(self.cluster.base_port + 1, "GET", f"/v1/route?ns={self.namespace}&key={key}")
        leaders = {group["id"]: group["leader"] for group in self.cluster.status()["groups"]}
        return int(leaders[json.loads(route)["group"]])

    @contextmanager
    def without(self, node: int) -> Iterator[None]:
        """Kills a node, waits for the failover, and starts the node again after the block."""
        kill(self.cluster.processes.pop(node))

        def has_failed_over() -> bool:
            leaders = {group["leader"] for group in self.cluster.status().get("groups", [])}
            return bool(leaders) and leaders.isdisjoint({None, node})

        wait_for("new leaders", has_failed_over)
        yield
        self.cluster.start(node)
        wait_for("the cluster", self.cluster.is_whole)


class Vault:
    """A server of Vault, at two ports."""

    def __init__(self, servers: Servers, store: Store, port: int) -> None:
        self.port = port
        self.token = ""
        api, peer = f"127.0.0.1:{port}", f"127.0.0.1:{port + 1}"
        settings = {
            "api_addr": f"http://{api}",
            "cluster_addr": f"https://{peer}",
            "disable_mlock": True,
            "listener": {"tcp": {"address": api, "cluster_address": peer, "tls_disable": True}},
            "storage": {"etcd": {"address": store.urls(), "ha_enabled": "true"}},
        }
        path = servers.directory / f"vault-{port}.json"
        path.write_text(json.dumps(settings))
        # Without a bus address, a library of Vault starts a D-Bus daemon that outlives it.
        env = {"PATH": os.environ["PATH"], "HOME": str(servers.directory), "DBUS_SESSION_BUS_ADDRESS": "/dev/null"}
        self.process = servers.start(path.stem, ["vault", "server", f"-config={path}"], env=env)
        self.wait_until("uninitialized", 501)

    def wait_until(self, state: str, status: int) -> None:
        wait_for(f"Vault to be {state}", lambda: request(self.port, "GET", "/v1/sys/health")[0] == status)

    def call(self, method: str, path: str, **body: object) -> Json:
        status, text = request(self.port, method, f"/v1/{path}", body, self.token)
        if status >= 300:
            raise Failure(f"Vault, {method} {path}: {status} {text!r}")
        return dict(json.loads(text or "{}"))


def vault(servers: Servers, cluster: Cluster) -> None:
    store = Store(cluster)
    active, standby = (Vault(servers, store, OTHER_PORT + offset) for offset in (0, 2))
    created = active.call("PUT", "sys/init", secret_shares=1, secret_threshold=1)
    for server, state, status in ((active, "active", 200), (standby, "a standby", 429)):
        server.token = created["root_token"]
        server.call("PUT", "sys/unseal", key=created["keys"][0])
        server.wait_until(state, status)
    active.call("POST", "sys/mounts/kv", type="kv")
    names = [f"secret-{number:02}" for number in range(40)]
    for name in names[:20]:
        active.call("PUT", f"kv/{name}", value=name)
    with store.without(store.leader()):
        for name in names[20:]:
            active.call("PUT", f"kv/{name}", value=name)
        active.call("DELETE", f"kv/{names.pop(0)}")
        expect("the first server is still active", active.call("GET", "sys/leader")["is_self"], True)
        kill(active.process)
        standby.wait_until("active", 200)
        expect("names", standby.call("LIST", "kv/")["data"]["keys"], names)
        expect("secrets", [standby.call("GET", f"kv/{name}")["data"]["value"] for name in names], names)
    print(f"Vault {standby.call('GET', 'sys/health')['version']}: ok", flush=True)
    kill(standby.process)


def traefik(servers: Servers, cluster: Cluster) -> None:
    store, port, router = Store(cluster), OTHER_PORT + 4, "traefik/http/routers/test"

    def route(number: int) -> None:
        output(*store.etcdctl("put", f"{router}/rule", f"Path(`/{number}`)"))
        wait_for(f"the route /{number}", lambda: request(port, "GET", f"/{number}")[0] == 200)
        expect("the previous route", request(port, "GET", f"/{number - 1}")[0], 404)

    output(*store.etcdctl("put", f"{router}/service", "ping@internal"))
    flags = [
        f"--providers.etcd.endpoints={store.urls().replace('http://', '')}",
        f"--entrypoints.test.address=127.0.0.1:{port}",
        "--ping.entrypoint=test",
        "--ping.manualrouting",
        "--global.checknewversion=false",
        "--global.sendanonymoususage=false",
    ]
    process = servers.start("traefik", ["traefik", *flags])
    route(0)
    # One of them has the watch.
    for node in NODES:
        with store.without(node):
            route(node)
    kill(process)
    print(f"Traefik {output('traefik', 'version').split()[1]}: ok", flush=True)


class Client:
    """A process that holds or wants the lock, and prints what it has got."""

    def __init__(self, store: Store, name: str, command: list[str]) -> None:
        self.store = store
        self.log = store.cluster.servers.directory / f"{name}-{store.namespace}.log"
        self.process = store.cluster.servers.start(self.log.stem, command, stdin=subprocess.PIPE, bufsize=0)

    def send(self, line: str) -> None:
        assert self.process.stdin
        self.process.stdin.write(f"{line}\n".encode())

    def printed(self, start: str) -> list[str]:
        """Returns the rest of the lines with this start."""
        return [line.removeprefix(start) for line in self.log.read_text().splitlines() if line.startswith(start)]

    def wait_for(self, start: str) -> str:
        wait_for(f"{start!r} in {self.log}", lambda: self.printed(start))
        return self.printed(start)[0]

    def call(self, line: str, wanted: str = "ok") -> None:
        self.send(line)
        result = self.wait_for(f"{line}: ")
        # The text of an error is in quotes.
        if result != wanted and f'"{wanted}"' not in result:
            raise Failure(f"etcd-client, {line}: {result}, not {wanted}")

    def expect_waiting(self, start: str) -> None:
        """Fails if the client has printed such a line although it is second in the queue."""
        wait_for("a holder and a waiter", lambda: self.store.count(f"{LOCK}/") == 2)
        expect(f"the output of the waiter in {self.log}", self.printed(start), [])


def locks(store: Store, client: Client, leader: int) -> None:
    client.call("lock first")
    other = Client(store, "etcdctl-lock", store.etcdctl("lock", "--ttl=60", LOCK))
    other.expect_waiting(LOCK)
    client.call("unlock first")
    other.wait_for(LOCK)
    client.send("lock second")
    client.expect_waiting("lock second")
    with store.without(leader):
        client.expect_waiting("lock second")
        other.process.terminate()
        expect("the lock after the failover", client.wait_for("lock second: "), "ok")
        client.call("unlock second")


def elections(store: Store, client: Client, leader: int) -> None:
    client.call("leader none", "election: no leader")
    client.call("campaign a")
    client.call("observe")
    client.wait_for("observed a")
    other = Client(store, "etcdctl-elect", store.etcdctl("elect", LOCK, "c"))
    client.call("proclaim b")
    other.expect_waiting(LOCK)
    client.call("resign")
    other.wait_for(LOCK)
    client.call("leader other", "c")
    client.call("proclaim late", "election: not leader")
    client.send("campaign d")
    client.expect_waiting("campaign d")
    with store.without(leader):
        client.expect_waiting("campaign d")
        other.process.terminate()
        expect("the campaign after the failover", client.wait_for("campaign d: "), "ok")
        client.wait_for("observed d")
    expect("observed leaders", client.printed("observed "), ["a", "b", "c", "d"])


def etcd_client(_: Servers, cluster: Cluster) -> None:
    target = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "tetrarch/lock-client"
    output("cargo", "build", "--locked", f"--manifest-path={LOCK_CLIENT}", f"--target-dir={target}")
    for layout in LAYOUTS:
        for scenario in (locks, elections):
            store = Store(cluster, layout)
            leader = store.leader(f"{LOCK}/")
            # The calls themselves must outlast the failover, so their node is another one.
            url = store.urls(next(node for node in NODES if node != leader))
            client = Client(store, scenario.__name__, [str(target / "debug/lock-client"), url, LOCK])
            scenario(store, client, leader)
            kill(client.process)
            print(f"etcd-client, {scenario.__name__} in the layout {layout}: ok", flush=True)


# Each test, with the programs that it needs.
TESTS = {
    "vault": (vault, ["vault"]),
    "traefik": (traefik, ["traefik", "etcdctl"]),
    "etcd-client": (etcd_client, ["cargo", "protoc", "etcdctl"]),
}


def test(servers: Servers, arguments: argparse.Namespace) -> None:
    chosen = [TESTS[name] for name in arguments.only or TESTS]
    require(*(program for _, programs in chosen for program in programs))
    cluster = Cluster(servers, arguments.binary, LAYOUTS)
    for layout in LAYOUTS:
        cluster.run("ns", "create", layout, f"--layout={layout}")
    for run, _ in chosen:
        run(servers, cluster)


if __name__ == "__main__":
    parser = argument_parser(__doc__)
    parser.add_argument("--only", action="append", choices=TESTS, help="default: all")
    run_test(test, parser.parse_args())
