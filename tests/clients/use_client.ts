// Uses the generated TypeScript client. run.sh generates it, and gives the URL and a token for the keys `g…`.
// The compiler checks every request and response against the generated types; there is no cast.

import assert from "node:assert/strict";
import createClient from "openapi-fetch";
import type { components, paths } from "./tetrarch-api.js";

type Schemas = components["schemas"];

const KEY = "/v1/ns/{ns}/keys/{key}";
const ns = "default";
const baseUrl = process.env.TETRARCH_URL;
const client = createClient<paths>({ baseUrl, headers: { Authorization: `Bearer ${process.env.TETRARCH_TOKEN}` } });

function named(key: string) {
  return { params: { path: { ns, key } } };
}

async function put(key: string, value: BodyInit): Promise<number> {
  const headers = { "Content-Type": "application/octet-stream" };
  return (await client.PUT(KEY, { ...named(key), headers, body: "", bodySerializer: () => value })).response.status;
}

async function get(key: string): Promise<Buffer> {
  const { data, error } = await client.GET(KEY, { ...named(key), parseAs: "arrayBuffer" });
  assert.ok(data, error?.detail);
  return Buffer.from(data);
}

async function checkToken() {
  assert.equal((await createClient<paths>({ baseUrl }).GET(KEY, named("gts/a"))).error?.code, "unauthenticated");
  assert.equal((await client.GET(KEY, named("other"))).error?.code, "forbidden");
}

async function checkValues() {
  const values = [Buffer.from("hello"), Buffer.from([...Array(256).keys()]), Buffer.from('{"a": 1.50}')];
  for (const [number, value] of values.entries()) {
    const key = `gts/value ${number}/ä?#%`;
    assert.deepEqual([await put(key, "old"), await put(key, value), await get(key)], [201, 204, value]);
    assert.equal((await client.DELETE(KEY, named(key))).response.status, 204);
    assert.equal((await client.GET(KEY, named(key))).error?.code, "key_not_found");
  }
}

async function checkScan() {
  for (const name of "abc") await put(`gts/scan/${name}`, name);
  const pages: unknown[][] = [];
  let cursor: string | undefined;
  do {
    const query = { prefix: "gts/scan/", limit: 2, cursor };
    const { data, error } = await client.GET("/v1/ns/{ns}/keys", { params: { path: { ns }, query } });
    // A string is the type of the NDJSON form.
    assert.ok(typeof data === "object" && data.items, error?.detail);
    pages.push(data.items.map((item) => "value" in item && item.value));
    cursor = data.next ?? undefined;
  } while (cursor);
  assert.deepEqual(pages, [["a", "b"], ["c"]]);
}

async function checkTransaction() {
  await put("gts/a", "100");
  const body: Schemas["TxnRequest"] = {
    if: [{ key: "gts/a", op: "ge", value: 70 }],
    then: [
      { patch: "gts/a", add: -70 },
      { patch: "gts/b", merge: { got: [70] } },
      { patch: "gts/c", json: [{ op: "add", path: "/x", value: 1 }] },
    ],
    else: [{ get: "gts/a" }],
  };
  await put("gts/c", "{}");
  for (const [key, succeeds] of [["ts-1", true], ["ts-1", true], ["ts-2", false]] as const) {
    const params = { path: { ns }, header: { "Idempotency-Key": key } };
    const { data, error } = await client.POST("/v1/ns/{ns}/txn", { params, body });
    assert.deepEqual([data?.succeeded, data?.results[0].row?.value], [succeeds, "30"], error?.detail);
  }
  assert.deepEqual([String(await get("gts/b")), String(await get("gts/c"))], ['{"got":[70]}', '{"x":1}']);
}

async function checkBatch() {
  const lines: Schemas["BatchLine"][] = [{ id: "x", put: "gts/batch", value: "1" }, { get: "gts/batch" }];
  const { data, error } = await client.POST("/v1/ns/{ns}/batch", {
    params: { path: { ns } },
    headers: { "Content-Type": "application/x-ndjson" },
    body: lines.map((line) => JSON.stringify(line)).join("\n"),
    bodySerializer: (body) => body,
    parseAs: "text",
  });
  assert.ok(data, error?.detail);
  const [written, read]: Schemas["BatchResult"][] = data.trim().split("\n").map((line) => JSON.parse(line));
  assert.deepEqual([written.id, written.status, read.value], ["x", 201, "1"]);
}

for (const check of [checkToken, checkValues, checkScan, checkTransaction, checkBatch]) {
  await check();
  console.log("ok", check.name);
}
