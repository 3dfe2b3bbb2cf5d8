#!/usr/bin/env python3
"""Compares Tetrarch with a real etcd 3.5, through the JSON gateway.

Both get the same random requests, ours at changing nodes. Responses, errors and the events of watches must be
equal, revisions included. Then `tetrarch etcd copy` copies the etcd, and the copy must have its keys and leases.

Left out of the comparison: the ids of cluster and member, the term, the remaining time of leases, and orders
that etcd does not define. Needs `etcd` in PATH.
"""

import argparse
import base64
import http.client
import json
import random
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "kit"))
from servers import (  # noqa: E402
    NODES,
    OTHER_PORT,
    Cluster,
    Failure,
    Json,
    Servers,
    argument_parser,
    require,
    run_test,
    wait_for,
)

# Keys that are prefixes and neighbours of each other, with bytes that need escaping.
KEYS = sorted([b"\x01", b"/", b"/k", b"/k\x00", b"/k/", b"/k/x", b"/k/y", b"/k0", b"k", b"{k}", b"\xc3\x28", b"\xff"])
LEASES = (7, 8, 1 << 40, (1 << 63) - 1)
SORT_FIELDS = {"VERSION": "version", "CREATE": "create_revision", "MOD": "mod_revision", "VALUE": "value"}
EVERYTHING = {"key": "AA==", "range_end": "AA=="}
LOCAL_FIELDS = ("cluster_id", "member_id", "raft_term")


def encode(data: bytes) -> str:
    return base64.b64encode(data).decode()


def without_local_fields(fields: Json) -> Json:
    return {name: value for name, value in fields.items() if name not in LOCAL_FIELDS}


def post(port: int, path: str, request: Json) -> tuple[http.client.HTTPConnection, http.client.HTTPResponse]:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    connection.request("POST", f"/v3/{path}", json.dumps(request))
    return connection, connection.getresponse()


def call(port: int, path: str, request: Json) -> Json:
    """Returns a response with its HTTP status, without what may differ between servers."""
    connection, response = post(port, path, request)
    with closing(connection):
        body: Json = json.load(response, object_hook=without_local_fields)
    if response.status != 200:
        return {"status": response.status, "code": body.get("code"), "message": body.get("message")}
    if path == "lease/timetolive":
        body["TTL"] = int(body.get("TTL", 0)) > 0
        body.get("keys", []).sort()
    elif path == "lease/leases":
        body.get("leases", []).sort(key=lambda lease: lease["ID"])
    elif field := SORT_FIELDS.get(request.get("sort_target", "")):
        # Ties have no order, so the order of the field is compared apart from the rows.
        rows = body.get("kvs", [])
        body["order"] = [row.get(field) for row in rows]
        rows.sort(key=lambda row: row["key"])
    return {"status": 200, **body}


def expect_equal(what: str, theirs: object, ours: object) -> None:
    if isinstance(theirs, list) and isinstance(ours, list) and len(theirs) == len(ours):
        for index, (their_item, our_item) in enumerate(zip(theirs, ours, strict=True)):
            expect_equal(f"{what}, item {index}", their_item, our_item)
    if theirs != ours:
        shown = [json.dumps(side, sort_keys=True)[:3000] for side in (theirs, ours)]
        raise Failure(f"{what}\n  etcd:     {shown[0]}\n  Tetrarch: {shown[1]}")


class Watch:
    """A watch whose events are read one by one, however the server has packed them."""

    def __init__(self, port: int, request: Json) -> None:
        self.connection, self.response = post(port, "watch", {"create_request": request})
        self.created = self.message()
        self.events = self.unpack()

    def message(self) -> Json:
        line = self.response.readline()
        if not line.startswith(b'{"result"'):
            raise Failure(f"the watch at port {self.connection.port} ended with {line!r}")
        result: Json = json.loads(line, object_hook=without_local_fields)["result"]
        return result

    def unpack(self) -> Iterator[Json]:
        while not (message := self.message()).get("canceled"):
            yield from message.get("events", [])
        yield {"compact_revision": message.get("compact_revision")}

    def read_to(self, revision: int) -> list[Json]:
        """Returns the events up to the first one of at least this revision, or up to the cancellation."""
        events = []
        for event in self.events:
            events.append(event)
            if "kv" in event and int(event["kv"]["mod_revision"]) >= revision:
                break
        return events

    def close(self) -> None:
        self.response.close()
        self.connection.close()


class Requests:
    """Draws requests, some of which are invalid."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.revision = 1
        self.compacted = 0

    def sometimes(self, chance: float, **fields: Any) -> Json:
        """Returns each of the fields with this chance."""
        return {name: value for name, value in fields.items() if self.random.random() < chance}

    def some_revision(self) -> int:
        return self.random.randint(max(1, self.compacted - 3), self.revision + 2)

    def value(self) -> str:
        return encode(self.random.choice([b"", b"0", b"1", self.random.randbytes(20)]))

    def span(self, keys: list[bytes]) -> Json:
        """Returns one key, or a range between two keys, which may be empty."""
        ends = [encode(self.random.choice(keys)) for _ in range(2)]
        return {"key": ends[0], **self.sometimes(0.5, range_end=ends[1])}

    def open_span(self) -> Json:
        return self.span(KEYS) | self.sometimes(0.25, range_end="AA==")

    def put(self, keys: list[bytes]) -> Json:
        request = {"key": encode(self.random.choice(keys)), "value": self.value()}
        request |= self.sometimes(0.3, prev_kv=True, lease=self.random.choice(LEASES))
        return request | self.sometimes(0.05, ignore_value=True, ignore_lease=True)

    def read(self) -> Json:
        request = self.open_span() | self.sometimes(0.3, limit=self.random.randint(1, 4), revision=self.some_revision())
        request |= self.sometimes(0.1, keys_only=True, count_only=True, sort_order="DESCEND")
        for bound in ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"):
            request |= self.sometimes(0.07, **{bound: self.some_revision()})
        return request

    def sorted_read(self) -> Json:
        order = self.random.choice(["ASCEND", "DESCEND"])
        return self.open_span() | {"sort_target": self.random.choice(list(SORT_FIELDS)), "sort_order": order}

    def condition(self) -> Json:
        operands: list[Json] = [
            {"target": "VERSION", "version": self.random.randint(0, 3)},
            {"target": "CREATE", "create_revision": self.random.choice([0, self.some_revision()])},
            {"target": "MOD", "mod_revision": self.random.choice([0, self.some_revision()])},
            {"target": "VALUE", "value": self.value()},
            {"target": "LEASE", "lease": self.random.choice([0, *LEASES])},
        ]
        result = self.random.choice(["EQUAL", "NOT_EQUAL", "LESS", "GREATER"])
        return self.open_span() | self.random.choice(operands) | {"result": result}

    def transaction(self) -> Json:
        # etcd does not always notice a put and a delete of one key, so they get different keys.
        cut = self.random.randint(2, len(KEYS) - 2)
        put_keys, deleted_keys = self.random.sample([KEYS[:cut], KEYS[cut:]], 2)

        def step(depth: int) -> Json:
            match self.random.randrange(7 if depth < 2 else 6):
                case 0 | 1 | 2:
                    return {"request_put": self.put(put_keys)}
                case 3:
                    return {"request_delete_range": self.span(deleted_keys) | self.sometimes(0.5, prev_kv=True)}
                case 4 | 5:
                    return {"request_range": self.read()}
                case _:
                    return {"request_txn": level(depth + 1)}

        def level(depth: int) -> Json:
            branches = {
                name: [step(depth) for _ in range(self.random.randint(0, 3))] for name in ("success", "failure")
            }
            return {"compare": [self.condition() for _ in range(self.random.randint(0, 2))], **branches}

        return level(0)

    def next(self) -> tuple[str, Json]:
        """Returns a path of the gateway, and a request for it."""
        lease = {"ID": self.random.choice(LEASES)}
        weighted: list[tuple[int, str, Json]] = [
            (25, "kv/put", self.put(KEYS)),
            (18, "kv/range", self.read()),
            (4, "kv/range", self.sorted_read()),
            (5, "kv/deleterange", self.open_span() | self.sometimes(0.5, prev_kv=True)),
            (30, "kv/txn", self.transaction()),
            (1, "kv/compaction", {"revision": self.some_revision()}),
            (5, "lease/grant", lease | {"TTL": 86400}),
            (2, "lease/revoke", lease),
            (2, "lease/timetolive", lease | {"keys": True}),
            (1, "lease/leases", {}),
            (3, "watch", self.watch()),
        ]
        _, path, request = self.random.choices(weighted, [weight for weight, _, _ in weighted])[0]
        return path, request

    def watch(self) -> Json:
        first, last = sorted(self.random.sample(KEYS, 2))
        start = min(self.some_revision(), self.revision)
        # At the compacted revision itself, etcd has lost the previous values.
        request = {"key": encode(first), "start_revision": start + (start == self.compacted)}
        filters = [self.random.choice(["NOPUT", "NODELETE"])]
        return (
            request | self.sometimes(0.6, range_end=encode(last), prev_kv=True) | self.sometimes(0.3, filters=filters)
        )


class Comparison:
    """Sends each request to both servers, while one watch on each follows all keys."""

    def __init__(self, our_ports: list[int], seed: int) -> None:
        self.our_ports = our_ports
        self.requests = Requests(seed)
        self.counts: Counter[str] = Counter()
        self.followers = self.open_watches(EVERYTHING | {"prev_kv": True})

    def ports(self) -> tuple[int, int]:
        return OTHER_PORT, self.requests.random.choice(self.our_ports)

    def send(self, path: str, request: Json) -> Json:
        theirs, ours = (call(port, path, request) for port in self.ports())
        expect_equal(f"request {self.counts.total()}: {path} {json.dumps(request)}", theirs, ours)
        self.counts[path if theirs["status"] == 200 else "refused"] += 1
        self.requests.revision = int(theirs.get("header", {}).get("revision", self.requests.revision))
        return theirs

    def open_watches(self, request: Json) -> list[Watch]:
        watches = [Watch(port, request) for port in self.ports()]
        expect_equal(f"creation of the watch {json.dumps(request)}", *(watch.created for watch in watches))
        return watches

    def compare_events(self, what: str, watches: list[Watch], revision: int) -> None:
        theirs, ours = (watch.read_to(revision) for watch in watches)
        expect_equal(f"events of {what}", theirs, ours)
        self.counts["events"] += len(theirs)

    def catch_up(self) -> None:
        self.send("kv/put", {"key": encode(b"mark")})
        self.compare_events("the watch of all keys", self.followers, self.requests.revision)

    def replay(self, request: Json) -> None:
        watches = self.open_watches(request)
        # One of these two writes passes any filter, and ends the reading.
        self.send("kv/put", {"key": request["key"]})
        end = self.requests.revision
        self.send("kv/deleterange", {"key": request["key"]})
        self.compare_events(f"the watch {json.dumps(request)}", watches, end)
        self.counts["watch"] += 1
        for watch in watches:
            watch.close()

    def step(self) -> None:
        path, request = self.requests.next()
        if path == "watch":
            self.replay(request)
        elif path == "kv/compaction":
            # A compaction could overtake a watch that has not been read.
            self.catch_up()
            if self.send(path, request)["status"] == 200:
                self.requests.compacted = request["revision"]
        else:
            self.send(path, request)


def contents(port: int) -> list[Json]:
    """Returns all keys with their values, revisions and leases, and then all leases with their keys."""
    rows = call(port, "kv/range", EVERYTHING).get("kvs", [])
    items = [{field: row.get(field) for field in ("key", "lease", *SORT_FIELDS.values())} for row in rows]
    for lease in call(port, "lease/leases", {}).get("leases", []):
        state = call(port, "lease/timetolive", lease | {"keys": True})
        items.append({field: state.get(field) for field in ("ID", "TTL", "keys")})
    return items


def check_copy(cluster: Cluster, source_url: str, comparison: Comparison) -> None:
    # Whatever the random requests have left, the copy gets many keys, a large value and leases.
    for lease in (100, 101):
        comparison.send("lease/grant", {"ID": lease, "TTL": 86400})
    for batch in range(25):
        puts = [{"key": encode(b"many/%d/%d" % (batch, n)), "value": comparison.requests.value()} for n in range(100)]
        puts[0]["lease"] = "100"
        comparison.send("kv/txn", {"success": [{"request_put": put} for put in puts]})
    comparison.send(
        "kv/put", {"key": encode(b"large"), "value": encode(comparison.requests.random.randbytes(1_400_000))}
    )
    comparison.catch_up()

    cluster.run("etcd", "copy", "--from", source_url, "copied")
    expected = contents(OTHER_PORT)
    for node in NODES:
        expect_equal(f"the copy at node {node}", expected, contents(cluster.etcd_port("copied", node)))
    print(f"the copy has the same {len(expected)} keys and leases")


def test(servers: Servers, arguments: argparse.Namespace) -> None:
    require("etcd")
    url, peer_url = (f"http://127.0.0.1:{OTHER_PORT + n}" for n in (0, 1))
    flags = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}", f"--listen-peer-urls={peer_url}"]
    flags += [f"--initial-advertise-peer-urls={peer_url}", f"--initial-cluster=default={peer_url}"]
    servers.start("etcd", ["etcd", f"--data-dir={servers.directory / 'etcd'}", *flags])
    cluster = Cluster(servers, arguments.binary, ["compared", "copied"])
    cluster.run("ns", "create", "compared", "--layout=etcd")
    our_ports = [cluster.etcd_port("compared", node) for node in NODES]
    wait_for(
        "both stores",
        lambda: all(call(port, "kv/range", EVERYTHING)["status"] == 200 for port in [OTHER_PORT, *our_ports]),
    )
    version = call(OTHER_PORT, "maintenance/status", {})["version"]
    if not version.startswith("3.5."):
        raise Failure(f"the etcd in PATH is {version}; the reference is etcd 3.5, from github.com/etcd-io/etcd")

    comparison = Comparison(our_ports, arguments.seed)
    for _ in range(arguments.requests):
        comparison.step()
    comparison.catch_up()
    print(
        f"equal to etcd {version}:",
        ", ".join(f"{n} {name}" for name, n in sorted(comparison.counts.items())),
        flush=True,
    )
    check_copy(cluster, url, comparison)


if __name__ == "__main__":
    parser = argument_parser(__doc__)
    parser.add_argument("--requests", type=int, default=3000, help="default: %(default)s")
    run_test(test, parser.parse_args())
