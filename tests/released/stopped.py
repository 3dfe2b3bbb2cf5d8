"""Makes the data directories and the backup of a cluster that has used every command of its release, and was idle.

The JSON file has the requests that a later release must answer as the released one did: what differs between two
nodes, or before and after a restart, is left out. Nodes 1 and 2 are stopped cleanly, node 3 is killed. Needs release
0.6.0 or later; the commit that added an older archive has the script that made it.
"""

import base64
import hashlib
import json
import pathlib
import tempfile
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

from cluster import (EVENTUAL_TYPES, FOUNDERS, HERE, JSON, MERGE, OPERATION, TEXT, Cluster, Endpoint, Json, Release,
                     key, pack, pack_nodes, until)
from responses import record, shared_part

EVENTUAL_NAMESPACES = [f"e-{kind}" for kind in (*EVENTUAL_TYPES, "ttl")]


def reshard(cluster: Cluster, groups: int) -> None:
    """Splits or merges the groups, and waits for the end."""
    cluster.run("cluster", "set", "--groups", str(groups))
    wanted = {"groups": groups, "state": "done"}.items()
    until(f"there are {groups} groups", lambda: wanted <= cluster.node(1).get("/v1/cluster/resharding").items())


def write_linearizable(one: Endpoint, two: Endpoint) -> list[str]:
    """Writes all kinds of rows of linearizable namespaces; returns what can be read back."""
    types: tuple[dict[str, str], ...] = (JSON, TEXT, {})
    paths = ["/v1/namespaces/default", "/v1/namespaces/settings"]
    body = {"name": "settings", "layout": "ordered", "quota": 1000000, "history": "1h"}
    one.done("POST", "/v1/namespaces", json.dumps(body).encode(), JSON)
    for n in range(200):
        ns = "settings" if n % 4 == 0 else "default"
        path = key(ns, f"user/{n:03}")
        for version in range(1 + n % 3):
            one.done("PUT", path, json.dumps({"n": n, "version": version}).encode(), types[n % 3])
        if n % 10 == 9:
            two.done("DELETE", path)
        paths.append(path)
    for name, value in (("schlüssel ä", b"\xc3\xa4"), ("binary", bytes(range(256))), ("empty", b"")):
        two.done("PUT", key("default", name), value)
        paths.append(key("default", name))
    for _ in range(3):
        two.done("PATCH", key("default", "counter"), b'{"add":5}', OPERATION)
    paths.append(key("default", "counter"))
    # More than a mebibyte of log, so that groups have checkpoints.
    for n in range(48):
        one.done("PUT", key("default", f"page/{n % 8}"), f"page {n} ".encode() * 8000)
    for n in range(8):
        two.done("PUT", key("default", f"page/{n}"), f"page {n}".encode())
        paths.append(key("default", f"page/{n}"))
    ttl = b'{"ttl":"86400s"}'
    lease = json.loads(one.done("POST", "/v1/leases", ttl, JSON).body)["id"]
    one.done("PUT", key("default", "leased"), b"here", {"KV-Lease": lease})
    two.done("POST", "/v1/ns/default/locks/printer", ttl, JSON)
    paths += [key("default", "leased"), f"/v1/leases/{lease}", "/v1/ns/default/locks/printer"]
    return paths + [f"/v1/ns/{ns}/keys?prefix=&limit=1000" for ns in ("default", "settings")]


def write_eventual(one: Endpoint, two: Endpoint) -> list[str]:
    """Writes to eventual namespaces of all types; returns what can be read back."""
    paths = []
    for kind in EVENTUAL_TYPES:
        body = json.dumps({"name": f"e-{kind}", "mode": "eventual", "type": kind}).encode()
        one.done("POST", "/v1/namespaces", body, JSON)
        until(f"e-{kind} is known", lambda: two.send("GET", f"/v1/namespaces/e-{kind}").status == 200)
        paths.append(f"/v1/namespaces/e-{kind}")
    for n in range(20):
        for base, site in ((one, "one"), (two, "two")):
            base.done("PUT", key("e-lww", f"k{n}"), f"{site} {n}".encode(), TEXT)
            # Neither write has seen the other: both values stay.
            base.done("PUT", key("e-mv", f"k{n}"), f"{site} {n}".encode(), TEXT)
            base.done("PATCH", key("e-counter", f"k{n}"), b'{"add":%d}' % n, OPERATION)
            body = json.dumps({"set_add": [site, f"{n}", "gone"]}).encode()
            base.done("PATCH", key("e-set", f"k{n}"), body, OPERATION)
            body = json.dumps({"set_remove": ["gone"]}).encode()
            base.done("PATCH", key("e-set", f"k{n}"), body, OPERATION)
            body = json.dumps({site: {"a": n, "b": [site]}}).encode()
            base.done("PATCH", key("e-map", f"k{n}"), body, MERGE)
        for kind in EVENTUAL_TYPES:
            if n % 7 == 6:
                one.done("DELETE", key(f"e-{kind}", f"k{n}"))
            paths.append(key(f"e-{kind}", f"k{n}"))
    return paths


def write_commands_2(cluster: Cluster) -> list[str]:
    """Uses the commands of catalog format 3, and incremental checkpoints; returns what can be read back."""
    one = cluster.node(1)
    cluster.run("cluster", "set", "--name", "released")
    reshard(cluster, 5)
    cluster.run("ns", "create", "etcd", "--layout", "etcd")
    accounts = [f"account/{n}" for n in range(8)]
    # The first rounds end up in checkpoints, the last one only in the log.
    for step in range(3):
        for n in range(32 if step else 0):
            one.done("PUT", key("default", f"large/{n}"), f"large {n} ".encode() * 8000)
            one.done("DELETE", key("default", f"large/{n}"))
        txn = {
            "if": [{"key": "counter", "op": "ge", "value": 15}],
            "then": [{"patch": account, "add": n} for n, account in enumerate(accounts)],
        }
        answer = one.done("POST", "/v1/ns/default/txn", json.dumps(txn).encode(), {"Idempotency-Key": f"txn-{step}"})
        assert json.loads(answer.body)["succeeded"]
        one.done("PUT", key("default", "keyed"), b"%d" % step, {"Idempotency-Key": f"put-{step}"})
        put = {"key": base64.b64encode(b"greeting").decode(), "value": base64.b64encode(b"%d" % step).decode()}
        Endpoint(cluster.etcd_port).done("POST", "/v3/kv/put", json.dumps(put).encode())
    paths = [key("default", name) for name in (*accounts, "keyed", "large/0")]
    return paths + ["/v1/namespaces/etcd", key("etcd", "greeting")]


def write_ledger(one: Endpoint, step: int) -> None:
    """Writes TTLs, a batch with an idempotency key, and contended transactions under a lock to `ledger`."""
    one.done("PUT", key("ledger", f"session/{step}") + "?ttl=365d", b"first")
    one.done("PUT", key("ledger", f"session/{step}") + "?ttl=keep", b"second")
    one.done("PATCH", key("ledger", "calls") + "?ttl=keep,365d", b'{"add":1}', OPERATION)
    one.done("PUT", key("ledger", "gone") + "?ttl=365d", b"%d" % step)
    one.done("DELETE", key("ledger", "gone"))
    lines = "".join(json.dumps({"put": f"account/{n}", "value": str(step)}) + "\n" for n in range(8))
    headers = {"Content-Type": "application/x-ndjson", "Idempotency-Key": f"batch-{step}"}
    assert b'"failed":0' in one.done("POST", "/v1/ns/ledger/batch", lines.encode(), headers).body
    lock = json.loads(one.done("POST", f"/v1/ns/ledger/locks/step-{step}", b'{"ttl":"365d"}').body)
    txn = {
        "if": [{"lock": lock["name"], "lease": lock["lease"], "token": lock["token"]}],
        "then": [{"patch": f"account/{n}", "add": n} for n in range(8)],
    }
    with ThreadPoolExecutor(8) as pool:
        for answer in pool.map(lambda _: one.done("POST", "/v1/ns/ledger/txn", json.dumps(txn).encode()), range(8)):
            assert json.loads(answer.body)["succeeded"]


def write_commands_3(cluster: Cluster) -> list[str]:
    """Uses the commands of catalog format 4; returns what can be read back."""
    one = cluster.node(1)
    cluster.run("ns", "create", "ledger", "--history", "90d")
    cluster.run("auth", "set-role", "clerk", "--rule", "ledger/account/:read,write")
    cluster.run("auth", "set-user", "ada", "--role", "clerk", "--role", "monitor")
    # The first step ends up in retired groups, the second in checkpoints, the last one only in the log.
    write_ledger(one, 0)
    reshard(cluster, 2)
    write_ledger(one, 1)
    etcd = Endpoint(cluster.etcd_port)
    large = {"key": base64.b64encode(b"large").decode()}
    etcd.done("POST", "/v3/kv/put", json.dumps({**large, "value": "AAAA" * 550_000}).encode())
    etcd.done("POST", "/v3/kv/deleterange", json.dumps(large).encode())
    for n in range(48):
        one.done("PUT", key("default", f"large/{n}"), f"large {n} ".encode() * 8000)
        one.done("DELETE", key("default", f"large/{n}"))
    write_ledger(one, 2)
    # A restore writes blocks, and gives etcd's layout a short floor.
    place = str(cluster.folder / "first-backup")
    cluster.run("backup", "create", place)
    cluster.run("backup", "restore", place, "--ns", "ledger=restored", "--ns", "etcd=etcd-restored")
    cluster.run("ns", "create", "e-ttl", "--mode", "eventual", "--type", "mv", "--topology", "zones")
    for name, ttl in (("expired", "1s"), ("expiring", "365d")):
        one.done("PUT", key("e-ttl", name) + f"?ttl={ttl}&ack=3", name.encode())
    until("a key has expired", lambda: one.send("GET", key("e-ttl", "expired")).status == 404)
    names = ["calls", "gone", *(f"session/{n}" for n in range(3)), *(f"account/{n}" for n in range(8))]
    paths = [key(ns, name) for ns in ("ledger", "restored") for name in names]
    paths += [f"/v1/ns/ledger/history?key={name}" for name in ("gone", "account/7")]
    paths += [f"/v1/ns/ledger/locks/step-{step}" for step in range(3)]
    paths += [f"/v1/namespaces/{ns}" for ns in ("ledger", "restored", "etcd-restored", "e-ttl")]
    paths += [key("e-ttl", "expired"), key("e-ttl", "expiring"), "/v1/ns/e-ttl/keys?prefix="]
    return paths + [key("etcd-restored", "greeting"), key("etcd", "large"), "/v1/auth"]


def write_commands_4(cluster: Cluster) -> list[str]:
    """Uses the commands of catalog format 5; returns what can be read back. Backups and restores add the rest."""
    one = cluster.node(1)
    cluster.run("ns", "create", "switched", "--mode", "eventual", "--type", "lww")
    one.done("PUT", key("switched", "before") + "?ack=3", b"eventual")
    cluster.run("ns", "switch", "switched", "--to", "linearizable", "--wait")
    one.done("PUT", key("switched", "after"), b"linearizable")
    cluster.run("cluster", "drain", "3")
    return ["/v1/namespaces/switched", key("switched", "before"), key("switched", "after")]


def write_commands_5(cluster: Cluster) -> list[str]:
    """Uses the commands of catalog format 6; returns what can be read back. A home needs three undrained nodes."""
    one = cluster.node(1)
    cluster.run("ns", "create", "homed", "--home", "eu", "--quota", "1MiB", "--history", "90d", "--timeout", "60s")
    lease = json.loads(one.done("POST", "/v1/leases", b'{"ttl":"365d","near":{"ns":"homed"}}').body)["id"]
    one.done("PUT", key("homed", "leased"), b"at home", {"KV-Lease": lease})
    one.done("POST", "/v1/ns/homed/locks/printer", b'{"ttl":"365d"}')
    one.done("PUT", key("homed", "renewed") + "?ttl=1h", b"for a year")
    cluster.run("kv", "expire", "--ns", "homed", "renewed", "365d")
    # A deletion of a counter leaves the record of a reset.
    counter = key("e-counter", "reset")
    one.done("PATCH", counter + "?ack=3", b'{"add":7}', OPERATION)
    one.done("DELETE", counter + "?ack=3")
    one.done("PATCH", counter + "?ack=3", b'{"add":2}', OPERATION)
    paths = ["/v1/namespaces/homed", f"/v1/leases/{lease}", "/v1/ns/homed/locks/printer"]
    return paths + [key("homed", "leased"), key("homed", "renewed"), counter]


def back_up(cluster: Cluster, paths: list[str]) -> None:
    """Packs a backup, and records the keys among these paths as tests/cluster/released/backups.rs reads them."""
    name = cluster.release.version
    place = cluster.folder / "backup"
    cluster.run("backup", "create", str(place))
    pack(place, ["."], HERE / "backups" / f"{name}.tar.zst")
    lines = []
    for path in sorted(path for path in paths if "/keys/" in path):
        ns, quoted = path.removeprefix("/v1/ns/").split("/keys/")
        status, head, body = cluster.node(1).send("GET", path)
        fields: list[Json] = [status]
        if status == 200 and ns.startswith("e-"):
            fields += [body.decode()]
        elif status == 200:
            fields += [hashlib.sha256(body).hexdigest(), head.get("content-type"), head["etag"]]
        lines.append(f"{json.dumps(f'{ns} {urllib.parse.unquote(quoted)}')}: {json.dumps(fields)}")
    (HERE / "backups" / f"{name}.json").write_text("{\n" + ",\n".join(lines) + "\n}\n")


def write_and_record(cluster: Cluster) -> list[Json]:
    """Fills a cluster and backs it up. Returns the responses that are the same at another node after a restart."""
    one = cluster.node(1)
    two = cluster.node(2)
    paths = write_linearizable(one, two) + write_eventual(one, two) + write_commands_2(cluster)
    paths += write_commands_3(cluster) + write_commands_5(cluster) + write_commands_4(cluster)
    cluster.converge(EVENTUAL_NAMESPACES)
    back_up(cluster, paths)
    before = [record(one, path) for path in paths]
    cluster.terminate(FOUNDERS)
    cluster.start()
    cluster.converge(EVENTUAL_NAMESPACES)
    expected = [shared_part(old, record(two, old["path"])) for old in before]
    for shared, old in zip(expected, before):
        assert shared["status"] == old["status"] and ("value" in shared) == ("value" in old), old
    return expected


def make(release: Release) -> None:
    """Writes VERSION.tar.zst and VERSION.json, here and in backups/."""
    with tempfile.TemporaryDirectory() as temporary:
        folder = pathlib.Path(temporary)
        with Cluster(release, folder, groups=4) as cluster:
            cluster.flags = {node: ["--zone", "eu"] for node in FOUNDERS}
            cluster.flags[1] += ["--etcd-listen", f"etcd=127.0.0.1:{cluster.etcd_port}"]
            cluster.flags[1] += ["--etcd-max-request-bytes", "2000000"]
            cluster.found()
            expected = write_and_record(cluster)
            cluster.terminate([1, 2])
        lines = ",\n".join(json.dumps(response, sort_keys=True) for response in expected)
        (HERE / f"{release.version}.json").write_text(f"[\n{lines}\n]\n")
        for pattern in ("manifest", "*.rows", "*.history"):
            assert any(folder.glob(f"*/checkpoints/*/{pattern}")), f"no checkpoint has {pattern}"
        assert any(path.read_bytes()[0] == 2 for path in folder.glob("*/checkpoints/*/manifest")), "no manifest 2"
        assert all((folder / f"node-{node}" / "starts").exists() for node in FOUNDERS), "a node has no file of starts"
        pack_nodes(folder, HERE / f"{release.version}.tar.zst")
