#!/usr/bin/env python3
"""Measures all published figures with one binary, and writes them into the README and docs/reference/benchmarks.md.

It replaces the text between `<!-- measured: NAME -->` and `<!-- end -->`, and the chart docs/images/etcd.svg. It needs
etcd 3.5 in PATH, and an otherwise idle machine for about 50 minutes. Finished measurements stay in --out, so an
interrupted run continues; delete one's directory to repeat it.

To publish the figures of the packages, pass the binary of `src/packaging/build.sh --require-profile` with
--profile-guided. Without that flag, the pages say that the binary was built without a profile.
"""

import argparse
import hashlib
import json
import math
import re
import subprocess
import sys
import textwrap
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any

Json = dict[str, Any]

ROOT = Path(__file__).resolve().parents[2]
PAGES = [ROOT / "README.md", ROOT / "docs/reference/benchmarks.md"]
CHART = ROOT / "docs/images/etcd.svg"
BLOCK = re.compile(r"(<!-- measured: ([a-z-]+) -->\n).*?(<!-- end -->)", re.DOTALL)

# The arguments of `tetrarch bench` for each measurement.
COMMANDS = {
    "overview": "compare --overview",
    "distance": "compare --workloads counter --modes linearizable,lww,counter --faults none --rate 100 --duration 5s",
    "workloads": "compare --workloads cart,profile,inventory,transfer --rtt-ms 80 --faults none --rate 100 "
    "--duration 5s",
    "sites": "sites --phases write,transaction,orders --duration 4s",
    "etcd": "peer etcd --pairs 3 --duration 2s --keys 20000 --rate 3000",
    "etcd-api": "peer etcd-api --rounds 3 --duration 2s",
    "scale": "scale --rounds 3 --duration 2s",
    "growth": "growth --by groups,values,connections --duration 2s --keys-max 100000",
    "security": "security --rounds 3 --duration 2s",
}

# The tables beside etcd: the name of each row in the report, and its label on the page.
ETCD_TABLES = {
    "throughput": {
        "PUT/s, 256 connections": "PUTs, 256 routing clients",
        "plain clients: PUT/s": "PUTs, 256 plain clients",
        "rate: PUT, 16 plain clients": "PUTs, 16 plain clients",
        "rate: PUT, 1 plain client": "PUTs, 1 plain client",
        "rate: PUT, 1 plain client after a burst": "PUTs, 1 plain client after a burst",
        "linearizable GET/s, 256": "GETs, 256 routing clients",
        "plain clients: GET/s": "GETs, 256 plain clients",
        "rate: GET, 16 plain clients": "GETs, 16 plain clients",
        "rate: GET, 1 plain client": "GETs, 1 plain client",
        "rate: GET, 1 plain client after a burst": "GETs, 1 plain client after a burst",
        "batched writes/s": "writes in batches of 128",
        "rate: scan of 10 keys": "scans of 10 keys",
        "rate: page of 500 keys": "pages of 500 keys",
        "rate: renewal, 64 clients": "lease renewals, 64 clients",
        "rate: lock and unlock": "acquisitions of a contended lock",
        "rate: watch event, 10 writes per second": "events to 1,000 watchers, 10 writes per second",
        "rate: watch event, 16 writers": "events to 1,000 watchers, 16 writers",
    },
    "latency": {
        "p99 PUT at 3000/s": "p99 of a PUT, 3,000 per second",
        "PUT p50, 1 client": "PUT, 1 routing client",
        "p50: PUT, 16 plain clients": "PUT, 16 plain clients",
        "p50: PUT, 1 plain client": "PUT, 1 plain client",
        "p50: PUT, 1 plain client after a burst": "PUT, 1 plain client after a burst",
        "p50: GET, 16 plain clients": "GET, 16 plain clients",
        "p50: GET, 1 plain client": "GET, 1 plain client",
        "p50: GET, 1 plain client after a burst": "GET, 1 plain client after a burst",
        "p50: scan of 10 keys": "scan of 10 keys",
        "p50: page of 500 keys": "page of 500 keys",
        "p50: renewal, 64 clients": "lease renewal, 64 clients",
        "p50: renewal, 250 per second": "lease renewal, 250 per second",
        "p50: lock and unlock": "acquiring and releasing a contended lock",
    },
    "cpu": {
        "CPU: PUT": "PUT, 256 routing clients",
        "CPU: PUT, 1 client": "PUT, 1 routing client",
        "CPU: PUT at a fixed rate": "PUT, 3,000 per second",
        "CPU: PUT of a new key": "PUT of a new key",
        "CPU: PUT, plain clients": "PUT, 256 plain clients",
        "CPU: PUT, 16 plain clients": "PUT, 16 plain clients",
        "CPU: PUT, 1 plain client": "PUT, 1 plain client",
        "CPU: PUT, 1 plain client after a burst": "PUT, 1 plain client after a burst",
        "CPU: GET": "GET, 256 routing clients",
        "CPU: GET, plain clients": "GET, 256 plain clients",
        "CPU: GET, 16 plain clients": "GET, 16 plain clients",
        "CPU: GET, 1 plain client": "GET, 1 plain client",
        "CPU: GET, 1 plain client after a burst": "GET, 1 plain client after a burst",
        "CPU: batched write": "write in a batch of 128",
        "CPU: scan of 10 keys": "scan of 10 keys",
        "CPU: page of 500 keys": "page of 500 keys",
        "CPU: renewal, 64 clients": "lease renewal, 64 clients",
        "CPU: renewal, 250 per second": "lease renewal, 250 per second",
        "CPU: lock and unlock": "acquiring and releasing a contended lock",
        "CPU: watch event, 10 writes per second": "event to one of 1,000 watchers, 10 writes per second",
        "CPU: watch event, 16 writers": "event to one of 1,000 watchers, 16 writers",
        "CPU: 1,000 idle watchers": "cluster with 1,000 idle watchers",
        "idle CPU, few groups": "idle cluster",
        "idle CPU, 1,000 groups": "idle cluster, Tetrarch with 1,000 groups",
        "RSS per node, filled": "resident memory of the largest node after these loads",
    },
    "transfers": {
        "real transfers, 256 callers": "transfers, 256 clients",
        "real transfers, 256 callers: tries": "attempts per transfer, 256 clients",
        "CPU: real transfer": "CPU per transfer, 256 clients",
        "real transfers, 1 client: p50 to PUT p50": "latency of a transfer relative to a PUT, 1 client",
        "real transfers, hot keys": "transfers, hot keys",
        "real transfers, hot keys: tries": "attempts per transfer, hot keys",
        "CPU: real transfer, hot keys": "CPU per transfer, hot keys",
        "real transfers, hot keys: longest": "longest transfer, hot keys",
        "real transfers, hot keys: failed": "failures, hot keys",
        "transfers/s, 256 callers": "transfers, 256 clients (etcd: two puts)",
        "transfer p50 to PUT p50, 1 client": "latency of a transfer relative to a PUT, 1 client (etcd: two puts)",
        "hot keys: transfers/s": "transfers, hot keys (etcd: two puts)",
        "hot keys: longest transfer": "longest transfer, hot keys (etcd: two puts)",
        "hot keys: failed": "failures, hot keys (etcd: two puts)",
    },
    "failover": {
        "gap after kill -9: its keys": "node killed, keys that it led",
        "gap after kill -9: others": "node killed, other keys",
        "gap of waiting clients: kill -9": "node killed, waiting clients",
        "gap of waiting clients: kill -9, no replica": "node killed, waiting clients at a node without a replica",
        "gap of waiting clients: kill -9, quiesced": "node killed, waiting clients of idle groups",
        "gap after SIGSTOP: its keys": "node frozen, keys that it led",
        "gap of waiting clients: SIGSTOP": "node frozen, waiting clients",
        "gap of waiting clients: SIGSTOP, no replica": "node frozen, waiting clients at a node without a replica",
        "gap of waiting clients: SIGSTOP, quiesced": "node frozen, waiting clients of idle groups",
    },
    "sick": {
        "node accepts no peers: PUTs within 1 s": "timely PUTs, node accepts no peers",
        "node accepts no peers: last late PUT": "time until the last late PUT, node accepts no peers",
        "node accepts no peers: p99 in the second half": "p99 in the second half, node accepts no peers",
        "node starved of CPU: PUTs within 1 s": "timely PUTs, node starved of CPU",
        "node starved of CPU: last late PUT": "time until the last late PUT, node starved of CPU",
        "node starved of CPU: p99 in the second half": "p99 in the second half, node starved of CPU",
    },
    "overload": {
        "3 x capacity: capacity": "capacity in PUTs, before the overload",
        "3 x capacity: goodput within 5 s": "goodput (PUTs that succeed within 5 s)",
        "3 x capacity: unknown outcomes": "PUTs with an unknown outcome",
        "3 x capacity: last late PUT after the peak": "time from the end of the overload to the last late PUT",
    },
}

# The rows that the page leaves out. They repeat "CPU: PUT", or describe the load instead of the store.
OMITTED_ROWS = {
    "CPU of three nodes per PUT", "generator CPU per PUT", "generator CPU per GET", "rate: renewal, 250 per second",
}

# The labels of those rows of `bench sites` whose names are no plain phrase.
SITES_LABELS = {
    "orders on one hot key: committed": "committed orders on one hot key",
    "orders on one hot key: p50": "latency of these orders",
    "orders on one hot key: not applied": "orders that were not applied",
    "orders on one hot key: unknown outcome": "orders with an unknown outcome",
}

# The units that the page writes differently than the report.
UNITS = {"us": "µs", "x": "×", "each": "attempts"}

# The label and the row of each bar of the chart.
BARS = {
    "writes per second, 256 clients": "plain clients: PUT/s",
    "writes per second, 16 clients": "rate: PUT, 16 plain clients",
    "writes per second, 1 client": "rate: PUT, 1 plain client",
    "linearizable reads per second, 256 clients": "plain clients: GET/s",
    "transfers per second, 256 clients": "real transfers, 256 callers",
    "scans of 10 keys per second": "rate: scan of 10 keys",
    "contended locks per second": "rate: lock and unlock",
    "events per second, 1,000 watchers": "rate: watch event, 16 writers",
    "lease renewals per second": "rate: renewal, 64 clients",
    "CPU of 1,000 idle watchers": "CPU: 1,000 idle watchers",
    "memory of a node": "RSS per node, filled",
    "failover time, leader killed": "gap after kill -9: its keys",
    "failover time, leader frozen": "gap after SIGSTOP: its keys",
    "p99 of writes beside a starved node": "node starved of CPU: p99 in the second half",
}


def digest(binary: Path) -> str:
    return hashlib.sha256(binary.read_bytes()).hexdigest()[:12]


def measure(binary: Path, out: Path) -> dict[str, Json]:
    """Returns the report of each measurement, and runs those that this binary has not finished."""
    out = out / digest(binary)
    reports = {}
    for name, command in COMMANDS.items():
        result = out / name / "result.json"
        if not result.exists():
            print(f"{time.strftime('%H:%M:%S')} {result.parent}: tetrarch bench {command}", file=sys.stderr)
            result.parent.mkdir(parents=True, exist_ok=True)
            words = [str(binary), "bench", *command.split(), "--json"]
            result.write_bytes(subprocess.run(words, cwd=result.parent, stdout=subprocess.PIPE, check=True).stdout)
        reports[name] = json.loads(result.read_text())
    return reports


def number(value: float | None) -> str:
    """Returns a figure with at least three significant digits, but at most two decimals."""
    if value is None:
        return ""
    return f"{value:,.{0 if value >= 100 or value == 0 else 1 if value >= 10 else 2}f}"


def spread(figure: Json | None) -> str:
    """Returns a median with its range."""
    if not figure or figure["median"] is None:
        return ""
    median, least, most = (number(figure[field]) for field in ("median", "least", "most"))
    return median if least == most else f"{median} ({least} to {most})"


def table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(row)} |" for row in rows]
    if not lines:
        sys.exit(f"error: the table with the columns {columns} has no rows")
    return "\n".join([f"| {' | '.join(columns)} |", "|---" * len(columns) + "|", *lines])


def is_higher_better(row: Json) -> bool:
    return row["unit"] in ("/s", "% of capacity") or "within" in row["what"]


def better_store(row: Json) -> str | None:
    """Returns the store that is better by more than 5 %, if the medians and the printed ratio both say so."""
    ours = row["ours"]["median"]
    peer = row["peer"]["median"]
    if ours is None or peer is None or math.isclose(ours, peer, rel_tol=0.05):
        return None
    is_ours_higher = ours > peer
    ratio = (row["ratio"] or {}).get("median")
    if ratio is not None:
        ratio_agrees = round(ratio, 2) > 1.05 if is_ours_higher else round(ratio, 2) < 0.95
        if not ratio_agrees:
            return None
    return "ours" if is_ours_higher == is_higher_better(row) else "peer"


def etcd_row(label: str, row: Json) -> list[str]:
    """Returns the cells of a row beside etcd, with the better median in bold."""
    cells = {store: spread(row[store]) for store in ("ours", "peer")}
    if better := better_store(row):
        cells[better] = re.sub(r"^\S+", r"**\g<0>**", cells[better])
    unit: str = row["unit"]
    return [label, UNITS.get(unit, unit), *cells.values(), number((row["ratio"] or {}).get("median"))]


def etcd_tables(report: Json) -> dict[str, str]:
    """Returns the tables beside etcd. Exits if a measured row has no label, so that none is left out by mistake."""
    rows = {row["what"]: row for row in report["rows"] if spread(row["ours"]) or spread(row["peer"])}
    if unlabelled := set(rows).difference(OMITTED_ROWS, *ETCD_TABLES.values()):
        sys.exit(f"error: these rows have no label in ETCD_TABLES: {sorted(unlabelled)}")
    columns = ["", "unit", "Tetrarch", "etcd", "Tetrarch / etcd"]
    tables = {
        name: table(columns, (etcd_row(label, rows[what]) for what, label in labels.items() if what in rows))
        for name, labels in ETCD_TABLES.items()
    }
    seconds = report["conditions"]["sick_duration"]["secs"]
    duration = f"Each run lasts {seconds} s, so its second half begins after {seconds / 2:g} s."
    return {**tables, "sick": f"{duration}\n\n{tables['sick']}"}


def chart(report: Json) -> str:
    """Returns bars of how many times better or worse than etcd each figure is, on a logarithmic axis."""
    rows = {row["what"]: row for row in report["rows"]}
    axis, doubling, top, pitch = 500, 46, 58, 25
    height = top + pitch * len(BARS) + 12
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 860 {height}" font-family="sans-serif" font-size="14">',
        f'<rect x=".5" y=".5" width="859" height="{height - 1}" rx="8" fill="#fff" stroke="#d0d7de"/>',
        f'<text x="16" y="32" font-size="16" font-weight="bold">Tetrarch and {report["peer"].split(" (")[0]}</text>',
        f'<text x="{axis - 10}" y="32" text-anchor="end" fill="#b35900">← etcd is better</text>',
        f'<text x="{axis + 10}" y="32" fill="#0b5cad">Tetrarch is better →</text>',
    ]
    for at, (label, what) in enumerate(BARS.items()):
        ratio = rows[what]["ratio"]["median"]
        gain, y = ratio if is_higher_better(rows[what]) else 1 / ratio, top + at * pitch
        # A longer bar would leave the picture; its label has the figure.
        end = axis + min(max(math.log2(gain), -2.8), 6.4) * doubling
        colour, anchor, x = ("#0b5cad", "start", end + 6) if gain >= 1 else ("#b35900", "end", end - 6)
        parts += [
            f'<text x="16" y="{y + 5}">{label}</text>',
            f'<path d="M{axis} {y}H{end:.0f}" stroke="{colour}" stroke-width="16"/>',
            f'<text x="{x:.0f}" y="{y + 5}" text-anchor="{anchor}">{max(gain, 1 / gain):.1f} ×</text>',
        ]
    return "\n".join([*parts, f'<path d="M{axis} {top - 16}V{height - 20}" stroke="#57606a"/>', "</svg>\n"])


def write_p50(run: Json) -> str:
    writes = [operation for kind, operation in run["ops"].items() if kind != "read"]
    return number(max(writes, key=lambda operation: operation["count"])["latency"]["p50"])


def anomalies(run: Json) -> str:
    counts = [
        ((run["cart"] or {}).get("lost"), "item", "lost"),
        ((run["cart"] or {}).get("resurrected"), "item", "reappeared"),
        (run["profile_fields_lost"], "field", "lost"),
        (run["invariant_breaks"], "item", "oversold"),
        ((run["money"] or {}).get("created"), "unit", "created"),
        ((run["money"] or {}).get("destroyed"), "unit", "destroyed"),
    ]
    texts = (f"{count} {noun}{'' if count == 1 else 's'} {verb}" for count, noun, verb in counts if count)
    return ", ".join(texts) or "nothing"


def overview(report: Json) -> str:
    rows = ([re.sub(r"^[^,]+", r"`\g<0>`", mode), *cells] for mode, *cells in report["overview"]["rows"])
    return f"{textwrap.fill(report['overview']['caption'], 120)}\n\n{table(report['overview']['columns'], rows)}"


def distance(report: Json) -> str:
    cells: dict[str, list[str]] = {}
    for run in report["runs"]:
        cell = f"{write_p50(run)} ms, {100 * run['counter']['error']:.1f} % lost"
        cells.setdefault(f"{run['rtt_ms']} ms", []).append(cell)
    modes = dict.fromkeys(f"`{run['mode']}`" for run in report["runs"])
    return table(["round trip", *modes], ([rtt, *row] for rtt, row in cells.items()))


def workloads(report: Json) -> str:
    rows = (
        [f"`{run['workload']}`", f"`{run['mode']}`", write_p50(run), f"{100 * run['availability']['share']:.0f}",
         anomalies(run)]
        for run in sorted(report["runs"], key=lambda run: (run["workload"], "lin" not in run["mode"]))
    )
    return table(["workload", "mode", "update p50, ms", "done within 1 s, %", "what went wrong"], rows)


def sites(report: Json) -> str:
    rows = ([SITES_LABELS.get(row["what"], row["what"]), row["unit"], spread(row["ours"])] for row in report["rows"])
    return table(["", "unit", "result"], rows)


def etcd_api(report: Json) -> str:
    rows = ([row["load"], f"`{row['layout']}`", *(spread(row[of]) for of in ("ours", "peer", "ratio"))]
            for row in report["rows"])
    return table(["per second", "layout", "Tetrarch", "etcd", "Tetrarch / etcd"], rows)


def scale(report: Json) -> str:
    rows = ([row["store"], str(row["nodes"]), spread(row["busiest_us"])] for row in report["rows"])
    return table(["store", "nodes", "CPU per PUT on the busiest node, µs"], rows)


def growth(report: Json) -> str:
    figures = {"per_second": "{}/s", "p50": "{} p50, ms", "p99": "{} p99, ms", "cpu_us": "CPU per {}, µs"}
    sizes = {"groups": "groups", "value_bytes": "value, bytes", "connections": "clients", "keys": "keys"}
    axes = {"groups": "groups", "values": "value", "connections": "clients"}
    columns = [title.format(load.upper()) for load in ("put", "get") for title in figures.values()]
    rows = (
        [axes[row["axis"]], *(f"{row['size'][size]:,}" for size in sizes),
         *(number(row[load][figure]) for load in ("put", "get") for figure in figures), number(row["rss_mib"])]
        for row in report["rows"]
    )
    return table(["varied", *sizes.values(), *columns, "node's memory, MiB"], rows)


def security(report: Json) -> str:
    rows = ([row["protection"], *(spread(row[load][of]) for load in ("put", "get") for of in ("ratio", "cpu_us"))]
            for row in report["rows"])
    return table(["", "PUT/s, relative", "CPU per PUT, µs", "GET/s, relative", "CPU per GET, µs"], rows)


def build_method(is_guided: bool) -> str:
    """Returns the commands that write the pages, and says which build they measure."""
    build = "TETRARCH_COMMIT=$(git rev-parse --short HEAD) src/packaging/build.sh"
    script = "tests/measure/benchmarks.py target/static/*/dist/tetrarch"
    link = "[profile-guided optimization](#profile-guided-optimization)"
    if is_guided:
        commands = [f"{build} --require-profile", f"{script} --profile-guided"]
        text = f"The build is that of the packages, with {link}."
    else:
        commands = [f"{build} --quick", script]
        text = f"The build is the static one of the packages, but without their\n{link}."
    return "\n".join(["```sh", *commands, "```", "", text])


def conditions(report: Json, is_guided: bool) -> str:
    machine, build = report["machine"], report["build"]
    commit = f" (commit {build['commit']})" if build["commit"] else ""
    kind = "the packages' profile-guided" if is_guided else build["profile"]
    text = (
        f"Measured with Tetrarch {build['version']}{commit}, {kind} build, and {report['peer']}, on "
        f"{machine['cores']} cores of an {machine['cpu']} with {machine['memory'] / 2**30:.0f} GiB, {machine['disk']}, "
        f"Linux {machine['kernel'].split('-')[0]}."
    )
    return textwrap.fill(text.replace("of an ", "of an " if machine["cpu"][:1] in "AEIOU" else "of a "), 120)


def blocks(reports: dict[str, Json], is_guided: bool) -> dict[str, str]:
    """Returns the text of each block of the pages."""
    commands = {name: f"```sh\ntetrarch bench {command}\n```" for name, command in COMMANDS.items()}
    tables: dict[str, Callable[[Json], str]] = {
        "overview": overview, "distance": distance, "workloads": workloads, "sites": sites, "etcd-api": etcd_api,
        "scale": scale, "growth": growth, "security": security,
    }
    return {
        **{name: f"{commands[name]}\n\n{render(reports[name])}" for name, render in tables.items()},
        **etcd_tables(reports["etcd"]),
        "etcd": commands["etcd"],
        "conditions": conditions(reports["etcd"], is_guided),
        "build": build_method(is_guided),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="an optimized tetrarch")
    parser.add_argument("--profile-guided", action="store_true", help="it was built with a profile")
    parser.add_argument("--out", type=Path, default=ROOT / "target/benchmarks", help="on the disk to be measured")
    arguments = parser.parse_args()
    binary = arguments.binary.resolve()
    out = arguments.out.resolve()
    reports = measure(binary, out)
    texts = blocks(reports, arguments.profile_guided)
    for page in PAGES:
        page.write_text(BLOCK.sub(lambda found: f"{found[1]}{texts[found[2]]}\n{found[3]}", page.read_text()))
    CHART.write_text(chart(reports["etcd"]))


if __name__ == "__main__":
    main()
