// The retry budget, and the pauses after `overloaded`.

import assert from "node:assert/strict";
import { test } from "node:test";
import { op } from "../src/index.js";
import { RETRY_BUDGET, SUCCESSES_PER_RETRY } from "../src/limits.js";
import { inTurn, problem, simulate } from "./support.js";

const REFUSAL = { code: "overloaded", outcome: "not_applied" };
const BUSY = { ...problem(503, "overloaded"), headers: { "retry-after": "1" } };

test("an empty budget ends only certain refusals for overload", async (t) => {
  let script = inTurn(BUSY);
  const { kv, sent, pass } = await simulate(t, (request) => script(request), { endpoints: "a:1", timeoutMs: 500_000 });
  await assert.rejects(kv.put("k", "v"), REFUSAL);
  const pauses = sent.slice(1).map(({ at }, before) => at - (sent[before]?.at ?? 0));
  assert.equal(pauses.length, RETRY_BUDGET);
  assert.ok(pauses.every((ms) => ms >= 1000 && ms <= 1500) && pauses.some((ms) => ms > 1100));

  script = inTurn(problem(503, "unavailable"), "lost", BUSY, {});
  for (let done = 0; done < SUCCESSES_PER_RETRY; done++) await kv.put("k", "v");
  script = inTurn(BUSY, {}, BUSY, {});
  await kv.put("k", "v");
  await assert.rejects(kv.put("k", "v"), REFUSAL);

  const granted = { json: { id: "L", ttl_ms: 1000 } };
  script = inTurn(granted, BUSY, BUSY, granted);
  const lease = await kv.lease({ ttlMs: 1000 });
  await pass(2000);
  assert.ok(lease.alive);
});

test("refused lines of a batch wait", async (t) => {
  const answer = (line: object) => ({ lines: [{ n: 1, ...line }, { end: true }] });
  const { kv, sent } = await simulate(t, inTurn(answer({ status: 503, ...REFUSAL }), answer({ status: 201 })));
  await kv.batch([op.put("k", "v")]);
  assert.ok((sent[1]?.at ?? 0) >= 1000);
});
