#!/usr/bin/env python3
"""Runs two members of Patroni, each with PostgreSQL, on a namespace with the layout `etcd`.

  * election: of two members that start together, one becomes the primary;
  * replication: the other one follows it;
  * switchover: they change roles on request;
  * the kill of each Tetrarch node in turn causes no failover, and no write to PostgreSQL fails;
  * failover: when the primary dies, its lease expires and the replica takes over, with all rows.

Needs `patroni` (4.1) and the programs of PostgreSQL in PATH. PostgreSQL refuses to run as root, so root runs both as
the user `nobody`, who must be able to read them.
"""

import argparse
import base64
import http.client
import json
import os
import pwd
import random
import re
import secrets
import shutil
import subprocess
import sys
from contextlib import closing, suppress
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
    kill,
    require,
    run_test,
    wait_for,
)

NAMESPACE = "patroni"
SCOPE = "test"
# The shortest lease that Patroni accepts. It must hold `loop_wait` and twice `retry_timeout`.
TIMES = {"ttl": 20, "loop_wait": 1, "retry_timeout": 9}
# Patroni hides a broken watch by reading again, so its log has to tell.
BROKEN_WATCH = re.compile(r".*(?:watchprefix failed|Watch request canceled|Old known term).*")


def send(port: int, method: str, path: str, body: Json | None = None) -> tuple[int, bytes]:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request(method, path, None if body is None else json.dumps(body))
        response = connection.getresponse()
        return response.status, response.read()


class Store:
    """A client of the JSON gateway of the nodes that are alive."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def call(self, path: str, body: Json) -> Json:
        """Repeats a request until it succeeds."""
        answer: Json = {}

        def succeeds() -> bool:
            node = next(node for node, process in self.cluster.processes.items() if process.poll() is None)
            status, text = send(self.cluster.etcd_port(NAMESPACE, node), "POST", f"/v3/{path}", body)
            if status not in (200, 503):
                raise Failure(f"{path} at node {node}: {status} {text!r}")
            if status == 200:
                answer.update(json.loads(text))
            return status == 200

        wait_for(f"an answer to {path}", succeeds)
        return answer

    def lock(self) -> tuple[str, int] | None:
        """Returns the member that has Patroni's leader key, and the revision at which it took the key."""
        key = base64.b64encode(f"/service/{SCOPE}/leader".encode()).decode()
        rows = self.call("kv/range", {"key": key}).get("kvs")
        return (base64.b64decode(rows[0]["value"]).decode(), int(rows[0]["create_revision"])) if rows else None

    def leading_node(self) -> int:
        wait_for("all nodes", self.cluster.is_whole)
        return int(self.call("maintenance/status", {})["leader"])

    def has_expired(self, lease: str) -> bool:
        return int(self.call("lease/timetolive", {"ID": lease}).get("TTL", 0)) == -1


class Member:
    """A Patroni with its PostgreSQL, and a client of both."""

    def __init__(self, servers: Servers, cluster: Cluster, number: int, password: str) -> None:
        self.name = f"member{number}"
        self.rest_port = OTHER_PORT + number
        self.sql_port = OTHER_PORT + 2 + number
        self.log = servers.directory / f"{self.name}.log"
        home = servers.directory / self.name
        home.mkdir(mode=0o700)
        self.data = home / "data"

        # Settings in the environment are meant for another server, and would override those below.
        environment = {k: v for k, v in os.environ.items() if not k.startswith(("PATRONI", "PG"))}
        self.options: dict[str, Any] = {"cwd": home, "env": environment | {"HOME": str(home), "PGPASSWORD": password}}
        if os.geteuid() == 0:
            user = pwd.getpwnam("nobody")
            self.options |= {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
            servers.directory.chmod(0o711)
            os.chown(home, user.pw_uid, user.pw_gid)

        rest, sql = f"127.0.0.1:{self.rest_port}", f"127.0.0.1:{self.sql_port}"
        configuration = {
            "scope": SCOPE,
            "name": self.name,
            "etcd3": {"hosts": [f"127.0.0.1:{cluster.etcd_port(NAMESPACE, node)}" for node in NODES]},
            "restapi": {"listen": rest, "connect_address": rest},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": TIMES, "initdb": ["no-sync", {"auth": "scram-sha-256"}]},
            "postgresql": {
                "listen": sql,
                "connect_address": sql,
                "data_dir": str(self.data),
                # Patroni needs further programs, such as pg_controldata, to which PATH may have no link.
                "bin_dir": os.path.dirname(os.path.realpath(str(shutil.which("postgres")))),
                "pgpass": str(home / "pgpass"),
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
                "parameters": {"unix_socket_directories": str(home), "fsync": "off"},
                "authentication": {
                    "superuser": {"username": "postgres", "password": password},
                    "replication": {"username": "replicator", "password": password},
                },
            },
        }
        # JSON is YAML.
        file = home / "patroni.yml"
        file.write_text(json.dumps(configuration))
        file.chmod(0o644)
        self.process = servers.start(self.name, ["patroni", str(file)], **self.options)
        servers.cleanup.callback(self.stop)

    def run(self, *command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(command, capture_output=True, text=True, check=False, timeout=120, **self.options)

    def crash(self) -> None:
        """Ends Patroni, which cannot give up its lock, and then PostgreSQL, which would outlive it."""
        kill(self.process)
        self.run("pg_ctl", "stop", f"--pgdata={self.data}", "--mode=immediate")

    def stop(self) -> None:
        # Only Patroni knows of a PostgreSQL that is just starting.
        self.process.terminate()
        with suppress(subprocess.TimeoutExpired):
            self.process.wait(30)
        self.crash()

    def status(self) -> Json:
        if self.process.poll() is not None:
            raise Failure(f"{self.name} has ended with status {self.process.returncode}")
        status: Json = json.loads(send(self.rest_port, "GET", "/patroni")[1])
        return status

    def is_primary(self) -> bool:
        """Whether it has the lock, and PostgreSQL takes writes."""
        return self.status().get("role") == "primary" and send(self.rest_port, "GET", "/primary")[0] == 200

    def sql(self, statement: str) -> str:
        result = self.run("psql", "-XAt", "-h127.0.0.1", f"-p{self.sql_port}", "-Upostgres", "-c", statement)
        if result.returncode != 0:
            raise Failure(f"{statement} at {self.name}: {result.stderr}")
        return result.stdout.strip()


class Database:
    """The two members in their current roles, with a table whose rows are counted."""

    def __init__(self, store: Store, members: list[Member]) -> None:
        self.store = store
        self.rows = 0
        self.timeline = 1
        wait_for("a primary", lambda: any(member.is_primary() for member in members))
        self.primary, self.replica = members if members[0].is_primary() else reversed(members)
        self.check_primary()
        self.primary.sql("create table rows (number int primary key)")

    def insert(self) -> None:
        self.primary.sql(f"insert into rows values ({self.rows})")
        self.rows += 1

    def has_all_rows(self, member: Member) -> bool:
        return int(member.sql("select count(*) from rows")) == self.rows

    def check_primary(self) -> None:
        lock, timeline = self.store.lock(), self.primary.status().get("timeline")
        if not lock or lock[0] != self.primary.name or timeline != self.timeline:
            raise Failure(f"expected {self.primary.name} on timeline {self.timeline}: lock {lock}, timeline {timeline}")

    def wait_for_replication(self) -> None:
        """Waits until the replica streams, and has got a row that way.

        Rows alone prove nothing, for they may be from the base backup. A new replica that is up before the primary
        has made its slot tries again only after 5 s. Patroni allows a switchover meanwhile, with any store. The replica
        then misses the last WAL of the primary, which cannot follow the new timeline.
        """
        wait_for("the replica to stream", lambda: self.replica.status().get("replication_state") == "streaming")
        wait_for(f"the table at {self.replica.name}", lambda: self.replica.sql("select to_regclass('rows')"))
        self.insert()
        wait_for(f"{self.rows} rows at {self.replica.name}", lambda: self.has_all_rows(self.replica))

    def wait_for_promotion(self) -> None:
        self.primary, self.replica = self.replica, self.primary
        self.timeline += 1
        wait_for(f"the promotion of {self.primary.name}", self.primary.is_primary)
        self.check_primary()
        self.insert()
        if not self.has_all_rows(self.primary):
            raise Failure(f"{self.primary.name} does not have {self.rows} rows")

    def switch_over(self) -> None:
        request = {"leader": self.primary.name, "candidate": self.replica.name}
        status, text = send(self.primary.rest_port, "POST", "/switchover", request)
        if status != 200:
            raise Failure(f"switchover: {status} {text!r}")
        self.wait_for_promotion()
        self.wait_for_replication()

    def fail_over(self) -> None:
        self.primary.crash()
        self.wait_for_promotion()


def survive_kill(cluster: Cluster, database: Database, victim: int) -> None:
    """Kills a node, and writes to PostgreSQL until the primary would have lost a lock that it could not renew."""
    store = database.store
    lock, rows = store.lock(), database.rows
    kill(cluster.processes[victim])
    # Nobody renews this lease. It outlasts every lease that Patroni last renewed before the kill.
    witness = store.call("lease/grant", {"TTL": TIMES["ttl"] + 1})["ID"]

    def has_outlived_witness() -> bool:
        is_over = store.has_expired(witness)
        database.insert()
        if (now := store.lock()) != lock:
            raise Failure(f"after the kill of node {victim}, the lock has changed from {lock} to {now}")
        return is_over

    wait_for("the expiry of a lease", has_outlived_witness)
    database.check_primary()
    database.wait_for_replication()
    cluster.start(victim)
    wait_for(f"node {victim}", cluster.is_whole)
    print(f"node {victim} killed: no failover, {database.rows - rows} inserts", flush=True)


def test(servers: Servers, arguments: argparse.Namespace) -> None:
    require("patroni", "initdb", "pg_basebackup", "pg_ctl", "postgres", "psql")
    cluster = Cluster(servers, arguments.binary, [NAMESPACE])
    cluster.run("ns", "create", NAMESPACE, "--layout=etcd")
    store = Store(cluster)
    password = secrets.token_hex()
    members = [Member(servers, cluster, number, password) for number in (0, 1)]

    database = Database(store, members)
    print(f"election of {database.primary.name}", flush=True)
    database.wait_for_replication()
    print(f"replication to {database.replica.name}", flush=True)
    # Patroni itself ends its watch when a comparison fails, as it may for the loser of the election.
    log_starts = {member: member.log.stat().st_size for member in members}
    database.switch_over()
    print(f"switchover to {database.primary.name}", flush=True)
    for member, start in log_starts.items():
        if found := BROKEN_WATCH.search(member.log.read_bytes()[start:].decode(errors="replace")):
            raise Failure(f"the watch of {member.name} broke although all nodes were up: {found[0]}")

    # Patroni stays with a node until it fails, so each member loses its node at least once.
    first = store.leading_node()
    others = random.Random(arguments.seed).sample([node for node in NODES if node != first], len(NODES) - 1)
    for victim in (first, *others):
        survive_kill(cluster, database, victim)

    database.fail_over()
    print(f"failover to {database.primary.name}, with all {database.rows} rows", flush=True)


if __name__ == "__main__":
    run_test(test, argument_parser(__doc__).parse_args())
