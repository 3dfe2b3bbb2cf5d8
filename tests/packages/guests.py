"""Three Debian machines in QEMU, and the workstation of their operator.

The machines are emulated, so they need no KVM. They have the addresses of the manual, 10.0.0.1 to 10.0.0.3, on a bridge
in a network namespace that has no route to the outside. The workstation is a shell of this machine in that namespace.
"""

import os
import shlex
import subprocess
import sys
import time
from pathlib import Path

from servers import Failure, Servers, kill, wait_for

MACHINES = (1, 2, 3)
WORKSTATION_ADDRESS = "10.0.0.100"
# The limit of a command and of a wait. It only ends a test that hangs, also on a busy machine.
LIMIT_SECONDS = 600
MEMORY_MIB = 1024
CLOCK_SAMPLES = 20
# On a busy machine, the kernel's check of the timer fails, and it measures a wrong speed for the processor's clock.
KERNEL_OPTIONS = "root=/dev/vda rw console=ttyS0 quiet mitigations=off no_timer_check tsc=unstable clocksource=hpet"


def enter_private_network() -> None:
    """Runs this script again in namespaces of its own, whose processes and devices all end with it."""
    if os.getpid() != 1:
        unshare = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
        os.execvp("unshare", [*unshare, sys.executable, *sys.argv])
    commands = ["link set lo up", "link add lan up type bridge", f"address add {WORKSTATION_ADDRESS}/24 dev lan"]
    for number in MACHINES:
        commands += [f"tuntap add tap{number} mode tap", f"link set tap{number} master lan up"]
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


class Workstation:
    """Runs each command in a new shell in `home`, after `. cluster/admin.env` once that file exists."""

    def __init__(self, directory: Path, image: Path) -> None:
        self.home = directory / "workstation"
        self.programs = directory / "programs"
        self.log = directory / "commands.log"
        self.home.mkdir()
        self.programs.mkdir()
        settings = directory / "ssh_config"
        settings.write_text(
            f"User operator\nIdentityFile {image / 'key'}\nBatchMode yes\nLogLevel ERROR\n"
            f"StrictHostKeyChecking accept-new\nUserKnownHostsFile {directory / 'known_hosts'}\n"
            # An emulated processor needs seconds for a login, most of them for the default key exchange.
            f"KexAlgorithms curve25519-sha256\nControlMaster auto\nControlPersist yes\nControlPath {directory}/ssh-%h\n"
        )
        for name in ("ssh", "scp"):
            wrapper = self.programs / name
            wrapper.write_text(f'#!/bin/sh\nexec /usr/bin/{name} -F {shlex.quote(str(settings))} "$@"\n')
            wrapper.chmod(0o755)

    def install(self, package: Path) -> None:
        """Takes the command line from a Debian package."""
        subprocess.run(["dpkg-deb", "--extract", package, self.programs], check=True)

    def attempt(self, command: str) -> subprocess.CompletedProcess[str]:
        """Runs a command; `stdout` of the result also has its errors."""
        script = f"if [ -e cluster/admin.env ]; then . cluster/admin.env; fi\n{command}"
        result = subprocess.run(
            ["bash", "-e", "-o", "pipefail", "-c", script],
            cwd=self.home,
            env={"HOME": str(self.home), "PATH": f"{self.programs}:{self.programs}/usr/bin:{os.defpath}"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=LIMIT_SECONDS,
            check=False,
        )
        with self.log.open("a") as log:
            log.write(f"{time.strftime('%T')} $ {command}\n{result.stdout}[exit code {result.returncode}]\n")
        return result

    def run(self, command: str) -> str:
        """Runs a command that must succeed, and returns its output."""
        result = self.attempt(command)
        if result.returncode != 0:
            raise Failure(f"`{command}` exits with {result.returncode}:\n{result.stdout}")
        return result.stdout.strip()

    def repeat(self, command: str) -> None:
        """Repeats a command until it succeeds."""
        wait_for(f"success of `{command}`", lambda: self.attempt(f"sleep 1; {command}").returncode == 0, LIMIT_SECONDS)


class Machine:
    """A guest with a disk of its own. Its console is written to `machine-N.log`."""

    def __init__(self, number: int, image: Path, servers: Servers, workstation: Workstation) -> None:
        self.number = number
        self.name = f"machine-{number}"
        self.address = f"10.0.0.{number}"
        self.image = image
        self.servers = servers
        self.workstation = workstation
        self.disk = servers.directory / f"{self.name}.disk"
        subprocess.run(["cp", "--sparse=always", image / "disk", self.disk], check=True)
        self.power_on()

    def power_on(self) -> None:
        command = ["qemu-system-x86_64", "-accel", "tcg", "-cpu", "Westmere", "-m", str(MEMORY_MIB)]
        command += ["-nodefaults", "-display", "none", "-serial", "stdio", "-device", "virtio-rng-pci"]
        command += ["-kernel", str(self.image / "kernel"), "-initrd", str(self.image / "initrd")]
        command += ["-append", f"{KERNEL_OPTIONS} systemd.hostname={self.name}"]
        # What the guest has written survives the end of QEMU without a sync of this machine's disk.
        command += ["-drive", f"file={self.disk},format=raw,if=virtio,cache=unsafe"]
        command += ["-netdev", f"tap,id=lan,ifname=tap{self.number},script=no,downscript=no"]
        command += ["-device", f"virtio-net-pci,netdev=lan,mac=52:54:00:00:00:0{self.number},romfile="]
        self.qemu = self.servers.start(self.name, command)

    def cut_power(self) -> None:
        kill(self.qemu)
        self.workstation.run(f"ssh -O exit {self.address}")

    def wait_until_booted(self) -> None:
        def accepts_login() -> bool:
            if self.qemu.poll() is not None:
                raise Failure(f"QEMU has ended: see {self.name}.log")
            return self.workstation.attempt(f"sleep 2; ssh {self.address} true").returncode == 0

        wait_for(f"the boot of {self.name}", accepts_login, LIMIT_SECONDS)
        self.set_clock()

    def set_clock(self) -> None:
        """Does the job of NTP: a guest boots with an error of up to a second, of which the cluster's health warns."""
        command = [str(self.workstation.programs / "ssh"), self.address, "while read; do echo $EPOCHREALTIME; done"]
        offsets = {}
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as clock:
            assert clock.stdin and clock.stdout
            for _ in range(CLOCK_SAMPLES):
                asked = time.time()
                clock.stdin.write(b"\n")
                guest_time = float(clock.stdout.readline())
                round_trip = time.time() - asked
                offsets[round_trip] = asked + round_trip / 2 - guest_time
        self.run(f"sudo date --set '{offsets[min(offsets)]:+.3f} seconds'")

    def over_ssh(self, command: str) -> str:
        """Returns the workstation's command that runs `command` here."""
        return f"ssh {self.address} {shlex.quote(command)}"

    def run(self, command: str) -> str:
        """Runs commands as the user `operator`; all must succeed."""
        return self.workstation.run(self.over_ssh(f"set -e\n{command}"))

    def upload(self, file: Path) -> None:
        self.workstation.run(f"scp {shlex.quote(str(file))} {self.address}:")
