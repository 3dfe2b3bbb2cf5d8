"""Retries, outcomes and bounds of single calls."""

import asyncio
import pickle
import socket
import tempfile
from pathlib import Path
from unittest import mock

import tetrarch
from support import DROP, HANG, Case, Node, Response, problem, proxy_reply, reply, simulated
from tetrarch._limits import PROBLEM_BYTES_MAX
from tetrarch.asyncio import Client

UNDETERMINED = problem(504, "undetermined", "unknown")
UNACKNOWLEDGED = problem(504, "unacknowledged", "applied")


class Retries(Case):
    @simulated
    async def test_frozen_node_gets_a_third_of_the_time(self) -> None:
        frozen, other = await self.node(HANG), await self.node(reply())
        await self.client(frozen, other, timeout=9).put("k", "v")
        self.assertAlmostEqual(other.requests[0].time, 3, 2)
        self.assertEqual(frozen.header("Request-Timeout"), ["2700ms"])
        self.assertEqual(frozen.requests[0].headers["Idempotency-Key"], other.requests[0].headers["Idempotency-Key"])

    @simulated
    async def test_put_to_a_node_that_then_dies_is_unknown(self) -> None:
        node = await self.node(reply(), DROP)
        node.stops_after_script = True
        kv = self.client(node, endpoints_only=True)
        await kv.get("k")  # aiohttp resends on a reused connection.
        error = await self.fails(kv.put("k", "v"), "unreachable", "unknown")
        self.assertEqual(error.idempotency_key, node.header("Idempotency-Key")[1])
        await self.fails(kv.put("k", "v"), "unreachable")

    @simulated
    async def test_outcome_and_class_follow_from_all_tries(self) -> None:
        unknown, cut = tetrarch.UnknownOutcomeError, Response(reply("text").data[:-1], "close")
        conflict, no_lease = ({"code": it, "outcome": "not_applied"} for it in ("patch_conflict", "lease_not_found"))
        for script, code, outcome, kind in [
            ([problem(401, "unauthenticated")], "unauthenticated", "not_applied", tetrarch.AuthError),
            ([DROP, problem(401, "unauthenticated")], "unauthenticated", "unknown", unknown),
            ([DROP, problem(400, "invalid")], "invalid", "unknown", unknown),
            ([DROP, problem(413, "too_large")], "too_large", "unknown", unknown),
            ([DROP, reply(conflict, 409)], "patch_conflict", "unknown", unknown),
            ([DROP, reply(conflict, 409, KV_Group=1)], "patch_conflict", "not_applied", tetrarch.ConflictError),
            ([DROP, reply(no_lease, 404, KV_Group=1)], "lease_not_found", "unknown", unknown),
            ([DROP, reply(no_lease, 404, KV_Replayed="?1")], "lease_not_found", "not_applied", tetrarch.LeaseLostError),
            ([DROP, reply(status=404)], "bad_response", "unknown", unknown),
            ([problem(503, "unavailable")], "unavailable", "not_applied", tetrarch.UnavailableError),
            ([problem(503, "unavailable"), DROP], "unavailable", "unknown", unknown),
            ([problem(504, "unacknowledged", "applied"), reply()], "unacknowledged", "applied", tetrarch.AppliedError),
            ([problem(507, "quota_exceeded"), reply()], "quota_exceeded", "not_applied", tetrarch.TetrarchError),
            ([reply(status=307, Location="/"), reply()], "bad_response", "unknown", unknown),
            ([problem(414, "key_too_long")], "key_too_long", "not_applied", tetrarch.InvalidRequestError),
            ([reply(status=431)], "bad_response", "not_applied", tetrarch.InvalidRequestError),
            ([reply(status=405)], "bad_response", "not_applied", tetrarch.TetrarchError),
            ([problem(400, "invalid_cursor")], "invalid_cursor", "not_applied", tetrarch.TetrarchError),
            ([cut], "no_response", "unknown", unknown),
        ]:
            error = await self.fails(self.client(await self.node(*script), timeout=1).put("k", 1), code, outcome)
            copy = pickle.loads(pickle.dumps(error))
            self.assertEqual((type(copy), vars(copy)), (kind, vars(error)))

    @simulated
    async def test_success_without_the_headers_of_a_node_is_a_failure(self) -> None:
        for response in (
            proxy_reply(200, "<html>"), proxy_reply(204), proxy_reply(200, "x" * (PROBLEM_BYTES_MAX + 1)),
            proxy_reply(200, '{"code": "key_not_found", "outcome": "not_applied"}'),
            proxy_reply(200, "<html>", 'ETag: "65912345-264"'),
        ):
            kv = self.client(await self.node(response), timeout=1)
            for write in kv.put("k", 1), kv.delete("k"), kv.add("k"), kv.set_ttl("k", 1), kv.delete_prefix("k"):
                await self.fails(write, "bad_response", "unknown")
            for read in kv.get("k"), kv.watch():
                error = await self.fails(read, "bad_response")
                self.assertIsInstance(error, tetrarch.UnavailableError)
                self.assertIn("must pass on Request-Id and KV-*", error.detail)
                self.assertIn("a mock must send a Request-Id", error.detail)

    @simulated
    async def test_content_of_a_node_needs_none_of_its_headers(self) -> None:
        async def served(body: str, header: str = "Content-Type: application/json") -> Client:
            return self.client(await self.node(proxy_reply(200, body, header)), timeout=1)

        kv = await served("1", 'ETag: W/"3-14"')
        entry = await kv.get("k")
        self.assertEqual((entry and entry.value, (await kv.put("k", 1)).etag), (b"1", '"3-14"'))
        self.assertEqual(await (await served('{"deleted": 2}')).delete_prefix("k"), 2)
        kv = await served('{"n": 1, "status": 200, "outcome": "applied"}\n{"end": true}\n')
        self.assertIsNone((await kv.batch([tetrarch.op.delete("k")]))[0].error)
        kv = await served('{"type": "synced", "cursor": "c"}\n', "Content-Type: application/x-ndjson")
        self.assertEqual((await anext(await kv.watch(initial=True))).type, "synced")
        await (await (await served('{"id": "L", "ttl_ms": 9000, "keys": 0}')).lease()).revoke()

    @simulated
    async def test_json_of_a_proxy_is_no_result(self) -> None:
        starting = proxy_reply(200, '{"status": "starting"}', "Content-Type: application/json")
        granted = proxy_reply(200, '{"id": "L", "ttl_ms": 9000}', "Content-Type: application/json")
        kv = self.client(await self.node(granted, starting), timeout=1)
        lease = await kv.lease()
        for write in lease.revoke(), kv.lease(), kv.txn(then=[tetrarch.op.delete("k")]):
            await self.fails(write, "bad_response", "unknown")
        await self.fails(kv.holder("x"), "bad_response")

    @simulated
    async def test_success_of_a_proxy_is_retried_and_one_kv_header_suffices(self) -> None:
        proxy = await self.node(proxy_reply(204))
        node = await self.node(proxy_reply(204, header="kv-revision: 1"))
        await self.client(proxy, node).put("k", 1)
        self.assertEqual(len(node.requests), 1)
        self.assertEqual(proxy.header("Idempotency-Key"), node.header("Idempotency-Key"))

    @simulated
    async def test_failed_read_is_not_applied_and_not_a_missing_key(self) -> None:
        kv = self.client(await self.node(problem(404, "namespace_not_found"), DROP))
        await self.fails(kv.get("k"), "namespace_not_found")
        await self.fails(kv.get("k"), "no_response")

    @simulated
    async def test_retry_after_and_slow_bodies_get_their_time(self) -> None:
        node = await self.node(reply(status=429, Retry_After=2), problem(408, "request_timeout"), reply())
        await self.client(node, timeout=12).put("k", 1)
        self.assertGreaterEqual(node.requests[1].time, 2)
        self.assertRegex(node.requests[2].headers["Request-Timeout"], r"^89\d\dms")

    @simulated
    async def test_patch_is_repeated_freely_only_at_its_first_node(self) -> None:
        first, other = await self.node(DROP, reply(1)), await self.node(UNDETERMINED)
        other.set_members(first, other)
        await self.client(first, other, endpoints_only=True).add("k")
        self.assertEqual(first.header("KV-Tried-Elsewhere"), [None, None])
        self.assertEqual(other.header("KV-Tried-Elsewhere"), ["?1"])

    @simulated
    async def test_balancer_is_not_taken_for_one_node(self) -> None:
        balancer = await self.node(DROP, reply(KV_Receipt="r"), DROP, UNDETERMINED)
        balancer.set_members(await self.node())  # More nodes may have joined since.
        kv = self.client(balancer, endpoints_only=True)
        self.assertTrue((await kv.put("k", 1)).maybe_duplicate)
        await self.fails(kv.add("k"), "undetermined", "unknown")
        self.assertEqual(set(balancer.header("KV-Tried-Elsewhere")[3:]), {"?1"})

    @simulated
    async def test_prefix_deletion_is_retried_unless_it_is_undetermined(self) -> None:
        node = await self.node(DROP, reply({"deleted": 2}), DROP, UNDETERMINED, reply("nonsense"))
        kv = self.client(node)
        self.assertEqual(await kv.delete_prefix("p"), 2)
        self.assertEqual(len(set(node.header("Idempotency-Key"))), 1)
        await self.fails(kv.delete_prefix("p"), "undetermined", "unknown")
        self.assertEqual(node.header("KV-Tried-Elsewhere"), [None, "?1", None, "?1"])
        await self.fails(kv.delete_prefix("p"), "bad_response", "unknown")

    @simulated
    async def test_count_and_prefix_deletion_go_on_in_steps(self) -> None:
        first = reply({"deleted": 7, "count": 7, "next": "c"})
        refusal = problem(403, "forbidden")
        node = await self.node(first, reply({"deleted": 9}), first, reply({"count": 8}), first, refusal)
        kv = self.client(node)
        self.assertEqual(await kv.delete_prefix("p"), 9)
        self.assertEqual(len(set(node.header("Idempotency-Key"))), 1)
        self.assertEqual(await kv.count("p"), 8)
        await self.fails(kv.delete_prefix("p"), "forbidden", "unknown")
        self.assertEqual(node.header("KV-Step-Cursor"), [None, "c"] * 3)

    def test_files_have_a_limit(self) -> None:
        with self.assertRaisesRegex(ValueError, "token file.*1048576"):
            Client(token_file="/dev/zero")
        with self.assertRaisesRegex(ValueError, "/dev/zero.*1048576"):
            Client(ca_file="/dev/zero")

    @simulated
    async def test_rollback_that_may_have_written_is_unknown(self) -> None:
        for status in None, "done", "overwritten":
            changes = [{"key": "k", "action": "update", "status": status}]
            step = reply({"undo_at": "2026-01-01T00:00:00.000Z", "next": "n", "changes": changes}) if status else DROP
            node = await self.node(reply({"start": "s"}), step, problem(410, "view_gone"))
            await self.fails(self.client(node).rollback(prefix="k", at=60), "view_gone", "unknown")
            self.assertEqual(node.requests[1].body, b'{"cursor":"s","dry_run":false}')

    @simulated
    async def test_scan_passes_empty_pages_and_never_restarts(self) -> None:
        pages = reply({"items": [], "next": "a"}), reply({"items": [{"key": "k"}], "next": "b"})
        keys = self.client(await self.node(*pages, problem(410, "view_gone"))).keys()
        self.assertEqual(await anext(keys), "k")
        self.assertIsInstance(await self.fails(anext(keys), "view_gone"), tetrarch.HistoryGoneError)

    @simulated
    async def test_resolve_sends_a_ttl_for_a_key_that_expires_meanwhile(self) -> None:
        siblings = [{"value": "a", "receipt": "1", "modified": "2027-01-01T00:00:00Z"}]
        node = await self.node(reply({"siblings": siblings}, 300, KV_Expires_In_Ms=900), reply())
        await self.client(node).resolve("k", lambda _: "merged")
        self.assertIn("ttl=keep%2C1000ms", node.requests[-1].line)

    @simulated
    async def test_changed_token_file_is_tried_once(self) -> None:
        file = Path(self.stack.enter_context(tempfile.TemporaryDirectory()), "token")
        file.write_text("\ufeffold\n", "utf-8")
        node = await self.node(problem(401, "unauthenticated"))
        kv = self.client(node, token="unused", token_file=file)
        file.write_text("new")
        await self.fails(kv.get("k"), "unauthenticated")
        self.assertEqual(node.header("Authorization"), ["Bearer old", "Bearer new"])

    @simulated
    async def test_only_sessions_track_tokens_also_from_errors(self) -> None:
        node = await self.node(reply({"code": "key_not_found", "outcome": "not_applied"}, 404, KV_Session="s"))
        kv = self.client(node)
        session = kv.session()
        for view in kv, session, session.namespace("other"), kv:
            await view.get("k")
        self.assertEqual(node.header("KV-Session"), [None, None, "s", None])

    @simulated
    async def test_close_tells_sent_writes_from_queued_ones(self) -> None:
        self.stack.enter_context(mock.patch("tetrarch._limits.REQUESTS_PER_ADDRESS_MAX", 1))
        kv = self.client(await self.node(HANG))
        await kv.namespace("view").close()
        sent, queued = asyncio.create_task(kv.put("a", 1)), asyncio.create_task(kv.put("b", 1))
        await asyncio.sleep(0.1)
        await kv.close()
        await self.fails(sent, "closed", "unknown")
        await self.fails(queued, "closed")
        await self.fails(kv.put("c", 1), "closed")

    @simulated
    async def test_bodies_are_bounded(self) -> None:
        self.stack.enter_context(mock.patch("tetrarch._limits.BODY_BYTES_MAX", 3))
        await self.fails(self.client(await self.node(reply(1234))).add("k"), "too_large", "applied")

    @simulated
    async def test_committed_transaction_is_retried_for_its_result(self) -> None:
        result = reply({"succeeded": True, "results": [{}]})
        node = await self.node(UNACKNOWLEDGED, problem(503, "overloaded"), UNACKNOWLEDGED, result)
        self.stack.enter_context(mock.patch("tetrarch._limits.RETRY_BUDGET", 0))
        self.assertTrue(await self.client(node).txn(then=[tetrarch.op.add("k")]))
        self.assertEqual((len(node.requests), len(set(node.header("Idempotency-Key")))), (4, 1))

    @simulated
    async def test_no_later_try_takes_back_the_outcome_applied(self) -> None:
        refusals = problem(503, "unavailable"), problem(401, "unauthenticated"), reply(status=404)
        for later in UNACKNOWLEDGED, UNDETERMINED, DROP, HANG, *refusals:
            node = await self.node(UNACKNOWLEDGED, later)
            error = await self.fails(self.client(node).txn(then=[tetrarch.op.add("k")]), "unacknowledged", "applied")
            self.assertGreater(len(node.requests), 1)
            self.assertEqual({error.idempotency_key}, set(node.header("Idempotency-Key")))

    @simulated
    async def test_set_ttl_sends_no_body_and_no_content_type(self) -> None:
        node = await self.node(reply(status=204, ETag='"2"'), problem(404, "key_not_found"))
        kv = self.client(node)
        written = await kv.set_ttl("k", 60, if_match='"1"', idempotency_key="once")
        self.assertEqual(written and written.etag, '"2"')
        self.assertIsNone(await kv.set_ttl("k", None))
        self.assertEqual([(request.line, request.body) for request in node.requests], [
            ("PATCH /v1/ns/default/keys/k?ttl=60000ms", b""), ("PATCH /v1/ns/default/keys/k?ttl=none", b""),
        ])
        self.assertEqual((node.header("Content-Type"), node.header("If-Match")), ([None, None], ['"1"', None]))
        self.assertEqual(node.header("Idempotency-Key")[0], "once")
        with self.assertRaises(ValueError):
            await kv.set_ttl("k", 0)

    @simulated
    async def test_slow_response_leaves_the_next_try_all_the_time(self) -> None:
        whole = reply("text").data
        node = await self.node(Response(whole[:-1], "hang"), Response(whole, delay=3))
        self.assertIsNotNone(await self.client(node).get("k"))

    @simulated
    async def test_wait_behind_other_requests_cuts_no_try_short(self) -> None:
        self.stack.enter_context(mock.patch("tetrarch._limits.REQUESTS_PER_ADDRESS_MAX", 1))
        node = await self.node(Response(reply().data, delay=0.8))
        kv = self.client(node)
        await asyncio.gather(*(kv.put("k", n) for n in range(6)), self.fails(kv.put("k", "late"), "unreachable"))
        self.assertEqual(len(node.requests), 6)

    @simulated
    async def test_queued_calls_avoid_a_node_that_has_fallen_silent(self) -> None:
        self.stack.enter_context(mock.patch("tetrarch._limits.REQUESTS_PER_ADDRESS_MAX", 1))
        frozen = await self.node(HANG)
        kv = self.client(frozen, await self.node(reply()))
        await asyncio.gather(*(kv.put("k", n) for n in range(5)))
        self.assertEqual(len(frozen.requests), 1)

    @simulated
    async def test_try_that_ends_in_the_tls_handshake_is_not_applied(self) -> None:
        silent = self.stack.enter_context(socket.socket(socket.AF_UNIX))
        silent.bind(f"{self.directory}/443")
        silent.listen()
        node = Node([])
        node.address = "https://127.0.0.1:443"
        kv = self.client(node)
        await self.fails(kv.put("k", 1), "unreachable")
        connecting = asyncio.create_task(kv.put("k", 1))
        await asyncio.sleep(0.1)
        await kv.close()
        await self.fails(connecting, "closed")

    @simulated
    async def test_try_that_times_out_after_connecting_is_unknown(self) -> None:
        kv = self.client(await self.node(reply(), HANG), timeout=1, endpoints_only=True)
        await kv.get("k")
        for _connection in "reused", "new":
            await self.fails(kv.put("k", 1), "no_response", "unknown")

    @simulated
    async def test_missing_etag_is_not_taken_for_no_condition(self) -> None:
        kv = self.client(await self.node(reply()))
        for write in (
            kv.put("k", 1, if_match=None), kv.delete("k", if_match=None), kv.add("k", if_match=None),
            kv.patch("k", max=1, if_match=None),
        ):
            with self.assertRaisesRegex(TypeError, "if_absent"):
                await write
