// Watches and mirrors over connections that break.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Snapshot, WatchEvent } from "../src/index.js";
import { collect, inTurn, problem, simulate, type Answer, type Sent } from "./support.js";

const put = (key: string, index: number) => ({ type: "put", key, value: `${index}`, index, cursor: `c${index}` });
const initial = (key: string) => ({ ...put(key, 0), initial: true });
const mark = (type: string, cursor = type) => ({ type, cursor });
const stream = (...lines: (object | string | number)[]): Answer => ({ lines });
const queries = (sent: Sent[]) => [...new Set(sent.map(({ path }) => path.split("?")[1] ?? ""))];
const names = (events: WatchEvent[]) => events.map(({ key, type }) => key || type).join();
const show = (snapshot: Snapshot) => [...snapshot].map(([key, { text }]) => key + text).join();

test("a watch resumes after cuts, ends and silence, without repeats", async (t) => {
  const script = inTurn(
    { status: 204, headers: { "kv-cursor": "c0" } },
    stream(),
    stream(put("a", 1), '{"type":"put"'),
    stream(put("a", 1), mark("future"), mark("end"), put("x", 9)),
    stream(put("b", 2), "broken\n", put("x", 9)),
    stream(mark("bookmark"), Infinity),
    ...Array<"refused">(50).fill("refused"),
    stream(put("c", 3)),
  );
  const { kv, sent } = await simulate(t, script);
  assert.equal(names(await collect(await kv.watch(), 3)), "a,b,c");
  assert.deepEqual(queries(sent), ["", "since=c0", "since=c1", "since=end", "since=c2", "since=bookmark"]);
});

test("a slow consumer gets the poll's events, and is not silence", async (t) => {
  const poll = { json: { events: [put("a", 1), put("b", 2)], cursor: "p" } };
  const { kv, sent, pass } = await simulate(t, inTurn(poll, stream(put("c", 3), put("d", 4), Infinity)));
  const watch = await kv.watch();
  for (const cursor of ["c1", "c2", "c3", "c4"]) {
    await Promise.all([watch.next(), pass(60_000)]);
    assert.equal(watch.cursor, cursor);
  }
  const [last] = await Promise.all([watch.next(), pass(1).then(() => watch.close())]);
  assert.deepEqual([last.done, sent.length], [true, 2]);
});

test("a break within the initial state is a reset", async (t) => {
  const { kv, sent } = await simulate(t, inTurn(stream(initial("a")), stream(initial("a"), mark("synced"))));
  assert.equal(names(await collect(await kv.watch("", { initial: true }), 4)), "a,reset,a,synced");
  assert.deepEqual(queries(sent), ["initial=1"]);
});

test("a watch restarts where nodes are behind, and throws a 410", async (t) => {
  const behind = problem(503, "session_behind", "not_applied", { restart: "r" });
  const answers = new Map([["s", stream(put("a", 5))], ["c5", behind], ["r", stream(put("b", 1))]]);
  const { kv } = await simulate(t, ({ path }) => answers.get(path.split("=")[1]!) ?? problem(410, "history_trimmed"));
  assert.equal(names(await collect(await kv.watch("", { since: "s" }), 3)), "a,reset,b");
  await assert.rejects(collect(await kv.watch("", { since: "r" })), { name: "HistoryGoneError" });
});

test("a mirror shows only whole units and whole copies", async (t) => {
  const script = inTurn(
    stream(initial("x"), mark("commit")),
    stream(initial("a"), initial("b"), mark("synced"), 5, put("a", 1), 5, mark("bookmark")),
    stream(put("a", 1), 5, put("b", 1), mark("commit"), 5),
    problem(410, "history_trimmed"),
    stream(initial("c"), 5, initial("d"), mark("synced"), 5),
    problem(401, "unauthenticated"),
  );
  const { kv, sent } = await simulate(t, script);
  const mirror = await kv.mirror();
  assert.deepEqual((await collect(mirror, 3)).map(show), ["a0,b0", "a1,b1", "c0,d0"]);
  assert.deepEqual(queries(sent), ["units=1&initial=1", "units=1&since=synced", "units=1&since=commit"]);
  assert.equal(await mirror.wait(mirror.snapshot(), { timeoutMs: 1 }), false);
  await assert.rejects(collect(mirror), { name: "AuthError" });
  assert.throws(() => mirror.get("c"), { name: "AuthError" });
});

test("a mirror goes without units only in an eventual namespace", async (t) => {
  const eventual = stream(mark("synced"), 5, put("a", 1), 5, { ...put("x", 2), revision: 2 });
  const switched = stream(initial("b"), mark("synced"), Infinity);
  const script = inTurn(problem(400, "invalid"), problem(422, "mode_unsupported"), eventual, switched);
  const { kv } = await simulate(t, script);
  await assert.rejects(kv.mirror(), { code: "invalid" });
  assert.deepEqual((await collect(await kv.mirror(), 3)).map(show), ["", "a1", "b0"]);
});

test("the first load may be slow, but not stuck or too large", async (t) => {
  const slow = stream(initial("a"), 4000, initial("b"), 4000, mark("synced"), Infinity);
  const { kv } = await simulate(t, inTurn(slow, slow, stream(initial("a"))));
  (await kv.mirror()).close();
  await assert.rejects(kv.mirror("", { maxBytes: 300 }), { code: "too_large" });
  await assert.rejects(kv.mirror(), { name: "UnavailableError" });
});

test("a watch since now resumes from a fixed start", async (t) => {
  const script = inTurn({ status: 204, headers: { "kv-cursor": "c0" } }, stream(), stream(put("a", 1)));
  const { kv, sent } = await simulate(t, script);
  await collect(await kv.watch("", { since: "now" }), 1);
  assert.deepEqual(queries(sent), ["", "since=c0"]);
});

test("the cursor does not pass a reset that is not delivered", async (t) => {
  const behind = problem(503, "session_behind", "not_applied", { restart: "r" });
  const { kv } = await simulate(t, ({ path }) => (path.endsWith("=r") ? stream(Infinity) : behind));
  const watch = await kv.watch("", { since: "s" });
  assert.deepEqual([watch.cursor, (await watch.next()).value?.type, watch.cursor], ["s", "reset", "r"]);
});

test("a web page is not taken for a watch", async (t) => {
  const { kv } = await simulate(t, inTurn({ headers: { "content-type": "text/html" }, lines: ["<html>\n"] }));
  await assert.rejects(kv.watch("", { since: "s" }), { code: "bad_response" });
});

test("a mirror ages while its streams end or its new copy breaks", async (t) => {
  for (const later of [[stream(mark("end"))], [problem(410, "history_trimmed"), stream(initial("a"))]]) {
    const { kv, pass } = await simulate(t, inTurn(stream(mark("synced")), ...later));
    await using mirror = await kv.mirror();
    await pass(10_000);
    assert.equal(mirror.ageMs, 10_000);
  }
});

for (const isRead of [true, false]) {
  test(`a quiet watch that is ${isRead ? "" : "not yet "}read leaves a node that a call found silent`, async (t) => {
    let frozen = "";
    const script = ({ host, path }: Sent): Answer => {
      frozen ||= host;
      if (host === frozen) return path.includes("watch") ? stream(mark("bookmark"), Infinity) : "frozen";
      return stream(put("a", 1));
    };
    const { kv, sent, pass } = await simulate(t, script, { endpointsOnly: true });
    const watch = await kv.watch("", { since: "s" });
    const event = isRead && watch.next();
    await Promise.all([kv.get("k"), pass(10_000)]);
    await (event || watch.next());
    assert.equal(Math.floor(sent.at(-1)!.at / 1000), isRead ? 2 : 12);
  });
}

test("a mirror that hears its node stays when a call does not", async (t) => {
  const beats = [1000, mark("bookmark"), 1000, mark("bookmark"), 9000, put("a", 1), mark("commit"), Infinity];
  const { kv, sent } = await simulate(t, inTurn(stream(mark("synced"), ...beats), "frozen", {}));
  const mirror = await kv.mirror();
  await Promise.all([kv.get("k"), mirror.wait(mirror.snapshot(), { timeoutMs: 12_000 })]);
  assert.deepEqual([show(mirror.snapshot()), sent.length], ["a1", 3]);
});

test("a mirror that does not wait loads after an outage, and is never empty before", async (t) => {
  let answer: Answer = "refused";
  const { kv } = await simulate(t, () => answer);
  const mirror = await kv.mirror("", { wait: false });
  const first = collect(mirror, 1);
  assert.deepEqual([await mirror.waitLoaded({ timeoutMs: 60_000 }), mirror.isLoaded], [false, false]);
  assert.throws(() => mirror.get("a"), { name: "UnavailableError", message: /cannot be reached/ });
  assert.throws(() => mirror.snapshot(), { name: "UnavailableError" });
  answer = stream(initial("a"), mark("synced"), Infinity);
  assert.deepEqual([await mirror.waitLoaded(), mirror.isLoaded, (await first).map(show)], [true, true, ["a0"]]);
  answer = problem(403, "forbidden");
  const refused = await kv.mirror("", { wait: false });
  await assert.rejects(refused.waitLoaded(), { name: "AuthError" });
  assert.throws(() => refused.get("a"), { name: "AuthError" });
});

test("a mirror reports its stale view until it is current", async (t) => {
  const synced = { ...mark("synced"), stale: true };
  const current = { ...mark("bookmark"), stale: false, age_ms: 2000 };
  const { kv, sent } = await simulate(t, inTurn(stream(initial("a"), synced, Infinity), stream(current, Infinity)));
  const mirror = await kv.mirror("", { read: "stale" });
  assert.deepEqual([show(mirror.snapshot()), mirror.isStale, mirror.ageMs], ["a0", true, Infinity]);
  assert.equal(await mirror.waitCurrent({ timeoutMs: 1000 }), false);
  assert.equal(await mirror.waitCurrent(), true);
  assert.equal(Math.round(mirror.ageMs / 1000), 2);
  assert.deepEqual(queries(sent), ["read=stale&units=1&initial=1", "read=stale&units=1&since=synced"]);
});

test("a mirror that accepts a stale view has no age before its first load", async (t) => {
  const { kv } = await simulate(t, inTurn(stream(Infinity)));
  assert.equal((await kv.mirror("", { read: "stale", wait: false })).ageMs, Infinity);
});

test("a watch sends its bound, and is stale until a node says otherwise", async (t) => {
  const current = { ...mark("bookmark"), stale: false, age_ms: 5 };
  const { kv, sent } = await simulate(t, inTurn(stream(put("a", 1), current, put("b", 2), Infinity)));
  const watch = await kv.watch("", { since: "start", maxStalenessMs: 60_000 });
  for (const expected of [true, false]) {
    await watch.next();
    assert.equal(watch.isStale, expected);
  }
  assert.deepEqual(queries(sent), ["read=bounded&max_staleness=60000ms&since=start"]);
  await assert.rejects(kv.watch("", { read: "stale", maxStalenessMs: 1 }), TypeError);
});
