"""Routes to leaders, and following the members."""

import asyncio
import json
from pathlib import Path

from support import DROP, Case, Node, problem, reply, simulated
from tetrarch._routes import Routes, slot_of
from tetrarch.asyncio import Client

# The cases of all clients: the zones of the nodes from id 1 on, and the voters that get no read if they lead.
NEAR_LEADERS = json.loads((Path(__file__).parents[2] / "typescript/test/near_leaders.json").read_text())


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
    async def test_further_namespace_uses_the_known_groups(self) -> None:
        endpoint, leader = await self.cluster()
        endpoint.fixed["GET /v1/namespaces/other"] = reply({"id": 2, "mode": "linearizable", "layout": "spread"})
        kv = self.client(endpoint)
        await write_for_a_while(kv)
        leader.requests.clear()
        for _ in range(6):
            await kv.namespace("other").put("k", 1)
            await asyncio.sleep(0.4)
        self.assertNotEqual(leader.requests, [])
        self.assertEqual(len(endpoint.asked("GET /v1/cluster")), 1)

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

    def test_far_leaders_are_those_of_the_other_clients(self) -> None:
        for case in NEAR_LEADERS:
            nodes = [{"id": node, "address": str(node), "zone": zone} for node, zone in enumerate(case["zones"], 1)]
            group = {"id": 1, "voters": case["voters"], "learners": case["learners"], "slots": [[0, 16383]]}
            view = {"answered_by": case["answered_by"], "nodes": nodes, "groups": [group]}
            routes, endpoints = Routes(), [str(node) for node in case["endpoints"]]
            routes.update({**view, "placement": {"nodes": nodes}}, str, endpoints)
            routes.update({**view, "placement": None}, str, endpoints)
            far = [voter for voter in case["voters"] if routes.nearness.is_far(1, str(voter))]
            self.assertEqual(far, case["far"], case["name"])

    @simulated
    async def test_only_writes_go_to_a_far_leader(self) -> None:
        endpoint, leader = await self.cluster()
        nodes = [{"id": 1, "address": endpoint.address, "zone": "eu/a"}, {"id": 2, "address": leader.address}]
        endpoint.fixed["GET /v1/cluster"] = reply({
            "cluster": "c", "answered_by": 1, "nodes": nodes, "placement": {"nodes": nodes[:1]},
            "groups": [{"id": 1, "leader": 2, "voters": [1, 2], "learners": [], "slots": [[0, 16383]]}],
        })
        kv = self.client(endpoint)
        await write_for_a_while(kv)
        await kv.get("k")
        await kv.get("k", read="stale")
        self.assertEqual([request.line.split()[0] for request in leader.requests], ["PUT"] * 3)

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
