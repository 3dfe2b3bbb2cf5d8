// Encodings, parsers and settings. The property tests are seeded.

import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";
import { readBody, readLines } from "../src/body.js";
import { amountText, bytesField, decodeKey, encodeKey, fieldBytes } from "../src/encoding.js";
import { Content, Entry } from "../src/entry.js";
import { errorOfResponse } from "../src/errors.js";
import { check, op } from "../src/ops.js";
import { keyPath } from "../src/paths.js";
import { slotOf } from "../src/routes.js";
import { decodeToken, encodeToken, joinTokens, Session } from "../src/session.js";
import { advertisedUrl, loadSettings } from "../src/settings.js";
import { collect, hash, inTurn, simulate, temporaryFile } from "./support.js";

function property(name: string, holds: (below: (limit: number) => number) => unknown): void {
  test(name, async () => {
    let state = 1;
    const below = (limit: number) => (state = (state * 48_271) % 2_147_483_647) % limit;
    for (let round = 0; round < 300; round++) await holds(below);
  });
}

const PIECES = ["/", ".", "..", "a", "%2F", "+ ?#", "\\", "\0", "\xff", "\xef\xbb\xbf", "\xed\xb2\x80", "\xf0\x9f\x92"];

property("any key survives as a string, in JSON and in a URL", (below) => {
  const text = Array.from({ length: 1 + below(5) }, () => PIECES[below(PIECES.length + 2)] ?? "\x80").join("");
  const key = new Uint8Array(Buffer.from(text, "latin1"));
  assert.deepEqual(encodeKey(decodeKey(key)), key);
  const field = bytesField("key", key);
  assert.deepEqual(fieldBytes(field.key, field.key64), key);
  const url = new URL(`http://node${keyPath("n", key)}`);
  const key64 = url.searchParams.get("key64");
  if (key64) assert.deepEqual(fieldBytes(undefined, key64), key);
  else assert.equal(unescape(url.pathname).replaceAll("//", "/"), `/v1/ns/n/keys/${text}`);
});

property("lines do not depend on chunks, and a cut line is dropped", async (below) => {
  const lines = Array.from({ length: below(5) }, () => "é".repeat(below(5)));
  const body = Buffer.from([...lines, "cut"].join("\n"));
  const chunks = [];
  for (let at = 0; at < body.length; ) chunks.push(body.subarray(at, (at += below(7))));
  assert.deepEqual((await collect(readLines(chunks, 8))).map(String), lines.filter(Boolean));
});

test("lines and bodies have limits", async () => {
  const chunks = [Buffer.from("123"), Buffer.from("45")];
  await assert.rejects(collect(readLines(chunks, 4)), { code: "too_large" });
  assert.equal(await readBody(chunks, 4), null);
});

property("joined sessions have the maximum of each counter", (below) => {
  const draw = () => Array.from({ length: 12 }, () => BigInt(below(3)) << BigInt(below(62)));
  const token = (counters: bigint[]) => {
    const vector = (...id: bigint[]) =>
      counters.flatMap((counter, at) => (counter ? [{ id: [...id, BigInt(at)], counter }] : []));
    return encodeToken(hash, { groups: vector(), namespaces: [[7n, vector(1n, 2n)]] });
  };
  const [a, b] = [draw(), draw()];
  assert.equal(joinTokens(hash, token(a), token(b)), token(a.map((n, at) => (n > b[at]! ? n : b[at]!))));
});

property("no content makes the parser of sessions throw", (below) => {
  const bytes = Buffer.from([1 + below(3), ...Array.from({ length: 8 + below(12) }, () => below(256) >> below(8))]);
  assert.equal(decodeToken(hash, bytes.toString("base64url")), null);
  bytes.writeBigUInt64BE(hash(bytes.subarray(0, -8)), bytes.length - 8);
  decodeToken(hash, bytes.toString("base64url"));
});

test("a session joins concurrent responses, up to eight namespaces", () => {
  const session = new Session(hash, null);
  const token = (id: bigint) => encodeToken(hash, { groups: [], namespaces: [[id, []]] });
  for (let id = 0n; id < 10n; id++) session.advance(null, token(id));
  assert.equal(decodeToken(hash, session.token!)?.namespaces.map(([id]) => id).join(""), "23456789");
  session.advance(session.token, token(1n));
  assert.equal(session.token, token(1n));
  session.advance(null, "future");
  assert.equal(session.token, "future");
});

test("sessions and slots are those of the server", () => {
  const token = "AgHW5-aldP____8PAQIBAdyTsPMM-fPDiQgDMoOEygSbOWg";
  assert.equal(encodeToken(hash, decodeToken(hash, token)!), token);
  const slot = (key: string) => slotOf(hash, { id: 1, mode: "linearizable", layout: "spread" }, encodeKey(key));
  assert.deepEqual(["a/b", "{mail}x", "{}x"].map(slot), [442, 16057, 4661]);
});

property("an amount has its exact digits and no exponent", (below) => {
  const amount = Number(`${below(999) - 500}e${below(25) - 15}`);
  assert.match(amountText(amount), /^-?\d+(\.\d+)?$/);
  assert.equal(Number(amountText(amount)), amount);
});

test("large integers are never rounded", () => {
  const large = 2n ** 53n + 1n;
  assert.equal(op.add("k", large).json, '{"patch":"k","add":"9007199254740993"}');
  assert.equal(check.value("k", "ge", large).json, '{"key":"k","op":"ge","value":9007199254740993}');
  const content = new Content(Buffer.from(String(large)), "k");
  assert.equal(content.bigint, large);
  assert.throws(() => content.number, RangeError);
  assert.throws(() => new Content(new Uint8Array(), "k").number, RangeError);
});

test("a number that json() has rounded can be read, but not written back", async (t) => {
  const { kv, sent } = await simulate(t, inTurn());
  const read = (text: string) => new Entry(Buffer.from("k"), Buffer.from(text), {}).json<object>();
  const refusal = { name: "RangeError", message: /rounded/ };
  for (const number of ["9007199254740993", "-9223372036854775808", "1.000000000000000001", "1e-400"]) {
    const document = read(`{"text":"\\"","ids":[${number}]}`);
    assert.deepEqual(document, { text: '"', ids: [Number(number)] });
    assert.throws(() => op.put("k", { ...structuredClone(document), seen: true }), refusal);
    await assert.rejects(kv.put("k", document), refusal);
    await assert.rejects(kv.patch("k", { merge: document }), refusal);
    assert.throws(() => op.patch("k", { merge: document }), refusal);
  }
  assert.throws(() => op.put("copy", read("[9007199254740995]")), refusal);
  assert.deepEqual(sent, []);
  op.put("other", { one: 1, nanoseconds: 1.7e18 });
  op.put("k", read('[0.10000000000000001,0.30000000000000004,6.02E+23,2.50000000000000000000,"9007199254740997"]'));
  op.put("k", read("[9007199254740998,100000000000000000000000]"));
});

test("only the caller's mistakes are invalid requests", () => {
  const name = (status: number, code?: string, outcome = "not_applied") =>
    errorOfResponse(status, code ? { code, outcome } : null).name;
  const mistakes = [name(400, "invalid"), name(414, "key_too_long"), name(422, "cross_group"), name(431)];
  assert.deepEqual(new Set(mistakes), new Set(["InvalidRequestError"]));
  const others = [name(400, "tls_required"), name(400, "invalid_cursor"), name(404, "namespace_not_found"), name(405)];
  assert.deepEqual(new Set(others), new Set(["TetrarchError"]));
  assert.equal(name(413, "too_large", "unknown"), "UnknownOutcomeError");
});

test("wrong arguments are refused before anything is sent", async (t) => {
  const { kv, sent } = await simulate(t, inTurn());
  const calls: (() => Promise<unknown>)[] = [
    () => kv.get(""),
    () => kv.get("\ud800"),
    () => kv.get("k", { version: 1, read: "stale" }),
    () => kv.put("k", { n: NaN }),
    () => kv.put("k", new Map()),
    () => kv.put("k", [1, 2].values()),
    () => kv.put("k", { nested: new Error("lost") }),
    () => kv.put("k", new SharedArrayBuffer(1)),
    () => kv.put("k", [/lost/]),
    () => kv.put("k", [undefined]),
    () => kv.put("k", { next: () => ({ done: true }) }),
    () => kv.put("k", { at: new Date(NaN) }),
    () => kv.put("k", new Blob(["lost"]).stream()),
    () => kv.put("k", { nested: Buffer.from("v") }),
    () => kv.put("k", "v", { ifMatch: null }),
    () => kv.put("k", "v", { ifMatch: undefined }),
    () => kv.delete("k", { ifMatch: undefined }),
    () => kv.add("k", 1, { ifMatch: undefined }),
    () => kv.put("k", "v", { contentType: "a\nb" }),
    () => kv.put("k", "v", { ttlMs: Infinity }),
    () => kv.put("k", "v", { idempotencyKey: "a b" }),
    () => kv.add("k", 2 ** 53),
    () => kv.patch("k", { max: 1, min: 2 }),
    () => kv.deletePrefix(""),
    () => kv.txn({ if: [] } as object),
    () => kv.rollback({ agoMs: 1 }),
    () => kv.watch("", { since: "start", initial: true }),
    () => kv.lock(""),
    async () => kv.namespace(".."),
  ];
  for (const call of calls) await assert.rejects(call(), { name: /^(Type|Range)Error$/ }, String(call));
  assert.deepEqual(sent, []);
});

test("a value with invalid base64 is an error, not a shorter value", async (t) => {
  const { kv } = await simulate(t, () => ({ json: { items: [{ key: "k", value64: "AA?A" }] } }));
  await assert.rejects(Array.fromAsync(kv.scan("")), { code: "bad_response" });
});

test("options beat variables, and a file beats a token", async (t) => {
  const env = {
    TETRARCH_ENDPOINTS: "a:1, https://b/kv/",
    TETRARCH_ENDPOINTS_ONLY: "off",
    TETRARCH_NS: "",
    TETRARCH_TOKEN: "other",
    TETRARCH_TOKEN_FILE: await temporaryFile(t, "\ufeffsecret\r\n"),
    TETRARCH_CA_FILE: await temporaryFile(t, "-----BEGIN CERTIFICATE-----"),
  };
  const { endpoints, endpointsOnly, namespace, token } = await loadSettings({}, env);
  assert.deepEqual([endpoints, endpointsOnly, namespace], [["https://a:1", "https://b/kv"], false, "default"]);
  assert.equal(token.header, "Bearer secret");
  assert.doesNotMatch(inspect(token), /secret/);
  assert.equal((await loadSettings({ token: "own" }, env)).token.header, "Bearer own");
  for (const endpoints of ["http://a:1", "a", "ftp://a:1", "https://user:secret@a", []]) {
    await assert.rejects(loadSettings({ endpoints }, env), RangeError);
  }
});

test("a token goes without TLS only to loopback or a written scheme", async () => {
  for (const [endpoints, url, advertised] of [
    ["a:1", "https://a:1", "https://b:2"],
    ["127.0.0.1.a:1", "https://127.0.0.1.a:1", "https://b:2"],
    ["http://a:1", "http://a:1", "http://b:2"],
    ["localhost:1", "http://localhost:1", "https://b:2"],
    ["[::1]:1", "http://[::1]:1", "https://b:2"],
    ["http://127.0.0.1:1", "http://127.0.0.1:1", "https://b:2"],
  ]) {
    const settings = await loadSettings({ endpoints, token: "t" }, {});
    assert.deepEqual([settings.endpoints, advertisedUrl(settings, "http://b:2")], [[url], advertised]);
  }
  const local = await loadSettings({ endpoints: "localhost:1", token: "t" }, {});
  assert.equal(advertisedUrl(local, "127.0.0.2:2"), "http://127.0.0.2:2");
  const anonymous = await loadSettings({ endpoints: "a:1" }, {});
  assert.deepEqual([anonymous.endpoints, advertisedUrl(anonymous, "b:2")], [["http://a:1"], "http://b:2"]);
});

test("errors of settings show no secret", async () => {
  for (const options of [{ endpoints: "http://ann:hunter2@a:1" }, { tokenFile: "hunter2" }, { token: "hunter2 x" }]) {
    await assert.rejects(loadSettings(options, {}), (error) => !inspect(error).includes("hunter2"));
  }
});

test("a patch can remove the TTL", () => {
  assert.match(op.patch("k", { append: "" }, { removeTtl: true }).json, /"append":"","ttl":"none"/);
  assert.throws(() => op.patch("k", { append: "" }, { removeTtl: true, ttlMs: 1000 }), RangeError);
  assert.throws(() => op.patch("k", { append: "" }, { removeTtl: true, keepTtl: true }), RangeError);
});
