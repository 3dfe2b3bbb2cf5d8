#!/usr/bin/env python3
"""Follows the guides with the Debian package on three emulated machines with systemd, while a client writes.

    src/packaging/build.sh
    tests/packages/systemd.py target/packages/tetrarch_*.deb "$(tests/packages/older_package.sh 5fe59d0d)"

`production` installs the new package, sets up a cluster with separate keys, operates it, kills a node and cuts
the power of another. `upgrade` sets up that cluster with the package of 0.6.0, and upgrades it. Both read every
acknowledged write back, and count the failures that systemd has seen. A test that fails keeps its directory.

It needs root on x86-64; QEMU, debootstrap, iproute2, curl, openssl and ssh from Debian; and MinIO as the bucket.
"""

import argparse
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "kit"))

import guide  # noqa: E402
from guests import MACHINES, WORKSTATION_ADDRESS, Machine, Workstation, enter_private_network  # noqa: E402
from guide import LONG_TIMEOUT  # noqa: E402
from servers import Failure, Servers, expect, require  # noqa: E402
from writer import Writer  # noqa: E402

BUCKET_ADDRESS = f"{WORKSTATION_ADDRESS}:9000"
BUCKET_USER = "tetrarch"
BUCKET_PASSWORD = "only-for-this-test"
CURL = "curl -fsS --cacert cluster/ca/ca.pem"


def announce(step: str) -> None:
    print(f"{time.strftime('%T')} {step}", flush=True)


class Site:
    """The three machines, the bucket and the workstation, and what the operator does with them."""

    def __init__(self, servers: Servers, image: Path) -> None:
        announce("the machines boot")
        self.workstation = Workstation(servers.directory, image)
        self.machines = [Machine(number, image, servers, self.workstation) for number in MACHINES]
        # The failures of the service that the test has caused on each machine, as systemd names them.
        self.caused_failures: dict[Machine, list[str]] = {machine: [] for machine in self.machines}
        self.start_bucket(servers)
        self.on_all_machines(Machine.wait_until_booted)

    def on_all_machines(self, action: Callable[[Machine], object]) -> None:
        with ThreadPoolExecutor() as threads:
            list(threads.map(action, self.machines))

    def start_bucket(self, servers: Servers) -> None:
        objects = servers.directory / "objects"
        (objects / "my-bucket").mkdir(parents=True)
        variables = {"MINIO_ROOT_USER": BUCKET_USER, "MINIO_ROOT_PASSWORD": BUCKET_PASSWORD, "MINIO_UPDATE": "off"}
        variables |= {"MINIO_BROWSER": "off", "HOME": str(servers.directory), "PATH": os.environ["PATH"]}
        servers.start("minio", ["minio", "server", "--address", BUCKET_ADDRESS, str(objects)], env=variables)
        (self.workstation.home / "s3.env").write_text(
            f"AWS_ACCESS_KEY_ID={BUCKET_USER}\nAWS_SECRET_ACCESS_KEY={BUCKET_PASSWORD}\n"
            f"AWS_REGION=us-east-1\nAWS_ENDPOINT_URL=http://{BUCKET_ADDRESS}\n"
        )
        self.workstation.repeat(f"curl -fsS http://{BUCKET_ADDRESS}/minio/health/cluster")

    def install(self, package: Path) -> None:
        announce(f"{package.name} is installed")
        self.workstation.install(package)
        command = naming(package, guide.blocks("install.md", "Debian and Ubuntu", "sh")[0])
        self.on_all_machines(lambda machine: machine.upload(package))
        self.on_all_machines(lambda machine: machine.run(command))
        for machine in self.machines:
            self.workstation.repeat(machine.over_ssh("tetrarch kv list"))

    def follow_production_guide(self) -> Writer:
        """Returns the guide's application, which writes from then on."""
        announce("the install page is followed")
        self.workstation.run(guide.blocks("install.md", "Separate keys", "sh")[0])
        # A node makes this backup, with the credentials that systemd has read. After a manual one it would wait a day.
        self.workstation.repeat('tetrarch backup verify "$BACKUP_LOCATION"')
        for heading in ("Check the result", "Connect an application", "Test a restore"):
            guide.follow(self.workstation, "install.md", heading)
        self.workstation.run(guide.blocks("install.md", "Separate keys", "sh")[1])
        return Writer(self.workstation, self.machines)

    def wait_until_healthy(self) -> None:
        for machine in self.machines:
            self.workstation.repeat(f"tetrarch cluster health {only_at(machine)}")

    def expect_only_caused_failures(self) -> None:
        """Checks the journal, since systemd resets its counter of restarts when an operator restarts the service."""
        for machine in self.machines:
            journal = machine.run("sudo journalctl --unit tetrarch --identifier systemd --output cat")
            if "Started tetrarch.service" not in journal:
                raise Failure(f"the journal of {machine.name} lacks the service:\n{journal}")
            failures = re.findall(r"Main process exited, (.*)", journal)
            expect(f"the failures on {machine.name}", failures, self.caused_failures[machine])

    def expect_restart_counters(self, wanted: list[int]) -> None:
        counters = [int(service_property(machine, "NRestarts")) for machine in self.machines]
        expect("systemd's counters of restarts", counters, wanted)

    def save_journals(self, directory: Path) -> None:
        for machine in self.machines:
            journal = machine.over_ssh("sudo journalctl --output short-precise")
            self.workstation.attempt(f"timeout 60 {journal} > {directory / machine.name}.journal")


def naming(package: Path, commands: str) -> str:
    """Puts the name of a package in place of the one that a guide prints."""
    return re.sub(r"tetrarch_\S+\.deb", package.name, commands)


def only_at(machine: Machine) -> str:
    return f"--endpoints-only --endpoint https://{machine.address}:7101 {LONG_TIMEOUT}"


def service_property(machine: Machine, name: str) -> str:
    return machine.run(f"systemctl show --property {name} --value tetrarch")


def expect_in(what: str, text: str, part: str) -> None:
    if part not in text:
        raise Failure(f"{what} lacks `{part}`:\n{text[:2000]}")


def monitor(site: Site) -> None:
    announce("each node answers status, health, a scrape and the web UI")
    run = site.workstation.run
    site.wait_until_healthy()
    for machine in site.machines:
        url = f"https://{machine.address}:7101"
        expect_in("the status", run(f"tetrarch cluster status {only_at(machine)}"), machine.address)
        metrics = run(f'{CURL} --oauth2-bearer "$(cat cluster/prometheus/tetrarch.token)" {url}/metrics')
        expect_in("the scrape", metrics, "\ntetrarch_ready ")
        expect_in("the web UI", run(f"{CURL} {url}/ui | grep '<title>'"), "Tetrarch")
        as_admin = f'{CURL} --oauth2-bearer "$(cat cluster/admin.token)"'
        overview = json.loads(run(f"{as_admin} {url}/v1/cluster/overview"))
        expect("the nodes of the overview", len(overview["nodes"]), len(MACHINES))
        expect_in("the timeline", run(f"{as_admin} {url}/v1/cluster/timeline?range=1h"), "node_started")
        expect_in("the audit log", machine.run("sudo ls /var/log/tetrarch"), "audit.log")


def back_up_and_restore(site: Site, writer: Writer) -> None:
    announce("a backup is made and restored")
    writer.wait_for_progress()
    before = writer.acknowledged.copy()
    site.workstation.run(f'tetrarch backup create {LONG_TIMEOUT} "$BACKUP_LOCATION"')
    site.workstation.run('tetrarch backup verify "$BACKUP_LOCATION"')
    site.workstation.run(f'tetrarch backup restore {LONG_TIMEOUT} --ns default=restored "$BACKUP_LOCATION"')
    writer.expect_stored(before, f"--ns restored {LONG_TIMEOUT}")


def run_continuous_backup(site: Site) -> None:
    announce("continuous backup runs as a service")
    heading = "Run continuous backup as a service"
    guide.follow(site.workstation, "backups.md", heading)
    unit = guide.blocks("backups.md", heading, "ini")[0].replace("--every 1m", "--every 5s")
    (site.workstation.home / "tetrarch-archive.service").write_text(f"{unit}\n")
    site.workstation.run(guide.blocks("backups.md", heading, "sh")[0])
    site.workstation.repeat('tetrarch backup list "$BACKUP_LOCATION" | grep "Z to "')
    site.machines[0].run("sudo systemctl disable --now tetrarch-archive")


def rotate_certificate(site: Site) -> None:
    announce("install.sh rotates a certificate without a restart")
    machine = site.machines[0]
    process = service_property(machine, "MainPID")
    site.workstation.run(guide.blocks("security.md", "Certificates", "sh")[0])
    served = f"openssl s_client -connect {machine.address}:7101 2> /dev/null | openssl x509"
    site.workstation.repeat(f"{served} | cmp - cluster/node-1/node-1.pem")
    expect("the process after the rotation", service_property(machine, "MainPID"), process)


def kill_node(site: Site, writer: Writer) -> None:
    announce("node 2 is killed, and systemd restarts it")
    machine = site.machines[1]
    machine.run("sudo systemctl kill --signal KILL tetrarch")
    site.caused_failures[machine].append("code=killed, status=9/KILL")
    writer.wait_for_progress()
    site.wait_until_healthy()
    site.expect_restart_counters([0, 1, 0])


def cut_power(site: Site, writer: Writer) -> None:
    announce("machine 3 loses its power, and its node starts with the next boot")
    machine = site.machines[2]
    # The end of the journal is lost too.
    site.expect_only_caused_failures()
    machine.cut_power()
    writer.wait_for_progress()
    machine.power_on()
    machine.wait_until_booted()
    site.wait_until_healthy()


def read_back(site: Site, writer: Writer) -> None:
    writer.wait_for_progress()
    writer.stop()
    for machine in site.machines:
        writer.expect_stored(writer.acknowledged, only_at(machine))
    site.workstation.repeat("tetrarch cluster verify")
    announce(f"all {len(writer.acknowledged)} acknowledged writes are read back; {len(writer.failures)} others failed")


def purge(site: Site) -> None:
    announce("the package is purged")
    site.on_all_machines(lambda machine: machine.run("sudo apt purge --yes tetrarch"))
    for machine in site.machines:
        expect("the service after the purge", service_property(machine, "ActiveState"), "inactive")
        machine.run("sudo test -e /var/lib/tetrarch/identity; test ! -e /etc/tetrarch/tetrarch.toml")
    # A stop that is not clean counts as a failure.
    site.expect_only_caused_failures()


def production(site: Site, arguments: argparse.Namespace) -> None:
    site.install(arguments.new)
    for machine in site.machines:
        status_and_log = machine.run("tetrarch cluster status; sudo journalctl -u tetrarch")
        expect_in("the check of the installation", status_and_log, "Started tetrarch.service")
    site.expect_only_caused_failures()
    writer = site.follow_production_guide()
    monitor(site)
    back_up_and_restore(site, writer)
    run_continuous_backup(site)
    rotate_certificate(site)
    kill_node(site, writer)
    cut_power(site, writer)
    read_back(site, writer)
    site.expect_restart_counters([0, 1, 0])
    purge(site)


def replace_package(site: Site, machine: Machine, package: Path, options: str = "") -> None:
    """Runs the step of the upgrade guide for one node."""
    announce(f"{machine.name} gets {package.name}")
    install, wait = naming(package, guide.blocks("upgrading.md", "Rolling upgrade", "sh")[0]).splitlines()
    process = service_property(machine, "MainPID")
    machine.upload(package)
    machine.run(f"{install} {options}")
    wait = wait.replace("http://10.0.0.1", f"--cacert cluster/ca/ca.pem https://{machine.address}")
    site.workstation.repeat(wait)
    if service_property(machine, "MainPID") == process:
        raise Failure(f"the package has not restarted the node of {machine.name}")


def upgrade(site: Site, arguments: argparse.Namespace) -> None:
    site.install(arguments.old)
    writer = site.follow_production_guide()
    monitor(site)
    site.expect_restart_counters([0, 0, 0])
    first = site.machines[0]
    replace_package(site, first, arguments.new)
    writer.wait_for_progress()
    replace_package(site, first, arguments.old, "--yes --allow-downgrades")
    for machine in site.machines:
        writer.wait_for_progress()
        replace_package(site, machine, arguments.new)
    site.workstation.install(arguments.new)
    release = site.workstation.run("tetrarch --version").split()[1]
    site.wait_until_healthy()
    nodes = json.loads(site.workstation.run(f"tetrarch cluster status --json {LONG_TIMEOUT} 2> /dev/null"))["nodes"]
    expect("the releases of the nodes", [node["version"] for node in nodes], [release] * len(MACHINES))
    monitor(site)
    back_up_and_restore(site, writer)
    read_back(site, writer)
    site.expect_restart_counters([0, 0, 0])
    purge(site)


Scenario = Callable[[Site, argparse.Namespace], None]
SCENARIOS: dict[str, Scenario] = {"production": production, "upgrade": upgrade}


def run_scenario(scenario: Scenario, image: Path, arguments: argparse.Namespace) -> None:
    directory = Path(tempfile.mkdtemp(prefix="tetrarch-systemd-"))
    try:
        with ExitStack() as cleanup:
            site = Site(Servers(directory, cleanup), image)
            try:
                scenario(site, arguments)
            except Exception:
                site.save_journals(directory)
                raise
    except (Failure, subprocess.SubprocessError) as failure:
        sys.exit(f"FAILED: {failure}\ncommands.log, the journals and the disks are in {directory}")
    shutil.rmtree(directory)


def package_path(text: str) -> Path:
    if not Path(text).is_file():
        raise argparse.ArgumentTypeError(f"{text} is no file")
    return Path(text).resolve()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("new", type=package_path, help="the Debian package to test")
    parser.add_argument("old", type=package_path, help="the Debian package of release 0.6.0")
    parser.add_argument("--only", choices=SCENARIOS, help="default: both")
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        sys.exit("FAILED: this test needs root")
    try:
        require("qemu-system-x86_64", "debootstrap", "minio", "ip", "ssh", "curl", "openssl")
    except Failure as failure:
        sys.exit(f"FAILED: {failure}")
    # The first build of the image needs the network. The second run of this script finds the image in the cache.
    script = Path(__file__).with_name("guest_image.sh")
    image = Path(subprocess.run([script], stdout=subprocess.PIPE, text=True, check=True).stdout.strip())
    enter_private_network()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    for name in [arguments.only] if arguments.only else SCENARIOS:
        announce(f"--- {name}")
        run_scenario(SCENARIOS[name], image, arguments)
    print("ok")


if __name__ == "__main__":
    main()
