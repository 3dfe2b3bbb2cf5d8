"""Watches and mirrors."""

import asyncio
import gc
import sys
from contextlib import suppress
from types import FrameType

from support import DROP, HANG, Case, Node, lines, problem, reply, simulated
from tetrarch import UnavailableError


def put(key: str, index: int = 0) -> object:
    """Without an index, it is part of the initial state."""
    return {"type": "put", "key": key, "value": "", "group": 1, "index": index, "cursor": key, "initial": not index}


def mark(kind: str) -> object:
    return {"type": kind, "cursor": kind}


def queries(node: Node) -> list[str]:
    return [request.line.partition("?")[2] for request in node.requests]


class Watches(Case):
    @simulated
    async def test_resumes_without_gaps_or_repeats(self) -> None:
        node = await self.node(
            reply(status=204, KV_Cursor="0"), lines(), lines(put("a", 1), mark("future"), tail='{"type":'),
            lines(put("a", 1), put("b", 2), mark("bookmark"), mark("end"), then="hang"), problem(410, "view_gone"),
        )
        watch = await self.client(node).watch()
        for key in "ab":
            self.assertEqual(((await anext(watch)).key, watch.cursor), (key, key))
        await self.fails(anext(watch), "view_gone")
        self.assertEqual(queries(node), ["", "since=0", "since=0", "since=a", "since=bookmark"])

    @simulated
    async def test_events_of_the_first_poll_come_and_outages_pass(self) -> None:
        poll = reply({"events": [put("a", 1)], "cursor": "a"})
        watch = await self.client(await self.node(poll, lines(), *[DROP] * 30, lines(put("b", 2))), timeout=1).watch()
        self.assertEqual([(await anext(watch)).key for _ in range(2)], ["a", "b"])

    @simulated
    async def test_silence_counts_only_while_reading(self) -> None:
        silent, other = await self.node(lines(then="hang")), await self.node(lines(put("a", 1)))
        watch = await self.client(silent, other).watch(since="0")
        await asyncio.sleep(100)
        await anext(watch)
        self.assertEqual(round(other.requests[0].time), 115)

    @simulated
    async def test_consumer_with_a_short_timeout_gets_past_frozen_nodes(self) -> None:
        node = await self.node(lines(then="hang"), HANG, lines(put("a", 1), then="hang"))
        watch, keys = await self.client(node).watch(since="0"), []
        for _ in range(20):
            with suppress(TimeoutError):
                keys.append((await asyncio.wait_for(anext(watch), 1)).key)
        self.assertEqual(keys, ["a"])

    @simulated
    async def test_silence_that_a_call_has_found_moves_only_silent_streams(self) -> None:
        for is_silent in True, False:
            first, other = await self.node(lines(then="hang"), HANG), await self.node(reply(), lines(put("a", 1)))
            kv = self.client(first, other, endpoints_only=True, timeout=3)
            watch = await kv.watch(since="0")
            (stream,) = first.connections
            waiting = asyncio.create_task(watch.next(10))
            call = asyncio.create_task(kv.get("k"))
            for _ in range(0 if is_silent else 10):
                await asyncio.sleep(1.5)
                stream.write(b'{"type":"bookmark"}\n')
            await call
            self.assertEqual(await waiting is not None, is_silent)
            self.assertEqual([round(it.time - first.requests[0].time) for it in other.requests], [1, 2][:1 + is_silent])

    @simulated
    async def test_next_tells_a_timeout_from_the_end(self) -> None:
        node = await self.node(lines(mark("bookmark"), then="hang"), lines(put("a", 1), then="hang"))
        watch = await self.client(node).watch(since="0")
        self.assertEqual((await watch.next(0), await watch.next(5)), (None, None))
        self.assertIsNotNone(await watch.next(20))
        await watch.close()
        await self.fails(watch.next(1), "closed")

    @simulated
    async def test_closing_is_no_failure_of_the_node(self) -> None:
        node, other = await self.node(lines(then="hang"), reply()), await self.node(reply())
        kv = self.client(node, other)
        async with await kv.watch(since="0") as watch:
            waiting = asyncio.ensure_future(anext(watch, None))
            await asyncio.sleep(0.1)
        await waiting
        await kv.get("k")
        self.assertEqual(other.requests, [])

    @simulated
    async def test_dropped_watch_and_mirror_close_their_connections(self) -> None:
        kv = self.client(await self.node(lines(mark("synced"), then="hang")), endpoints_only=True)
        await kv.watch(initial=True)
        await kv.mirror()
        gc.collect()
        await asyncio.sleep(1)
        self.assertEqual(asyncio.all_tasks(), {asyncio.current_task()})

    @simulated
    async def test_break_in_the_initial_state_resets(self) -> None:
        node = await self.node(lines(put("a")), lines(put("b"), mark("synced")))
        watch = await self.client(node).watch(initial=True)
        self.assertEqual([(await anext(watch)).type for _ in range(4)], ["put", "reset", "put", "synced"])
        self.assertEqual(queries(node), ["initial=1"] * 2)

    @simulated
    async def test_nodes_that_stay_behind_reset(self) -> None:
        node = await self.node(lines(put("a", 5)), problem(503, "session_behind", restart="r"))
        node.fixed["GET /v1/ns/default/watch?since=r"] = lines(put("b", 1))
        watch = await self.client(node).watch(since="0")
        self.assertEqual([(await anext(watch)).type for _ in range(3)], ["put", "reset", "put"])

    @simulated
    async def test_survives_cancellation_and_ends_with_close(self) -> None:
        kv = self.client(await self.node(lines(then="hang")))
        first, second = await kv.watch(since="0"), await kv.watch(since="0")
        for watch, close in (first, first.close), (second, kv.close):
            with self.assertRaises(asyncio.TimeoutError):
                await asyncio.wait_for(anext(watch), 1)
            waiting = asyncio.create_task(watch.__anext__())
            await asyncio.sleep(1)
            await close()
            with self.assertRaises(StopAsyncIteration):
                await waiting

    @simulated
    async def test_now_is_no_cursor_to_resume_from(self) -> None:
        with self.assertRaises(ValueError):
            await self.client(await self.node(lines())).watch(since="now")


class Mirrors(Case):
    @simulated
    async def test_half_a_unit_is_neither_shown_nor_passed(self) -> None:
        node = await self.node(
            lines(mark("synced"), put("torn", 1), mark("bookmark"), then="hang"),
            lines(put("a", 1), put("b", 1), mark("commit"), then="hang"),
        )
        mirror = await self.client(node).mirror()
        before = mirror.snapshot()
        self.assertFalse(await mirror.wait(before, 10))
        self.assertEqual(round(mirror.age), 10)
        self.assertTrue(await mirror.wait(before))
        self.assertEqual((set(before), set(mirror.snapshot())), (set(), {"a", "b"}))
        self.assertEqual(queries(node)[1], "since=synced&units=1")

    @simulated
    async def test_old_copy_serves_until_a_new_one_is_whole(self) -> None:
        node = await self.node(
            lines(put("old"), mark("synced")), problem(410, "history_trimmed"), lines(put("partial")),
            lines(put("new"), mark("synced")), problem(401, "unauthenticated"),
        )
        mirror = await self.client(node).mirror()
        snapshots = aiter(mirror)
        self.assertEqual([set(await anext(snapshots)) for _ in range(2)], [{"old"}, {"new"}])
        await self.fails(anext(snapshots), "unauthenticated")
        self.assertRaisesRegex(Exception, "unauthenticated", mirror.get, "new")

    @simulated
    async def test_old_copy_ages_while_new_ones_fail_to_load(self) -> None:
        node = await self.node(lines(mark("synced")), problem(410, "history_trimmed"), lines(put("partial")))
        mirror = await self.client(node).mirror()
        await asyncio.sleep(3)
        self.assertEqual(round(mirror.age), 3)

    @simulated
    async def test_goes_without_units_only_while_eventual(self) -> None:
        node = await self.node(
            problem(422, "mode_unsupported"), lines(mark("synced"), put("a", 1)), problem(400, "invalid_cursor"),
            problem(400, "invalid"),
        )
        mirror = await self.client(node).mirror()
        self.assertIsNotNone(mirror.get("a"))
        await self.fails(mirror.wait(mirror.snapshot()), "invalid")
        self.assertEqual(queries(node), ["initial=1&units=1", "initial=1", "since=a", "initial=1&units=1"])

    @simulated
    async def test_returns_to_units_after_a_switch_during_the_load(self) -> None:
        linearizable = {"type": "put", "key": "a", "value": "", "initial": True, "revision": 1}
        node = await self.node(problem(422, "mode_unsupported"), lines(linearizable, mark("synced"), then="hang"))
        self.assertIsNotNone((await self.client(node).mirror()).get("a"))
        self.assertEqual(queries(node), ["initial=1&units=1", "initial=1", "initial=1&units=1"])

    @simulated
    async def test_load_is_bounded_in_size_and_time(self) -> None:
        kv = self.client(await self.node(lines(put("a"), put("b"), then="hang")))
        await self.fails(kv.mirror(max_bytes=300), "too_large")
        await self.fails(kv.mirror(), "no_response")

    @simulated
    async def test_load_that_always_breaks_is_no_progress(self) -> None:
        await self.fails(self.client(await self.node(lines(put("a")))).mirror(), "no_response")

    @simulated
    async def test_starts_during_an_outage_and_never_looks_empty(self) -> None:
        node = await self.node(DROP)
        mirror = await self.client(node).mirror(wait=False)
        first = asyncio.ensure_future(anext(aiter(mirror)))
        self.assertEqual((await mirror.wait_loaded(60), mirror.is_loaded), (False, False))
        self.assertRaises(UnavailableError, mirror.get, "a")
        self.assertRaises(UnavailableError, mirror.snapshot)
        node.script = [lines(put("a"), mark("synced"), then="hang")]
        self.assertEqual((await mirror.wait_loaded(), mirror.is_loaded, set(await first)), (True, True, {"a"}))

    @simulated
    async def test_load_in_the_background_reports_a_permanent_error(self) -> None:
        kv = self.client(await self.node(problem(403, "forbidden")))
        mirror = await kv.mirror(wait=False)
        await self.fails(mirror.wait_loaded(), "forbidden")
        self.assertRaisesRegex(Exception, "forbidden", mirror.get, "a")
        await kv.close()
        await self.fails(kv.mirror(wait=False), "closed")

    @simulated
    async def test_code_that_interrupts_a_change_reads_whole_transactions(self) -> None:
        node = await self.node(lines(mark("synced")), lines(put("a", 1), put("b", 1), mark("commit"), then="hang"))
        mirror, seen = await self.client(node).mirror(), set()

        def interrupt(frame: FrameType, *_: object) -> None:
            if frame.f_code.co_filename.endswith("_mirror.py"):
                mirror._replica._state.snapshot = None
                seen.add((len(mirror.snapshot()), bool(mirror.get("a")), bool(mirror.get("b"))))

        sys.setprofile(interrupt)
        try:
            await asyncio.sleep(1)
        finally:
            sys.setprofile(None)
        self.assertEqual(seen, {(0, False, False), (2, True, True)})


class StaleViews(Case):
    @simulated
    async def test_mirror_reports_its_stale_view_until_it_is_current(self) -> None:
        synced = {"type": "synced", "cursor": "s", "stale": True}
        current = {"type": "bookmark", "cursor": "b", "stale": False, "age_ms": 2000}
        node = await self.node(lines(put("a"), synced, then="hang"), lines(current, then="hang"))
        mirror = await self.client(node).mirror(read="stale")
        self.assertEqual((list(mirror.snapshot()), mirror.is_stale, mirror.age), (["a"], True, float("inf")))
        self.assertFalse(await mirror.wait_current(1))
        self.assertTrue(await mirror.wait_current())
        self.assertAlmostEqual(mirror.age, 2, delta=0.5)
        self.assertEqual(queries(node), ["read=stale&initial=1&units=1", "read=stale&since=s&units=1"])

    @simulated
    async def test_mirror_has_no_age_before_its_first_load(self) -> None:
        mirror = await self.client(await self.node(lines(then="hang"))).mirror(read="stale", wait=False)
        self.assertEqual(mirror.age, float("inf"))

    @simulated
    async def test_watch_sends_its_bound_and_is_stale_until_a_node_says_otherwise(self) -> None:
        current = {"type": "bookmark", "cursor": "b", "stale": False, "age_ms": 5}
        node = await self.node(lines(put("a", 1), current, put("b", 2), then="hang"))
        watch = await self.client(node).watch(since="start", max_staleness=60)
        for key, is_stale in [("a", True), ("b", False)]:
            self.assertEqual(((await anext(watch)).key, watch.is_stale), (key, is_stale))
        self.assertEqual(queries(node), ["read=bounded&max_staleness=60000ms&since=start"])
        with self.assertRaises(ValueError):
            await self.client(node).watch(read="stale", max_staleness=60)
