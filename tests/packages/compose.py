#!/usr/bin/env python3
"""Runs src/packaging/compose.yaml without a container engine.

Each service gets the image's root file system from bubblewrap, and a network namespace. Command, variables, user,
volumes and health check are those of the Compose file and the Dockerfile. The cluster must become healthy, survive a
killed node, be unhealthy without a quorum, and keep its data over a restart.

The binary must be static, as that of src/packaging/build.sh. Needs root, `docker-compose`, `bwrap` and `ip`.
"""

import argparse
import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "kit"))
from servers import Failure, Json, Servers, argument_parser, expect, kill, require, run_test, wait_for  # noqa: E402

PACKAGING = Path(__file__).resolve().parents[2] / "src/packaging"


def output(*command: str | Path) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


class Project:
    """The containers of the Compose file."""

    def __init__(self, servers: Servers, binary: str) -> None:
        self.servers = servers
        config = output("docker-compose", "-f", PACKAGING / "compose.yaml", "config", "--format=json")
        self.services: dict[str, Json] = json.loads(config)["services"]
        output(PACKAGING / "build.sh", "--quick", "--binary", binary, "--out", servers.directory)
        lines = (servers.directory / "image/Dockerfile").read_text().splitlines()
        self.image = dict(line.split(" ", 1) for line in lines if not line.startswith("#"))
        self.root = servers.directory / "root"
        for provided in "proc", "dev":
            (self.root / provided).mkdir(parents=True)
        servers.directory.chmod(0o755)
        output("tar", "-C", self.root, "-xpf", servers.directory / "image" / self.image["ADD"].split()[0])
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.create_network()
        for volume in (volume for service in self.services.values() for volume in service["volumes"]):
            # A new volume is a copy of the image's directory, with its owner.
            output("cp", "-a", f"{self.root}{volume['target']}", servers.directory / volume["source"])

    def namespace(self, name: str) -> str:
        return f"tetrarch-{os.getpid()}-{name}"

    def create_network(self) -> None:
        """Connects the services by a bridge that has no link to this machine."""
        for name in "bridge", *self.services:
            output("ip", "netns", "add", self.namespace(name))
            self.servers.cleanup.callback(output, "ip", "netns", "delete", self.namespace(name))
        bridge = ["ip", "-n", self.namespace("bridge"), "link"]
        output(*bridge, "add", "br0", "up", "type", "bridge")
        hosts = "127.0.0.1 localhost\n"
        for number, name in enumerate(self.services, 1):
            own = ["ip", "-n", self.namespace(name)]
            output(*bridge, "add", name, "up", "master", "br0", "type", "veth", "peer", "eth0", "netns", own[-1])
            output(*own, "address", "add", f"192.0.2.{number}/24", "dev", "eth0")
            for link in "lo", "eth0":
                output(*own, "link", "set", link, "up")
            hosts += f"192.0.2.{number} {name}\n"
        (self.root / "etc/hosts").write_text(hosts)

    def inside(self, name: str, *command: str) -> list[str]:
        """Returns the command line that runs a command in a container."""
        service, (user, group) = self.services[name], self.image["USER"].split(":")
        line = ["ip", "netns", "exec", self.namespace(name), "setpriv", f"--reuid={user}", f"--regid={group}"]
        line += ["--clear-groups", "bwrap", "--die-with-parent", "--clearenv", "--unshare-pid", "--as-pid-1"]
        line += ["--ro-bind", str(self.root), "/", "--proc", "/proc", "--dev", "/dev"]
        for path in service["tmpfs"]:
            line += ["--tmpfs", path]
        for volume in service["volumes"]:
            line += ["--bind", str(self.servers.directory / volume["source"]), volume["target"]]
        variables = dict(pair.split("=", 1) for pair in shlex.split(self.image["ENV"])) | service["environment"]
        for key, value in variables.items():
            line += ["--setenv", key, value]
        return [*line, *command]

    def up(self) -> None:
        for name, service in self.services.items():
            if name not in self.processes or self.processes[name].poll() is not None:
                command = self.inside(name, *json.loads(self.image["ENTRYPOINT"]), *service["command"])
                self.processes[name] = self.servers.start(name, command)
        wait_for("healthy containers", lambda: all(map(self.is_healthy, self.services)))

    def is_healthy(self, name: str) -> bool:
        check = self.inside(name, *self.services[name]["healthcheck"]["test"][1:])
        return subprocess.run(check, capture_output=True, check=False).returncode == 0

    def exec(self, name: str, *arguments: str) -> str:
        return output(*self.inside(name, "/usr/bin/tetrarch", *arguments))


def test(servers: Servers, arguments: argparse.Namespace) -> None:
    require("docker-compose", "bwrap", "ip")
    if os.geteuid() != 0:
        raise Failure("the networks of the containers need root")
    project = Project(servers, arguments.binary)
    project.up()
    project.exec("node1", "kv", "put", "first", "1")
    kill(project.processes["node1"])
    project.exec("node2", "kv", "put", "second", "2")
    kill(project.processes["node2"])
    wait_for("an unhealthy container", lambda: not project.is_healthy("node3"))
    kill(project.processes["node3"])
    project.up()
    expect("the values", [project.exec("node1", "kv", "get", key) for key in ("first", "second")], ["1", "2"])


if __name__ == "__main__":
    run_test(test, argument_parser(__doc__).parse_args())
