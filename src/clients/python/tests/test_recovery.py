"""Whatever is open outlasts every failure that no node has declared permanent."""

import asyncio
from pathlib import Path
from unittest import mock

from support import DROP, PROBLEM_JSON, Case, Node, Response, lines, problem, reply, simulated
from test_leases import ACQUIRED, GRANT, HOLDER, RELEASE, RENEW, REVOKE, holder
from test_watches import mark, put
from tetrarch.asyncio import Mirror, Watch

PROXY_RESPONSES = [
    *(reply("no backend", status) for status in (200, 300, 400, 401, 403, 404, 410, 413, 500, 501, 507)),
    reply(status=204), reply(status=302, Location="/login"), reply("x" * 100_000, 404),
    reply({"title": "no route"}, 404, Content_Type=PROBLEM_JSON),
    reply({"code": "lease_not_found"}, 404), reply({"code": 404, "outcome": None}, 404, Content_Type=PROBLEM_JSON),
    lines(tail="<html>\n"), lines([]), DROP,
]
LEASE = reply({"id": "L", "ttl_ms": 3000})
SYNCED = lines(mark("synced"), then="hang")
NO_NAMESPACE = problem(404, "namespace_not_found")
UNAUTHENTICATED = problem(401, "unauthenticated")


def status(handle: Mirror | Watch) -> tuple[bool, str | None]:
    return handle.is_stale, handle.error.code if handle.error else None


class Streams(Case):
    @simulated
    async def test_mirror_outlasts_any_response_of_a_proxy(self) -> None:
        for response in PROXY_RESPONSES:
            node = await self.node(lines(put("old"), mark("synced")), response)
            with self.assertLogs("tetrarch", "WARNING"):
                mirror = await self.client(node, timeout=1).mirror()
                await asyncio.sleep(3)
            self.assertEqual(set(mirror.snapshot()), {"old"})
            self.assertTrue(mirror.is_stale and mirror.error)
            self.assertLess(len(node.requests), 50)
            node.script = [lines(put("new", 1), mark("commit"), then="hang")]
            self.assertTrue(await mirror.wait(mirror.snapshot(), 6))
            self.assertEqual((set(mirror.snapshot()), status(mirror)), ({"old", "new"}, (False, None)))
            await mirror.close()
            self.assertEqual(status(mirror), (True, None))

    @simulated
    async def test_watch_outlasts_any_response_of_a_proxy(self) -> None:
        for response in PROXY_RESPONSES:
            node = await self.node(lines(), response)
            async with await self.client(node, timeout=1).watch(since="0") as watch:
                self.assertEqual(status(watch), (False, None))
                self.assertIsNone(await watch.next(3))
                self.assertTrue(watch.is_stale and watch.error)
                node.script = [lines(put("a", 1), then="hang")]
                self.assertEqual(((await anext(watch)).key, status(watch)), ("a", (False, None)))

    @simulated
    async def test_endless_line_only_breaks_the_stream(self) -> None:
        self.stack.enter_context(mock.patch("tetrarch._limits.LINE_BYTES_MAX", 200))
        node = await self.node(lines(tail="x" * 201, then="hang"), lines(put("a", 1), then="hang"))
        self.assertEqual((await anext(await self.client(node).watch(since="0"))).key, "a")

    @simulated
    async def test_stream_leaves_a_broken_proxy_for_another_endpoint(self) -> None:
        for response in reply(status=404), reply("welcome"):
            kv = self.client(await self.node(response), await self.node(SYNCED), endpoints_only=True)
            self.assertTrue(await (await kv.mirror(wait=False)).wait_loaded(1))

    @simulated
    async def test_first_connection_that_the_caller_awaits_still_raises(self) -> None:
        for response, code in (reply(status=404), "bad_response"), (NO_NAMESPACE, "namespace_not_found"):
            kv = self.client(await self.node(response))
            await self.fails(kv.mirror(), code)
            await self.fails(kv.watch(), code)

    @simulated
    async def test_error_of_a_node_is_known_by_its_body_alone(self) -> None:
        node = await self.node(lines(), reply({"code": "forbidden", "outcome": "not_applied"}, 403))
        watch = await self.client(node).watch(since="0")
        await self.fails(watch.next(10), "forbidden")

    @simulated
    async def test_namespace_may_come_late_but_not_go(self) -> None:
        node = await self.node(NO_NAMESPACE)
        mirror = await self.client(node).mirror(wait=False)
        self.assertEqual((await mirror.wait_loaded(10), status(mirror)), (False, (True, "namespace_not_found")))
        self.assertRaisesRegex(Exception, "last failure: namespace_not_found", mirror.snapshot)
        node.script = [lines(mark("synced")), NO_NAMESPACE]
        self.assertTrue(await mirror.wait_loaded(6))
        with self.assertLogs("tetrarch", "WARNING") as logs:
            await self.fails(mirror.wait(mirror.snapshot()), "namespace_not_found")
        self.assertIn("has ended", logs.output[-1])

    @simulated
    async def test_token_file_may_be_renewed_late_but_a_fixed_token_cannot(self) -> None:
        file = Path(self.directory, "token")
        file.write_text("old")
        node = await self.node(lines(), lines(), UNAUTHENTICATED)
        fixed = await self.client(node, token="old", endpoints_only=True).watch(since="0")
        watch = await self.client(node, token_file=file, endpoints_only=True).watch(since="0")
        await self.fails(anext(fixed), "unauthenticated")
        self.assertEqual(status(fixed), (True, "unauthenticated"))
        file.unlink()
        self.assertEqual((await watch.next(10), status(watch)), (None, (True, "unauthenticated")))
        file.write_text("new")
        node.script = [UNAUTHENTICATED, lines(put("a", 1), then="hang")]
        self.assertEqual(((await anext(watch)).key, node.header("Authorization")[-1]), ("a", "Bearer new"))

    @simulated
    async def test_each_cause_is_logged_at_once_and_then_once_a_minute(self) -> None:
        node = await self.node(*[reply(status=404), reply(status=403)] * 200)
        mirror = await self.client(node).mirror("config/", wait=False)
        for seconds in 59, 15:
            with self.assertLogs("tetrarch", "WARNING") as logs:
                await mirror.wait_loaded(seconds)
            self.assertCountEqual(["404 with" in line for line in logs.output], [True, False])
        self.assertIn("the mirror of 'config/' in the namespace 'default'", logs.output[0])

    @simulated
    async def test_load_that_always_breaks_is_logged(self) -> None:
        mirror = await self.client(await self.node(lines(put("a")))).mirror(wait=False)
        with self.assertLogs("tetrarch", "WARNING"):
            self.assertFalse(await mirror.wait_loaded(1))

    @simulated
    async def test_neither_one_ended_stream_nor_closing_is_warned_of(self) -> None:
        kv = self.client(await self.node(lines(mark("synced"), mark("end")), lines(mark("bookmark"), then="hang")))
        with self.assertNoLogs("tetrarch"):
            mirror = await kv.mirror()
            await asyncio.sleep(1)
            self.assertEqual(status(mirror), (False, None))
            await kv.close()
        self.assertTrue(mirror.is_stale)


class Locks(Case):
    async def node(self, *script: Response) -> Node:
        node = await super().node(*script)
        node.fixed |= {GRANT: LEASE, RENEW: LEASE, REVOKE: reply(), HOLDER: holder(7), RELEASE: reply()}
        return node

    @simulated
    async def test_waiter_without_a_limit_outlasts_any_response_of_a_proxy(self) -> None:
        for response in PROXY_RESPONSES:
            node = await self.node(response, response, ACQUIRED)
            node.fixed[GRANT] = response
            async with self.client(node) as kv:
                waiting = asyncio.create_task(kv.lock("x"))
                await asyncio.sleep(1)
                node.fixed[GRANT] = LEASE
                self.assertTrue((await waiting).held)

    @simulated
    async def test_waiter_fails_with_a_limit_or_a_permanent_error(self) -> None:
        kv = self.client(await self.node(reply(status=404), problem(403, "forbidden")))
        await self.fails(kv.lock("x", wait=30), "bad_response")
        await self.fails(kv.lock("x"), "forbidden")

    @simulated
    async def test_lease_outlasts_any_response_of_a_proxy_within_its_ttl(self) -> None:
        for response in PROXY_RESPONSES:
            node = await self.node(DROP)
            node.fixed[RENEW] = response
            async with await self.client(node, timeout=0.5).lease(3) as lease:
                with self.assertLogs("tetrarch", "WARNING"):
                    self.assertFalse(await lease.wait_lost(2))
                node.fixed[RENEW] = LEASE
                self.assertFalse(await lease.wait_lost(5))
