#!/usr/bin/env python3
"""Runs two kube-apiservers on a namespace with the layout `kubernetes`, while nodes die and groups split and merge.

Writers create, update and delete objects of five types through both API servers, and each type is watched on
both. Afterwards:

  * every acknowledged write is an event of both watches, once, and with its resource version;
  * every other event is a write whose outcome was unknown;
  * both watches have the same events, in the order of the resource versions;
  * the events add up to what both API servers list.

A watch that cannot be resumed fails the test. Needs `kube-apiserver` (1.34) and `openssl` in PATH.
"""

import argparse
import functools
import http.client
import itertools
import json
import random
import secrets
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "kit"))
from servers import (  # noqa: E402
    NETWORK_ERRORS,
    NODES,
    OTHER_PORT,
    Cluster,
    Failure,
    Json,
    Servers,
    argument_parser,
    kill,
    require,
    run_test,
    wait_for,
)

NAMESPACE = "load"
WRITERS_PER_TYPE = 2
# The number of groups at the start, and then in each round.
FIRST_GROUPS = 2
GROUPS = (4, 8, 3, 6, 2)
CUSTOM_DEFINITION = {
    "metadata": {"name": "gadgets.tetrarch.test"},
    "spec": {
        "group": "tetrarch.test",
        "scope": "Namespaced",
        "names": {"plural": "gadgets", "kind": "Gadget"},
        "versions": [
            {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
        ],
    },
}


class Change(NamedTuple):
    """A write or its event. `step` counts the writes of an object; a deletion has the step of the last write."""

    kind: str
    name: str
    step: int


@dataclass
class Resource:
    """A resource type, with what was written to it and seen of it."""

    plural: str
    group_path: str
    template: Json = field(default_factory=dict)
    # The resource version of each write. The response to a deletion has none.
    acknowledged: dict[Change, int | None] = field(default_factory=dict)
    unknown: set[Change] = field(default_factory=set)
    # The events with their resource versions, by the port of the API server.
    seen: dict[int, list[tuple[Change, int]]] = field(default_factory=dict)

    @property
    def path(self) -> str:
        return f"{self.group_path}/namespaces/{NAMESPACE}/{self.plural}"

    def body(self, change: Change, version: int | None) -> Json:
        metadata = {"name": change.name, "labels": {"step": str(change.step)}, "resourceVersion": str(version or "")}
        return self.template | {"metadata": metadata}


def version_of(item: Json) -> int:
    return int(item["metadata"]["resourceVersion"])


class ApiServer:
    """A kube-apiserver, and a client of it."""

    def __init__(self, servers: Servers, port: int, endpoints: list[str], token: str, *more_flags: str) -> None:
        directory = servers.directory
        flags = {
            "etcd-servers": ",".join(endpoints),
            "etcd-compaction-interval": "45s",
            "bind-address": "127.0.0.1",
            "advertise-address": "127.0.0.1",
            "endpoint-reconciler-type": "none",
            "secure-port": port,
            "cert-dir": directory,
            "tls-cert-file": directory / "cert.pem",
            "tls-private-key-file": directory / "key.pem",
            "token-auth-file": directory / "tokens.csv",
            "service-cluster-ip-range": "192.0.2.0/24",
            "service-account-issuer": "https://127.0.0.1",
            "service-account-key-file": directory / "key.pem",
            "service-account-signing-key-file": directory / "key.pem",
        }
        self.port = port
        self.headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        self.tls = ssl.create_default_context(cafile=directory / "cert.pem")
        command = ["kube-apiserver", *(f"--{k}={v}" for k, v in flags.items()), *more_flags]
        self.process = servers.start(f"apiserver-{port}", command)
        wait_for(f"the API server at {port}", self.is_ready, 180)

    def is_ready(self) -> bool:
        if self.process.poll() is not None:
            raise Failure(f"the API server at {self.port} has ended")
        return self.send("GET", "/readyz")[0] == 200

    def connect(self, timeout: float | None) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection("127.0.0.1", self.port, timeout=timeout, context=self.tls)

    def send(self, method: str, path: str, body: Json | None = None) -> tuple[int, bytes]:
        with closing(self.connect(90)) as connection:
            connection.request(method, path, json.dumps(body) if body else None, self.headers)
            response = connection.getresponse()
            return response.status, response.read()

    def must(self, method: str, path: str, body: Json | None = None) -> Json:
        status, text = self.send(method, path, body)
        if status >= 300:
            raise Failure(f"{method} {path} at {self.port}: {status} {text!r}")
        answer: Json = json.loads(text)
        return answer


def create_credentials(servers: Servers) -> str:
    """Writes the certificate and the token file of the API servers, and returns the token."""
    command = "openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=apiserver -keyout key.pem -out cert.pem"
    subprocess.run(
        [*command.split(), "-addext", "subjectAltName=IP:127.0.0.1"],
        cwd=servers.directory,
        check=True,
        capture_output=True,
    )
    token = secrets.token_hex()
    (servers.directory / "tokens.csv").write_text(f"{token},tester,1,system:masters\n")
    return token


def start_api_servers(servers: Servers, cluster: Cluster) -> list[ApiServer]:
    token = create_credentials(servers)
    endpoints = [f"http://127.0.0.1:{cluster.etcd_port('kube', node)}" for node in NODES]
    # Without a cache, watches and lists of secrets go to the store, like those of events.
    return [ApiServer(servers, OTHER_PORT + n, endpoints, token, "--watch-cache-sizes=secrets#0") for n in (0, 1)]


class Load:
    """The writers and watchers, each in a thread."""

    def __init__(self, apis: list[ApiServer], resources: list[Resource], seed: int) -> None:
        self.apis = apis
        self.resources = resources
        self.stopping = threading.Event()
        self.errors: list[Exception] = []
        self.writers: list[threading.Thread] = []
        for resource in resources:
            for api in apis:
                resource.seen[api.port] = []
                self.spawn(self.watch, resource, api, version_of(api.must("GET", resource.path)))
        for resource, number in itertools.product(resources, range(WRITERS_PER_TYPE)):
            self.writers.append(
                self.spawn(self.write, resource, number, random.Random(f"{seed} {resource.plural} {number}"))
            )

    def spawn(self, target: Callable[..., None], *arguments: object) -> threading.Thread:
        def run() -> None:
            try:
                target(*arguments)
            except Exception as error:  # noqa: BLE001 - the main thread raises it
                self.errors.append(error)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def wait_for(self, what: str, is_done: Callable[[], object]) -> None:
        """Waits for a condition, unless a thread fails."""
        wait_for(what, lambda: self.errors or is_done())
        if self.errors:
            raise self.errors[0]

    def apply(self, api: ApiServer, resource: Resource, change: Change, version: int | None) -> bool:
        """Sends a write, records it, and returns whether it was acknowledged."""
        method, path, body = {
            "ADDED": ("POST", resource.path, resource.body(change, None)),
            "MODIFIED": ("PUT", f"{resource.path}/{change.name}", resource.body(change, version)),
            "DELETED": ("DELETE", f"{resource.path}/{change.name}", None),
        }[change.kind]
        try:
            status, text = api.send(method, path, body)
        except NETWORK_ERRORS:
            status, text = 503, b""
        if status < 300:
            resource.acknowledged[change] = version_of(json.loads(text)) if body else None
        elif status == 429 or status >= 500:
            resource.unknown.add(change)
        else:
            # Each object has one writer: a conflict or a missing object means a lost or repeated write.
            raise Failure(f"{method} {path}, {change} after version {version}: {status} {text!r}")
        return status < 300

    def write(self, resource: Resource, number: int, choices: random.Random) -> None:
        """Writes one object after another. An object is left alone after a write with an unknown outcome."""
        for serial in itertools.count():
            name, updates = f"w{number}-{serial}", choices.randint(0, 4)
            changes = [Change("MODIFIED" if step else "ADDED", name, step) for step in range(updates + 1)]
            if choices.random() < 0.5:
                changes.append(Change("DELETED", name, updates))
            version = None
            for change in changes:
                if self.stopping.wait(0.05):
                    return
                if not self.apply(choices.choice(self.apis), resource, change, version):
                    break
                version = resource.acknowledged[change]

    def watch(self, resource: Resource, api: ApiServer, version: int) -> None:
        """Follows a type, and resumes after the last event whenever the API server ends the watch."""
        while api.process.poll() is None:
            with closing(api.connect(None)) as connection:
                connection.request("GET", f"{resource.path}?watch=true&resourceVersion={version}", headers=api.headers)
                response = connection.getresponse()
                for line in response:
                    event = json.loads(line)
                    item = event.get("object", event)
                    if item["kind"] == "Status":
                        if item["code"] == 429 or item["code"] >= 500:
                            break
                        raise Failure(
                            f"the watch of {resource.plural} at {api.port} cannot go on after {version}: {item}"
                        )
                    version = version_of(item)
                    change = Change(event["type"], item["metadata"]["name"], int(item["metadata"]["labels"]["step"]))
                    resource.seen[api.port].append((change, version))
            time.sleep(0.2)

    def wait_for_writes(self) -> None:
        """Waits until each type has got some more acknowledged writes."""
        goals = [(resource, len(resource.acknowledged) + 30) for resource in self.resources]
        self.wait_for("writes to each type", lambda: all(len(r.acknowledged) >= goal for r, goal in goals))

    def finish(self) -> None:
        """Stops the writers, and waits until each watch has seen one last write."""
        self.stopping.set()
        self.wait_for("the writers", lambda: not any(writer.is_alive() for writer in self.writers))
        last = Change("ADDED", "last", 0)
        for resource in self.resources:
            resource.acknowledged[last] = version_of(
                self.apis[0].must("POST", resource.path, resource.body(last, None))
            )
        watches = [events for resource in self.resources for events in resource.seen.values()]
        self.wait_for("the last event of each watch", lambda: all(last in dict(events[-20:]) for events in watches))


def verify(resource: Resource, apis: list[ApiServer]) -> None:
    def expect_none(what: str, port: int, found: list[object]) -> None:
        if found:
            raise Failure(f"{resource.plural} at {port}: {len(found)} {what}, such as {found[:5]}")

    for api in apis:
        events = resource.seen[api.port]
        versions = dict(events)
        acknowledged = resource.acknowledged
        expect_none("writes without an event", api.port, [c for c in acknowledged if c not in versions])
        expect_none(
            "events with another version", api.port, [c for c, v in acknowledged.items() if v and versions[c] != v]
        )
        expect_none("repeated events", api.port, [c for c, v in events if versions[c] != v])
        expect_none("events out of order", api.port, [(a, b) for a, b in itertools.pairwise(events) if a[1] >= b[1]])
        expect_none("events without a write", api.port, list(versions.keys() - acknowledged.keys() - resource.unknown))
        expect_none("events that only one watch has", api.port, list(set(events) ^ set(resource.seen[apis[0].port])))

        latest = {change.name: (change, version) for change, version in events}
        expected = {(c.name, c.step, version) for c, version in latest.values() if c.kind != "DELETED"}
        items = api.must("GET", resource.path)["items"]
        listed = {(i["metadata"]["name"], int(i["metadata"]["labels"]["step"]), version_of(i)) for i in items}
        expect_none("lost objects", api.port, list(expected - listed))
        expect_none("objects that should not exist", api.port, list(listed - expected))
    counts = f"{len(acknowledged)} acknowledged writes, {len(resource.unknown)} unknown, {len(events)} events"
    print(f"{resource.plural}: {counts}, {len(listed)} objects")


def has_groups(cluster: Cluster, wanted: int) -> bool:
    status = cluster.status()
    serving = [group for group in status.get("groups", []) if group["slots"]]
    return len(serving) == wanted and status["resharding"]["state"] == "done"


def disturb(cluster: Cluster, load: Load, rounds: int, choices: random.Random) -> None:
    """In each round, changes the number of groups, and meanwhile kills a node and starts it again."""
    victims = itertools.cycle(choices.sample(NODES, len(NODES)))
    groups, kills, splits, merges = FIRST_GROUPS, 0, 0, 0
    for wanted, victim in zip(itertools.islice(itertools.cycle(GROUPS), rounds), victims, strict=False):
        load.wait_for_writes()
        cluster.run("cluster", "set", f"--groups={wanted}")
        time.sleep(choices.uniform(0, 2))
        load.wait_for("all nodes", cluster.is_whole)
        kill(cluster.processes[victim])
        kills += 1
        # Two nodes must serve. Sometimes the third is back before anybody has missed it.
        if choices.random() < 0.7:
            load.wait_for_writes()
        cluster.start(victim)
        load.wait_for(f"node {victim}", cluster.is_whole)
        load.wait_for(f"{wanted} groups", functools.partial(has_groups, cluster, wanted))
        print(f"from {groups} to {wanted} groups, and node {victim} killed", flush=True)
        splits += max(0, wanted - groups)
        merges += max(0, groups - wanted)
        groups = wanted
    load.wait_for_writes()
    print(f"{kills} kills, {splits} groups added by splits, {merges} removed by merges")
    if not kills or not splits:
        raise Failure("without a kill and a split, the test shows nothing")


def test(servers: Servers, arguments: argparse.Namespace) -> None:
    require("kube-apiserver", "openssl")
    cluster = Cluster(servers, arguments.binary, ["kube"])
    cluster.run("cluster", "set", f"--groups={FIRST_GROUPS}")
    wait_for(f"{FIRST_GROUPS} groups", lambda: has_groups(cluster, FIRST_GROUPS))
    cluster.run("ns", "create", "kube", "--layout=kubernetes")
    apis = start_api_servers(servers, cluster)
    apis[0].must("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE}})
    apis[0].must("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", CUSTOM_DEFINITION)
    resources = [
        Resource("configmaps", "/api/v1"),
        Resource("secrets", "/api/v1"),
        # The keys of events have a lease of the store.
        Resource("events", "/api/v1", {"involvedObject": {"namespace": NAMESPACE}}),
        Resource("leases", "/apis/coordination.k8s.io/v1"),
        Resource("gadgets", "/apis/tetrarch.test/v1", {"apiVersion": "tetrarch.test/v1", "kind": "Gadget"}),
    ]
    wait_for("all types", lambda: all(api.send("GET", r.path)[0] == 200 for api in apis for r in resources))

    load = Load(apis, resources, arguments.seed)
    disturb(cluster, load, arguments.rounds, random.Random(arguments.seed))
    load.finish()
    for resource in resources:
        verify(resource, apis)


if __name__ == "__main__":
    parser = argument_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=10, help="each has one kill; default: %(default)s")
    run_test(test, parser.parse_args())
