#!/usr/bin/env python3
"""Checks the advice of `tetrarch bench replay` against real runs, on three regions that are 80 ms apart.

Each workload has twelve writers, which update numbers through one kind of client. It is recorded in a linearizable
namespace and replayed, and then runs in the advised mode and in `lww`. An update is lost if it was acknowledged and the
final numbers lack it.

The exit code is 1 if an advice is not the expected one, if the advised mode loses an update, if a mode loses one
although the advice says that it does not, if the predicted loss of `lww` is far from the real one, or if an advised
home is not faster. The script needs what tests/clients/install.sh needs, and takes about four minutes.
"""

import argparse
import http.client
import itertools
import json
import random
import re
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal, TypeVar

TESTS = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(TESTS / "kit"))
from regions import HOME, send, start  # noqa: E402
from servers import Failure, Json, Servers, argument_parser, expect, kill, run_test, wait_for  # noqa: E402

RTT_MS = 80
WRITERS = 12
UPDATES_PER_WRITER = 30
SHARED_KEYS = 6
# The time between the starts of two updates of a writer.
INTERVAL_S = (0.2, 0.6)
TIMEOUT_S = 30
# A node runs at most four recordings.
CONCURRENT_RECORDINGS = 4
CONCURRENT_REPLAYS = 5
# A busy machine loses more updates.
CONCURRENT_CHECKS = 3
# A run has other times than its recording, so a predicted loss may differ from the real one by this factor.
LOSS_FACTOR = 2
# Smaller shares of lost updates are too few to compare.
LOSS_NOISE = 0.03

# Each driver shares one client among concurrent calls. It reads [id, verb, key, number], and prints [id, result].
PYTHON_DRIVER = """
import json, os, sys, threading, tetrarch
kv = tetrarch.Client(sys.argv[1], namespace=sys.argv[2], endpoints_only=sys.argv[3] == "True", timeout=30)
def call(id, verb, key, number):
    try:
        entry = kv.get(key) if verb == "get" else getattr(kv, verb)(key, number) and None
        result = float(entry.text) if entry else 0
    except Exception as error:
        result = repr(error)
    os.write(1, f"{json.dumps([id, result])}\\n".encode())
for line in sys.stdin:
    threading.Thread(target=call, args=json.loads(line)).start()
"""
TYPESCRIPT_DRIVER = """
import { createInterface } from "node:readline";
import { connect } from "tetrarch";
const [endpoints, namespace, only] = process.argv.slice(1);
const kv = await connect({ endpoints, namespace, endpointsOnly: only === "True", timeoutMs: 30_000 });
createInterface({ input: process.stdin }).on("line", async (line) => {
  const [id, verb, key, number] = JSON.parse(line);
  const done = verb === "get" ? kv.get(key).then((entry) => +(entry?.text ?? 0)) : kv[verb](key, number).then(() => 0);
  console.log(JSON.stringify([id, await done.catch(String)]));
});
"""

Verb = Literal["get", "put", "add"]
# Sends a request with a key and a number. A get returns the key's number, or 0.
Client = Callable[[Verb, str, float], float]
Result = TypeVar("Result")


@dataclass(frozen=True)
class Workload:
    name: str
    client: Literal["python", "typescript", "rust", "http"]
    # `add` is a patch, `rewrite` a get and an unconditional put, `overwrite` a put of the writer's own total.
    update: Literal["add", "rewrite", "overwrite"]
    # A pattern for the beginning of the advice.
    expected: str
    shares_keys: bool = True
    routes_to_leaders: bool = False
    is_in_one_region: bool = False
    amount: float = 1

    @property
    def runs_alone(self) -> bool:
        """Whether it starts a process for each request. That takes so much CPU that it would delay other runs, which
        then lose more updates."""
        return self.client == "rust"


USE_PATCH = "Take linearizable, and send a patch"
CANNOT_TELL = "The recording cannot tell how many writers"
WORKLOADS = (
    Workload("views", "python", "add", "Take counter", routes_to_leaders=True),
    Workload("carts", "python", "rewrite", USE_PATCH, routes_to_leaders=True),
    Workload("prices", "python", "add", "Take linearizable(:|, with read=session)", amount=0.25),
    Workload("votes", "typescript", "rewrite", USE_PATCH),
    Workload("drafts", "typescript", "rewrite", f"Take lww|{CANNOT_TELL}", shares_keys=False, routes_to_leaders=True),
    Workload("jobs", "rust", "add", "Take counter"),
    Workload("sensors", "rust", "overwrite", "Take lww", shares_keys=False),
    Workload("profiles", "http", "rewrite", "Take lww", shares_keys=False),
    Workload("scores", "http", "rewrite", USE_PATCH),
    Workload("sales", "http", "add", f"Take linearizable with a home in {HOME}", is_in_one_region=True),
)


@contextmanager
def driver_client(command: list[str], directory: Path) -> Iterator[Client]:
    pending: dict[int, Future[float | str]] = {}
    ids = itertools.count()
    with subprocess.Popen(command, cwd=directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        assert process.stdin and process.stdout
        requests, responses = process.stdin, process.stdout

        def receive() -> None:
            for line in responses:
                call_id, result = json.loads(line)
                pending.pop(call_id).set_result(result)

        def call(verb: Verb, key: str, number: float) -> float:
            call_id = next(ids)
            future = pending[call_id] = Future()
            requests.write(f"{json.dumps([call_id, verb, key, number])}\n".encode())
            result = future.result(2 * TIMEOUT_S)
            if isinstance(result, str):
                raise Failure(f"{verb} {key}: {result}")
            return result

        receiver = threading.Thread(target=receive)
        receiver.start()
        try:
            yield call
        finally:
            kill(process)
            receiver.join()


@contextmanager
def rust_client(binary: str, url: str, namespace: str) -> Iterator[Client]:
    """Runs a command for each request. It uses the Rust client, on a new connection."""
    def call(verb: Verb, key: str, number: float) -> float:
        flags = [f"--endpoint={url}", "--endpoints-only", f"--ns={namespace}", f"--timeout={TIMEOUT_S}s"]
        if verb == "get":
            return float(run_command([binary, "kv", verb, key, *flags]))
        run_command([binary, "kv", verb, key, str(number), *flags])
        return 0

    yield call


@contextmanager
def http_client(url: str, namespace: str) -> Iterator[Client]:
    """Keeps one connection, and so serves one writer."""
    with closing(http.client.HTTPConnection(url.removeprefix("http://"), timeout=2 * TIMEOUT_S)) as connection:
        def call(verb: Verb, key: str, number: float) -> float:
            path = f"/v1/ns/{namespace}/keys/{key}"
            headers = {"Request-Timeout": f"{TIMEOUT_S}s"}
            if verb == "add":
                headers["Content-Type"] = "application/kv-op+json"
                connection.request("PATCH", path, json.dumps({"add": number}).encode(), headers)
            else:
                connection.request(verb.upper(), path, str(number).encode() if verb == "put" else None, headers)
            response = connection.getresponse()
            body = response.read()
            if response.status >= 300:
                raise Failure(f"{verb} {url}{path}: {response.status} {body.decode()}")
            return float(body) if verb == "get" else 0

        yield call


def run_command(command: list[str], directory: Path | None = None) -> str:
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False, timeout=600)
    if done.returncode != 0:
        raise Failure(f"{' '.join(command)}: {done.stderr}")
    return done.stdout


def keys_of(workload: Workload, writer: int) -> list[str]:
    return [f"shared/{number}" for number in range(SHARED_KEYS)] if workload.shares_keys else [f"own/{writer}"]


def all_keys(workload: Workload) -> list[str]:
    return sorted({key for writer in range(WRITERS) for key in keys_of(workload, writer)})


def write(workload: Workload, client: Client, keys: list[str], rng: random.Random) -> list[float]:
    """Makes the updates of one writer, and returns their durations in milliseconds."""
    durations = []
    due = time.monotonic()
    for number in range(1, UPDATES_PER_WRITER + 1):
        due += rng.uniform(*INTERVAL_S)
        time.sleep(max(0, due - time.monotonic()))
        key = rng.choice(keys)
        began = time.monotonic()
        if workload.update == "add":
            client("add", key, workload.amount)
        elif workload.update == "rewrite":
            client("put", key, client("get", key, 0) + workload.amount)
        else:
            client("put", key, number * workload.amount)
        durations.append(1000 * (time.monotonic() - began))
    return durations


@dataclass(frozen=True)
class Outcome:
    lost: float
    median_ms: float


@dataclass(frozen=True)
class Testbed:
    """A running cluster with the URLs of each region's nodes, and the directory of the installed clients."""

    binary: str
    urls: dict[str, list[str]]
    installed: Path
    servers: Servers
    seed: int

    def all_urls(self) -> list[str]:
        return [url for urls in self.urls.values() for url in urls]

    def create(self, workload: Workload, namespace: str, settings: Json) -> None:
        """Creates a namespace in which each key of the workload is 0 at each node."""
        first_url = self.urls[HOME][0]
        send(first_url, "POST", "/v1/namespaces", {"name": namespace, **settings})
        with http_client(first_url, namespace) as client:
            for key in all_keys(workload):
                client("add" if settings.get("type") == "counter" else "put", key, 0)
        self.settled_total(workload, namespace)

    def settled_total(self, workload: Workload, namespace: str) -> float:
        """Waits until all nodes have the same numbers, and returns their sum."""
        def numbers_at(url: str) -> tuple[float, ...] | None:
            with http_client(url, namespace) as client:
                try:
                    return tuple(client("get", key, 0) for key in all_keys(workload))
                except Failure:
                    return None

        views: set[tuple[float, ...] | None] = set()

        def do_nodes_agree() -> bool:
            views.clear()
            with ThreadPoolExecutor(len(self.all_urls())) as pool:
                views.update(pool.map(numbers_at, self.all_urls()))
            return len(views) == 1 and None not in views

        wait_for(f"equal numbers in {namespace} at all nodes", do_nodes_agree)
        return sum(views.pop() or ())

    def open_client(self, workload: Workload, url: str, namespace: str) -> AbstractContextManager[Client]:
        if workload.client == "http":
            return http_client(url, namespace)
        if workload.client == "rust":
            return rust_client(self.binary, url, namespace)
        python = [str(self.installed / "venv/bin/python"), "-c", PYTHON_DRIVER]
        node = ["node", "--input-type=module", "--eval", TYPESCRIPT_DRIVER]
        command = python if workload.client == "python" else node
        return driver_client([*command, url, namespace, str(not workload.routes_to_leaders)], self.installed / "node")

    def drive(self, workload: Workload, namespace: str) -> float:
        """Runs all writers at three nodes, and returns the median milliseconds of an update."""
        urls = self.urls[HOME] if workload.is_in_one_region else [urls[0] for urls in self.urls.values()]
        # The writers at a node share the client of a library, as the threads of an application do.
        client_urls = itertools.islice(itertools.cycle(urls), WRITERS if workload.client == "http" else len(urls))
        with ExitStack() as stack, ThreadPoolExecutor(WRITERS) as pool:
            clients = [stack.enter_context(self.open_client(workload, url, namespace)) for url in client_urls]
            for number, client in enumerate(clients):
                # Waits until a driver has started.
                if workload.client in ("python", "typescript"):
                    client("get", f"unused/{number}", 0)
            writers = [
                pool.submit(write, workload, client, keys_of(workload, writer), random.Random(self.seed + writer))
                for writer, client in zip(range(WRITERS), itertools.cycle(clients))
            ]
            return statistics.median(duration for writer in writers for duration in writer.result())

    def run(self, workload: Workload, name: str, settings: Json) -> Outcome:
        """Runs a workload in a new namespace."""
        namespace = f"{workload.name}-{name}"
        self.create(workload, namespace, settings)
        median_ms = self.drive(workload, namespace)
        kept = self.settled_total(workload, namespace) / workload.amount
        return Outcome(1 - kept / (WRITERS * UPDATES_PER_WRITER), median_ms)

    def trace(self, workload: Workload) -> Path:
        return self.servers.directory / f"{workload.name}.trace"

    def start_recorder(self, workload: Workload) -> subprocess.Popen[bytes]:
        """Returns when all nodes record. A node may refuse until it has noticed the end of an earlier recording."""
        trace = self.trace(workload)
        command = [self.binary, "bench", "record", f"--ns={workload.name}", f"--out={trace}", "--duration=10m"]
        command.append(f"--endpoint={','.join(self.all_urls())}")
        recorders: list[subprocess.Popen[bytes]] = []

        def has_begun() -> bool:
            if not recorders or recorders[-1].poll() is not None:
                recorders.append(self.servers.start(f"{workload.name}-recorder", command))
            return trace.stat().st_size > 0

        wait_for(f"the recording of {workload.name}", has_begun)
        return recorders[-1]

    def record(self, workload: Workload) -> float:
        """Records a workload in a linearizable namespace, and returns the median milliseconds of an update."""
        self.create(workload, workload.name, {})
        recorder = self.start_recorder(workload)
        median_ms = self.drive(workload, workload.name)
        recorder.terminate()
        expect(f"the exit code of the recorder of {workload.name}", recorder.wait(2 * TIMEOUT_S), 0)
        return median_ms

    def replay(self, workload: Workload) -> Json:
        trace = self.trace(workload)
        flags = [f"--rtt-ms={RTT_MS}", "--modes=linearizable,lww,counter", f"--out={trace}-replay", "--json"]
        report: Json = json.loads(run_command([self.binary, "bench", "replay", str(trace), *flags], trace.parent))
        return report


def eventual(data_type: str) -> Json:
    return {"mode": "eventual", "type": data_type}


def follow(advice: str, workload: Workload) -> tuple[str, Workload, Json]:
    """Returns the advised mode, the workload as the advice changes it, and the settings of its namespace."""
    if "send a patch" in advice:
        workload = replace(workload, update="add")
    if home := re.search(r"with a home in (\w+)", advice):
        return "home", workload, {"home": home[1]}
    if data_type := re.match("Take (lww|counter)", advice):
        return data_type[1], workload, eventual(data_type[1])
    return "linearizable", workload, {}


def predicted_loss(report: Json) -> float:
    """Returns the share of the updates that `lww` has lost in the replay."""
    loss: float = next(run for run in report["runs"] if run["mode"] == "lww")["loss"]["effective"]
    return loss


def judge_losses(workload: Workload, report: Json, outcomes: dict[str, Outcome]) -> Iterator[str]:
    advice = " ".join(report["advice"])
    for mode, outcome in outcomes.items():
        if outcome.lost != 0 and re.search(f"{mode} saves [^;]*(loses no update|lost none)", advice):
            yield f"{mode} loses {outcome.lost:.1%}, and the advice names no loss"
    predicted = predicted_loss(report)
    real = outcomes["lww"].lost
    # A replay has one node at each site, and so no conflicts between the nodes of a region.
    is_too_low = predicted < real / LOSS_FACTOR - LOSS_NOISE and not workload.is_in_one_region
    # If the sites are only assumed, the prediction is for the bad case that a key's writers are at all of them.
    is_for_bad_case = "if the connections are of clients at different sites" in advice and not workload.shares_keys
    is_too_high = predicted > real * LOSS_FACTOR + LOSS_NOISE and not is_for_bad_case
    if is_too_low or is_too_high:
        yield f"lww loses {real:.1%}, and the replay predicts {predicted:.1%}"


def check(testbed: Testbed, workload: Workload, recorded_ms: float, report: Json) -> list[str]:
    """Runs a workload as advised and in `lww`, prints the losses, and returns what is wrong."""
    recommendation = report["advice"][0]
    mode, advised_workload, settings = follow(recommendation, workload)
    # An `lww` namespace has no additions.
    lww_workload = replace(workload, update="rewrite") if workload.update == "add" else workload
    plans = {mode: (advised_workload, settings), "lww": (lww_workload, eventual("lww"))}
    with ThreadPoolExecutor(1 if workload.runs_alone else len(plans)) as pool:
        runs = {name: pool.submit(testbed.run, plan[0], name, plan[1]) for name, plan in plans.items()}
    outcomes = {name: run.result() for name, run in runs.items()}
    advised = outcomes[mode]
    print(
        f"{workload.name:<9}{workload.client:<11}{workload.update:<10}{mode:<13}{advised.lost:>7.1%}"
        f"{recorded_ms:>10.0f} ms{advised.median_ms:>7.0f} ms{predicted_loss(report):>15.1%}"
        f"{outcomes['lww'].lost:>10.1%}",
        flush=True,
    )
    faults = list(judge_losses(workload, report, outcomes))
    if not re.match(workload.expected, recommendation):
        faults.append(f'the advice does not begin with "{workload.expected}"')
    if advised.lost != 0:
        faults.append(f"the advised mode loses {advised.lost:.1%}")
    if mode == "home" and advised.median_ms > recorded_ms - RTT_MS / 2:
        faults.append("the home saves less than half a round trip")
    return [f"{workload.name}: {'; '.join(faults)}\n  {' '.join(report['advice'])}"] if faults else []


def run_each(run: Callable[[Workload], Result], workloads: list[Workload], at_once: int) -> dict[Workload, Result]:
    """Runs several workloads at a time, and then those that must run alone."""
    together = [workload for workload in workloads if not workload.runs_alone]
    with ThreadPoolExecutor(at_once) as pool:
        results = dict(zip(together, pool.map(run, together)))
    return results | {workload: run(workload) for workload in workloads if workload.runs_alone}


def measure(servers: Servers, arguments: argparse.Namespace) -> None:
    installed = Path(run_command([str(TESTS / "clients/install.sh")]).splitlines()[-1])
    workloads = [workload for workload in WORKLOADS if not arguments.only or workload.name in arguments.only]
    with start(servers, arguments, RTT_MS) as regions:
        testbed = Testbed(arguments.binary, regions.urls, installed, servers, arguments.seed)
        medians_ms = run_each(testbed.record, workloads, CONCURRENT_RECORDINGS)
        with ThreadPoolExecutor(CONCURRENT_REPLAYS) as pool:
            reports = dict(zip(workloads, pool.map(testbed.replay, workloads)))
        print("workload client     update    advised         lost p50 recorded   advised  lww predicted      real")

        def check_workload(workload: Workload) -> list[str]:
            return check(testbed, workload, medians_ms[workload], reports[workload])

        checked = run_each(check_workload, workloads, CONCURRENT_CHECKS)
    faults = list(itertools.chain.from_iterable(checked.values()))
    if faults:
        raise Failure("\n".join(faults))


def main() -> None:
    parser = argument_parser(__doc__)
    names = [workload.name for workload in WORKLOADS]
    parser.add_argument("--only", action="append", choices=names, help="a workload; may be repeated (all)")
    # The home that comes with the cluster stays empty.
    parser.set_defaults(keys=0)
    run_test(measure, parser.parse_args())


if __name__ == "__main__":
    main()
