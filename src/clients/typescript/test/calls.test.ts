// Retries, outcomes and cancellation.

import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { writeFile } from "node:fs/promises";
import { test } from "node:test";
import { connect, op } from "../src/index.js";
import { IN_FLIGHT_MAX } from "../src/limits.js";
import { collect, inTurn, members, problem, simulate, temporaryFile, type Answer } from "./support.js";

const UNKNOWN = { name: "UnknownOutcomeError", outcome: "unknown" };
const UNDETERMINED = problem(504, "undetermined", "unknown");
const [CONFLICT, NO_LEASE] = [problem(409, "patch_conflict"), problem(404, "lease_not_found")];

const OUTCOMES: [string, Answer[], object][] = [
  ["refused connections", ["refused"], { name: "UnavailableError", outcome: "not_applied" }],
  ["a loss, then refusals", ["lost", "refused"], UNKNOWN],
  ["a loss, then 401", ["lost", problem(401, "unauthenticated")], UNKNOWN],
  ["a loss, then 400", ["lost", problem(400, "invalid")], UNKNOWN],
  ["a loss, then a proxy's 404", ["lost", { status: 404 }], UNKNOWN],
  ["a loss, then 412", ["lost", problem(412, "precondition_failed")], { name: "ConflictError" }],
  ["a loss, then 413", ["lost", problem(413, "too_large")], UNKNOWN],
  ["a loss, then an eventual 409", ["lost", CONFLICT], UNKNOWN],
  ["a loss, then a group's 409", ["lost", { ...CONFLICT, headers: { "kv-group": "1" } }], { name: "ConflictError" }],
  ["a loss, then a lease check", ["lost", { ...NO_LEASE, headers: { "kv-group": "1" } }], UNKNOWN],
  ["a loss, then a replay", ["lost", { ...NO_LEASE, headers: { "kv-replayed": "?1" } }], { name: "LeaseLostError" }],
  ["a proxy's 502", [{ status: 502 }], UNKNOWN],
  ["a redirect", [{ status: 302 }, {}], UNKNOWN],
  ["a proxy's 403", [{ status: 403 }, {}], { name: "AuthError", outcome: "not_applied" }],
  ["507", [problem(507, "quota_exceeded"), {}], { name: "TetrarchError" }],
  ["an applied 504", ["lost", problem(504, "unacknowledged", "applied"), {}], { outcome: "applied" }],
  ["503, then silence", [problem(503, "overloaded"), "refused"], { code: "overloaded" }],
];
for (const [name, answers, expected] of OUTCOMES) {
  test(`the outcome of a write after ${name}`, async (t) => {
    const { kv } = await simulate(t, inTurn(...answers));
    await assert.rejects(kv.put("k", "v"), { ...expected, idempotencyKey: /^[0-9a-f]{32}$/ });
  });
}

test("a failed read is not applied, and a strange 200 is applied", async (t) => {
  const { kv } = await simulate(t, inTurn({ json: {} }, { json: {} }, "lost"));
  await assert.rejects(kv.txn({ then: [op.delete("k")] }), { code: "bad_response", outcome: "applied" });
  // The response may be that of a step.
  await assert.rejects(kv.deletePrefix("k"), { code: "bad_response", outcome: "unknown" });
  await assert.rejects(kv.get("k"), { name: "UnavailableError", idempotencyKey: null });
});

const PROXY_SUCCESSES = {
  "a page": { headers: { "content-type": "text/html" }, lines: ["<html>"] },
  "a file with an ETag": { headers: { "content-type": "text/html", etag: '"65912345-264"' }, lines: ["<html>"] },
  "a bare 204": { status: 204 },
  "JSON like an error": { json: { code: "key_not_found", outcome: "not_applied" } },
};
for (const [name, answer] of Object.entries(PROXY_SUCCESSES)) {
  test(`${name} without the headers of a node is a failure`, async (t) => {
    const { kv } = await simulate(t, () => ({ ...answer, isFromProxy: true }));
    const detail = /must pass on Request-Id and KV-\*.*a mock must send a Request-Id/;
    const expected = { code: "bad_response", detail };
    await assert.rejects(kv.put("k", "v"), { ...expected, ...UNKNOWN });
    await assert.rejects(kv.delete("k"), { ...expected, ...UNKNOWN });
    await assert.rejects(kv.add("k", 1), { ...expected, ...UNKNOWN });
    await assert.rejects(kv.setTtl("k", 1000), { ...expected, ...UNKNOWN });
    await assert.rejects(kv.deletePrefix("k"), { ...expected, ...UNKNOWN });
    await assert.rejects(kv.get("k"), { ...expected, name: "UnavailableError" });
    await assert.rejects(kv.watch(), { ...expected, name: "UnavailableError" });
  });
}

test("the content of a node needs none of its headers", async (t) => {
  const served = async (answer: object) => (await simulate(t, () => ({ ...answer, isFromProxy: true }))).kv;
  const kv = await served({ headers: { etag: 'W/"3-14"' }, json: 1 });
  assert.deepEqual([(await kv.get("k"))?.text, (await kv.put("k", "1")).etag], ["1", '"3-14"']);
  assert.equal(await (await served({ json: { deleted: 2 } })).deletePrefix("k"), 2);
  const batching = await served({ lines: [{ n: 1, status: 200, outcome: "applied" }, { end: true }] });
  assert.equal((await batching.batch([op.delete("k")]))[0]?.error, null);
  const watching = await served({ lines: [{ type: "synced", cursor: "c" }] });
  assert.equal((await collect(await watching.watch("", { initial: true }), 1))[0]?.type, "synced");
  await (await (await served({ json: { id: "1", ttl_ms: 9000, keys: 0 } })).lease()).revoke();
});

test("the JSON of a proxy is no result", async (t) => {
  const starting = { json: { status: "starting" }, isFromProxy: true };
  const { kv } = await simulate(t, inTurn({ json: { id: "1", ttl_ms: 9000 }, isFromProxy: true }, starting));
  const lease = await kv.lease();
  await assert.rejects(lease.revoke(), UNKNOWN);
  await assert.rejects(kv.lease(), UNKNOWN);
  await assert.rejects(kv.txn({ then: [op.delete("k")] }), UNKNOWN);
  await assert.rejects(kv.holder("x"), { code: "bad_response" });
});

test("a success without the headers of a node is retried, and one KV header suffices", async (t) => {
  const bare = { status: 204, isFromProxy: true };
  const { kv, sent } = await simulate(t, inTurn(bare, { ...bare, headers: { "kv-revision": "1" } }));
  await kv.put("k", "v");
  assert.equal(sent.length, 2);
  assert.equal(sent[0]?.headers["idempotency-key"], sent[1]?.headers["idempotency-key"]);
  assert.notEqual(sent[0]?.host, sent[1]?.host);
});

test("a frozen node gets a third, then the same bytes go elsewhere", async (t) => {
  const { kv, sent } = await simulate(t, inTurn("frozen", {}), { timeoutMs: 9000 });
  const value = Buffer.from("v");
  await Promise.all([kv.put("k", value), value.fill("x")]);
  assert.deepEqual(sent.map(({ at, body }) => `${at} ${body}`), ["0 v", "3000 v"]);
  assert.equal(sent[0]?.headers["request-timeout"], "2700ms");
  assert.equal(sent[0]?.headers["idempotency-key"], sent[1]?.headers["idempotency-key"]);
  assert.notEqual(sent[0]?.host, sent[1]?.host);
});

test("Retry-After delays a try, and 408 gives it all the time", async (t) => {
  const slow = { status: 408, headers: { "retry-after": "2" } };
  const { kv, sent } = await simulate(t, inTurn(slow, {}), { endpoints: "a:1" });
  await kv.put("k", "v");
  assert.deepEqual([sent[1]?.at, sent[1]?.headers["request-timeout"]], [2000, "2700ms"]);
});

test("a write is not retried after its record may have expired", async (t) => {
  const { kv, sent, clock } = await simulate(t, () => ((clock.suspendedMs += 900_000), "lost"));
  await assert.rejects(kv.withTimeout(Infinity).put("k", "v"), UNKNOWN);
  assert.equal(sent.length, 1);
});

for (const [name, nodes, last] of [["a node", "a:1,b:1,c:1", undefined], ["a balancer", "x:1", "?1"]] as const) {
  test(`a lost patch returns to ${name}`, async (t) => {
    const options = { endpoints: "a:1,b:1,c:1", endpointsOnly: true, background: () => members(nodes.split(",")) };
    const { kv, sent } = await simulate(t, inTurn("lost", UNDETERMINED, { json: 1 }), options);
    await kv.add("k");
    assert.deepEqual(sent.map(({ headers }) => headers["kv-tried-elsewhere"]), [undefined, "?1", last]);
    assert.equal(sent[2]?.host, sent[0]?.host);
  });
}

test("an eventual put says when it may be a duplicate", async (t) => {
  const made = { headers: { "kv-receipt": "r" } };
  const replayed = { headers: { ...made.headers, "kv-replayed": "?1" } };
  const { kv } = await simulate(t, inTurn(made, "lost", made, "lost", replayed, "lost", "lost", replayed, "lost", {}));
  for (const is of [false, true, false, true, false]) assert.equal((await kv.put("k", "v")).maybeDuplicate, is);
});

test("deleting a prefix is retried unless it is undetermined", async (t) => {
  const { kv, sent } = await simulate(t, inTurn("lost", { json: { deleted: 2 } }, "lost", UNDETERMINED));
  assert.equal(await kv.deletePrefix("p"), 2);
  assert.equal(new Set(sent.map(({ headers }) => headers["idempotency-key"])).size, 1);
  await assert.rejects(kv.deletePrefix("p"), UNKNOWN);
  assert.deepEqual(sent.map(({ headers }) => headers["kv-tried-elsewhere"]), [undefined, "?1", undefined, "?1"]);
});

test("counting and deleting a prefix go on in steps", async (t) => {
  const first = { json: { deleted: 7, count: 7, next: "c" } };
  const refusal = problem(403, "forbidden");
  const script = inTurn(first, { json: { deleted: 9 } }, first, { json: { count: 8 } }, first, refusal);
  const { kv, sent } = await simulate(t, script);
  assert.equal(await kv.deletePrefix("p"), 9);
  assert.equal(new Set(sent.map(({ headers }) => headers["idempotency-key"])).size, 1);
  assert.equal(await kv.count("p"), 8);
  await assert.rejects(kv.deletePrefix("p"), UNKNOWN);
  const cursors = sent.map(({ headers }) => headers["kv-step-cursor"]);
  assert.deepEqual(cursors, [undefined, "c", undefined, "c", undefined, "c"]);
});

test("files have a limit", async () => {
  await assert.rejects(connect({ tokenFile: "/dev/zero" }), /token file.*1048576/);
  await assert.rejects(connect({ caFile: "/dev/zero" }), /dev.zero.*1048576/);
});

test("a rollback writes by cursors, and is unknown once begun", async (t) => {
  const step = (status: string) => ({ json: { start: "s", next: "n", changes: [{ key: "k", status }] } });
  for (const [second, cursor] of [[step("done"), "n"], ["lost", "s"]] as const) {
    const { kv, sent } = await simulate(t, inTurn(step("planned"), second, problem(410, "view_gone")));
    await assert.rejects(kv.rollback({ prefix: "p", agoMs: 1 }), UNKNOWN);
    const expected = [{ at: "1ms", dry_run: true }, { cursor: "s", dry_run: false }, { cursor, dry_run: false }];
    assert.deepEqual(sent.map(({ body }) => JSON.parse(body)), expected);
  }
});

test("a rollback is unknown after a lost step whose retry wrote nothing", async (t) => {
  const step = { json: { start: "s", next: "n", changes: [] } };
  for (const [lost, outcome] of [[[], "not_applied"], [["lost"], "unknown"]] as const) {
    const { kv } = await simulate(t, inTurn(step, ...lost, step, problem(410, "view_gone")));
    await assert.rejects(kv.rollback({ prefix: "p", agoMs: 1 }), { outcome });
  }
});

test("resolve sends a TTL for a key that expires during the merge", async (t) => {
  const json = { siblings: [{ value: "a", receipt: "1" }] };
  const read = { status: 300, json, headers: { "kv-expires-in-ms": "900" } };
  const { kv, sent } = await simulate(t, inTurn(read, {}));
  await kv.resolve("k", () => "merged");
  assert.match(decodeURIComponent(sent[1]!.path), /ttl=keep,1000ms$/);
});

test("a scan passes an empty page, and throws a 410", async (t) => {
  const { kv } = await simulate(t, inTurn({ json: { items: [], next: "n" } }, problem(410, "view_gone")));
  await assert.rejects(collect(kv.scan()), { name: "HistoryGoneError" });
});

test("transact runs again after a conflict, never after unknown", async (t) => {
  const read = { json: { succeeded: true, results: [{ key: "a", row: { key: "a", etag: "e" } }, { key: "b" }] } };
  const { kv, sent } = await simulate(t, inTurn(read, { json: { succeeded: false, results: [] } }, read, "lost"));
  let runs = 0;
  await assert.rejects(kv.transact(["a", "b"], (tx) => tx.put("c", ++runs)), UNKNOWN);
  assert.equal(runs, 2);
  assert.deepEqual(JSON.parse(sent[1]!.body).if, [{ key: "a", etag: "e" }, { key: "b", exists: false }]);
  assert.notEqual(sent[1]?.headers["idempotency-key"], sent[3]?.headers["idempotency-key"]);
});

test("transact commits nothing after misuse, and gives up in time", async (t) => {
  const { kv, sent } = await simulate(t, inTurn({ json: { succeeded: false, results: [] } }));
  await assert.rejects(kv.transact([], (tx) => [tx.put("k", 1), tx.add("k")]), RangeError);
  await assert.rejects(kv.transact([], (tx) => tx.get("k")), RangeError);
  assert.equal(await kv.transact([], () => 7), 7);
  assert.equal(sent.length, 0);
  await assert.rejects(kv.transact([], (tx) => tx.delete("k")), { name: "ConflictError" });
});

test("only a session sends tokens, also those of errors", async (t) => {
  const { kv, sent } = await simulate(t, inTurn({ ...problem(404, "key_not_found"), headers: { "kv-session": "s" } }));
  const session = kv.session();
  for (const client of [kv, session, kv, session.namespace("n")]) assert.equal(await client.get("k"), null);
  assert.deepEqual(sent.map(({ headers }) => headers["kv-session"]), [undefined, undefined, undefined, "s"]);
});

test("a 401 is retried once if the token file has changed", async (t) => {
  const tokenFile = await temporaryFile(t, "old");
  const { kv, sent } = await simulate(t, inTurn(problem(401, "unauthenticated")), { tokenFile });
  await assert.rejects(kv.get("k"));
  await writeFile(tokenFile, "new");
  await assert.rejects(kv.get("k"));
  assert.deepEqual(sent.map(({ headers }) => headers.authorization), ["Bearer old", "Bearer old", "Bearer new"]);
});

test("an abort gives its reason, unless a write was sent", async (t) => {
  const { kv, clock } = await simulate(t, inTurn({}, "frozen"));
  const [controller, reason] = [new AbortController(), new Error("stop")];
  const { signal } = controller;
  await kv.get("k", { signal });
  assert.deepEqual(getEventListeners(signal, "abort"), []);
  clock.after(10, () => controller.abort(reason));
  await Promise.all([
    assert.rejects(kv.get("k", { signal }), reason),
    assert.rejects(kv.put("k", "v", { signal }), { ...UNKNOWN, code: "aborted", cause: reason }),
  ]);
  await assert.rejects(kv.put("k", "v", { signal }), reason);
});

test("closing fails sent and queued writes with their outcomes", async (t) => {
  const { kv, sent, pass } = await simulate(t, inTurn("frozen"));
  await kv.namespace("view").close();
  const calls = Array.from({ length: IN_FLIGHT_MAX + 1 }, (_, at) =>
    assert.rejects(kv.put("k", "v"), { code: "closed", outcome: at < IN_FLIGHT_MAX ? "unknown" : "not_applied" }),
  );
  await pass(10);
  await Promise.all([kv.close(), ...calls]);
  await assert.rejects(kv.get("k"), { code: "closed" });
  assert.equal(sent.length, IN_FLIGHT_MAX);
});

test("queued calls avoid a node that has fallen silent", async (t) => {
  let frozen: string | undefined;
  const { kv, sent } = await simulate(t, ({ host }) => (host === (frozen ??= host) ? "frozen" : {}));
  await Promise.all(Array.from({ length: IN_FLIGHT_MAX + 50 }, () => kv.get("k")));
  assert.ok(sent.filter(({ host }) => host === frozen).length <= IN_FLIGHT_MAX + 1);
});

test("a slow response leaves the next try all the time", async (t) => {
  const { kv } = await simulate(t, inTurn({ lines: ["sl", 3000, "ow"] }));
  assert.equal((await kv.get("k"))?.text, "slow");
});

test("an unknown option is refused before anything is sent", async (t) => {
  const { kv, sent } = await simulate(t, inTurn({}));
  const calls = [
    () => kv.put("k", "v", { ttl: 60 } as never),
    () => kv.put("k", "v", 60 as never),
    () => kv.delete("k", { if_match: "e" } as never),
    () => kv.txn({ if: [], then: [op.delete("k")] } as never),
    () => kv.rollback({ prefix: "p", agoMs: 1, dry_run: true } as never),
    () => kv.lock("l", { wait: 0 } as never),
    () => connect({ endpoint: "a:1" } as never),
    async () => kv.scan("", { page_size: 1 } as never),
    async () => op.put("k", "v", { ifAbsent: true } as never),
  ];
  for (const call of calls) await assert.rejects(call, { name: "TypeError", message: /option/ });
  assert.deepEqual(sent, []);
});

test("a burst fails only the calls that get no turn, and sends none twice", async (t) => {
  const { kv, sent } = await simulate(t, inTurn({ lines: [800] }));
  const served = Array.from({ length: 6 * IN_FLIGHT_MAX }, () => kv.put("k", "v"));
  await Promise.all([...served, assert.rejects(kv.put("k", "late"), { outcome: "not_applied" })]);
  assert.equal(sent.length, served.length);
});

const UNACKNOWLEDGED = problem(504, "unacknowledged", "applied");
const APPLIED = { name: "AppliedError", code: "unacknowledged", outcome: "applied", idempotencyKey: /^[0-9a-f]{32}$/ };
const TRANSFER = { then: [op.add("a", -1), op.add("b", 1)] };

test("a committed transaction fetches its result with the same key", async (t) => {
  const result = { json: { succeeded: true, results: [] } };
  const { kv, sent } = await simulate(t, inTurn(UNACKNOWLEDGED, "lost", UNACKNOWLEDGED, result));
  assert.equal((await kv.txn(TRANSFER)).succeeded, true);
  assert.deepEqual([sent.length, new Set(sent.map(({ headers }) => headers["idempotency-key"])).size], [4, 1]);
});

test("no later failure hides that a transaction has committed", async (t) => {
  const refusals = [problem(401, "unauthenticated"), problem(503, "overloaded"), { status: 404 }];
  for (const later of [UNACKNOWLEDGED, UNDETERMINED, "refused", "frozen", ...refusals] as const) {
    const { kv, sent } = await simulate(t, inTurn(UNACKNOWLEDGED, later));
    await assert.rejects(kv.txn(TRANSFER), APPLIED);
    assert.ok(sent.length > 1);
  }
});

test("neither an abort nor close hides that a transaction has committed", async (t) => {
  for (const end of ["abort", "close"]) {
    const { kv, clock } = await simulate(t, inTurn(UNACKNOWLEDGED), { endpoints: "a:1" });
    const controller = new AbortController();
    clock.after(100, () => (end === "abort" ? controller.abort() : void kv.close()));
    await assert.rejects(kv.txn({ ...TRANSFER, signal: controller.signal }), APPLIED);
  }
});

test("an applied write whose result no retry can get fails at once", async (t) => {
  const { kv, sent } = await simulate(t, inTurn(UNACKNOWLEDGED, problem(409, "result_not_kept", "applied")));
  await assert.rejects(kv.put("k", "v", { ack: 3 }), APPLIED);
  await assert.rejects(kv.txn(TRANSFER), { ...APPLIED, code: "result_not_kept" });
  assert.equal(sent.length, 2);
});

test("setTtl sends neither a value nor a content type", async (t) => {
  const written = { status: 204, headers: { etag: '"2"', "kv-revision": "2" } };
  const { kv, sent } = await simulate(t, inTurn(written, "lost", problem(404, "key_not_found")));
  assert.equal((await kv.setTtl("k", 60_000, { ifMatch: '"1"', idempotencyKey: "i" }))?.etag, '"2"');
  assert.equal(await kv.setTtl("k", null), null);
  const { method, path, body, headers } = sent[0]!;
  assert.deepEqual([method, path, body], ["PATCH", "/v1/ns/default/keys/k?ttl=60000ms", ""]);
  assert.deepEqual([headers["content-type"], headers["if-match"], headers["idempotency-key"]], [undefined, '"1"', "i"]);
  assert.equal(sent[2]?.path, "/v1/ns/default/keys/k?ttl=none");
});

test("setTtl refuses a forgotten TTL", async (t) => {
  const { kv, sent } = await simulate(t, inTurn());
  await assert.rejects(kv.setTtl("k", undefined as never), /ttlMs/);
  assert.deepEqual(sent, []);
});
