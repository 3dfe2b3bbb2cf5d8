"""Routes to a namespace with a home, and its leases."""

import asyncio
import json
from dataclasses import replace

from support import DROP, Case, Node, Response, lines, problem, reply, simulated
from tetrarch.asyncio import Client

LEASE = {"id": "L", "ttl_ms": 60_000}
NO_MAJORITY = problem(503, "unavailable")


def led_by(leader: Node, group: int = 9) -> Response:
    """A response that suits every call of these tests."""
    return reply({"count": 0, **LEASE}, KV_Group=group, KV_Leader=f"http://{leader.address}")


async def count_for_a_while(kv: Client) -> None:
    for _ in range(4):
        await kv.count()
        await asyncio.sleep(0.4)


class Homes(Case):
    async def cluster(self, layout: str = "home") -> list[Node]:
        """Returns a node in another region, the leader of the home of `default`, and its other voter."""
        nodes = [await self.node() for _ in range(3)]
        status = {
            "cluster": "c", "nodes": [{"id": number, "address": node.address} for number, node in enumerate(nodes)],
            "groups": [{"id": 9, "leader": 1, "voters": [1, 2], "slots": [[16385, 16385]]}],
        }
        for node in nodes:
            node.script = [led_by(nodes[1])]
            node.fixed |= {
                "GET /v1/cluster": reply(status),
                "GET /v1/namespaces/default": reply({"id": 1, "mode": "linearizable", "layout": layout, "group": 9}),
                "GET /v1/namespaces/shared": replace(NO_MAJORITY, delay=2.7),
                "GET /v1/ns/shared/keys/k": NO_MAJORITY,
                "GET /livez": reply(KV_Cluster="c"),
            }
        return nodes

    async def with_routes(self, nodes: list[Node], *endpoints: Node) -> Client:
        kv = self.client(*endpoints)
        await count_for_a_while(kv)
        for node in nodes:
            node.requests.clear()
        return kv

    @simulated
    async def test_calls_without_a_key_go_to_the_leader_too(self) -> None:
        for layout in "home", "home-etcd":
            far, _, _ = nodes = await self.cluster(layout)
            kv = await self.with_routes(nodes, far)
            await kv.put("k", 1)
            await kv.count()
            await (await kv.lease()).revoke()
            self.assertEqual([len(node.requests) for node in nodes], [0, 4, 0])

    @simulated
    async def test_weak_reads_and_watches_stay_at_an_endpoint_and_prefer_a_voter(self) -> None:
        for has_voter, expected in (False, [3, 0, 0]), (True, [0, 0, 3]):
            far, _, voter = nodes = await self.cluster()
            kv = await self.with_routes(nodes, *([far, voter] if has_voter else [far]))
            await kv.get("k", read="stale")
            await kv.get("k", max_staleness=1)
            for node in nodes:
                node.script = [lines(then="hang")]
            await kv.watch(since="start")
            self.assertEqual([len(node.requests) for node in nodes], expected)

    @simulated
    async def test_stale_scans_and_counts_stay_at_an_endpoint(self) -> None:
        far, _, _ = nodes = await self.cluster()
        kv = await self.with_routes(nodes, far)
        far.script = [reply({"items": [], "count": 0})]
        self.assertEqual([entry async for entry in kv.scan(read="stale")], [])
        self.assertEqual([key async for key in kv.keys(read="stale")], [])
        self.assertEqual(await kv.count(read="stale"), 0)
        self.assertEqual(["read=stale" in request.line for request in far.requests], [True] * 3)

    @simulated
    async def test_voter_comes_before_an_endpoint_also_if_other_namespaces_fail_there(self) -> None:
        far, leader, voter = nodes = await self.cluster()
        kv = await self.with_routes(nodes, far, voter)
        await self.fails(kv.namespace("shared").get("k"), "unavailable")
        leader.script, voter.script = [DROP], [led_by(voter)]
        await kv.put("k", 1)
        self.assertEqual([len(node.requests) for node in nodes], [0, 1, 1])

    @simulated
    async def test_endpoint_serves_while_no_voter_does(self) -> None:
        far, leader, voter = nodes = await self.cluster()
        kv = await self.with_routes(nodes, far)
        far.script, leader.script, voter.script = [reply({"count": 0})], [DROP], [DROP]
        await count_for_a_while(kv)
        self.assertEqual([len(node.requests) for node in nodes], [4, 1, 1])

    @simulated
    async def test_routes_are_read_again_after_a_move_or_a_replacement(self) -> None:
        for is_move in True, False:
            far, leader, _ = nodes = await self.cluster()
            kv = await self.with_routes(nodes, far)
            self.assertEqual(len(far.asked("GET /v1/cluster")), 1)
            leader.script.insert(0, led_by(far) if is_move else led_by(leader, group=10))
            await count_for_a_while(kv)
            self.assertEqual(len(far.asked("GET /v1/cluster")), 2)

    @simulated
    async def test_namespace_that_cannot_be_described_delays_no_call_and_no_other_routes(self) -> None:
        far, leader, _ = await self.cluster()
        far.fixed["GET /v1/ns/shared/keys/k"] = reply()
        kv = self.client(far)
        for _ in range(12):
            await kv.namespace("shared").get("k")
            await kv.count()
            await asyncio.sleep(0.5)
        self.assertAlmostEqual(asyncio.get_running_loop().time(), 6, 1)
        self.assertNotEqual(leader.requests, [])

    @simulated
    async def test_lease_is_near_a_random_key_of_its_namespace(self) -> None:
        node = await self.node(reply(LEASE))
        kv = self.client(node).namespace("orders")
        for _ in range(4):
            await kv.lease()
        nears = [json.loads(request.body)["near"] for request in node.requests]
        self.assertEqual({near["ns"] for near in nears}, {"orders"})
        self.assertGreater(len({near["key"] for near in nears}), 1)

    @simulated
    async def test_lease_needs_no_usable_namespace(self) -> None:
        refusals = {403: "forbidden", 404: "namespace_not_found", 414: "key_too_long", 422: "mode_unsupported"}
        for status, code in refusals.items():
            node = await self.node(problem(status, code), reply(LEASE))
            await self.client(node).lease()
            self.assertEqual(["near" in json.loads(request.body) for request in node.requests], [True, False])

    @simulated
    async def test_home_that_is_down_gets_no_lease_from_elsewhere(self) -> None:
        node = await self.node(NO_MAJORITY)
        await self.fails(self.client(node).lease(), "unavailable")
        self.assertTrue(all("near" in json.loads(request.body) for request in node.requests))
