"""Batches and `transact`."""

import json

from support import DROP, Case, lines, problem, reply, simulated
from tetrarch import BatchResult, Transaction, op
from tetrarch._batch import chunks

END = {"end": True}
A, B = op.add("a"), op.add("b")
READ = reply({"succeeded": True, "results": [{"row": {"key": "a", "value": "1", "etag": "e"}}, {}]})


def line(number: int, status: int = 200, code: str | None = None) -> object:
    return {"n": number, "status": status, "code": code, "outcome": "not_applied" if code else "applied"}


def outcomes(results: list[BatchResult]) -> list[str]:
    return [f"{result.error.code} {result.error.outcome}" if result.error else "ok" for result in results]


class Batches(Case):
    def test_chunks_are_bounded_and_repeat_no_key(self) -> None:
        self.assertEqual(list(chunks([A, B, A])), [[A, B], [A]])
        self.assertEqual([len(chunk) for chunk in chunks(op.get(str(n)) for n in range(1025))], [1024, 1])
        self.assertEqual([len(chunk) for chunk in chunks(op.put(key, "x" * 2**20) for key in "abcd")], [3, 1])

    @simulated
    async def test_retry_blanks_finished_lines_and_guards_patches(self) -> None:
        node = await self.node(lines(line(1)), lines(line(2, 503, "unavailable"), END), lines(line(2), END))
        self.assertEqual(outcomes(await self.client(node).batch([A, B])), ["ok", "ok"])
        self.assertEqual(node.requests[2].body, b"\n" + B.encoded + b"\n")
        self.assertEqual(node.header("KV-Tried-Elsewhere"), [None, "?1", "?1"])
        self.assertEqual(len(set(node.header("Idempotency-Key"))), 1)

    @simulated
    async def test_unknown_survives_a_refusal_and_stops_the_rest(self) -> None:
        for refusal in problem(403, "forbidden"), lines(line(1, 403, "forbidden"), END):
            results = await self.client(await self.node(DROP, refusal)).batch([A, A])
            self.assertEqual(outcomes(results), ["forbidden unknown", "aborted not_applied"])

    @simulated
    async def test_only_a_stored_refusal_settles_a_lost_line(self) -> None:
        for status, code, replayed, outcome in [
            (412, "precondition_failed", False, "not_applied"),
            (413, "too_large", False, "unknown"),
            (404, "lease_not_found", False, "unknown"),
            (404, "lease_not_found", True, "not_applied"),
            (409, "patch_conflict", False, "unknown"),
            (409, "patch_conflict", True, "not_applied"),
        ]:
            refusal = {"n": 1, "status": status, "code": code, "outcome": "not_applied", "replayed": replayed}
            results = await self.client(await self.node(DROP, lines(refusal, END))).batch([A])
            self.assertEqual(outcomes(results), [f"{code} {outcome}"])

    @simulated
    async def test_raises_only_if_nothing_was_applied(self) -> None:
        kv = self.client(await self.node(lines(line(1), END), problem(403, "forbidden")))
        self.assertEqual(outcomes(await kv.batch([A, A, A])), ["ok", "forbidden not_applied", "aborted not_applied"])
        await self.fails(kv.batch([A]), "forbidden")

    @simulated
    async def test_limit_of_a_proxy_halves_the_request(self) -> None:
        node = await self.node(reply(status=413), reply(status=413), lines(line(2), END))
        self.assertEqual(outcomes(await self.client(node).batch([A, B])), ["too_large not_applied", "ok"])

    @simulated
    async def test_summary_refuses_the_rest_and_advances_the_session(self) -> None:
        kv = self.client(await self.node(lines(line(1), {**END, "code": "invalid", "session": "s"}))).session()
        self.assertEqual(outcomes(await kv.batch([A, B])), ["ok", "invalid not_applied"])
        self.assertEqual(kv.session_token, "s")


class Transact(Case):
    @simulated
    async def test_runs_again_after_a_conflict_but_not_after_unknown(self) -> None:
        runs = []

        async def write(transaction: Transaction) -> None:
            runs.append(transaction.get("a"))
            transaction.put("c", 1)

        node = await self.node(READ, reply({"succeeded": False, "results": []}), READ, DROP)
        await self.fails(self.client(node).transact(["a", "b"], write), "no_response", "unknown")
        self.assertEqual(len(runs), 2)
        conditions = json.loads(node.requests[1].body)["if"]
        self.assertEqual(conditions, [{"key": "a", "etag": "e"}, {"key": "b", "exists": False}])
        self.assertEqual(len(set(node.header("Idempotency-Key")) - {None}), 2)

    @simulated
    async def test_conflicts_end_at_the_timeout(self) -> None:
        kv = self.client(await self.node(*[READ, reply({"succeeded": False, "results": []})] * 50))
        await self.fails(kv.transact(["a", "b"], lambda transaction: transaction.add("a")), "precondition_failed")

    @simulated
    async def test_no_commit_without_writes_or_after_an_exception(self) -> None:
        def misuse(transaction: Transaction) -> None:
            self.assertRaises(ValueError, transaction.get, "undeclared")
            transaction.put("a", 1)
            transaction.add("a")

        node = await self.node(READ)
        kv = self.client(node)
        self.assertEqual(await kv.transact(["a", "b"], lambda _: 7), 7)
        with self.assertRaises(ValueError):
            await kv.transact(["a", "b"], misuse)
        self.assertEqual(node.header("Idempotency-Key"), [None, None])
