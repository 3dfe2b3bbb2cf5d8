// Routes to a namespace with a home, and its leases.

import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { inTurn, members, problem, simulate, type Answer, type Sent } from "./support.js";

const LEASE = { id: "1", ttl_ms: 60_000 };
const NO_MAJORITY = problem(503, "unavailable");

/** A response that suits every call of these tests. */
function ledBy(host: string, group = "9"): Answer {
  return { json: { count: 0, ...LEASE }, headers: { "kv-group": group, "kv-leader": `http://${host}:1` } };
}

/** The home of `default` has the voters `leader` and `voter`. The node `far` is in another region. */
function cluster({ path }: Sent, layout: string): Answer {
  const nodes = ["far", "leader", "voter"].map((host, id) => ({ id, address: `${host}:1` }));
  if (path === "/v1/cluster/members") return members(nodes.map(({ address }) => address));
  if (path === "/v1/namespaces/default") return { json: { id: 1, mode: "linearizable", layout, group: 9 } };
  if (path === "/v1/namespaces/shared") return NO_MAJORITY;
  const groups = [{ id: 9, leader: 1, voters: [1, 2], slots: [[16385, 16385]] }];
  return { json: { cluster: "c", nodes, groups }, headers: { "kv-cluster": "c" } };
}

/** Returns a client that begins at its first endpoint. Setting `nodes.script` changes the answers to its calls. */
async function connect(t: TestContext, endpoints: string, layout = "home") {
  t.mock.method(Math, "random", () => 0);
  const nodes = { script: inTurn(ledBy("leader")) };
  const background = (sent: Sent) => cluster(sent, layout);
  const { kv, sent, asked, pass, clock } = await simulate(t, (sent) => nodes.script(sent), { endpoints, background });
  async function countForAWhile(): Promise<void> {
    for (let n = 0; n < 4; n++) await Promise.all([kv.count(), pass(400)]);
  }
  const takeHosts = () => sent.splice(0).map(({ host }) => host);
  return { kv, nodes, asked, pass, clock, countForAWhile, takeHosts };
}

async function withRoutes(t: TestContext, endpoints: string, layout = "home") {
  const client = await connect(t, endpoints, layout);
  await client.countForAWhile();
  client.takeHosts();
  return client;
}

for (const layout of ["home", "home-etcd"]) {
  test(`calls without a key go to the leader too, with the layout ${layout}`, async (t) => {
    const { kv, takeHosts } = await withRoutes(t, "far:1", layout);
    await kv.put("k", "v");
    await kv.count();
    await (await kv.lease()).revoke();
    assert.deepEqual(takeHosts(), Array(4).fill("leader"));
  });
}

for (const [endpoints, host] of Object.entries({ "far:1": "far", "far:1,voter:1": "voter" })) {
  test(`weak reads and watches with the endpoints ${endpoints} go to ${host}`, async (t) => {
    const { kv, nodes, takeHosts } = await withRoutes(t, endpoints);
    await kv.get("k", { read: "stale" });
    await kv.get("k", { maxStalenessMs: 1000 });
    nodes.script = inTurn({ status: 204, headers: { "kv-cursor": "c" } }, { lines: [] });
    await (await kv.watch()).close();
    assert.deepEqual(takeHosts(), Array(4).fill(host));
  });
}

test("stale scans and counts stay at an endpoint", async (t) => {
  const { kv, nodes } = await withRoutes(t, "far:1");
  const requests: [string, boolean][] = [];
  nodes.script = ({ host, path }) => {
    requests.push([host, path.includes("read=stale")]);
    return { json: { items: [], count: 0 } };
  };
  await kv.scan("", { read: "stale" }).next();
  await kv.keys("", { read: "stale" }).next();
  await kv.count("", { read: "stale" });
  assert.deepEqual(requests, Array(3).fill(["far", true]));
});

test("a voter comes before an endpoint, also if other namespaces fail there", async (t) => {
  const { kv, nodes, takeHosts } = await withRoutes(t, "far:1,voter:1");
  nodes.script = () => NO_MAJORITY;
  await assert.rejects(kv.namespace("shared").get("k"), { code: "unavailable" });
  takeHosts();
  nodes.script = ({ host }) => (host === "leader" ? "refused" : ledBy("voter"));
  await kv.put("k", "v");
  assert.deepEqual(takeHosts(), ["leader", "voter"]);
});

test("an endpoint serves while no voter does", async (t) => {
  const { nodes, countForAWhile, takeHosts } = await withRoutes(t, "far:1");
  nodes.script = ({ host }) => (host === "far" ? { json: { count: 0 } } : "refused");
  await countForAWhile();
  assert.deepEqual(takeHosts(), ["leader", "voter", "far", "far", "far", "far"]);
});

for (const [change, answer] of Object.entries({ move: ledBy("far"), replacement: ledBy("leader", "10") })) {
  test(`routes are read again after a ${change}`, async (t) => {
    const { nodes, asked, countForAWhile } = await withRoutes(t, "far:1");
    nodes.script = inTurn(answer, ledBy("leader"));
    await countForAWhile();
    assert.equal(asked.filter(({ path }) => path === "/v1/cluster").length, 2);
  });
}

test("a namespace that cannot be described delays no call and no other routes", async (t) => {
  const { kv, pass, clock, takeHosts } = await connect(t, "far:1");
  await kv.count();
  for (let n = 0; n < 4; n++) await Promise.all([kv.namespace("shared").get("k"), kv.count(), pass(500)]);
  assert.deepEqual([clock.now(), takeHosts().at(-1)], [2000, "leader"]);
});

test("a lease is near a random key of its namespace", async (t) => {
  const { kv, sent } = await simulate(t, inTurn({ json: LEASE }));
  for (let n = 0; n < 4; n++) await kv.namespace("orders").lease();
  const nears = sent.map(({ body }) => JSON.parse(body).near);
  assert.ok(nears.every(({ ns }) => ns === "orders"));
  assert.ok(new Set(nears.map(({ key }) => key)).size > 1);
});

test("a lease needs no usable namespace", async (t) => {
  const refusals = { forbidden: 403, namespace_not_found: 404, key_too_long: 414, mode_unsupported: 422 };
  for (const [code, status] of Object.entries(refusals)) {
    const { kv, sent } = await simulate(t, inTurn(problem(status, code), { json: LEASE }));
    await kv.lease();
    assert.deepEqual(sent.map(({ body }) => "near" in JSON.parse(body)), [true, false]);
  }
});

test("a home that is down gets no lease from elsewhere", async (t) => {
  const { kv, sent } = await simulate(t, inTurn(NO_MAJORITY));
  await assert.rejects(kv.lease(), { code: "unavailable" });
  assert.ok(sent.every(({ body }) => "near" in JSON.parse(body)));
});
