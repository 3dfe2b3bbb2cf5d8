#!/usr/bin/python3
"""Takes three machines from nothing to TLS and tokens with the lines of docs/guides/install.md, and adds its proxies.

There is no ssh and no systemd: `scp` copies into a machine's directory, and the test starts the unit's command.
Needs root, `ip`, `curl`, `nginx`, `haproxy` and Debian's python3-yaml.
"""

import argparse
import os
import shutil
import subprocess
import sys
from pathlib import Path

sys.path[:0] = [str(Path(__file__).resolve().parents[1] / folder) for folder in ("kit", "etcd")]
from configurations import INSTALL_PAGE, blocks, build_tarball, output, unit_command  # noqa: E402
from machines import Machine, create_network  # noqa: E402
from pod_network import isolate  # noqa: E402
from servers import Servers, argument_parser, expect, kill, require, run_test, wait_for  # noqa: E402
from stranger import Listener  # noqa: E402

# An open cluster of release 0.6.0 took node, data_dir, listen and founders.
LINES_OF_AN_OPEN_CLUSTER = 4
KEY = "/v1/ns/default/keys/greeting"
ON_A_MACHINE = 'sudo() { "$@"; }; systemctl() { :; }; cd /root\n'
NGINX_FILE = """daemon off; master_process off; pid nginx.pid; events {}
http { access_log off; client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi;
uwsgi_temp_path uwsgi; scgi_temp_path scgi; include site.conf; }"""


class Server:
    """A machine on which the tarball is installed as printed, and its service runs."""

    def __init__(self, servers: Servers, number: int, tarball: Path) -> None:
        self.servers = servers
        self.machine = Machine(servers.cleanup, number, f"machine-{number}")
        shutil.copy(tarball, self.machine.path("/root"))
        self.run(next(block for block in blocks(INSTALL_PAGE, "sh") if block.startswith("tar ")))
        # systemd does this for `StateDirectory`.
        self.run("install -d -m 700 -o tetrarch /var/lib/tetrarch")
        self.process = self.start()

    def run(self, commands: str) -> str:
        return output(*self.machine.command(["bash", "-ec", ON_A_MACHINE + commands], {}))

    def start(self) -> subprocess.Popen[bytes]:
        command = unit_command(self.machine.path("/etc/systemd/system/tetrarch.service").read_text())
        return self.servers.start(self.machine.host_name, self.machine.command(command, {}, "tetrarch"))

    def restart(self) -> None:
        self.process.terminate()
        expect("the exit code of a stopped node", self.process.wait(), 0)
        self.process = self.start()


def at_workstation(servers: Servers, commands: str) -> str:
    scp = 'scp() { cp -p "$2" "${3%:}/"; }\n'
    return output("bash", "-ec", scp + commands, directory=servers.directory)


def set_up_cluster(servers: Servers, machines: list[Server]) -> None:
    create_secret, install_secret, write_credentials = blocks(INSTALL_PAGE, "sh")[:3]
    settings = blocks(INSTALL_PAGE, "toml")[0]
    expect("few lines of settings", len(settings.splitlines()) <= LINES_OF_AN_OPEN_CLUSTER + 1, True)
    at_workstation(servers, create_secret)
    for number, server in enumerate(machines, 1):
        own_settings = settings.replace("node = 1", f"node = {number}")
        server.machine.write("/etc/tetrarch/tetrarch.toml", own_settings.encode())
        server.run(install_secret)
        server.restart()
    at_workstation(servers, write_credentials)


def check_proxies(servers: Servers, machines: list[Server]) -> None:
    """Runs the configurations of the page at the workstation, which changes only their directory."""
    for server in machines:
        server.run("""echo 'host_names = ["kv.example"]' >>/etc/tetrarch/tetrarch.toml""")
        server.restart()
        at_workstation(servers, ". cluster/admin.env; tetrarch kv get --timeout 60s greeting")
    directory = servers.directory / "proxy"
    at_workstation(
        servers,
        """tetrarch cert ca public && tetrarch cert node 1 --host kv.example public && mkdir proxy
        cp cluster/ca.pem proxy/; cp public/node-1.pem proxy/kv.pem; cp public/node-1-key.pem proxy/kv.pem.key""",
    )
    (directory / "nginx.conf").write_text(NGINX_FILE)
    commands = {
        "nginx": ["nginx", "-e", "stderr", "-p", str(directory), "-c", "nginx.conf"],
        "haproxy": ["haproxy", "-db", "-f", str(directory / "site.conf")],
    }
    for server in machines:
        wait_for("a ready node", lambda: Listener(server.machine.address, 7101).public("/readyz"))
    curl = "curl -sS --noproxy '*' --cacert public/ca.pem --resolve kv.example:8443:127.0.0.1"
    get = f"{curl} https://kv.example:8443/kv{KEY}"
    for name, command in commands.items():
        (directory / "site.conf").write_text(blocks(INSTALL_PAGE, name)[0].replace("/etc/proxy", str(directory)))
        proxy = servers.start(name, command)
        wait_for(name, lambda: Listener("127.0.0.1", 8443).public("/kv/readyz"))
        value = at_workstation(servers, f'{get} --oauth2-bearer "$(cat cluster/admin.token)"')
        expect(f"the value through {name}", value, "hello")
        status = at_workstation(servers, f"{get} -o /dev/null -w '%{{http_code}}'")
        expect(f"the status through {name} without a token", status, "401")
        kill(proxy)


def test(servers: Servers, arguments: argparse.Namespace) -> None:
    require("ip", "curl")
    create_network()
    (servers.directory / "bin").mkdir()
    (servers.directory / "bin/tetrarch").symlink_to(arguments.binary)
    os.environ["PATH"] = f"{servers.directory}/bin:{os.environ['PATH']}"
    tarball = build_tarball(arguments.binary, servers.directory)
    machines = [Server(servers, number, tarball) for number in (1, 2, 3)]
    for server in machines:
        server.run("curl -fs --retry 60 --retry-delay 1 --retry-all-errors http://127.0.0.1:7101/readyz")
        (servers.directory / server.machine.address).symlink_to(server.machine.path("/root"))

    set_up_cluster(servers, machines)
    at_workstation(servers, ". cluster/admin.env; tetrarch kv put --timeout 120s greeting hello")
    for server in machines:
        address = server.machine.address
        get = f"tetrarch kv get --timeout 60s --endpoints-only --endpoint https://{address}:7101 greeting"
        expect(f"the value at {address}", at_workstation(servers, f". cluster/admin.env; {get}"), "hello")
        listener = Listener(address, 7101)
        expect("the status without a token", listener.send("HTTPS", "GET", KEY).status, 401)
        expect("the refusal of plain HTTP", "tls_required" in listener.send("HTTP", "GET", KEY).text, True)
    check_proxies(servers, machines)


if __name__ == "__main__":
    ARGUMENTS = argument_parser(__doc__).parse_args()
    isolate()
    run_test(test, ARGUMENTS)
