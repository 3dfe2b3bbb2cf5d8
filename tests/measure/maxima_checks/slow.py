"""The limits that take long to reach, each up to an hour. They run with --slow, or when --only names them."""

import asyncio
import glob
import json
import subprocess
import time
from datetime import datetime, timezone

from servers import BASE_PORT, Failure, expect

from .catalog import rewriter
from .rig import NDJSON, PATIENT, Rig, Stage, StateCheck, each, until
from .sizes import DEFAULT, puts, within
from .web import Response

SLOTS = 16_384
# A group of the first has so few slots that `once_records` is its limit, and one of the second just enough for more.
SMALL_GROUPS, LARGE_GROUPS = 16, 12
LEASE_RESERVE = 262_144
PIPELINED = 256
BATCH_LINES = 10_000
BATCHES_AT_ONCE = 4
FAKETIME = "/usr/lib/*/faketime/libfaketimeMT.so.1"

LEASES = Stage("leases", flags=lambda _: ["--groups=1"], is_slow=True)
RECORDS = Stage("records", flags=lambda _: [f"--groups={SMALL_GROUPS}"], is_slow=True)
SLOT_RECORDS = Stage("slot-records", flags=lambda _: [f"--groups={LARGE_GROUPS}"], is_slow=True)
NODES = Stage("nodes", BASE_PORT + 100, nodes=64, is_slow=True)
KEEP = Stage("keep", BASE_PORT + 30, nodes=1, is_slow=True)
HOLD = Stage("hold", BASE_PORT + 40, nodes=1, is_slow=True)
CLOCK = Stage("clock", BASE_PORT + 35, nodes=1, is_slow=True)


@LEASES.entry("leases")
async def leases(rig: Rig) -> StateCheck:
    """The only tenant also gets half of the reserve."""
    grant = ("POST", "/v1/leases", {"ttl": "24h"})
    first = (await rig.send(*grant)).ok().json()["id"]

    async def grant_until_refused(_: int) -> int:
        connection, granted = await rig.connect(), 0
        while True:
            for _ in range(PIPELINED):
                connection.ask(*grant, PATIENT)
            for _ in range(PIPELINED):
                response = await connection.response()
                if response.status == 409:
                    response.refused(409, "leases_exceeded")
                    return granted
                # Backpressure may refuse a grant.
                if response.status != 503:
                    response.ok()
                    granted += 1

    granted = 1 + sum(await each(range(64), grant_until_refused, 64))
    expect("the leases", granted, rig.limits["leases"] + LEASE_RESERVE // 2)

    async def is_kept() -> None:
        (await rig.send("POST", f"/v1/leases/{first}/renew", node=2)).ok()
        (await rig.send(*grant, node=2)).refused(409, "leases_exceeded")

    return is_kept


async def fill_records(rig: Rig, lowest: int, highest: int) -> StateCheck:
    """Writes to one slot until its group takes no further idempotency record.

    A new leader keeps the records that it finds for the whole of `once_keep`. So restarts let a slow machine get there.
    """
    lines = b"\n".join(puts(BATCH_LINES, "v", "{one}"))

    async def put(once: str) -> Response:
        return await rig.send("PUT", f"{DEFAULT}/keys/%7Bone%7D", b"v", {"Idempotency-Key": once}, node=2)

    async def write_batch(number: int) -> int:
        response = await rig.send("POST", f"{DEFAULT}/batch", lines, {**NDJSON, "Idempotency-Key": f"batch-{number}"})
        if response.status == 503:
            return 0
        summary = json.loads(response.ok().body.splitlines()[-1])
        return int(summary["ops"] - summary["failed"])

    (await put("first")).ok()
    batches, started, is_full = 0, time.monotonic(), False
    while not is_full:
        if time.monotonic() - started > rig.limits["once_keep"] / 1000 / 2:
            await rig.restart()
            started = time.monotonic()
        written = sum(await each(range(batches, batches + BATCHES_AT_ONCE), write_batch))
        batches += BATCHES_AT_ONCE
        is_full = not written and await rig.usage("once_records") >= lowest
    within("the records", await rig.usage("once_records"), lowest, highest)

    async def is_kept() -> None:
        expect("the retry of the first write", (await put("first")).ok().headers.get("kv-replayed"), "?1")
        (await put("further")).refused(503, "overloaded")
        (await rig.send("PUT", f"{DEFAULT}/keys/%7Bone%7D", b"without a record", node=2)).ok()

    return is_kept


@RECORDS.entry("once_records")
async def records(rig: Rig) -> StateCheck:
    return await fill_records(rig, rig.limits["once_records"], rig.limits["once_records"])


@SLOT_RECORDS.entry("once_records_per_slot")
async def records_per_slot(rig: Rig) -> StateCheck:
    slots, per_slot = SLOTS // LARGE_GROUPS, rig.limits["once_records_per_slot"]
    expect("whether the slots raise the limit", slots * per_slot > rig.limits["once_records"], True)
    return await fill_records(rig, slots * per_slot, (slots + 1) * per_slot)


@KEEP.entry("once_keep")
async def keep(rig: Rig) -> None:
    """A retry is recognized until the time is over, and some minutes later it is a new request."""
    async def is_replayed() -> bool:
        response = await rig.send("PUT", f"{DEFAULT}/keys/k", b"v", {"Idempotency-Key": "once"})
        return "kv-replayed" in response.ok().headers

    async def is_forgotten() -> bool:
        return not await is_replayed()

    await is_replayed()
    await asyncio.sleep(rig.limits["once_keep"] / 1000 - 5)
    expect("whether the last retry is recognized", await is_replayed(), True)
    await until("the end of the record", is_forgotten, 300)


@HOLD.entry("hold_pause")
async def hold_pause(rig: Rig) -> None:
    """A scan outlasts a history of that length with the longest pauses, and a longer pause ends it."""
    pause = rig.limits["hold_pause"] / 1000
    space = await rig.namespace("held", history=f"{rig.limits['hold_pause']}ms", layout="ordered")
    await rig.batch("held", puts(2, "v"))
    scan = f"{space}/keys?limit=1&cursor={(await rig.get(f'{space}/keys?limit=1')).ok().json()['next']}"
    (await rig.send("PUT", f"{space}/keys/k000001", b"newer")).ok()
    for _ in range(2):
        await asyncio.sleep(pause - 10)
        expect("the value in the view", (await rig.get(scan)).ok().json()["items"][0]["value"], "v")
    await asyncio.sleep(pause + 30)
    (await rig.get(scan)).refused(410, "view_gone")


@CLOCK.entry("rollback_clock_margin")
async def clock_margin(rig: Rig) -> None:
    """One write is dated an hour ahead, so a rollback to any later time also undoes the write that follows it."""
    libraries = glob.glob(FAKETIME)
    if not libraries:
        raise Failure(f"{FAKETIME} is missing: install libfaketime")
    margin = rig.limits["rollback_clock_margin"] / 1000
    space = await rig.namespace("clock", layout="ordered", history="24h")
    rig.stop()
    await rig.start({"LD_PRELOAD": libraries[0], "FAKETIME": "+1h", "FAKETIME_DONT_FAKE_MONOTONIC": "1"})
    (await rig.send("PUT", f"{space}/keys/k-ahead", b"v")).ok()
    await rig.restart()
    (await rig.send("PUT", f"{space}/keys/k-after", b"v")).ok()
    written = time.time()

    async def roll_back(seconds_later: float) -> Response:
        at = datetime.fromtimestamp(written + seconds_later, timezone.utc).isoformat()
        return await rig.send("POST", f"{space}/rollback?prefix=k", {"at": at, "dry_run": True})

    await asyncio.sleep(margin + 10)
    expect("the undone writes", len((await roll_back(margin - 10)).ok().json()["changes"]), 2)
    (await roll_back(margin + 5)).refused(409, "refused")


@NODES.entry("nodes")
async def nodes(rig: Rig) -> StateCheck:
    expect("the nodes of this stage", len(rig.ports), rig.limits["nodes"])
    further = len(rig.ports) + 1
    command = [rig.binary, "serve", f"--node={further}", f"--listen=127.0.0.1:{rig.stage.first_port + further}"]
    command += [f"--data-dir={rig.directory / 'refused'}", f"--join=http://127.0.0.1:{rig.ports[1]}"]
    refusal = (await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=120)).stderr
    expect(f"whether a further node is refused ({refusal[-300:]})", f"at most {len(rig.ports)} nodes" in refusal, True)
    return rewriter(rig, [DEFAULT, await rig.namespace("everywhere", mode="eventual", type="lww")])
