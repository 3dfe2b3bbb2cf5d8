#!/usr/bin/env python3
"""Runs at each limit that a node reports at /v1/limits, and sees that one more is refused.

State that stays is checked again after `kill -9` of all nodes, and after a drain. Each node has a cap on memory. The
test fails for a limit that has neither an entry in maxima_checks/ nor a reason below. It needs Linux, and usually root.
"""

import argparse
import asyncio
import json
import resource
import sys
import time
import traceback
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "kit"))
from maxima_checks import catalog, concurrency, sizes, slow, timeouts  # noqa: E402
from maxima_checks.rig import Entry, Rig, Stage, StateCheck  # noqa: E402
from servers import Failure, Servers, argument_parser, run_test  # noqa: E402

ENTRY_SECONDS_MAX = 600
SLOW_ENTRY_SECONDS_MAX = 2 * 3600
STAGES = [sizes.STAGE, concurrency.STAGE, catalog.HOMES, catalog.RESHARDED, catalog.FOUNDED, catalog.CATALOG]
STAGES += [slow.NODES, slow.LEASES, slow.RECORDS, slow.SLOT_RECORDS]
# These mostly wait, so they run beside the others.
WAITING_STAGES = [timeouts.STAGE, timeouts.TLS, timeouts.HOLDS, slow.KEEP, slow.HOLD, slow.CLOCK]
NOT_RUN = {
    "history_held_percent": "the holds would have to fill this machine's disk, so tests with a simulated disk check it",
}


@dataclass
class Report:
    limits: dict[str, int] = field(default_factory=dict)
    passed: dict[str, list[str]] = field(default_factory=dict)
    failed: dict[str, str] = field(default_factory=dict)
    not_run: dict[str, str] = field(default_factory=dict)
    peak_mib: dict[str, int] = field(default_factory=dict)


def described(error: Exception) -> str:
    """Returns an error with the lines of the checks that it has passed through."""
    frames = traceback.extract_tb(error.__traceback__)
    places = [f"{Path(at.filename).name}:{at.lineno}" for at in frames if "maxima_checks" in at.filename]
    return f"{error!r} at {' '.join(places)}"


class Maxima:
    def __init__(self, servers: Servers, arguments: argparse.Namespace) -> None:
        self.servers = servers
        self.arguments = arguments
        self.report = Report()
        self.began = time.monotonic()

    def say(self, text: str) -> None:
        print(f"{time.monotonic() - self.began:4.0f} s  {text}", flush=True)

    def rig(self, stage: Stage) -> Rig:
        return Rig(self.servers, self.arguments.binary, self.arguments.memory_mib, stage, self.report.limits)

    async def read_limits(self) -> None:
        rig = self.rig(Stage("limits", nodes=1))
        await rig.start()
        reported = (await rig.get("/v1/limits")).ok().json()["limits"]
        self.report.limits.update({name: limit["value"] for name, limit in reported.items()})
        rig.stop()
        await rig.delete()

    def check_names(self) -> None:
        entries = [names for stage in WAITING_STAGES + STAGES for names, _ in stage.entries]
        known, reported = set(NOT_RUN).union(*entries), set(self.report.limits)
        if reported - known:
            raise Failure(f"no entry for {sorted(reported - known)}: add one to tests/measure/maxima_checks/")
        if unreported := known.union(self.arguments.only) - reported:
            raise Failure(f"the node reports no limits {sorted(unreported)}")

    def is_wanted(self, *names: str) -> bool:
        return not self.arguments.only or any(name in self.arguments.only for name in names)

    async def step(self, rig: Rig, names: tuple[str, ...], step: str, entry: Entry) -> StateCheck | None:
        """Runs one step of an entry, and records its result."""
        title = ", ".join(f"{name} = {self.report.limits[name]:,}" for name in names)
        seconds_max = SLOW_ENTRY_SECONDS_MAX if rig.stage.is_slow else ENTRY_SECONDS_MAX
        try:
            check = await asyncio.wait_for(entry(rig), seconds_max)
            rig.check_nodes()
        except Exception as error:
            self.report.failed.update(dict.fromkeys(names, f"{step}: {error!r}"))
            self.say(f"FAILED {title} {step}: {described(error)}")
            rig.check_nodes()
            return None
        finally:
            if not rig.stage.is_concurrent:
                rig.release()
        for name in names:
            self.report.passed.setdefault(name, []).append(step)
        self.say(f"{title}: ok {step}")
        return check

    async def check_state(self, rig: Rig, checks: dict[tuple[str, ...], StateCheck], step: str) -> None:
        for names, check in checks.items():
            await self.step(rig, names, step, lambda _: check())
        await rig.check_raft()

    async def run_entries(self, rig: Rig) -> None:
        steps = (self.step(rig, names, "at the limit", entry) for names, entry in rig.stage.entries)
        results = await asyncio.gather(*steps) if rig.stage.is_concurrent else [await step for step in steps]
        checks = {names: check for (names, _), check in zip(rig.stage.entries, results, strict=True) if check}
        if checks:
            await self.check_state(rig, checks, "in use")
            await rig.restart()
            await self.check_state(rig, checks, "after a restart")
            await rig.drain()
            await self.check_state(rig, checks, "after a drain")

    def skip(self, names: tuple[str, ...], reason: str) -> None:
        for name in names:
            self.report.not_run[name] = reason
            self.say(f"{name} = {self.report.limits[name]:,}: not run: {reason}")

    async def run_stage(self, stage: Stage) -> None:
        entries = [(names, entry) for names, entry in stage.entries if self.is_wanted(*names)]
        if not entries:
            return
        if stage.is_slow and not (self.arguments.slow or self.arguments.only):
            for names, _ in entries:
                self.skip(names, "it takes long, so it needs --slow")
            return
        rig = self.rig(replace(stage, entries=entries))
        try:
            await rig.start()
            await self.run_entries(rig)
        except Exception as error:
            self.report.failed[f"the cluster {stage.name}"] = repr(error)
            self.say(f"FAILED the cluster {stage.name}: {described(error)}")
        finally:
            rig.stop()
            await rig.delete()
        self.report.peak_mib[stage.name] = round(rig.peak_mib)
        self.say(f"the largest node of the cluster {stage.name} had at most {rig.peak_mib:.0f} MiB")

    async def run(self) -> None:
        await self.read_limits()
        self.check_names()
        for name, reason in NOT_RUN.items():
            if self.is_wanted(name):
                self.skip((name,), reason)
        waiting = asyncio.gather(*map(self.run_stage, WAITING_STAGES))
        for stage in STAGES:
            await self.run_stage(stage)
        await waiting


def test(servers: Servers, arguments: argparse.Namespace) -> None:
    # This process holds as many connections as a node accepts.
    _, highest = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (highest, highest))
    maxima = Maxima(servers, arguments)
    asyncio.run(maxima.run())
    if arguments.json:
        arguments.json.write_text(json.dumps(asdict(maxima.report), indent=2) + "\n")
    if maxima.report.failed:
        raise Failure(", ".join(maxima.report.failed))


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--only", action="append", default=[], metavar="NAME", help="a limit; may be repeated")
    parser.add_argument("--slow", action="store_true", help="also the limits that take long, which may take hours")
    parser.add_argument("--memory-mib", type=int, default=2048, help="the cap of each node (default: %(default)s)")
    parser.add_argument("--json", type=Path, metavar="FILE", help="where to write the results")
    run_test(test, parser.parse_args())


if __name__ == "__main__":
    main()
