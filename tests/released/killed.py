"""Makes the fixtures in killed/: clusters whose nodes all got SIGKILL amid operations.

Paused nodes hold each operation half done. The JSON file has the `proof` of that, and what a test must find; the struct
`Fixture` in tests/cluster/released/killed.rs describes its fields. A fixture is written only after its own release has
reopened it as expected. An attempt that misses the moment is repeated with a new cluster.
"""

import http.client
import itertools
import json
import pathlib
import shutil
import tempfile
import threading
import time
from collections.abc import Iterable
from dataclasses import asdict, dataclass, field

from cluster import (FOUNDERS, HERE, MERGE, NEWCOMER, OPERATION, TEXT, Cluster, Endpoint, Json, Release, key,
                     pack_nodes, until)
from reopening import Fixture, reopen
from responses import json_record, record, value_record, write_json

ATTEMPTS_MAX = 12
# The first format with transactions across groups.
TRANSACTIONS_FORMAT = 3
# The format of the release whose state sync leaves out the records of lost writes.
SYNC_WITHOUT_LOSSES_FORMAT = 2
# The founder that is replaced, and that coordinates the transfers.
LAST = FOUNDERS[-1]
RESHARDING = "/v1/cluster/resharding"
ACCOUNTS = 8
BALANCE = 1000
TRANSFERS_BEFORE_KILL = 12
PAGES = 20
PAGE_BYTES = 200_000
LOSSES = 5
# Longer than the interval in which a node updates its gauge of intents.
GAUGE_S = 0.4
# Shorter than the half second after which a leader asks about an intent.
SETTLE_S = 0.05


class MissedMoment(Exception):
    """An operation was not half done when the nodes were killed."""


def prove(fixture: Fixture, name: str, is_half_done: object, evidence: Json) -> None:
    if not is_half_done:
        raise MissedMoment(f"{name}: {evidence}")
    fixture.proof[name] = evidence


def request(method: str, path: str, headers: dict[str, str], body: str) -> Json:
    return {"method": method, "path": path, "headers": headers, "body": body}


def create_namespaces(cluster: Cluster) -> None:
    cluster.create("to-eventual")
    cluster.create("to-linearizable", mode="eventual", type="counter")
    cluster.create("profiles", mode="eventual", type="map")
    for number in range(ACCOUNTS):
        cluster.node(1).done("PUT", key("default", f"account/{number}"), b"%d" % BALANCE)


def write_rows(cluster: Cluster, fixture: Fixture) -> None:
    """Writes rows of each kind with the release that runs, through all founders."""
    version = cluster.release.version
    one = cluster.node(1)
    for number, node in enumerate(map(cluster.node, FOUNDERS * 2)):
        name = f"{version}/{number}"
        node.done("PUT", key("default", name), b"first", TEXT)
        node.done("PUT", key("default", name), name.encode(), TEXT)
        if number == 0:
            node.done("DELETE", key("default", name))
        fixture.reads.append(record(node, key("default", name), ("etag", "content-type", "kv-version")))
        node.done("PATCH", key("to-linearizable", version), b'{"add":1}', OPERATION)
        node.done("PATCH", key("profiles", version), b'{"%d":true}' % number, MERGE)
    one.done("PUT", key("to-eventual", version), version.encode(), TEXT)
    lease = one.post("/v1/leases", {"ttl": "86400s"})["id"]
    one.done("PUT", key("default", f"{version}/leased"), b"here", {"KV-Lease": lease})
    holder = one.post(f"/v1/ns/default/locks/{version}", {"ttl": "86400s"})
    headers = OPERATION | {"Idempotency-Key": version}
    addition = request("PATCH", key("default", f"{version}/once"), headers, '{"add":5}')
    one.done(addition["method"], addition["path"], addition["body"].encode(), headers)
    fixture.retries.append(addition)
    cluster.converge(["to-linearizable", "profiles"])
    fixture.reads += [
        value_record(addition["path"], b"5"),
        value_record(key("to-linearizable", version), b"6"),
        value_record(key("to-eventual", version), version.encode()),
        record(one, key("profiles", version), ()),
        record(one, key("default", f"{version}/leased"), ("kv-lease",)),
        json_record(f"/v1/ns/default/locks/{version}", {"holder": {"token": holder["token"]}}),
    ]


def force_checkpoints(cluster: Cluster) -> None:
    """Writes more than a mebibyte of log, so that some rows are in checkpoints and later ones only in the log."""
    for number in range(32):
        cluster.node(1).done("PUT", key("default", f"large/{number}"), b"large " * 11_000)
        cluster.node(1).done("DELETE", key("default", f"large/{number}"))


def lose_writes(cluster: Cluster) -> None:
    """Overwrites values that the writer has not seen, and fills the log until those writes have left it."""
    one = cluster.node(1)
    cluster.create("notes", mode="eventual", type="lww")
    for number in range(LOSSES):
        path = key("notes", f"note/{number}") + "?ack=3"
        context = one.done("PUT", path, b"seen").headers["kv-context"]
        one.done("PUT", path, b"lost")
        cluster.node(2).done("PUT", path, b"kept", {"KV-Context": context})
    for _ in range(100):
        one.done("PUT", key("notes", "filler") + "?ack=3", b"x" * 1024)
    for node in map(cluster.node, FOUNDERS):
        until("the log is trimmed", lambda: node.metric("eventual_log_bytes") < 50 * 1024)


def join_newcomer(cluster: Cluster, fixture: Fixture) -> None:
    """Lets the newcomer join. With release 0.2.0, it then lacks the records of lost writes."""
    lacks_losses = cluster.release.format == SYNC_WITHOUT_LOSSES_FORMAT
    if lacks_losses:
        lose_writes(cluster)
    if cluster.token:
        token_file = cluster.folder / "admin.token"
        token_file.touch(0o600)
        token_file.write_text(cluster.token)
        cluster.flags[NEWCOMER] += ["--admin-token-file", str(token_file)]
    cluster.launch(NEWCOMER)
    cluster.wait_for(key("default", "account/0"), [NEWCOMER])
    cluster.converge(["to-linearizable", "profiles"])
    if lacks_losses:
        newcomer = cluster.node(NEWCOMER)
        totals = "/v1/ns/notes/conflicts/totals"
        until("the newcomer has the notes", lambda: newcomer.send("GET", key("notes", "note/0")).body == b"kept")
        lost = {node: cluster.node(node).get(totals)["lost"] for node in (1, NEWCOMER)}
        prove(fixture, "lost_writes_by_node", lost == {1: LOSSES, NEWCOMER: 0}, lost)
        fixture.repairs.append(json_record(totals, {"lost": LOSSES}))


def hold_replacement(cluster: Cluster, fixture: Fixture) -> None:
    """Begins to replace the last founder, and pauses the newcomer when it has its first replica."""
    one = cluster.node(1)
    one.post("/v1/cluster/replace", {"old": LAST, "new": NEWCOMER})

    def groups_of(node: int) -> list[int]:
        groups = one.get("/v1/cluster")["groups"]
        return [group["id"] for group in groups if any(replica["node"] == node for replica in group["replicas"])]

    until("the newcomer has a replica", lambda: set(groups_of(NEWCOMER)) - {0}, interval_s=0)
    cluster.pause(NEWCOMER)
    fixture.replaced = LAST
    fixture.nodes = NEWCOMER


def prove_replacement(cluster: Cluster, fixture: Fixture) -> None:
    status = cluster.node(1).get("/v1/cluster")
    state = next(node["state"] for node in status["nodes"] if node["id"] == LAST)
    voters = {group["id"]: group["voters"] for group in status["groups"]}
    is_voter = any(LAST in nodes for group, nodes in voters.items() if group != 0)
    prove(fixture, "replacement", state != "active" and is_voter, {"state": state, "voters": voters})


def begin_switches(cluster: Cluster, fixture: Fixture) -> None:
    """Begins a mode switch in each direction. They wait for a node that is paused."""
    targets = {"to-linearizable": {"to": "linearizable"}, "to-eventual": {"to": "eventual", "type": "lww"}}
    for name, target in targets.items():
        cluster.node(1).post(f"/v1/namespaces/{name}/switch", target)
        fixture.ends.append(json_record(f"/v1/namespaces/{name}/switch", {"phase": "done"}))
        fixture.reads.append(json_record(f"/v1/namespaces/{name}", {"mode": target["to"]}))
    path = "/v1/namespaces/to-eventual/switch"
    until("a switch has copied its keys", lambda: cluster.node(1).get(path)["phase"] not in ("freezing", "copying"))


def prove_switches(cluster: Cluster, fixture: Fixture) -> None:
    names = ("to-linearizable", "to-eventual")
    phases = {name: cluster.node(1).get(f"/v1/namespaces/{name}/switch")["phase"] for name in names}
    prove(fixture, "switches", phases["to-linearizable"] == "freezing" and phases["to-eventual"] != "stopped", phases)


def begin_resharding(cluster: Cluster, fixture: Fixture) -> None:
    """Begins to split the groups, with so many bytes at so low a rate that the copy takes seconds."""
    for number in range(PAGES):
        path = key("default", f"page/{number}")
        text = b"page %02d " % number
        times = PAGE_BYTES // len(text)
        cluster.node(1).done("PUT", path, text * times)
        fixture.reads.append(value_record(path, text) | {"times": times})
    groups = cluster.groups + 1
    cluster.run("cluster", "set", "--copy-mib-per-s", "1")
    cluster.run("cluster", "set", "--groups", str(groups))
    until("some rows are copied", lambda: cluster.node(1).get(RESHARDING)["copied_bytes"], interval_s=0.02)
    fixture.ends.append(json_record(RESHARDING, {"groups": groups, "state": "done"}))


def prove_resharding(cluster: Cluster, fixture: Fixture) -> None:
    status = cluster.node(1).get(RESHARDING)
    evidence = {name: status[name] for name in ("state", "parents", "children", "copied_bytes")}
    is_partial = 0 < status["copied_bytes"] < PAGES * PAGE_BYTES
    prove(fixture, "resharding", status["state"] == "copying" and is_partial, evidence)


@dataclass
class Load:
    """Writes with idempotency keys, each from a thread of its own. A test retries them all, whatever their outcome."""

    sent: list[Json] = field(default_factory=list)
    acknowledged: list[Json] = field(default_factory=list)
    threads: list[threading.Thread] = field(default_factory=list)

    def send(self, node: Endpoint, write: Json) -> bool:
        """Returns whether the write was acknowledged."""
        self.sent.append(write)
        try:
            status = node.send(write["method"], write["path"], write["body"].encode(), write["headers"]).status
        except (OSError, http.client.HTTPException):
            return False
        if status < 300:
            self.acknowledged.append(write)
        return status < 300

    def spawn(self, node: Endpoint, writes: Iterable[Json]) -> None:
        """Sends writes one after the other, until one fails."""
        thread = threading.Thread(target=lambda: all(self.send(node, write) for write in writes), daemon=True)
        thread.start()
        self.threads.append(thread)

    def join(self) -> None:
        for thread in self.threads:
            thread.join()


def transfer(client: int, number: int) -> Json:
    """Returns a transaction that moves money between the client's two accounts, and leaves a receipt."""
    name = f"{client}-{number}"
    steps = [
        {"patch": f"account/{2 * client}", "add": -1},
        {"patch": f"account/{2 * client + 1}", "add": 1},
        {"patch": f"receipt/{name}", "add": 1},
    ]
    body = json.dumps({"then": steps}, separators=(",", ":"))
    return request("POST", "/v1/ns/default/txn", {"Idempotency-Key": name}, body)


def expect_transfers(transfers: Load, fixture: Fixture) -> None:
    """Records the outcome of the transfers: at the start, and after each was retried."""
    balances = {f"account/{number}": BALANCE for number in range(ACCOUNTS)}
    for write in transfers.sent:
        debit, credit, receipt = (step["patch"] for step in json.loads(write["body"])["then"])
        balances[debit] -= 1
        balances[credit] += 1
        records = fixture.reads if write in transfers.acknowledged else fixture.reads_after_retries
        records.append(value_record(key("default", receipt), b"1"))
    fixture.retries += transfers.sent
    fixture.accounts = [key("default", name) for name in balances]
    fixture.total = ACCOUNTS * BALANCE
    fixture.reads_after_retries += [value_record(key("default", name), b"%d" % left) for name, left in balances.items()]


def kill_amid_writes(cluster: Cluster, fixture: Fixture, operation: str, has_transactions: bool) -> None:
    """Pauses the coordinator of transfers, takes the quorum from node 1, lets that log some writes, and kills all."""
    one = cluster.node(1)
    expiring = key("default", "expiring")
    one.done("PUT", expiring + "?ttl=3s", b"soon gone")
    fixture.reads.append(json_record(expiring, {"code": "key_not_found"}, 404))
    transfers = Load()
    if has_transactions:
        for client in range(ACCOUNTS // 2):
            transfers.spawn(cluster.node(LAST), map(transfer, itertools.repeat(client), itertools.count()))
        until("transfers commit", lambda: len(transfers.acknowledged) >= TRANSFERS_BEFORE_KILL, interval_s=0.002)
    cluster.pause(LAST)
    time.sleep(SETTLE_S)
    if operation == "resharding":
        prove_resharding(cluster, fixture)
    cluster.pause(2)
    tail = Load()
    for number in range(8):
        headers = OPERATION | {"Idempotency-Key": f"tail-{number}"}
        tail.spawn(one, [request("PATCH", key("default", f"tail/{number}"), headers, '{"add":1}')])
    time.sleep(GAUGE_S)
    intents = one.metric("txn_intents") if has_transactions else 0
    ttl_status = one.send("GET", expiring + "?read=stale").status
    cluster.kill()
    transfers.join()
    tail.join()
    prove(fixture, "ttl", ttl_status == 200, {"status": ttl_status})
    # A leader logs a write before it replicates it, so the key is in the log of node 1 alone.
    logged = [name for name in ("node-1", "node-2", "node-3") if has_text(cluster.folder / name, b"tail/")]
    prove(fixture, "uncommitted_tail", logged == ["node-1"] and not tail.acknowledged, {"only_in": logged})
    fixture.retries += tail.sent
    fixture.reads_after_retries += [value_record(write["path"], b"1") for write in tail.sent]
    if has_transactions:
        prove(fixture, "transactions", intents, {"intents": intents})
        expect_transfers(transfers, fixture)


def has_text(folder: pathlib.Path, text: bytes) -> bool:
    return any(text in file.read_bytes() for file in folder.rglob("*") if file.is_file())


def attempt(releases: list[Release], operation: str, requires_tokens: bool, folder: pathlib.Path) -> Fixture:
    """Founds a cluster with the first release, upgrades it to each other one, and kills it amid an operation."""
    fixture = Fixture(releases=[release.version for release in releases])
    with Cluster(releases[0], folder) as cluster:
        cluster.flags = {node: ["--eventual-log-kib", "24"] for node in cluster.ports}
        cluster.found()
        if requires_tokens:
            fixture.token = cluster.token = cluster.run("auth", "require").split()[0].decode()
        create_namespaces(cluster)
        write_rows(cluster, fixture)
        force_checkpoints(cluster)
        for release in releases[1:]:
            cluster.terminate(FOUNDERS)
            cluster.release = release
            cluster.start()
            write_rows(cluster, fixture)
        if operation == "resharding":
            begin_resharding(cluster, fixture)
        else:
            join_newcomer(cluster, fixture)
            hold_replacement(cluster, fixture)
            begin_switches(cluster, fixture)
            prove_replacement(cluster, fixture)
            prove_switches(cluster, fixture)
        if len(releases) > 1:
            upgrade = cluster.node(1).get("/v1/cluster").get("upgrade")
            prove(fixture, "not_finalized", upgrade, upgrade)
        kill_amid_writes(cluster, fixture, operation, releases[0].format >= TRANSACTIONS_FORMAT)
    return fixture


def make(releases: list[Release], operation: str, requires_tokens: bool) -> None:
    """Writes a fixture, whose name has the founding release, the last one if that differs, and the operation."""
    versions = dict.fromkeys((releases[0].version, releases[-1].version))
    name = f"{'-to-'.join(versions)}-{operation}"
    for _ in range(ATTEMPTS_MAX):
        with tempfile.TemporaryDirectory() as temporary:
            folder = pathlib.Path(temporary)
            try:
                fixture = attempt(releases, operation, requires_tokens, folder / "killed")
                shutil.copytree(folder / "killed", folder / "reopened")
                resolved = reopen(releases[-1], folder / "reopened", fixture)
                if "transactions" in fixture.proof:
                    prove(fixture, "transactions", resolved, fixture.proof["transactions"] | {"resolved": resolved})
            except MissedMoment as missed:
                print(f"{name}: trying again, since this was not half done: {missed}")
                continue
            (HERE / "killed").mkdir(exist_ok=True)
            pack_nodes(folder / "killed", HERE / "killed" / f"{name}.tar.zst")
            write_json(HERE / "killed" / f"{name}.json", asdict(fixture))
            return
    raise SystemExit(f"{name}: no attempt of {ATTEMPTS_MAX} was killed at the right moment; use an idle machine")
