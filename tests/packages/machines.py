"""Machines at 10.0.0.N, each with a network namespace and an overlay over the root directory of this machine.

Call `pod_network.isolate` first: the bridge and the mounts are then private, and nothing has a route to the outside.
"""

import shlex
import tempfile
from contextlib import ExitStack
from pathlib import Path

from pod_network import shell

WORKSTATION_ADDRESS = "10.0.0.254"


def create_network() -> None:
    shell("ip link add machines address 02:00:00:00:00:01 up type bridge")
    shell(f"ip address add {WORKSTATION_ADDRESS}/24 dev machines")


class Machine:
    """A machine whose changes are in memory, and end when `cleanup` closes."""

    def __init__(self, cleanup: ExitStack, number: int, host_name: str) -> None:
        self.address = f"10.0.0.{number}"
        self.host_name = host_name
        # Not below the directory of the test, which is deleted with all that is mounted in it.
        memory = Path(tempfile.mkdtemp(prefix="tetrarch-machine-"))
        cleanup.callback(memory.rmdir)
        shell(f"mount -t tmpfs tmpfs {memory}")
        cleanup.callback(shell, f"umount --lazy {memory}")
        self.root = memory / "root"
        shell(
            f"""cd {memory}; mkdir changes work root
            mount -t overlay -o lowerdir=/,upperdir=changes,workdir=work overlay root
            for directory in dev proc sys; do mount --rbind /$directory root/$directory; done
            for directory in run tmp; do mount -t tmpfs tmpfs root/$directory; done
            ip netns add {self.address}
            ip link add {self.address} up master machines type veth \
              peer name eth0 address 02:00:00:00:01:{number:02x} netns {self.address}
            ip -n {self.address} address add {self.address}/24 dev eth0
            ip -n {self.address} link set eth0 up
            ip -n {self.address} link set lo up"""
        )
        cleanup.callback(shell, f"ip link delete {self.address}; ip netns delete {self.address}")
        self.write("/etc/hosts", b"127.0.0.1 localhost\n")
        self.write("/etc/resolv.conf", b"")
        self.write("/etc/nsswitch.conf", b"passwd: files\ngroup: files\nhosts: files\n")

    def path(self, name: str) -> Path:
        """Returns where a file of the machine is. Commands start in its root directory."""
        return self.root / name.lstrip("/")

    def write(self, name: str, content: bytes) -> None:
        path = self.path(name)
        path.parent.mkdir(parents=True, exist_ok=True)
        # A symbolic link would lead out of the overlay.
        path.unlink(missing_ok=True)
        path.write_bytes(content)

    def link_program(self, binary: str) -> None:
        self.write("/usr/bin/tetrarch", b"")
        shell(shlex.join(["mount", "-o", "bind,ro", binary, str(self.path("/usr/bin/tetrarch"))]))

    def command(self, words: list[str], variables: dict[str, str], user: str = "root") -> list[str]:
        """Returns the command that runs a program there. It replaces itself by the program."""
        enter = ["nsenter", f"--net=/run/netns/{self.address}", "unshare", "--uts"]
        enter += ["sh", "-ec", 'hostname "$0"; exec "$@"', self.host_name]
        enter += ["chroot", f"--userspec={user}:{user}", str(self.root), "env", "-i", "PATH=/usr/sbin:/usr/bin"]
        return [*enter, *(f"{name}={value}" for name, value in variables.items()), *words]
