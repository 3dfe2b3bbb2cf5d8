#!/usr/bin/python3
"""Runs a program under the system call filter of a systemd unit, without systemd.

    under_filter.py UNIT LOG PROGRAM [ARGUMENT...]

The filter is built as systemd builds it, from `SystemCallFilter`, `SystemCallErrorNumber` and the sets that
`systemd-analyze` lists. The program gets this script's SIGTERM, and its start and its end are appended to LOG.
It needs Debian's packages python3-seccomp and systemd.
"""

import errno
import signal
import subprocess
import sys
from pathlib import Path

import seccomp


def values_of(setting: str, unit: str) -> list[str]:
    prefix = f"{setting}="
    return [line.removeprefix(prefix) for line in unit.splitlines() if line.startswith(prefix)]


def read_sets() -> dict[str, list[str]]:
    """Returns systemd's sets, such as `@system-service`, each with the calls and the sets in it."""
    listing = subprocess.run(["systemd-analyze", "syscall-filter"], capture_output=True, text=True, check=True)
    sets = {}
    for paragraph in listing.stdout.split("\n\n"):
        lines = [line.strip() for line in paragraph.splitlines()]
        names = [line for line in lines if line and not line.startswith("#")]
        if names:
            sets[names[0]] = names[1:]
    return sets


def expand(names: list[str], sets: dict[str, list[str]]) -> set[str]:
    calls = set()
    for name in names:
        calls |= expand(sets[name], sets) if name.startswith("@") else {name}
    return calls


def build_filter(unit: str) -> seccomp.SyscallFilter:
    lists = values_of("SystemCallFilter", unit)
    if not lists or lists[0].startswith("~"):
        sys.exit("error: the unit's first SystemCallFilter must list the allowed calls")
    sets = read_sets()
    allowed = expand(["@default"], sets)
    for names in lists:
        calls = expand(names.removeprefix("~").split(), sets)
        allowed = allowed - calls if names.startswith("~") else allowed | calls
    errors = values_of("SystemCallErrorNumber", unit)
    refusal = seccomp.ERRNO(getattr(errno, errors[-1])) if errors else seccomp.KILL_PROCESS
    rules = seccomp.SyscallFilter(refusal)
    for call in allowed:
        # The sets also have the calls of other processors, whose numbers are negative.
        if seccomp.resolve_syscall(seccomp.Arch.NATIVE, call) >= 0:
            rules.add_rule(seccomp.ALLOW, call)
    return rules


def main() -> int:
    unit, log_path, *command = sys.argv[1:]
    rules = build_filter(Path(unit).read_text())
    with open(log_path, "a", buffering=1) as log:
        # With setpriv, the program does not outlive this script.
        process = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *command], preexec_fn=rules.load)
        signal.signal(signal.SIGTERM, lambda *_: process.terminate())
        log.write(f"{process.pid} started\n")
        code = process.wait()
        if code < 0:
            log.write(f"{process.pid} was killed by {signal.Signals(-code).name}\n")
            return 128 - code
        log.write(f"{process.pid} exited with {code}\n")
        return code


if __name__ == "__main__":
    sys.exit(main())
