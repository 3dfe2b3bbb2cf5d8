// What ends a watch, a mirror, a wait for a lock, a lease or an election, and what does not.

import assert from "node:assert/strict";
import { once } from "node:events";
import { rm, writeFile } from "node:fs/promises";
import { test } from "node:test";
import { collect, inTurn, problem, simulate, temporaryFile, type Answer, type Sent } from "./support.js";

const SYNCED = { type: "synced", cursor: "s" };
const PUT = { type: "put", key: "k", value: "new", index: 1, cursor: "c" };
const LOADED: Answer = { lines: [SYNCED] };
const CHANGED: Answer = { lines: [PUT, { type: "commit", cursor: "c" }, Infinity] };
const UNAUTHENTICATED = problem(401, "unauthenticated");
const NO_NAMESPACE = problem(404, "namespace_not_found");

const OF_PROXIES: Record<string, Answer> = {
  ...Object.fromEntries([204, 302, 400, 401, 403, 404, 410, 413, 501, 502].map((status) => [status, { status }])),
  "web page": { headers: { "content-type": "text/html" }, lines: ["<html>\n"] },
  "problem without an outcome": { ...problem(404, ""), json: { code: "not_found" } },
  "JSON with other types": { status: 403, json: { code: 403, outcome: null } },
  "broken line": { lines: ["<html>\n"] },
  "line that is no event": { lines: [{ message: "no backend", cursor: "x" }] },
  "empty stream": { lines: [] },
};

/** A node at which the lease 1 gets and keeps every lock. */
function lockNode({ method, path }: Sent): Answer {
  if (path.startsWith("/v1/leases")) return { json: { id: "1", ttl_ms: 30_000 } };
  return { json: method === "GET" ? { holder: { lease: "1", token: 7 } } : { token: 7 } };
}

for (const [name, answer] of Object.entries(OF_PROXIES)) {
  test(`a mirror outlasts a proxy's ${name}, and shows it`, async (t) => {
    let script = inTurn(LOADED, answer);
    const { kv, sent, warnings, pass } = await simulate(t, (request) => script(request));
    const mirror = await kv.mirror();
    await pass(50_000);
    assert.deepEqual([mirror.get("k"), mirror.isStale, mirror.error?.outcome], [null, true, "not_applied"]);
    assert.equal(warnings.length, 1);
    script = inTurn(CHANGED);
    await mirror.wait(mirror.snapshot());
    assert.deepEqual([mirror.get("k")?.text, mirror.isStale, mirror.error], ["new", false, null]);
    assert.match(sent.at(-1)!.path, /since=s$/);
  });

  test(`a watch outlasts a proxy's ${name}, and shows it`, async (t) => {
    let script = inTurn({ lines: [] }, answer);
    const { kv, warnings, pass } = await simulate(t, (request) => script(request));
    const watch = await kv.watch("", { since: "s" });
    assert.equal(watch.isStale, false);
    const next = watch.next();
    await pass(50_000);
    assert.deepEqual([watch.isStale, watch.error?.outcome], [true, "not_applied"]);
    assert.deepEqual([watch.cursor, warnings.length], ["s", 1]);
    script = inTurn(CHANGED);
    assert.deepEqual([(await next).value?.key, watch.isStale, watch.error], ["k", false, null]);
  });

  test(`a wait for a lock, its renewal and an election outlast a proxy's ${name}`, async (t) => {
    const isDown = (at: number) => at < 20_000 || (at > 70_000 && at < 85_000);
    const { kv, warnings, pass } = await simulate(t, (request) => (isDown(request.at) ? answer : lockNode(request)));
    const election = kv.campaign("e", (lock) => once(lock.signal, "abort"));
    const lock = await kv.lock("l");
    await pass(100_000);
    assert.deepEqual([lock.held, election.isLeader], [true, true]);
    assert.match(warnings.join(), /get the lock "l".*renew lease 1/s);
  });
}

test("the error of a node is known by its body alone", async (t) => {
  const { kv } = await simulate(t, inTurn({ lines: [] }, { ...problem(403, "forbidden"), headers: {} }, CHANGED));
  const watch = await kv.watch("", { since: "s" });
  await assert.rejects(watch.next(), { code: "forbidden" });
});

test("a mirror leaves an endpoint whose proxy has no backend", async (t) => {
  for (const answer of [{ status: 404 }, { json: {} }]) {
    let broken: string | undefined;
    const { kv } = await simulate(t, ({ host }) => (host === (broken ??= host) ? answer : LOADED));
    const mirror = await kv.mirror("", { wait: false });
    assert.equal(await mirror.waitLoaded({ timeoutMs: 1000 }), true);
  }
});

test("pauses grow, and each cause is warned of at once and then once a minute", async (t) => {
  const { kv, sent, warnings, pass } = await simulate(t, ({ at }) => ({ status: at < 10_000 ? 403 : 404 }));
  await kv.mirror("config/", { wait: false });
  await pass(100_000);
  assert.deepEqual(warnings.map((warning) => /"config\/".*HTTP (\d+)/.exec(warning)?.[1]), ["403", "404", "404"]);
  assert.ok(sent.length < 55, `${sent.length}`);
});

test("a long timeout does not delay the cause or its warning", async (t) => {
  const { kv, warnings, pass } = await simulate(t, inTurn({ status: 503 }), { timeoutMs: 60_000 });
  const mirror = await kv.mirror("", { wait: false });
  await pass(1000);
  assert.deepEqual([mirror.error?.status, warnings.length], [503, 1]);
});

test("a stream that continues at once is no reason to warn", async (t) => {
  const { kv, warnings } = await simulate(t, inTurn(LOADED, CHANGED));
  await collect(await kv.mirror(), 2);
  assert.deepEqual(warnings, []);
});

test("the first connection and a limited wait report a proxy's refusal", async (t) => {
  const { kv, sent, warnings } = await simulate(t, inTurn({ status: 404 }));
  await assert.rejects(kv.mirror(), { code: "bad_response" });
  await assert.rejects(kv.watch(), { code: "bad_response" });
  await assert.rejects(kv.lock("l", { waitMs: 60_000 }), { code: "bad_response" });
  assert.deepEqual([sent.length, warnings], [3, []]);
});

test("a mirror waits for a late namespace, but ends with a deleted one", async (t) => {
  const { kv, warnings } = await simulate(t, inTurn(NO_NAMESPACE, NO_NAMESPACE, LOADED, NO_NAMESPACE));
  await assert.rejects(kv.mirror(), { code: "namespace_not_found" });
  const mirror = await kv.mirror("", { wait: false });
  assert.deepEqual([mirror.isStale, await mirror.waitLoaded()], [true, true]);
  await assert.rejects(collect(mirror), { code: "namespace_not_found" });
  assert.deepEqual([mirror.isStale, mirror.error?.code], [true, "namespace_not_found"]);
  assert.deepEqual(warnings.map((warning) => warning.includes("has ended")), [false, true]);
});

test("a mirror and a wait for a lock outlast a token file that is late or missing", async (t) => {
  const tokenFile = await temporaryFile(t, "old");
  const script = (request: Sent): Answer => {
    if (request.headers.authorization !== "Bearer new") return UNAUTHENTICATED;
    return request.path.includes("watch") ? LOADED : lockNode(request);
  };
  const { kv, pass } = await simulate(t, script, { tokenFile });
  await rm(tokenFile);
  const mirror = await kv.mirror("", { wait: false });
  const locking = kv.lock("l");
  while (!mirror.error) await pass(1);
  assert.equal(mirror.error.code, "unauthenticated");
  await writeFile(tokenFile, "new");
  await Promise.all([mirror.waitLoaded(), locking.then((lock) => lock.release())]);
});

test("a node's refusal of a fixed token or a permission is permanent", async (t) => {
  for (const refusal of [UNAUTHENTICATED, problem(403, "forbidden")]) {
    const { kv } = await simulate(t, inTurn(LOADED, refusal), { token: "fixed" });
    const watch = await kv.watch("", { since: "s" });
    await assert.rejects(collect(watch), { name: "AuthError" });
    assert.deepEqual([watch.isStale, watch.error?.name], [true, "AuthError"]);
    await assert.rejects(kv.lock("l"), { name: "AuthError" });
  }
});

test("nothing that lead throws ends its election", async (t) => {
  const revoked = Proxy.revocable({}, {});
  revoked.revoke();
  const unprintable = Object.assign(new Error(), { message: Symbol() });
  const aborted = AbortSignal.abort().reason;
  for (const thrown of [undefined, null, "text", Symbol(), Object.create(null), aborted, unprintable, revoked.proxy]) {
    const { kv, warnings, pass } = await simulate(t, lockNode);
    let terms = 0;
    const election = kv.campaign("l", (lock) => (++terms === 1 ? Promise.reject(thrown) : once(lock.signal, "abort")));
    await pass(100);
    assert.ok(election.error !== null && election.error !== undefined);
    await pass(1000);
    assert.deepEqual([terms, election.isLeader, warnings.length], [2, true, 1]);
    await kv.close();
  }
});
