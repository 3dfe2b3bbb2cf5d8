"""The retry budget, and the pauses after `overloaded`."""

import asyncio

from support import DROP, Case, lines, problem, reply, simulated
from tetrarch import op
from tetrarch._limits import RETRY_BUDGET, SUCCESSES_PER_RETRY

REFUSAL = {"code": "overloaded", "outcome": "not_applied", "detail": "busy"}
BUSY = reply(REFUSAL, 503, Retry_After=1)


class Overload(Case):
    @simulated
    async def test_empty_budget_ends_only_certain_refusals_for_overload(self) -> None:
        node = await self.node(BUSY)
        kv = self.client(node, timeout=500, endpoints_only=True)
        await self.fails(kv.put("k", 1), "overloaded")
        pauses = sorted(after.time - before.time for before, after in zip(node.requests, node.requests[1:]))
        self.assertEqual(len(pauses), RETRY_BUDGET)
        self.assertTrue(1 <= pauses[0] < 1.25 < pauses[-1] < 1.51, pauses)

        node.script = [problem(503, "unavailable"), DROP, BUSY, reply()]
        for _ in range(SUCCESSES_PER_RETRY):
            await kv.put("k", 1)
        node.script = [BUSY, reply(), BUSY, reply()]
        await kv.put("k", 1)
        await self.fails(kv.put("k", 1), "overloaded")

        granted = reply({"id": "L", "ttl_ms": 1000})
        node.script = [granted, BUSY, BUSY, granted]
        lease = await kv.lease(1)
        await asyncio.sleep(2)
        self.assertTrue(lease.alive)

    @simulated
    async def test_refused_lines_of_a_batch_wait(self) -> None:
        end = {"end": True}
        node = await self.node(lines({"n": 1, "status": 503, **REFUSAL}, end), lines({"n": 1, "status": 201}, end))
        await self.client(node).batch([op.put("k", 1)])
        self.assertGreater(node.requests[1].time, 1)
