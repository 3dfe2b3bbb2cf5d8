#!/usr/bin/env python3
"""Follows docs/guides/etcd.md from a real etcd that requires client certificates, and back, in both layouts.

Needs `etcd`, `etcdctl`, `etcdutl` and `openssl` in PATH.
"""

import argparse
import http.client
import json
import os
import random
import ssl
import subprocess
import sys
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "kit"))
from compare import EVERYTHING, encode, expect_equal  # noqa: E402
from servers import BASE_PORT, OTHER_PORT, Failure, Json, Servers  # noqa: E402
from servers import argument_parser, kill, require, run_test, wait_for  # noqa: E402

LAYOUTS = {"etcd": BASE_PORT + 11, "kubernetes": BASE_PORT + 21}
SOURCE, TARGET = OTHER_PORT, OTHER_PORT + 2
MORE_OPEN = "MORE OPEN"


def check(holds: object, what: object) -> None:
    if not holds:
        raise Failure(str(what))


def run(command: str | list[str], error: str = "") -> str:
    """Runs a command that must succeed, or else fail with this error."""
    words = command.split() if isinstance(command, str) else command
    result = subprocess.run(words, capture_output=True, text=True, check=False, timeout=300)
    check(bool(result.returncode) == bool(error) and error in result.stderr, result)
    return result.stdout


def call(port: int, path: str, request: Json, has_certificate: bool = True) -> Json:
    context = ssl.create_default_context(cafile="both.pem")
    if has_certificate:
        context.load_cert_chain("client.crt", "client.key")
    with closing(http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=30)) as connection:
        connection.request("POST", f"/v3/{path}", json.dumps(request))
        response = connection.getresponse()
        body: Json = json.load(response)
    check(response.status == 200, body)
    return body


def refuses_connection(port: int, has_certificate: bool) -> bool:
    try:
        call(port, "kv/range", EVERYTHING, has_certificate)
    except ssl.SSLCertVerificationError:
        return False  # The client has refused the server.
    except (ssl.SSLError, ConnectionResetError, BrokenPipeError):
        return True
    return False


def contents(port: int, *fields: str) -> list[Json]:
    rows = call(port, "kv/range", EVERYTHING).get("kvs", [])
    leases = [call(port, "lease/timetolive", {"ID": lease})["grantedTTL"] for lease in (7, 8)]
    return [{"leases": leases}, *({name: row.get(name) for name in ("key", "value", "lease", *fields)} for row in rows)]


def put(port: int, key: bytes, value: bytes = b"", lease: int = 0) -> int:
    return int(call(port, "kv/put", {"key": encode(key), "value": encode(value), "lease": lease})["header"]["revision"])


def create_certificates(binary: str) -> None:
    new = "openssl req -x509 -newkey rsa:2048 -nodes -days 90"
    run(f"{new} -subj /CN=etcd-ca -addext keyUsage=keyCertSign -keyout ca.key -out ca.crt")
    new += " -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:false -addext subjectAltName=IP:127.0.0.1"
    for name, subject in (("server", "etcd"), ("client", "system:etcd-client")):
        run(f"{new} -subj /CN={subject} -keyout {name}.key -out {name}.crt")
    run([binary, "cert", "ca", "certs"])
    run([binary, "cert", "node", "1", "--host=127.0.0.1", "certs"])
    Path("both.pem").write_bytes(Path("ca.crt").read_bytes() + Path("certs/ca.pem").read_bytes())


def member_flags(name: str, port: int) -> list[str]:
    peer = f"http://127.0.0.1:{port + 1}"
    return [f"--data-dir={name}", f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}"]


def etcdctl(arguments: str) -> str:
    return run(f"etcdctl --endpoints=127.0.0.1:{TARGET} --cacert=ca.crt --cert=client.crt --key=client.key {arguments}")


@dataclass
class Migration:
    servers: Servers
    binary: str

    def start_etcd(self, name: str, port: int, *more: str) -> subprocess.Popen[bytes]:
        flags = [f"--{kind}-client-urls=https://127.0.0.1:{port}" for kind in ("listen", "advertise")]
        flags += ["--cert-file=server.crt", "--key-file=server.key", "--trusted-ca-file=ca.crt", "--client-cert-auth"]
        flags += [f"--listen-peer-urls=http://127.0.0.1:{port + 1}", *member_flags(name, port)]
        process = self.servers.start(name, ["etcd", *flags, *more])
        wait_for("etcd", lambda: call(port, "kv/range", {"key": "AA=="}))
        return process

    def start_node(self) -> None:
        address = f"127.0.0.1:{BASE_PORT + 1}"
        serve = [self.binary, "serve", "--node=1", f"--listen={address}", f"--founders=1={address}", "--data-dir=node"]
        serve += ["--tls-cert=certs/node-1.pem", "--tls-key=certs/node-1-key.pem", "--tls-ca=certs/ca.pem"]
        serve += [f"--etcd-listen={layout}=127.0.0.1:{port}" for layout, port in LAYOUTS.items()]
        run([*serve, "--etcd-trusted-ca=both.pem"], error="a CA of its own")
        self.servers.start("node", [*serve, "--etcd-trusted-ca=ca.crt"])
        os.environ.update(TETRARCH_ENDPOINTS=address, TETRARCH_CA_FILE="certs/ca.pem")
        run([self.binary, "ns", "list", "--timeout=60s"])

    def copy(self, side: str, *more: str, error: str = "") -> Json:
        flags = [f"--{side}=127.0.0.1:{SOURCE if side == 'from' else TARGET}", f"--{side}-ca-file=ca.crt"]
        flags += [f"--{side}-cert-file=client.crt", f"--{side}-key-file=client.key"]
        result: Json = json.loads(run([self.binary, "etcd", "copy", "--json", *flags, *more], error) or "{}")
        return result

    def move_in(self, layout: str, port: int) -> None:
        expect_equal("warnings", [], self.copy("from", f"--layout={layout}", layout)["warnings"])
        kept = ("create_revision", "mod_revision", "version")
        expect_equal(layout, contents(SOURCE, *kept), contents(port, *kept))
        check(refuses_connection(port, has_certificate=False), "a client without a certificate is served")
        for lease in (7, 8):
            check(call(port, "lease/keepalive", {"ID": lease})["result"]["TTL"], "a copied lease is not renewed")
        revision = put(port, b"/registry/events/new", lease=7)
        # The format of Lua's cjson.
        check(layout != "etcd" or f"{revision:.14g}" == str(revision), revision)

    def move_back(self, layout: str, port: int) -> None:
        etcd = self.start_etcd(f"back-{layout}", TARGET, "--max-request-bytes=1000000")
        self.copy("to", layout, error="raise its --max-request-bytes")
        kill(etcd)
        etcd = self.start_etcd(f"back-{layout}", TARGET, "--max-txn-ops=50")
        for command in ("user add root:secret", "user grant-role root root", "auth enable"):
            etcdctl(command)
        Path("password").write_text("secret\n", encoding="utf-8")
        user = ("--to-user=root", "--to-password-file=password")
        seen = call(port, "kv/deleterange", {"key": encode(b"/registry/events/new")})["header"]["revision"]
        self.copy("to", layout, error="permission denied")
        copied = self.copy("to", *user, layout)
        check(MORE_OPEN not in str(copied), copied)
        self.copy("to", *user, layout, error="so nothing was copied")
        etcdctl("--user=root:secret auth disable")
        etcdctl("snapshot save back.db")
        kill(etcd)
        bump = [f"--bump-revision={copied['bump_revision']}", "--mark-compacted"]
        run(["etcdutl", "snapshot", "restore", "back.db", *bump, *member_flags(f"bumped-{layout}", TARGET)])
        etcd = self.start_etcd(f"bumped-{layout}", TARGET)
        expect_equal(f"back from {layout}", contents(TARGET), contents(port))
        revision = put(TARGET, b"later")
        check(revision > int(seen) and (layout != "etcd" or revision < 10**14), f"{revision} follows {seen}")
        kill(etcd)


def fill(numbers: random.Random) -> None:
    for lease in (7, 8):
        call(SOURCE, "lease/grant", {"ID": lease, "TTL": lease * 1000})
    for kind in (b"pods", b"secrets", b"example.com/widgets", b"\xff\x00") * 2:
        keys = [encode(b"/registry/%s/%d" % (kind, numbers.randrange(9) * 128 + n)) for n in range(128)]
        puts = [{"request_put": {"key": key, "value": encode(numbers.randbytes(99))}} for key in keys]
        call(SOURCE, "kv/txn", {"success": puts})
    put(SOURCE, b"/registry/events/leased", lease=7)
    put(SOURCE, b"large", numbers.randbytes(1_572_000))


def test(servers: Servers, arguments: argparse.Namespace) -> None:
    require("etcd", "etcdctl", "etcdutl", "openssl")
    migration = Migration(servers, arguments.binary)
    os.chdir(servers.directory)
    create_certificates(migration.binary)
    migration.start_etcd("source", SOURCE)
    fill(random.Random(arguments.seed))
    migration.start_node()

    put(SOURCE, b"k" * 5000)
    migration.copy("from", "--allow-open", "etcd", error="nothing was copied: 1 keys exceed")
    call(SOURCE, "kv/deleterange", {"key": encode(b"k" * 5000)})
    migration.copy("from", "etcd", error="this cluster is open to everybody")
    run([migration.binary, "auth", "require", "--out=admin.token"])
    os.environ["TETRARCH_TOKEN_FILE"] = "admin.token"
    check(refuses_connection(BASE_PORT + 1, has_certificate=True), "the native port takes etcd's certificates")
    for layout, port in LAYOUTS.items():
        migration.move_in(layout, port)
        migration.move_back(layout, port)
        print(f"moved into the layout {layout} and back", flush=True)


if __name__ == "__main__":
    run_test(test, argument_parser(__doc__).parse_args())
