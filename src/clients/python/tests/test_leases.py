"""Leases and locks."""

import asyncio
import json

from support import HANG, Case, Node, Response, problem, reply, simulated
from tetrarch import LeaseLostError

GRANT, RENEW, REVOKE = "POST /v1/leases", "POST /v1/leases/L/renew", "DELETE /v1/leases/L"
HOLDER, RELEASE = "GET /v1/ns/default/locks/x", "DELETE /v1/ns/default/locks/x?lease=L"
ACQUIRED = reply({"token": 7})


def holder(token: int, lease: str = "L") -> Response:
    return reply({"holder": {"owner": "", "token": token, "lease": lease}})


class Leases(Case):
    async def node(self, *script: Response) -> Node:
        node = await super().node(*script)
        lease = reply({"id": "L", "ttl_ms": 3000})
        node.fixed |= {GRANT: lease, RENEW: lease, REVOKE: reply(), HOLDER: holder(7), RELEASE: reply()}
        return node

    @simulated
    async def test_outlives_a_frozen_node_and_ends_with_the_client(self) -> None:
        frozen, other = await self.node(), await self.node()
        frozen.fixed[RENEW] = HANG
        kv = self.client(frozen, other, timeout=30)
        lease = await kv.lease(3)
        self.assertFalse(await lease.wait_lost(10))
        await kv.close()
        self.assertEqual((lease.alive, len(other.asked(REVOKE))), (False, 1))

    @simulated
    async def test_is_lost_one_ttl_after_the_last_renewal_began(self) -> None:
        node = await self.node(HANG, reply({"ttl_ms": 3000}), HANG)
        del node.fixed[RENEW]
        await (await self.client(node).lease(3)).wait_lost()
        self.assertAlmostEqual(asyncio.get_running_loop().time(), node.requests[0].time + 3, 2)

    @simulated
    async def test_suspend_counts_before_the_loop_runs_again(self) -> None:
        lease = await self.client(await self.node()).lease(3)
        self.suspended += 3
        self.assertRaises(LeaseLostError, lease.check)

    @simulated
    async def test_lock_needs_its_lease_and_its_token(self) -> None:
        for answer in holder(8), holder(7, "M"), reply({}), problem(404, "namespace_not_found"):
            node = await self.node(ACQUIRED)
            lock = await self.client(node).lock("x")
            self.assertFalse(await lock.wait_lost(1.5))
            node.fixed[HOLDER] = answer
            self.assertTrue(await lock.wait_lost(1))

    @simulated
    async def test_wait_outlasts_outages_lost_leases_and_stale_replays(self) -> None:
        node = await self.node(
            problem(409, "lock_held"), *[problem(503, "unavailable")] * 3, problem(404, "lease_not_found"),
            reply({"token": 6}, KV_Replayed="?1"), ACQUIRED,
        )
        self.assertEqual((await self.client(node).lock("x", owner="me")).token, 7)
        self.assertEqual(len(node.asked(GRANT)), 2)

    @simulated
    async def test_broken_wait_goes_on_with_the_time_that_is_left(self) -> None:
        for broken, left in (Response(then="close", delay=6), 2), (HANG, 0):
            node = await self.node(broken, ACQUIRED)
            node.fixed[HOLDER] = holder(6, "M")
            await self.client(node, endpoints_only=True).lock("x", wait=8)
            wait = json.loads(node.requests[1].body).get("wait", "0ms")
            self.assertEqual(round(int(wait.removesuffix("ms")) / 1000), left)

    @simulated
    async def test_retry_after_of_another_call_delays_no_renewal(self) -> None:
        kv = self.client(await self.node(reply(status=429, Retry_After=4), reply()))
        lease = await kv.lease(3)
        await kv.put("k", 1)
        self.assertTrue(lease.alive)

    @simulated
    async def test_failed_or_cancelled_wait_revokes_the_lease(self) -> None:
        node = await self.node(problem(409, "lock_held"), HANG)
        kv = self.client(node)
        await self.fails(kv.lock("x", wait=0), "lock_held")
        with self.assertRaises(asyncio.TimeoutError):
            await asyncio.wait_for(kv.lock("x"), 2)
        self.assertEqual(len(node.asked(REVOKE)), 2)

    @simulated
    async def test_failed_release_does_not_change_how_a_block_ends(self) -> None:
        node = await self.node(ACQUIRED)
        node.fixed[REVOKE] = problem(403, "forbidden")
        kv = self.client(node)
        with self.assertRaises(KeyError):
            async with await kv.lock("x"):
                raise KeyError
        async with await kv.lock("x"), await kv.lease():
            pass
        lock = await kv.lock("x")
        await self.fails(lock.release(), "forbidden")

    @simulated
    async def test_release_returns_only_once_the_lock_is_free(self) -> None:
        node = await self.node(ACQUIRED)
        node.fixed[RELEASE] = node.fixed[REVOKE] = HANG
        lock = await self.client(node, timeout=1).lock("x")
        with self.assertRaises(TimeoutError):
            await asyncio.wait_for(lock.release(), 0.1)
        await self.fails(lock.release(), "no_response", "unknown")
        node.fixed[RELEASE] = node.fixed[REVOKE] = reply()
        before = len(node.asked(REVOKE))
        await lock.release()
        await lock.release()
        self.assertEqual(len(node.asked(REVOKE)), before + 1)

    @simulated
    async def test_refused_fence_marks_the_lock_lost(self) -> None:
        kv = self.client(await self.node(ACQUIRED, reply({"succeeded": False, "results": []})))
        lock = await kv.lock("x")
        with self.assertRaises(ValueError):
            await kv.namespace("other").transact(["k"], self.fail, lock=lock)
        await self.fails(kv.transact(["k"], self.fail, lock=lock), "lease_lost")
        self.assertFalse(lock.held)

    @simulated
    async def test_full_queue_is_an_error_only_when_the_wait_ends(self) -> None:
        full = problem(409, "lock_queue_full")
        kv = self.client(await self.node(full, ACQUIRED, full))
        self.assertTrue((await kv.lock("x")).held)
        await self.fails(kv.lock("x", wait=2), "lock_queue_full")

    @simulated
    async def test_wait_leaves_a_frozen_node_once_the_lock_is_ours_or_free(self) -> None:
        for answer, token in (holder(8), 8), (reply({"holder": None}), 7):
            frozen, other = await self.node(HANG), await self.node(ACQUIRED)
            frozen.fixed |= {RENEW: HANG, HOLDER: HANG}
            other.fixed[HOLDER] = holder(6, "M")
            waiting = asyncio.create_task(self.client(frozen, other).lock("x"))
            await asyncio.sleep(10)
            self.assertFalse(waiting.done())
            other.fixed[HOLDER] = answer
            self.assertEqual((await asyncio.wait_for(waiting, 3)).token, token)

    @simulated
    async def test_wait_warns_of_failures_once_a_minute(self) -> None:
        node = await self.node(problem(409, "lock_held"), ACQUIRED)
        kv = self.client(node)
        with self.assertNoLogs("tetrarch"):
            await (await kv.lock("x")).release()
        node.fixed[GRANT] = problem(503, "overloaded")
        with self.assertLogs("tetrarch", "WARNING") as logs:
            await self.fails(kv.lock("x", wait=80), "overloaded")
        self.assertEqual(["overloaded" in line for line in logs.output], [True, True])
