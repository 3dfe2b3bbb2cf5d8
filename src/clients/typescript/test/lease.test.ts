// The renewal and loss of leases, and the wait for locks.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import type { Lock } from "../src/index.js";
import { inTurn, problem, simulate, type Answer, type Sent } from "./support.js";

const LEASE = { json: { id: "1", ttl_ms: 3000 } };
const HELD = { json: { token: 7 } };
const LOST = { name: "LeaseLostError" };
const heldBy = (lease: string, token: number) => ({ json: { holder: { lease, token } } });
const ended = ({ signal }: Lock) => once(signal, "abort");
const deletions = (sent: Sent[]) => sent.filter(({ method }) => method === "DELETE").map(({ path }) => path);

/** A node that grants the leases 1, 2, …, with scripts for the other requests. */
function node({ renew = inTurn(LEASE), acquire = inTurn(HELD), holder = inTurn(heldBy("1", 7)) }) {
  let leases = 0;
  return (sent: Sent): Answer => {
    if (sent.method === "DELETE") return {};
    if (sent.path === "/v1/leases") return { json: { ...LEASE.json, id: `${++leases}` } };
    if (sent.path.endsWith("/txn")) return { json: { succeeded: false, results: [] } };
    if (sent.path.endsWith("/renew")) return renew(sent);
    return sent.method === "GET" ? holder(sent) : acquire(sent);
  };
}

test("a lease is lost one TTL after its last renewal began", async (t) => {
  const { kv, sent, clock } = await simulate(t, node({ renew: inTurn("frozen", LEASE, "frozen") }));
  const lease = await kv.lease();
  await once(lease.signal, "abort");
  assert.deepEqual([sent[1]?.at, sent[2]?.at, clock.now()], [1000, 1500, 4000]);
  assert.equal(sent[1]?.headers["idempotency-key"], undefined);
  assert.throws(() => lease.check(), LOST);
});

test("a suspended machine loses its lease for good", async (t) => {
  const { kv, clock } = await simulate(t, inTurn(LEASE, "refused"));
  const lease = await kv.lease();
  for (clock.suspendedMs of [3000, 0]) assert.equal(lease.alive, false);
  await lease.revoke();
});

test("a lock is lost at the first round that does not show it", async (t) => {
  for (const answer of [heldBy("2", 7), heldBy("1", 8), problem(404, "namespace_not_found")]) {
    const { kv, clock } = await simulate(t, node({ holder: inTurn(heldBy("1", 7), answer) }));
    await once((await kv.lock("l")).signal, "abort");
    assert.equal(clock.now(), 2000);
  }
});

test("a wait outlasts outages and the loss of its lease", async (t) => {
  const acquire = ({ at }: Sent) => (at < 60_000 ? "frozen" : HELD);
  const { kv } = await simulate(t, node({ acquire, renew: inTurn(problem(404, "lease_not_found"), LEASE) }));
  assert.equal((await kv.campaign("l", "me")).lease, "2");
});

test("a replayed acquisition is verified", async (t) => {
  const replayed = { json: { token: 3 }, headers: { "kv-replayed": "?1" } };
  const { kv } = await simulate(t, node({ acquire: inTurn(replayed, HELD) }));
  assert.equal((await kv.lock("l")).token, 7);
});

test("a failed or aborted wait revokes its lease", async (t) => {
  const { kv, sent, clock } = await simulate(t, node({ acquire: inTurn(problem(409, "lock_held"), "frozen") }));
  await assert.rejects(kv.lock("l", { waitMs: 0 }), { name: "LockHeldError" });
  const controller = new AbortController();
  clock.after(10, () => controller.abort());
  await assert.rejects(kv.lock("l", { signal: controller.signal }), { name: "AbortError" });
  assert.deepEqual(deletions(sent), ["/v1/leases/1", "/v1/leases/2"]);
});

test("closing the client releases a lock once", async (t) => {
  const { kv, sent } = await simulate(t, node({}));
  const lock = await kv.lock("l");
  await kv.close();
  assert.equal(lock.held, false);
  await lock.release();
  assert.deepEqual(deletions(sent), ["/v1/ns/default/locks/l?lease=1", "/v1/leases/1"]);
});

test("transact does not run under a lost or foreign lock", async (t) => {
  const { kv } = await simulate(t, node({}));
  const lock = await kv.lock("l");
  await assert.rejects(kv.namespace("n").transact([], () => assert.fail(), { lock }), RangeError);
  await assert.rejects(kv.transact([], () => assert.fail(), { lock }), LOST);
  assert.equal(lock.held, false);
});

test("a limited wait ends although the lock is never confirmed", async (t) => {
  const acquire = ({ at }: Sent) => (at < 10_000 ? problem(409, "lock_not_held") : HELD);
  const { kv, sent } = await simulate(t, node({ acquire }));
  await assert.rejects(kv.lock("l", { waitMs: 0 }), LOST);
  assert.deepEqual(deletions(sent), ["/v1/leases/1"]);
});

test("a closed client does not try to revoke a lost lease", async (t) => {
  const { kv, sent } = await simulate(t, inTurn(LEASE, "refused"));
  const lease = await kv.lease();
  await once(lease.signal, "abort");
  await kv.close();
  await lease.revoke();
  assert.deepEqual(deletions(sent), []);
});

test("a full queue is an error only when the wait ends", async (t) => {
  const full = problem(409, "lock_queue_full");
  const { kv } = await simulate(t, node({ acquire: inTurn(full, HELD, full) }));
  assert.ok((await kv.lock("l")).held);
  await assert.rejects(kv.lock("l", { waitMs: 2000 }), { code: "lock_queue_full" });
});

test("a wait leaves a frozen node once the lock is ours or free", async (t) => {
  for (const [answer, token] of [[heldBy("1", 8), 8], [{ json: { holder: null } }, 7]] as const) {
    const holder = inTurn(heldBy("other", 6), problem(403, "forbidden"), answer);
    const { kv, clock } = await simulate(t, node({ acquire: inTurn("frozen", HELD), holder }));
    const lock = await kv.lock("l");
    assert.deepEqual([lock.token, Math.round(clock.now() / 1000)], [token, 9]);
    await lock.release();
  }
});

test("a wait warns of failures once a minute", async (t) => {
  let script = node({ acquire: inTurn(problem(409, "lock_held"), HELD) });
  const { kv, warnings } = await simulate(t, (sent) => script(sent));
  await (await kv.lock("l")).release();
  script = inTurn(problem(503, "overloaded"));
  await assert.rejects(kv.lock("l", { waitMs: 80_000 }), { code: "overloaded" });
  assert.deepEqual(warnings.map((warning) => warning.includes("overloaded")), [true, true]);
});

test("a release that failed is sent again by the next one, or by close", async (t) => {
  for (const next of ["release", "close"]) {
    const { kv, sent } = await simulate(t, node({}));
    const lock = await kv.lock("l");
    await assert.rejects(lock.release({ signal: AbortSignal.abort() }), { name: "AbortError" });
    await (next === "release" ? lock.release() : kv.close());
    assert.equal(deletions(sent).length, 2);
  }
});

test("a listener of a lock's signal may release it and close the client", async (t) => {
  const { kv, sent } = await simulate(t, node({}));
  const lock = await kv.lock("l");
  const inner: Promise<void>[] = [];
  lock.signal.addEventListener("abort", () => inner.push(lock.release(), kv.close()));
  await Promise.all([kv.close(), ...inner]);
  assert.deepEqual([inner.length, deletions(sent).length], [2, 2]);
});

test("an election leads again after an outage, a loss, an error and a return", async (t) => {
  let script = inTurn("refused");
  const { kv, warnings, pass } = await simulate(t, (sent) => script(sent));
  const steps: string[] = [];
  const done = new AbortController();
  const election = kv.campaign("l", async (lock) => {
    steps.push(`${lock.lease} ${election.isLeader}`);
    if (lock.lease === "2") throw new Error("a bug");
    if (lock.lease === "3") return;
    if (lock.lease === "4") return done.abort();
    await ended(lock);
    await pass(60_000);
    steps.push(`end ${election.isLeader}`);
  });
  await pass(20_000);
  assert.deepEqual([election.isLeader, warnings.splice(0).length], [false, 1]);
  script = node({ holder: inTurn(heldBy("other", 8)) });
  await once(done.signal, "abort");
  assert.deepEqual(steps, ["1 true", "end false", "2 true", "3 true", "4 true"]);
  assert.deepEqual(warnings.map((warning) => /lease 1 has ended|a bug/.test(warning)), [true, true]);
});

for (const closed of ["election", "client"]) {
  test(`closing the ${closed} renews the lock until lead has ended, and is quiet`, async (t) => {
    const { kv, sent, warnings, pass } = await simulate(t, node({}));
    let seen: unknown;
    const election = kv.campaign("l", async (lock) => {
      await ended(lock);
      await pass(5000);
      seen = [lock.held, deletions(sent), sent.filter(({ path }) => path.endsWith("/renew")).length];
      lock.check();
    });
    await pass(500);
    await (closed === "client" ? kv : election).close();
    assert.deepEqual([seen, deletions(sent).length, warnings, election.isLeader], [[false, [], 5], 2, [], false]);
  });

  test(`a lead that awaits the close of its ${closed} does not hang`, async (t) => {
    const { kv, sent, warnings, pass } = await simulate(t, node({}));
    let released: unknown;
    const election = kv.campaign("l", async () => {
      await (closed === "client" ? kv : election).close();
      released = deletions(sent);
    });
    await pass(60_000);
    assert.deepEqual([released, warnings.length], [[], 1]);
  });
}

test("a refused election warns, shows its error and backs off", async (t) => {
  let script = inTurn(problem(401, "unauthenticated"));
  const { kv, sent, warnings, pass } = await simulate(t, (sent) => script(sent));
  assert.throws(() => kv.campaign("", () => {}), RangeError);
  assert.throws(() => kv.campaign("l", () => {}, { ttlMs: -1 }), RangeError);
  await using election = kv.campaign("l", ended);
  await pass(120_000);
  assert.match(String(election.error), /^AuthError/);
  assert.ok(sent.length > 5 && sent.length < 15);
  assert.equal(warnings.length, 2);
  script = node({});
  await pass(60_000);
  assert.deepEqual([election.isLeader, election.error], [true, null]);
});

test("closing a waiting election gives up its lease", async (t) => {
  const { kv, sent, warnings, pass } = await simulate(t, node({ acquire: inTurn("frozen") }));
  const election = kv.campaign("l", () => assert.fail());
  await pass(100);
  await election.close();
  assert.deepEqual([deletions(sent), warnings], [["/v1/leases/1"], []]);
});
