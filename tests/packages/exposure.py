#!/usr/bin/python3
"""Starts every configuration that we ship or document, and shows that a client without credentials gets nothing.

Each node has a machine of its own, whose sockets show its listeners. Those beyond loopback get all requests of
stranger.py. Needs root, `helm`, `ip`, `curl` and Debian's python3-yaml.
"""

import argparse
import secrets
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

sys.path[:0] = [str(Path(__file__).resolve().parents[1] / folder) for folder in ("kit", "etcd")]
from configurations import Configuration, Node, find_all, node_with, output  # noqa: E402
from machines import Machine, create_network  # noqa: E402
from pod_network import isolate  # noqa: E402
from servers import Failure, Servers, argument_parser, expect, require, run_test, wait_for  # noqa: E402
from stranger import Listener, leaks  # noqa: E402

# Parts of the names of configurations. If one is missing, the search for them is broken.
EXPECTED = ("Dockerfile", "compose.yaml", "kubernetes.yaml", "no values", ": TOML", ": serve", ": init")
PROTOCOLS = {"native API", "peer protocol", "etcd's gateway", "etcd's gRPC"}
OPEN_NODE = {"data-dir": "/data", "listen": "[::]:7101", "etcd-listen": "config=0.0.0.0:2379", "insecure": "true"}


class Keys:
    """The files that an operator creates for the settings that name them."""

    def __init__(self, binary: str, directory: Path) -> None:
        self.binary = binary
        self.directory = directory / "keys"
        output(binary, "cert", "ca", self.directory)
        output(binary, "secret", "create", self.directory / "cluster.secret")
        (self.directory / "admin.token").write_text(secrets.token_hex(32))

    def files(self, node: Node) -> dict[str, bytes]:
        settings = node.settings()
        name = f"node-{node.number}"
        if "tls-cert" in settings:
            for old in self.directory.glob(f"{name}*"):
                old.unlink()
            hosts = ",".join([f"10.0.0.{node.number}", *node.names])
            output(self.binary, "cert", "node", str(node.number), "--host", hosts, self.directory)
        sources = {"cluster-secret-file": "cluster.secret", "admin-token-file": "admin.token", "tls-ca": "ca.pem"}
        sources |= {"backup-token-file": "admin.token", "tls-cert": f"{name}.pem", "tls-key": f"{name}-key.pem"}
        wanted = sources.keys() & settings.keys()
        return {settings[setting]: (self.directory / sources[setting]).read_bytes() for setting in wanted}


class RunningNode:
    def __init__(self, servers: Servers, keys: Keys, node: Node, hosts: str) -> None:
        self.settings = node.settings()
        self.machine = Machine(servers.cleanup, node.number, node.names[0])
        self.machine.link_program(keys.binary)
        self.machine.write("/etc/hosts", hosts.encode())
        self.machine.path("/var/log/tetrarch").mkdir(exist_ok=True)
        for name, content in (keys.files(node) | node.files).items():
            self.machine.write(name, content)
            self.machine.path(name).chmod(0o600)
        arguments = node.arguments
        if "://" in self.settings.get("backup-to", ""):
            # The founders would wait for the bucket.
            arguments = [word for word in arguments if not word.startswith("--backup-to=")] + ["--backup-to=/backups"]
        self.log = servers.directory / f"node-{node.number}.log"
        variables = {"HOME": "/root"} | node.variables
        self.process = servers.start(self.log.stem, self.machine.command(["tetrarch", *arguments], variables))

    def has_logged_listening(self) -> bool:
        """A node logs that only after it has bound all its ports."""
        if self.process.poll() is not None:
            raise Failure(f"the node exits with {self.process.returncode}:\n{self.log.read_text()}")
        return "listening" in self.log.read_text()

    def exposed_listeners(self) -> list[Listener]:
        """Returns the listening sockets of the machine, without those on loopback."""
        sockets = output("ss", "--net", self.machine.address, "--listening", "--tcp", "--udp", "--numeric", "-H")
        expect(f"the node has a listener in {sockets!r}", bool(sockets), True)
        listeners = []
        for line in sockets.splitlines():
            host, _, port = line.split()[4].rpartition(":")
            if not host.startswith(("127.", "[::1]")):
                listeners.append(Listener(self.machine.address, int(port)))
        return listeners

    def is_ready(self) -> bool:
        port = self.settings.get("listen", ":7101").rpartition(":")[2]
        command = ["curl", "-fsk", *(f"{scheme}://{self.host()}:{port}/readyz" for scheme in ("https", "http"))]
        probe = subprocess.run(self.machine.command(command, {}), capture_output=True, check=False)
        return self.has_logged_listening() and b"ready" in probe.stdout

    def host(self) -> str:
        """Returns an address at which the node's own machine reaches it, and which its certificate has."""
        return self.machine.address if self.settings.get("listen", "").startswith("10.") else "127.0.0.1"

    def create_etcd_namespaces(self) -> None:
        """A listener without its namespace would refuse everybody."""
        variables = {"TETRARCH_ENDPOINTS": f"{self.host()}:7101"}
        if "cluster-secret-file" in self.settings:
            variables["TETRARCH_SECRET_FILE"] = self.settings["cluster-secret-file"]
        for listener in filter(None, self.settings.get("etcd-listen", "").split(",")):
            create = ["tetrarch", "ns", "create", listener.partition("=")[0], "--layout=etcd", "--timeout=60s"]
            output(*self.machine.command(create, variables))


def examine(configuration: Configuration, keys: Keys, directory: Path) -> list[str]:
    """Returns what a client without credentials gets."""
    is_insecure = any(node.settings().get("insecure") == "true" for node in configuration.nodes)
    hosts = "".join(f"10.0.0.{node.number} {' '.join(node.names)}\n" for node in configuration.nodes)
    with ExitStack() as cleanup:
        servers = Servers(Path(tempfile.mkdtemp(dir=directory)), cleanup)
        nodes = [RunningNode(servers, keys, node, f"127.0.0.1 localhost\n{hosts}") for node in configuration.nodes]
        wait_for("the listeners", lambda: all(node.has_logged_listening() for node in nodes))
        if not any(node.exposed_listeners() for node in nodes):
            print("  listens only on loopback")
            return []
        wait_for("the nodes to be ready", lambda: all(node.is_ready() for node in nodes))
        if is_insecure and configuration.may_be_insecure:
            print("  is open, and says so")
            return []
        nodes[0].create_etcd_namespaces()
        listeners = [listener for node in nodes for listener in node.exposed_listeners()]
        print(f"  listens at {', '.join(f'{listener.address}:{listener.port}' for listener in listeners)}")
        # etcd's port comes first, since a request to an open cluster may make it require tokens.
        listeners.sort(key=lambda listener: listener.port)
        found = [leak for listener in listeners for leak in leaks(listener)]
        # A node that has ended would also give nothing.
        wait_for("the nodes to be still ready", lambda: all(node.is_ready() for node in nodes))
        return found


def test(servers: Servers, arguments: argparse.Namespace) -> None:
    require("helm", "ip", "curl")
    create_network()
    keys = Keys(arguments.binary, servers.directory)
    print("an open node, to show that this test can fail", flush=True)
    control = examine(Configuration("open", [node_with(1, OPEN_NODE)]), keys, servers.directory)
    expect("the protocols that an open node serves", {leak.partition(":")[0] for leak in control}, PROTOCOLS)

    configurations = list(find_all(arguments.binary, servers.directory))
    names = "\n".join(configuration.name for configuration in configurations)
    expect("the kinds of configurations that were not found", [kind for kind in EXPECTED if kind not in names], [])
    faults = []
    for configuration in configurations:
        print(configuration.name, flush=True)
        try:
            found = examine(configuration, keys, servers.directory)
        except Failure as failure:
            found = [str(failure)]
        faults += [f"{configuration.name}: {fault}" for fault in found]
    if faults:
        raise Failure("\n".join(faults))


if __name__ == "__main__":
    ARGUMENTS = argument_parser(__doc__).parse_args()
    isolate()
    run_test(test, ARGUMENTS)
