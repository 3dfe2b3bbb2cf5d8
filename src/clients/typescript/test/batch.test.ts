// The requests, retries and results of batches.

import assert from "node:assert/strict";
import { test } from "node:test";
import { op, type BatchResult } from "../src/index.js";
import { inTurn, members, problem, simulate, type Sent } from "./support.js";

const END = { end: true };
const ok = (n: number) => ({ n, status: 200, outcome: "applied" });
const busy = (n: number) => ({ n, status: 503, code: "overloaded", outcome: "not_applied" });
const adds = (keys: string) => [...keys].map((key) => op.add(key));
const outcomes = (results: BatchResult[]) => results.map(({ error }) => error?.outcome ?? "ok");
const numbers = ({ body }: Sent) => body.split("\n").flatMap((line, at) => (line ? [at + 1] : []));
const serve = (sent: Sent) => ({ lines: [...numbers(sent).map(ok), { ...END, session: "s" }] });
const keysUsed = (sent: Sent[]) => new Set(sent.map(({ headers }) => headers["idempotency-key"])).size;

test("a request has no key twice, and at most 1,024 operations", async (t) => {
  const { kv, sent } = await simulate(t, serve);
  const session = kv.session();
  await session.batch([...adds("aba"), ...Array.from({ length: 1024 }, (_, n) => op.delete(`${n}`))]);
  assert.deepEqual(sent.map((request) => numbers(request).length), [2, 1024, 1]);
  assert.deepEqual([keysUsed(sent), session.sessionToken], [3, "s"]);
});

test("a retry blanks finished lines, and keeps the first address", async (t) => {
  const script = inTurn({ lines: [ok(1), '{"n":2'] }, { lines: [ok(2)] }, { lines: [busy(3)] }, { lines: [ok(3)] });
  const { kv, sent } = await simulate(t, script, { background: () => members(["a:1", "b:1"]) });
  assert.deepEqual(outcomes(await kv.batch(adds("abc"))), ["ok", "ok", "ok"]);
  assert.deepEqual([sent.map(numbers), keysUsed(sent)], [[[1, 2, 3], [2, 3], [3], [3]], 1]);
  for (const { host, headers } of sent) assert.equal("kv-tried-elsewhere" in headers, host !== sent[0]?.host);
});

test("an unknown line stays unknown, and the rest is not sent", async (t) => {
  const { kv } = await simulate(t, inTurn({ lines: [ok(1), busy(2)] }, { lines: [busy(2), busy(3), busy(4), END] }));
  const results = await kv.batch([...adds("abc"), op.get("d"), op.add("a")]);
  assert.deepEqual(outcomes(results), ["ok", "not_applied", "unknown", "not_applied", "not_applied"]);
  assert.equal(results[4]?.error?.code, "aborted");
});

for (const [status, code, replayed, outcome] of [
  [412, "precondition_failed", false, "not_applied"],
  [413, "too_large", false, "unknown"],
  [404, "lease_not_found", false, "unknown"],
  [404, "lease_not_found", true, "not_applied"],
  [409, "patch_conflict", false, "unknown"],
  [409, "patch_conflict", true, "not_applied"],
] as const) {
  test(`a lost line is ${outcome} after ${replayed ? "a replayed " : ""}${code}`, async (t) => {
    const refusal = { n: 1, status, code, outcome: "not_applied", replayed };
    const { kv } = await simulate(t, inTurn("lost", { lines: [refusal, END] }));
    const [result] = await kv.batch(adds("a"));
    assert.deepEqual([result?.error?.code, result?.error?.outcome], [code, outcome]);
  });
}

test("a batch throws only if nothing can have been applied", async (t) => {
  const denied = problem(403, "forbidden");
  const { kv } = await simulate(t, inTurn(denied, "lost", denied, { lines: [ok(1), END] }, denied));
  await assert.rejects(kv.batch(adds("a")), { name: "AuthError" });
  assert.deepEqual(outcomes(await kv.batch(adds("a"))), ["unknown"]);
  assert.deepEqual(outcomes(await kv.batch(adds("aa"))), ["ok", "not_applied"]);
});

test("a summary with a code refuses the lines without a result", async (t) => {
  const { kv, sent } = await simulate(t, inTurn({ lines: [ok(1), { ...END, code: "invalid" }] }));
  assert.deepEqual([outcomes(await kv.batch(adds("ab"))), sent.length], [["ok", "not_applied"], 1]);
});

test("a proxy's 413 halves the request under the same key", async (t) => {
  const { kv, sent } = await simulate(t, (request) => (request.body.length > 99 ? { status: 413 } : serve(request)));
  const results = await kv.batch([...adds("ab"), op.put("c", "x".repeat(99)), op.add("d")]);
  assert.deepEqual(results.map(({ error }) => error?.code), [undefined, undefined, "too_large", undefined]);
  assert.deepEqual([sent.map(numbers), keysUsed(sent)], [[[1, 2, 3, 4], [1, 2], [3, 4], [3], [4]], 1]);
});
