"""Routes to leaders, and following the members."""

import asyncio

from support import DROP, Case, Node, problem, reply, simulated
from tetrarch._routes import slot_of
from tetrarch.asyncio import Client


async def write_for_a_while(kv: Client) -> None:
    for _ in range(6):
        await kv.put("k", 1)
        await asyncio.sleep(0.4)


class Routing(Case):
    async def cluster(self, id_at_leader: str = "c") -> tuple[Node, Node]:
        endpoint, leader = await self.node(reply(KV_Group=1)), await self.node(reply(KV_Group=1))
        endpoint.fixed["GET /v1/cluster"] = reply({
            "cluster": "c", "nodes": [{"id": 2, "address": leader.address}],
            "groups": [{"id": 1, "leader": 2, "slots": [[0, 16383]]}],
        })
        endpoint.fixed["GET /v1/namespaces/default"] = reply({"id": 1, "mode": "linearizable", "layout": "spread"})
        endpoint.set_members(endpoint, leader)
        leader.fixed["GET /livez"] = reply(KV_Cluster=id_at_leader)
        return endpoint, leader

    def test_slots_are_the_servers(self) -> None:
        self.assertEqual([slot_of(1, "spread", key) for key in (b"a/b", b"{mail}x", b"{}x")], [442, 16057, 4661])

    @simulated
    async def test_routes_are_read_again_only_after_a_surprise(self) -> None:
        endpoint, leader = await self.cluster()
        kv = self.client(endpoint)
        await write_for_a_while(kv)
        self.assertEqual((len(leader.requests), len(endpoint.asked("GET /v1/cluster"))), (3, 1))
        leader.script.insert(0, reply(KV_Group=2))
        await write_for_a_while(kv)
        self.assertEqual(len(endpoint.asked("GET /v1/cluster")), 2)

    @simulated
    async def test_address_of_another_cluster_gets_no_token(self) -> None:
        endpoint, stranger = await self.cluster("other")
        await write_for_a_while(self.client(endpoint, token="secret"))
        seen = stranger.requests + stranger.fixed_requests
        self.assertEqual([request.headers.get("Authorization") for request in seen], [None])

    @simulated
    async def test_endpoints_only_asks_nothing(self) -> None:
        endpoint, _ = await self.cluster()
        await write_for_a_while(self.client(endpoint, endpoints_only=True))
        self.assertEqual(endpoint.fixed_requests, [])

    @simulated
    async def test_leaders_that_follow_writers_are_not_followed(self) -> None:
        endpoint, leader = await self.cluster()
        endpoint.script = [reply(KV_Group=1, KV_Leader=f"http://{leader.address}", KV_Leader_Zone="writers")]
        await write_for_a_while(self.client(endpoint))
        self.assertEqual(leader.requests, [])

    @simulated
    async def test_member_substitutes_until_the_endpoint_is_ready(self) -> None:
        endpoint, member = await self.cluster()
        endpoint.script, member.script = [reply({"count": 1}), DROP], [reply({"count": 2})]
        kv = self.client(endpoint)
        await kv.count()
        await asyncio.sleep(2)
        self.assertEqual(await kv.count(), 2)
        endpoint.script = [reply({"count": 1}, KV_Cluster="c")]
        self.assertEqual(await kv.count(), 2)
        await asyncio.sleep(6)
        self.assertEqual(await kv.count(), 1)

    @simulated
    async def test_polling_pauses_after_a_401(self) -> None:
        node = await self.node(reply())
        node.fixed["GET /v1/cluster/members"] = problem(401, "unauthenticated")
        kv = self.client(node)
        for polls in 1, 2:
            await kv.get("k")
            await asyncio.sleep(60)
            self.assertEqual(len(node.asked("GET /v1/cluster/members")), polls)
