"""Runs the container of a pod as a process: with its user, host name and network, a read-only root and its mounts.

The root has only the binary and the libraries that it needs.
"""

import os
import re
import shlex
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from servers import Json

PROGRAM = "/usr/bin/tetrarch"
# What OpenShift gives to a pod that sets no ids.
ASSIGNED_IDS = {"runAsUser": 1000680000, "runAsGroup": 0, "fsGroup": 1000680000}


def build_image(root: Path, binary: str) -> None:
    libraries = subprocess.run(["ldd", binary], capture_output=True, text=True, check=False).stdout
    files = {path: path for path in re.findall(r"(/\S+) \(0x", libraries)} | {PROGRAM: binary}
    for path, source in files.items():
        target = root / path.lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, target)
    for directory in ("dev", "etc", "proc", "sys"):
        (root / directory).mkdir()
    (root / "etc/hosts").write_text("127.0.0.1 localhost\n")
    (root / "etc/resolv.conf").touch()


def ids(pod: Json) -> Json:
    return ASSIGNED_IDS | dict(pod["spec"]["securityContext"])


def apply_fs_group(volume: Path, group: int) -> None:
    """Lets a group use a volume, as a kubelet does with the policy OnRootMismatch."""
    if volume.stat().st_gid == group:
        return
    for path in [volume, *volume.rglob("*")]:
        os.chown(path, -1, group)
        path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))


@dataclass
class Sandbox:
    """All that the processes of a container share."""

    pod: Json
    root: Path
    address: str
    variables: dict[str, str]
    # The files and directories of this machine, by their paths in the container.
    mounts: dict[str, Path]

    def command(self) -> list[str]:
        """Returns the command that runs the binary. It replaces itself by the binary, which so gets all signals."""
        container = self.pod["spec"]["containers"][0]
        read_only = [mount["mountPath"] for mount in container["volumeMounts"] if mount.get("readOnly")]
        user = ids(self.pod)
        steps = [["hostname", self.pod["metadata"]["name"]], ["mount", "--bind", str(self.root), str(self.root)]]
        steps += [["mount", "--rbind", path, f"{self.root}{path}"] for path in ("/dev", "/proc", "/sys")]
        for path, source in self.mounts.items():
            if source.is_dir():
                Path(f"{self.root}{path}").mkdir(parents=True, exist_ok=True)
            steps.append(["mount", "-o", "bind,ro" if path in read_only else "bind", str(source), f"{self.root}{path}"])
        if container["securityContext"]["readOnlyRootFilesystem"]:
            steps.append(["mount", "-o", "remount,bind,ro", str(self.root)])
        start = ["exec", "env", "-i", *(f"{name}={value}" for name, value in self.variables.items())]
        start += [shutil.which("chroot") or "chroot", f"--userspec={user['runAsUser']}:{user['runAsGroup']}"]
        start += [f"--groups={user['fsGroup']}", str(self.root), PROGRAM]
        script = "; ".join(shlex.join(step) for step in [*steps, start]) + ' "$@"'
        return ["nsenter", f"--net=/run/netns/{self.address}", "unshare", "--uts", "--mount", "sh", "-ec", script, "-"]

    def exec_script(self) -> str:
        """Returns a script for `kubectl exec`. As with runc, the input is a pipe that belongs to the user."""
        return f'cat | {{ chown {ids(self.pod)["runAsUser"]} /dev/stdin && {shlex.join(self.command())} "$@"; }}\n'
