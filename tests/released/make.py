#!/usr/bin/env python3
"""Makes a small cluster with a released binary, and packs its data directories and a backup for the tests.

    tests/released/make.py BINARY NAME      writes NAME.tar.zst and NAME.json in tests/released and its backups/

The JSON file has the requests that a later release must answer as the released one did: what differs
between two nodes, or before and after a restart, is left out. Nodes 1 and 2 are stopped cleanly, node
3 is killed. A response that the wall clock ends has `until_ms`, after which no test expects it. Needs
the program zstd, and release 0.6.0 or later.
"""

import base64
import hashlib
import json
import pathlib
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request
from concurrent.futures import ThreadPoolExecutor

NODES = (1, 2, 3)
WAIT_S = 60
HERE = pathlib.Path(__file__).parent
# The history of `ledger` and the TTLs of `e-ttl` last longer than this.
KEPT_MS = 89 * 86_400_000


def send(base, method, path, body=None, headers=None):
    """Returns status, headers (lower case) and body, whatever the status."""
    request = urllib.request.Request(base + path, body, headers or {}, method=method)
    try:
        answer = urllib.request.urlopen(request, timeout=30)
    except urllib.error.HTTPError as error:
        answer = error
    return answer.status, {k.lower(): v for k, v in answer.headers.items()}, answer.read()


def done(base, method, path, body=None, headers=None):
    """As send, but fails unless the request was successful."""
    status, head, answer = send(base, method, path, body, headers)
    assert status < 300, (method, path, status, answer)
    return head, answer


def get(base, path):
    """Returns the JSON of a successful GET."""
    return json.loads(done(base, "GET", path)[1])


def until(what, look):
    """Waits until a condition holds."""
    end = time.monotonic() + WAIT_S
    while not look():
        assert time.monotonic() < end, f"gave up waiting until {what}"
        time.sleep(0.1)


class Cluster:
    """Three nodes with small logs, so that the archive is small and has checkpoints."""

    def __init__(self, binary, folder):
        sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(len(NODES) + 1)]
        self.etcd_port, *ports = (one.getsockname()[1] for one in sockets)
        for one in sockets:
            one.close()
        self.ports = dict(zip(NODES, ports))
        self.binary, self.folder, self.running = binary, folder, {}

    def url(self, node):
        return f"http://127.0.0.1:{self.ports[node]}"

    def is_ready(self, node):
        try:
            return send(self.url(node), "GET", "/readyz")[0] == 200
        except OSError:
            return False

    def start(self):
        founders = ",".join(f"{node}=127.0.0.1:{port}" for node, port in self.ports.items())
        for node, port in self.ports.items():
            command = [self.binary, "serve", "--node", str(node), "--founders", founders]
            command += ["--listen", f"127.0.0.1:{port}", "--groups", "4", "--segment-mib", "9", "--zone", "eu"]
            command += ["--checkpoint-after-mib", "1", "--log-keep-entries", "16"]
            command += ["--data-dir", str(self.folder / f"node-{node}"), "--log-level", "error"]
            if node == 1:
                command += ["--etcd-listen", f"etcd=127.0.0.1:{self.etcd_port}"]
                command += ["--etcd-max-request-bytes", "2000000"]
            self.running[node] = subprocess.Popen(command)
        until("all nodes are ready", lambda: all(self.is_ready(node) for node in NODES))

    def run(self, *arguments: str) -> None:
        """Runs a command of the released binary against node 1."""
        subprocess.run([self.binary, *arguments, "--endpoint", self.url(1)], check=True)

    def reshard(self, groups: int) -> None:
        """Splits or merges the groups, and waits for the end."""
        self.run("cluster", "set", "--groups", str(groups))
        wanted = {"groups": groups, "state": "done"}.items()
        until(f"there are {groups} groups", lambda: wanted <= get(self.url(1), "/v1/cluster/resharding").items())

    def stop(self, how):
        for node, process in self.running.items():
            process.send_signal(how.get(node, signal.SIGTERM))
            process.wait()


def key(ns, name):
    return f"/v1/ns/{ns}/keys/{urllib.parse.quote(name)}"


def write_linearizable(one, two):
    """Writes all kinds of rows of linearizable namespaces; returns what can be read back."""
    json_type = {"Content-Type": "application/json"}
    types = (json_type, {"Content-Type": "text/plain"}, {})
    paths = ["/v1/namespaces/default", "/v1/namespaces/settings"]
    body = {"name": "settings", "layout": "ordered", "quota": 1000000, "history": "1h"}
    done(one, "POST", "/v1/namespaces", json.dumps(body).encode(), json_type)
    for n in range(200):
        ns = "settings" if n % 4 == 0 else "default"
        path = key(ns, f"user/{n:03}")
        for version in range(1 + n % 3):
            done(one, "PUT", path, json.dumps({"n": n, "version": version}).encode(), types[n % 3])
        if n % 10 == 9:
            done(two, "DELETE", path)
        paths.append(path)
    for name, value in (("schlüssel ä", b"\xc3\xa4"), ("binary", bytes(range(256))), ("empty", b"")):
        done(two, "PUT", key("default", name), value)
        paths.append(key("default", name))
    operation = {"Content-Type": "application/kv-op+json"}
    for _ in range(3):
        done(two, "PATCH", key("default", "counter"), b'{"add":5}', operation)
    paths.append(key("default", "counter"))
    # More than a mebibyte of log, so that groups have checkpoints.
    for n in range(48):
        done(one, "PUT", key("default", f"page/{n % 8}"), f"page {n} ".encode() * 8000)
    for n in range(8):
        done(two, "PUT", key("default", f"page/{n}"), f"page {n}".encode())
        paths.append(key("default", f"page/{n}"))
    ttl = b'{"ttl":"86400s"}'
    lease = json.loads(done(one, "POST", "/v1/leases", ttl, json_type)[1])["id"]
    done(one, "PUT", key("default", "leased"), b"here", {"KV-Lease": lease})
    done(two, "POST", "/v1/ns/default/locks/printer", ttl, json_type)
    paths += [key("default", "leased"), f"/v1/leases/{lease}", "/v1/ns/default/locks/printer"]
    return paths + [f"/v1/ns/{ns}/keys?prefix=&limit=1000" for ns in ("default", "settings")]


def write_eventual(one, two):
    """Writes to eventual namespaces of all types; returns what can be read back."""
    json_type = {"Content-Type": "application/json"}
    operation = {"Content-Type": "application/kv-op+json"}
    merge = {"Content-Type": "application/merge-patch+json"}
    paths = []
    for kind in ("lww", "mv", "counter", "set", "map"):
        body = json.dumps({"name": f"e-{kind}", "mode": "eventual", "type": kind}).encode()
        done(one, "POST", "/v1/namespaces", body, json_type)
        until(f"e-{kind} is known", lambda: send(two, "GET", f"/v1/namespaces/e-{kind}")[0] == 200)
        paths.append(f"/v1/namespaces/e-{kind}")
    for n in range(20):
        for base, site in ((one, "one"), (two, "two")):
            text = {"Content-Type": "text/plain"}
            done(base, "PUT", key("e-lww", f"k{n}"), f"{site} {n}".encode(), text)
            # Neither write has seen the other: both values stay.
            done(base, "PUT", key("e-mv", f"k{n}"), f"{site} {n}".encode(), text)
            done(base, "PATCH", key("e-counter", f"k{n}"), b'{"add":%d}' % n, operation)
            body = json.dumps({"set_add": [site, f"{n}", "gone"]}).encode()
            done(base, "PATCH", key("e-set", f"k{n}"), body, operation)
            body = json.dumps({"set_remove": ["gone"]}).encode()
            done(base, "PATCH", key("e-set", f"k{n}"), body, operation)
            body = json.dumps({site: {"a": n, "b": [site]}}).encode()
            done(base, "PATCH", key("e-map", f"k{n}"), body, merge)
        for kind in ("lww", "mv", "counter", "set", "map"):
            if n % 7 == 6:
                done(one, "DELETE", key(f"e-{kind}", f"k{n}"))
            paths.append(key(f"e-{kind}", f"k{n}"))
    return paths


def write_commands_2(cluster: Cluster) -> list[str]:
    """Uses the commands of catalog format 3, and incremental checkpoints; returns what can be read back."""
    one = cluster.url(1)
    cluster.run("cluster", "set", "--name", "released")
    cluster.reshard(5)
    cluster.run("ns", "create", "etcd", "--layout", "etcd")
    accounts = [f"account/{n}" for n in range(8)]
    # The first rounds end up in checkpoints, the last one only in the log.
    for step in range(3):
        for n in range(32 if step else 0):
            done(one, "PUT", key("default", f"large/{n}"), f"large {n} ".encode() * 8000)
            done(one, "DELETE", key("default", f"large/{n}"))
        txn = {
            "if": [{"key": "counter", "op": "ge", "value": 15}],
            "then": [{"patch": account, "add": n} for n, account in enumerate(accounts)],
        }
        answer = done(one, "POST", "/v1/ns/default/txn", json.dumps(txn).encode(), {"Idempotency-Key": f"txn-{step}"})
        assert json.loads(answer[1])["succeeded"]
        done(one, "PUT", key("default", "keyed"), b"%d" % step, {"Idempotency-Key": f"put-{step}"})
        put = {"key": base64.b64encode(b"greeting").decode(), "value": base64.b64encode(b"%d" % step).decode()}
        done(f"http://127.0.0.1:{cluster.etcd_port}", "POST", "/v3/kv/put", json.dumps(put).encode())
    paths = [key("default", name) for name in (*accounts, "keyed", "large/0")]
    return paths + ["/v1/namespaces/etcd", key("etcd", "greeting")]


def write_ledger(one: str, step: int) -> None:
    """Writes TTLs, a batch with an idempotency key, and contended transactions under a lock to `ledger`."""
    operation = {"Content-Type": "application/kv-op+json"}
    done(one, "PUT", key("ledger", f"session/{step}") + "?ttl=365d", b"first")
    done(one, "PUT", key("ledger", f"session/{step}") + "?ttl=keep", b"second")
    done(one, "PATCH", key("ledger", "calls") + "?ttl=keep,365d", b'{"add":1}', operation)
    done(one, "PUT", key("ledger", "gone") + "?ttl=365d", b"%d" % step)
    done(one, "DELETE", key("ledger", "gone"))
    lines = "".join(json.dumps({"put": f"account/{n}", "value": str(step)}) + "\n" for n in range(8))
    headers = {"Content-Type": "application/x-ndjson", "Idempotency-Key": f"batch-{step}"}
    assert b'"failed":0' in done(one, "POST", "/v1/ns/ledger/batch", lines.encode(), headers)[1]
    lock = json.loads(done(one, "POST", f"/v1/ns/ledger/locks/step-{step}", b'{"ttl":"365d"}')[1])
    txn = {
        "if": [{"lock": lock["name"], "lease": lock["lease"], "token": lock["token"]}],
        "then": [{"patch": f"account/{n}", "add": n} for n in range(8)],
    }
    with ThreadPoolExecutor(8) as pool:
        for _, answer in pool.map(lambda _: done(one, "POST", "/v1/ns/ledger/txn", json.dumps(txn).encode()), range(8)):
            assert json.loads(answer)["succeeded"]


def write_commands_3(cluster: Cluster) -> list[str]:
    """Uses the commands of catalog format 4; returns what can be read back."""
    one = cluster.url(1)
    cluster.run("ns", "create", "ledger", "--history", "90d")
    cluster.run("auth", "set-role", "clerk", "--rule", "ledger/account/:read,write")
    cluster.run("auth", "set-user", "ada", "--role", "clerk", "--role", "monitor")
    # The first step ends up in retired groups, the second in checkpoints, the last one only in the log.
    write_ledger(one, 0)
    cluster.reshard(2)
    write_ledger(one, 1)
    etcd = f"http://127.0.0.1:{cluster.etcd_port}"
    large = {"key": base64.b64encode(b"large").decode()}
    done(etcd, "POST", "/v3/kv/put", json.dumps({**large, "value": "AAAA" * 550_000}).encode())
    done(etcd, "POST", "/v3/kv/deleterange", json.dumps(large).encode())
    for n in range(48):
        done(one, "PUT", key("default", f"large/{n}"), f"large {n} ".encode() * 8000)
        done(one, "DELETE", key("default", f"large/{n}"))
    write_ledger(one, 2)
    # A restore writes blocks, and gives etcd's layout a short floor.
    place = str(cluster.folder / "first-backup")
    cluster.run("backup", "create", place)
    cluster.run("backup", "restore", place, "--ns", "ledger=restored", "--ns", "etcd=etcd-restored")
    cluster.run("ns", "create", "e-ttl", "--mode", "eventual", "--type", "mv", "--topology", "zones")
    for name, ttl in (("expired", "1s"), ("expiring", "365d")):
        done(one, "PUT", key("e-ttl", name) + f"?ttl={ttl}&ack=3", name.encode())
    until("a key has expired", lambda: send(one, "GET", key("e-ttl", "expired"))[0] == 404)
    names = ["calls", "gone", *(f"session/{n}" for n in range(3)), *(f"account/{n}" for n in range(8))]
    paths = [key(ns, name) for ns in ("ledger", "restored") for name in names]
    paths += [f"/v1/ns/ledger/history?key={name}" for name in ("gone", "account/7")]
    paths += [f"/v1/ns/ledger/locks/step-{step}" for step in range(3)]
    paths += [f"/v1/namespaces/{ns}" for ns in ("ledger", "restored", "etcd-restored", "e-ttl")]
    paths += [key("e-ttl", "expired"), key("e-ttl", "expiring"), "/v1/ns/e-ttl/keys?prefix="]
    return paths + [key("etcd-restored", "greeting"), key("etcd", "large"), "/v1/auth"]


def write_commands_4(cluster: Cluster) -> list[str]:
    """Uses the commands of catalog format 5; returns what can be read back. Backups and restores add the rest."""
    one = cluster.url(1)
    cluster.run("ns", "create", "switched", "--mode", "eventual", "--type", "lww")
    done(one, "PUT", key("switched", "before") + "?ack=3", b"eventual")
    cluster.run("ns", "switch", "switched", "--to", "linearizable", "--wait")
    done(one, "PUT", key("switched", "after"), b"linearizable")
    cluster.run("cluster", "drain", "3")
    return ["/v1/namespaces/switched", key("switched", "before"), key("switched", "after")]


def write_commands_5(cluster: Cluster) -> list[str]:
    """Uses the commands of catalog format 6; returns what can be read back. A home needs three undrained nodes."""
    one = cluster.url(1)
    cluster.run("ns", "create", "homed", "--home", "eu", "--quota", "1MiB", "--history", "90d", "--timeout", "60s")
    lease = json.loads(done(one, "POST", "/v1/leases", b'{"ttl":"365d","near":{"ns":"homed"}}')[1])["id"]
    done(one, "PUT", key("homed", "leased"), b"at home", {"KV-Lease": lease})
    done(one, "POST", "/v1/ns/homed/locks/printer", b'{"ttl":"365d"}')
    done(one, "PUT", key("homed", "renewed") + "?ttl=1h", b"for a year")
    cluster.run("kv", "expire", "--ns", "homed", "renewed", "365d")
    # A deletion of a counter leaves the record of a reset.
    counter, operation = key("e-counter", "reset"), {"Content-Type": "application/kv-op+json"}
    done(one, "PATCH", counter + "?ack=3", b'{"add":7}', operation)
    done(one, "DELETE", counter + "?ack=3")
    done(one, "PATCH", counter + "?ack=3", b'{"add":2}', operation)
    paths = ["/v1/namespaces/homed", f"/v1/leases/{lease}", "/v1/ns/homed/locks/printer"]
    return paths + [key("homed", "leased"), key("homed", "renewed"), counter]


def end_of(path: str) -> list[int]:
    """Returns the time until which the response for a path holds; nothing if it always does."""
    ends = "/history?" in path or "/e-ttl" in path
    return [int(time.time()) * 1000 + KEPT_MS] if ends else []


def pack(folder: pathlib.Path, names: list[str], archive: pathlib.Path) -> None:
    """Writes these entries of a folder into a compressed archive."""
    with tempfile.NamedTemporaryFile() as plain:
        subprocess.run(["tar", "--format=ustar", "--sort=name", "-cf", plain.name, "-C", folder, *names], check=True)
        archive.write_bytes(subprocess.check_output(["zstd", "-q", "-c", "-19", "--long=27", plain.name]))


def back_up(cluster: Cluster, paths: list[str], name: str) -> None:
    """Packs a backup, and records the keys among these paths as tests/cluster/released/backups.rs reads them."""
    place = cluster.folder / "backup"
    cluster.run("backup", "create", str(place))
    pack(place, ["."], HERE / "backups" / f"{name}.tar.zst")
    lines = []
    for path in sorted(path for path in paths if "/keys/" in path):
        ns, quoted = path.removeprefix("/v1/ns/").split("/keys/")
        status, head, body = send(cluster.url(1), "GET", path)
        if status != 200:
            record = [status]
        elif ns.startswith("e-"):
            record = [status, body.decode(), *end_of(path)]
        else:
            record = [status, hashlib.sha256(body).hexdigest(), head.get("content-type"), head["etag"]]
        lines.append(f"{json.dumps(f'{ns} {urllib.parse.unquote(quoted)}')}: {json.dumps(record)}")
    (HERE / "backups" / f"{name}.json").write_text("{\n" + ",\n".join(lines) + "\n}\n")


def converged(cluster):
    kinds = ("lww", "mv", "counter", "set", "map", "ttl")
    states = (send(cluster.url(1), "GET", f"/v1/ns/e-{kind}/convergence")[2] for kind in kinds)
    return all(json.loads(state)["state"] == "converged" for state in states)


def common(one, two):
    """Returns what two JSON values have in common; None where they differ."""
    if isinstance(one, dict) and isinstance(two, dict):
        shared = {name: common(one[name], two[name]) for name in one if name in two}
        return {name: value for name, value in shared.items() if value is not None}
    if isinstance(one, list) and isinstance(two, list) and len(one) == len(two):
        return [common(a, b) for a, b in zip(one, two)]
    return one if one == two else None


def read(base, path):
    """Returns the response to a GET in the form of the JSON file."""
    status, head, body = send(base, "GET", path)
    names = ("etag", "content-type", "kv-revision", "kv-version", "kv-lease", "kv-group", "kv-receipt")
    names += ("kv-siblings", "kv-context")
    head = {name: value for name, value in head.items() if name in names}
    record = {"path": path, "status": status, "headers": head}
    if status == 200 and "/keys/" in path:
        record["value"] = base64.urlsafe_b64encode(body).decode().rstrip("=")
    else:
        record["json"] = json.loads(body)
        # The history expires while the archive waits for its test.
        record["json"].pop("history_bytes", None)
        # The view of a scan changes with each start of a node.
        record["json"].pop("view", None)
        if status >= 400:
            # Texts for people may change.
            record["json"] = {"code": record["json"]["code"]}
    return record


def main():
    binary, name = sys.argv[1:]
    with tempfile.TemporaryDirectory() as folder:
        folder = pathlib.Path(folder)
        cluster = Cluster(binary, folder)
        try:
            cluster.start()
            one, two = cluster.url(1), cluster.url(2)
            paths = write_linearizable(one, two) + write_eventual(one, two) + write_commands_2(cluster)
            paths += write_commands_3(cluster) + write_commands_5(cluster) + write_commands_4(cluster)
            until("all nodes have the same", lambda: converged(cluster))
            back_up(cluster, paths, name)
            before = [read(one, path) for path in paths]
            cluster.stop({})
            cluster.start()
            until("all nodes have the same", lambda: converged(cluster))
            after = [read(two, path) for path in paths]
            expected = [common(*pair) for pair in zip(before, after)]
            for record, old in zip(expected, before):
                assert record["status"] == old["status"] and ("value" in record) == ("value" in old), old
                record.update(("until_ms", end) for end in end_of(record["path"]))
        finally:
            cluster.stop({3: signal.SIGKILL})
        lines = ",\n".join(json.dumps(record, sort_keys=True) for record in expected)
        (HERE / f"{name}.json").write_text(f"[\n{lines}\n]\n")
        for lock in folder.glob("*/LOCK"):
            lock.unlink()
        for pattern in ("manifest", "*.rows", "*.history"):
            assert any(folder.glob(f"*/checkpoints/*/{pattern}")), f"no checkpoint has {pattern}"
        assert any(path.read_bytes()[0] == 2 for path in folder.glob("*/checkpoints/*/manifest")), "no manifest 2"
        assert all((folder / f"node-{node}" / "starts").exists() for node in NODES), "a node has no file of starts"
        pack(folder, [f"node-{node}" for node in NODES], HERE / f"{name}.tar.zst")


if __name__ == "__main__":
    main()
