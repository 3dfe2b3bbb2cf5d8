#!/usr/bin/env python3
"""Runs Tetrarch with far more data than memory, at a tenth of the size and at the whole.

    one-group    9 GiB in one group of one node: load, kill -9, backup, restore, export
    three-nodes  3 GiB on three nodes: load, an absence, a replacement, a resharding, export

The settings are the defaults, but for the number of groups. Each node and each command has 512 MiB, page cache
included, and a client writes beside the steps. The export is compared with what was loaded. The test fails if a
process is killed for memory, or if a step needs more than twice the CPU per byte, or three times the memory, that it
needs at a tenth of the size. Each step begins with a cold page cache, and its CPU includes the compactions that it
leaves behind. It needs Linux, five times the larger size in free disk space, and usually root. It deletes its data.
"""

import argparse
import base64
import http.client
import json
import os
import random
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict, dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "kit"))
from servers import (  # noqa: E402
    BASE_PORT,
    NETWORK_ERRORS,
    Failure,
    Json,
    Servers,
    argument_parser,
    expect,
    kill,
    memory_mib,
    run_test,
    wait_for,
)

MIB = 1 << 20
GIB = 1 << 30
NAMESPACE = "data"
# By default the cluster splits its group at 8 GiB, which a tenth of the size never reaches.
ONE_GROUP = "--groups=1"
STEP_SECONDS_MAX = 3600
DISK_PER_BYTE = 5
# More than the log keeps for a node that is away, so that it needs copies of its groups.
BYTES_DURING_ABSENCE = 768 * MIB
BYTES_BEFORE_KILL = 24 * MIB
WRITES_PER_SECOND = 50
# Merges write a row once more when the data grows eightfold.
CPU_PER_BYTE_GROWTH_MAX = 2
MEMORY_GROWTH_MAX = 3
# Below this, a step's CPU is mostly that of the writes beside it.
CPU_SECONDS_MIN = 2
# A node has no work in the background if it uses less than this part of a core for so long.
QUIET_CORES = 0.15
QUIET_SECONDS = 3


@dataclass
class Step:
    """What a step took. CPU is the sum over the nodes; memory and disk are the peaks of the largest one."""

    name: str
    seconds: float
    cpu_seconds: float
    memory_mib: float
    disk_mib: float


class Rows:
    """Keys in scattered order, and values that follow from their key and hardly compress."""

    def __init__(self, size: float, value_bytes: int, seed: int) -> None:
        self.value_bytes = value_bytes
        self.count = int(size) // value_bytes
        self.text = base64.b64encode(random.Random(seed).randbytes(24 * MIB)).decode()

    def key(self, number: int) -> str:
        return f"key/{number * 0x9E3779B97F4A7C15 % (1 << 64):016x}"

    def value(self, key: str) -> str:
        offset = int(key.removeprefix("key/"), 16) % (len(self.text) - self.value_bytes)
        return self.text[offset:offset + self.value_bytes]

    def lines(self, numbers: Iterable[int]) -> Iterator[bytes]:
        for number in numbers:
            key = self.key(number)
            yield f'{{"key":"{key}","value":"{self.value(key)}"}}\n'.encode()


def cpu_seconds(process: subprocess.Popen[bytes]) -> float:
    fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def disk_mib(directory: Path) -> float:
    # A file can vanish while `du` runs, which makes it fail although it prints the sum.
    printed = subprocess.run(["du", "-sm", directory], capture_output=True, text=True, check=False).stdout
    return float(printed.split()[0]) if printed else 0


def evict_from_page_cache(directory: Path) -> None:
    for path in directory.rglob("*"):
        # A node may remove a file meanwhile.
        with suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


class Run:
    """The nodes and the measured steps of a scenario at one size. Clients use node 1."""

    def __init__(self, servers: Servers, arguments: argparse.Namespace, size: float) -> None:
        self.servers = servers
        self.binary: str = arguments.binary
        self.memory_cap: int = arguments.memory_mib
        self.rows = Rows(size, arguments.value_bytes, arguments.seed)
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        self.steps: list[Step] = []

    def data_directory(self, node: int) -> Path:
        return self.servers.directory / "data" / f"node-{node}"

    def start(self, node: int, *flags: str) -> None:
        command = [self.binary, "serve", f"--listen={address(node)}", f"--data-dir={self.data_directory(node)}", *flags]
        self.nodes[node] = self.servers.start(f"node-{node}", command, memory_cap=self.memory_cap)

    def kill(self, node: int) -> None:
        kill(self.nodes.pop(node))

    def check_nodes(self) -> None:
        for node, process in self.nodes.items():
            if process.poll() is not None:
                raise Failure(f"node {node} has ended with status {process.returncode}; -9 means out of memory")

    def get(self, node: int, path: str) -> tuple[int, bytes]:
        self.check_nodes()
        connection = http.client.HTTPConnection(address(node), timeout=30)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    def wait_until_ready(self, node: int) -> None:
        wait_for(f"node {node} to be ready", lambda: self.get(node, "/readyz")[0] == 200, STEP_SECONDS_MAX)

    def status(self) -> Json:
        code, body = self.get(1, "/v1/cluster")
        status: Json = json.loads(body) if code == 200 else {}
        return status

    def can_lose_a_node(self) -> bool:
        tolerance = self.status().get("fault_tolerance")
        return bool(tolerance and tolerance["nodes"] == 1)

    @contextmanager
    def command(self, *words: str) -> Iterator[subprocess.Popen[bytes]]:
        """Runs a command of `tetrarch` under the cap, with pipes. It must succeed."""
        command = [*self.servers.memory_cap(self.memory_cap), self.binary, *words]
        environment = os.environ | {"TETRARCH_ENDPOINTS": address(1), "TETRARCH_NS": NAMESPACE}
        errors = self.servers.directory / "command.log"
        with errors.open("wb") as log:
            process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, env=environment, bufsize=MIB
            )
        self.servers.cleanup.callback(kill, process)
        try:
            yield process
        finally:
            printed, _ = process.communicate(timeout=STEP_SECONDS_MAX)
            self.check_nodes()
            if process.returncode != 0:
                said = printed.decode()[-1000:] + errors.read_text()[-2000:]
                raise Failure(f"tetrarch {' '.join(words)} ended with status {process.returncode}: {said}")

    def run(self, *words: str) -> None:
        with self.command(*words):
            pass

    def load(self, numbers: Iterable[int]) -> None:
        with self.command("kv", "import", "--repeat-unknown") as process:
            assert process.stdin
            process.stdin.writelines(self.rows.lines(numbers))

    def compare_export(self) -> None:
        count = 0
        last_key = ""
        with self.command("kv", "export", "--prefix=key/") as process:
            assert process.stdout
            for line in process.stdout:
                row = json.loads(line)
                if "key" not in row:
                    continue
                if row["key"] <= last_key or row["value"] != self.rows.value(row["key"]):
                    process.kill()
                    raise Failure(f"the export has {row['key']} twice, out of order or with a wrong value")
                last_key = row["key"]
                count += 1
        expect("keys in the export", count, self.rows.count)

    def is_quiet(self) -> bool:
        self.check_nodes()
        before = [cpu_seconds(process) for process in self.nodes.values()]
        time.sleep(QUIET_SECONDS)
        used = [cpu_seconds(process) - earlier for process, earlier in zip(self.nodes.values(), before, strict=True)]
        return max(used) < QUIET_CORES * QUIET_SECONDS

    @contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Measures a step. No node may stop during it."""
        evict_from_page_cache(self.servers.directory / "data")
        cpu_before = {node: cpu_seconds(process) for node, process in self.nodes.items()}
        for process in self.nodes.values():
            # Resets the peak of the resident memory.
            Path(f"/proc/{process.pid}/clear_refs").write_text("5")
        disk_sizes: list[float] = []
        has_ended = threading.Event()

        def sample_disks() -> None:
            disk_sizes.extend(disk_mib(self.data_directory(node)) for node in list(self.nodes))

        def sample_until_end() -> None:
            while not has_ended.wait(2):
                sample_disks()

        print(f"  {name:<12}", end="", file=sys.stderr, flush=True)
        began = time.monotonic()
        threading.Thread(target=sample_until_end, daemon=True).start()
        try:
            yield
            seconds = time.monotonic() - began
            wait_for("the end of the compactions", self.is_quiet, STEP_SECONDS_MAX)
        finally:
            has_ended.set()
        sample_disks()
        cpu = sum(cpu_seconds(process) - cpu_before.get(node, 0) for node, process in self.nodes.items())
        memory = max(memory_mib(process) for process in self.nodes.values())
        step = Step(name, round(seconds, 1), round(cpu, 1), round(memory), max(disk_sizes))
        self.steps.append(step)
        figures = f"{seconds:7.1f} s {cpu:7.1f} s of CPU {memory:5.0f} MiB of memory {step.disk_mib:7.0f} MiB of disk"
        print(figures, file=sys.stderr, flush=True)

    @contextmanager
    def writes_beside(self) -> Iterator[None]:
        """Writes new keys at node 1 meanwhile. Afterwards each acknowledged one must be there."""
        acknowledged: list[str] = []
        has_ended = threading.Event()
        writer = threading.Thread(target=write_until, args=(has_ended, acknowledged), daemon=True)
        writer.start()
        try:
            yield
        finally:
            has_ended.set()
            writer.join()
        with self.command("kv", "export", "--prefix=beside/") as process:
            assert process.stdout
            stored = {json.loads(line).get("key") for line in process.stdout}
        expect("whether a write beside the steps was acknowledged", bool(acknowledged), True)
        expect("acknowledged writes that are missing", [key for key in acknowledged if key not in stored], [])


def address(node: int) -> str:
    return f"127.0.0.1:{BASE_PORT + node}"


def write_until(has_ended: threading.Event, acknowledged: list[str]) -> None:
    connection = http.client.HTTPConnection(address(1), timeout=30)
    while not has_ended.wait(1 / WRITES_PER_SECOND):
        key = f"beside/{time.time_ns()}"
        try:
            connection.request("PUT", f"/v1/ns/{NAMESPACE}/keys/{key}", b"v" * 100)
            response = connection.getresponse()
            response.read()
        except NETWORK_ERRORS:
            connection.close()
            continue
        if response.status == 201:
            acknowledged.append(key)


def one_group(run: Run) -> None:
    backup = str(run.servers.directory / "data" / "backup")
    run.start(1, ONE_GROUP)
    run.wait_until_ready(1)
    run.run("ns", "create", "--ordered", NAMESPACE)
    with run.step("load"):
        run.load(range(run.rows.count))
    # So that the log has entries after the last checkpoint.
    run.load(range(min(BYTES_BEFORE_KILL // run.rows.value_bytes, run.rows.count)))
    run.kill(1)
    with run.step("restart"):
        run.start(1, ONE_GROUP)
        run.wait_until_ready(1)
    with run.writes_beside(), run.step("backup"):
        run.run("backup", "create", backup)
    run.kill(1)
    shutil.rmtree(run.data_directory(1))
    run.start(1, ONE_GROUP)
    run.wait_until_ready(1)
    with run.step("restore"):
        run.run("backup", "restore", backup, f"--ns={NAMESPACE}")
    with run.writes_beside(), run.step("export"):
        run.compare_export()


def three_nodes(run: Run) -> None:
    founders = "--founders=" + ",".join(f"{node}={address(node)}" for node in (1, 2, 3))
    for node in (1, 2, 3):
        run.start(node, f"--node={node}", founders)
    wait_for("the cluster", run.can_lose_a_node)
    run.run("ns", "create", NAMESPACE)
    with run.writes_beside():
        with run.step("load"):
            run.load(range(run.rows.count))

        run.kill(3)
        writes = BYTES_DURING_ABSENCE // run.rows.value_bytes
        run.load(number % run.rows.count for number in range(writes))
        copies_before = copies_received(run, 3)
        with run.step("return"):
            run.start(3, "--node=3", founders)
            run.wait_until_ready(3)
            wait_for("a node to spare", run.can_lose_a_node, STEP_SECONDS_MAX)
        expect("whether node 3 needed a copy", copies_received(run, 3) > copies_before, True)

        run.kill(2)
        shutil.rmtree(run.data_directory(2))
        with run.step("replacement"):
            run.start(4, "--node=4", f"--join=http://{address(1)}")
            run.wait_until_ready(4)
            run.run("cluster", "replace", "2", "--with=4", "--drop-writes")
            wait_for("the replacement", run.can_lose_a_node, STEP_SECONDS_MAX)

        with run.step("resharding"):
            run.run("cluster", "set", "--groups=6")
            wait_for("the resharding", lambda: has_groups(run.status(), 6), STEP_SECONDS_MAX)
        with run.step("export"):
            run.compare_export()
    with run.step("verify"):
        run.run("cluster", "verify")


def copies_received(run: Run, node: int) -> int:
    return (run.servers.directory / f"node-{node}.log").read_text().count("receiving a snapshot")


def has_groups(status: Json, count: int) -> bool:
    led_groups = [group for group in status.get("groups", []) if group["id"] != 0 and group["leader"]]
    return len(led_groups) == count and status["resharding_percent"] is None


SCENARIOS = {"one-group": (one_group, 9 * GIB), "three-nodes": (three_nodes, 3 * GIB)}


def measure(servers: Servers, arguments: argparse.Namespace, name: str, share: float) -> list[Step]:
    scenario, whole_size = SCENARIOS[name]
    size = whole_size * arguments.factor * share
    print(f"{name}, {size / GIB:.2f} GiB", file=sys.stderr, flush=True)
    with ExitStack() as cleanup:
        cleanup.callback(shutil.rmtree, servers.directory / "data", ignore_errors=True)
        run = Run(Servers(servers.directory, cleanup), arguments, size)
        scenario(run)
    return run.steps


def excesses(name: str, tenth: Step, whole: Step) -> Iterator[str]:
    if whole.cpu_seconds > 10 * CPU_PER_BYTE_GROWTH_MAX * max(tenth.cpu_seconds, CPU_SECONDS_MIN):
        yield f"{name}, {whole.name}: the CPU grows from {tenth.cpu_seconds} to {whole.cpu_seconds} s"
    if whole.memory_mib > MEMORY_GROWTH_MAX * tenth.memory_mib:
        yield f"{name}, {whole.name}: the memory grows from {tenth.memory_mib} to {whole.memory_mib} MiB"


def test(servers: Servers, arguments: argparse.Namespace) -> None:
    names = arguments.only or list(SCENARIOS)
    needed = DISK_PER_BYTE * arguments.factor * max(size for _, size in SCENARIOS.values())
    free = shutil.disk_usage(servers.directory).free
    if free < needed:
        raise Failure(f"needs {needed / GIB:.0f} GiB, and {servers.directory} has {free / GIB:.0f}: set TMPDIR")
    faults: list[str] = []
    for name in names:
        tenths = measure(servers, arguments, name, 0.1)
        wholes = measure(servers, arguments, name, 1)
        for tenth, whole in zip(tenths, wholes, strict=True):
            faults.extend(excesses(name, tenth, whole))
            if arguments.json:
                print(json.dumps({"scenario": name, "tenth": asdict(tenth), "whole": asdict(whole)}), flush=True)
    if faults:
        raise Failure("\n".join(faults))


def main() -> None:
    parser = argument_parser(__doc__)
    parser.set_defaults(seed=int(os.environ.get("TETRARCH_SEED", "1")))
    parser.add_argument("--only", action="append", choices=SCENARIOS, help="runs only this scenario")
    parser.add_argument("--factor", type=float, default=1, help="multiplies the sizes (default: 1)")
    parser.add_argument("--value-bytes", type=int, default=4000, help="the size of a value (default: 4000)")
    parser.add_argument("--memory-mib", type=int, default=512, help="the cap of each process (default: 512)")
    parser.add_argument("--json", action="store_true", help="prints a JSON line for each step")
    run_test(test, parser.parse_args())


if __name__ == "__main__":
    main()
