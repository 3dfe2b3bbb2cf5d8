"""Elections that campaign in the background."""

import asyncio
from contextlib import suppress

from support import DROP, HANG, Case, Node, Response, problem, reply, simulated
from test_leases import ACQUIRED, GRANT, HOLDER, RELEASE, RENEW, REVOKE, holder
from tetrarch import AuthError
from tetrarch.asyncio import Lock


class Elections(Case):
    async def node(self, *script: Response) -> Node:
        node = await super().node(*script)
        lease = reply({"id": "L", "ttl_ms": 3000})
        node.fixed |= {GRANT: lease, RENEW: lease, REVOKE: reply(), HOLDER: holder(7), RELEASE: reply()}
        self.steps: list[str] = []
        return node

    async def lead(self, lock: Lock) -> None:
        """Takes more than a TTL to stop."""
        self.steps.append("start")
        try:
            await asyncio.Future()
        finally:
            self.steps.append(f"stop, held: {lock.held}")
            await asyncio.sleep(8)
            self.steps.append("end")

    @simulated
    async def test_leads_again_after_an_outage_and_a_loss_but_never_twice_at_once(self) -> None:
        node = await self.node(DROP)
        node.fixed[HOLDER] = holder(6, "M")
        async with self.client(node).campaign("x", self.lead, owner="me") as election:
            self.assertEqual((await election.wait(30), election.is_leader), (False, False))
            node.script, node.fixed[HOLDER] = [ACQUIRED], holder(7)
            await asyncio.sleep(5)
            self.assertTrue(election.is_leader)
            node.fixed[HOLDER] = holder(8)
            await asyncio.sleep(2)
            self.assertFalse(election.is_leader)
            node.fixed[HOLDER] = holder(7)
            await asyncio.sleep(20)
        self.assertEqual(self.steps, ["start", "stop, held: False", "end"] * 2)
        self.assertIn(b'"owner":"me"', node.requests[-1].body)

    @simulated
    async def test_lock_is_renewed_until_lead_has_ended(self) -> None:
        for closes_client in False, True:
            node = await self.node(ACQUIRED)
            kv = self.client(node)
            election = kv.campaign("x", self.lead)
            await asyncio.sleep(1)
            with self.assertNoLogs("tetrarch"):
                await (kv if closes_client else election).close()
            (release,) = node.asked(RELEASE)
            self.assertEqual((round(release.time - node.requests[0].time), self.steps[-1]), (9, "end"))
            self.assertGreaterEqual(len(node.asked(RENEW)), 8)
            self.assertEqual((await election.wait(), election.is_leader), (True, False))

    @simulated
    async def test_lead_that_does_not_stop_delays_closing_only_for_a_while(self) -> None:
        async def lead(lock: Lock) -> None:
            try:
                await asyncio.Future()
            finally:
                await done.wait()

        node, done = await self.node(ACQUIRED), asyncio.Event()
        kv = self.client(node)
        election = kv.campaign("x", lead)
        await asyncio.sleep(1)
        with self.assertLogs("tetrarch", "WARNING"):
            await kv.close()
        self.assertEqual((node.asked(RELEASE), node.asked(REVOKE)), ([], []))
        done.set()
        await election.wait()

    @simulated
    async def test_lead_that_returns_or_raises_is_logged_and_backs_off(self) -> None:
        async def lead(_: Lock) -> None:
            if failure:
                raise failure

        for failure in None, KeyError, asyncio.CancelledError, BaseException, GeneratorExit:
            node = await self.node(ACQUIRED)
            with self.assertLogs("tetrarch") as logs:
                async with self.client(node).campaign("x", lead):
                    await asyncio.sleep(60)
            self.assertIn(len(node.asked(RELEASE)), range(5, 12))
            self.assertEqual([bool(it.exc_info) for it in logs.records], [bool(failure)] * len(node.requests))

    @simulated
    async def test_lead_that_cancels_its_own_task_ends_only_its_term(self) -> None:
        async def lead(_: Lock) -> None:
            task = asyncio.current_task()
            assert task is not None
            task.cancel()
            await asyncio.Future()

        node = await self.node(ACQUIRED)
        election = self.client(node).campaign("x", lead)
        self.assertFalse(await election.wait(10))
        self.assertGreater(len(node.requests), 1)
        self.assertIn("cancelled", str(election.error))

    @simulated
    async def test_leads_again_after_lead_has_survived_a_failed_task_group(self) -> None:
        async def fail() -> None:
            raise KeyError

        async def lead(lock: Lock) -> None:
            with suppress(ExceptionGroup):
                async with asyncio.TaskGroup() as group:
                    group.create_task(fail())
            await self.lead(lock)

        node = await self.node(ACQUIRED)
        election = self.client(node).campaign("x", lead)
        await asyncio.sleep(1)
        node.fixed[HOLDER] = holder(8)
        await asyncio.sleep(2)
        node.fixed[HOLDER] = holder(7)
        self.assertEqual((await election.wait(20), election.is_leader), (False, True))

    @simulated
    async def test_shutdown_of_the_loop_lets_lead_clean_up_before_the_release(self) -> None:
        node = await self.node(ACQUIRED)
        election = self.client(node).campaign("x", self.lead)
        await asyncio.sleep(1)
        for task in asyncio.all_tasks():
            if task.get_name() in ("tetrarch election", "tetrarch lead"):
                task.cancel()
        self.assertTrue(await election.wait(20))
        self.assertEqual((self.steps[-1], len(node.asked(RELEASE))), ("end", 1))

    @simulated
    async def test_refusal_is_reported_and_backs_off_until_it_is_mended(self) -> None:
        node = await self.node(problem(401, "unauthenticated"))
        kv = self.client(node)
        self.assertRaises(ValueError, kv.campaign, "..", self.lead)
        self.assertRaises(ValueError, kv.campaign, "x", self.lead, ttl=0)
        self.assertRaisesRegex(TypeError, r"call lock\(name, owner", kv.campaign, "x", "me")
        with self.assertLogs("tetrarch", "WARNING") as logs:
            election = kv.campaign("x", self.lead)
            await asyncio.sleep(60)
        self.assertIsInstance(election.error, AuthError)
        self.assertIn(len(node.requests), range(5, 20))
        self.assertEqual(["unauthenticated" in line for line in logs.output], [True])
        node.script = [ACQUIRED]
        await asyncio.sleep(31)
        self.assertEqual((election.is_leader, election.error), (True, None))

    @simulated
    async def test_closing_gives_up_the_place_in_the_queue(self) -> None:
        node = await self.node(HANG)
        kv = self.client(node)
        kv.campaign("x", self.lead)
        await asyncio.sleep(1)
        kv.campaign("x", self.lead)
        await kv.close()
        self.assertEqual((len(node.asked(REVOKE)), self.steps), (1, []))
        self.assertRaisesRegex(Exception, "closed", kv.campaign, "x", self.lead)

    @simulated
    async def test_lead_may_close_its_election_and_its_client(self) -> None:
        async def lead(_: Lock) -> None:
            try:
                await election.close()
                await asyncio.Future()
            finally:
                await kv.close()

        node = await self.node(ACQUIRED)
        kv = self.client(node)
        election = kv.campaign("x", lead)
        self.assertTrue(await election.wait(1))
        self.assertEqual(len(node.asked(RELEASE)), 1)
