// Routing and members on scripted nodes, and the HTTP library on real connections.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type RequestListener } from "node:http";
import { createServer as createTcpServer, type AddressInfo } from "node:net";
import { test, type TestContext } from "node:test";
import { gzipSync } from "node:zlib";
import { readBody } from "../src/body.js";
import { systemClock } from "../src/clock.js";
import { Http } from "../src/http.js";
import { loadSettings } from "../src/settings.js";
import { createTransport } from "../src/transport.js";
import { inTurn, members, problem, simulate, type Answer, type Sent } from "./support.js";

/** A cluster of a and b, in which b leads the only group. */
function cluster({ path }: Sent, idAtB = "c"): Answer {
  if (path === "/v1/cluster/members") return members(["a:1", "b:1"]);
  if (path.startsWith("/v1/namespaces/")) return { json: { id: 2, mode: "linearizable", layout: "spread" } };
  const groups = [{ id: 1, leader: 2, slots: [[0, 16383]] }];
  return { json: { cluster: "c", nodes: [{ id: 2, address: "b:1" }], groups }, headers: { "kv-cluster": idAtB } };
}

test("a further namespace uses the known groups", async (t) => {
  const script = inTurn({ headers: { "kv-group": "1", "kv-leader": "http://b:1" } });
  const { kv, sent, asked, pass } = await simulate(t, script, { endpoints: "a:1", background: cluster });
  for (const name of ["default", "other"]) {
    for (let n = 0; n < 10; n++) await Promise.all([kv.namespace(name).put("k", "v"), pass(300)]);
    assert.equal(sent.at(-1)?.host, "b");
  }
  assert.equal(asked.filter(({ path }) => path === "/v1/cluster").length, 1);
});

const ROUTING = [
  { name: "go to a checked leader", host: "b", reads: 1 },
  { name: "avoid another cluster", id: "other", host: "a", reads: 1 },
  { name: "stay in their zone", headers: { "kv-leader-zone": "writers" }, host: "a", reads: 1 },
  { name: "obey endpointsOnly", endpointsOnly: true, host: "a", reads: 0 },
  { name: "reread wrong routes once a second", group: "9", host: "b", reads: 3 },
];
for (const { name, id, headers, group = "1", endpointsOnly, host, reads } of ROUTING) {
  test(`calls ${name}`, async (t) => {
    const script = inTurn({ headers: { "kv-group": group, "kv-leader": "http://b:1", ...headers } });
    const options = { endpoints: "a:1", token: "t", endpointsOnly, background: (sent: Sent) => cluster(sent, id) };
    const { kv, sent, asked, pass } = await simulate(t, script, options);
    for (let n = 0; n < 10; n++) await Promise.all([kv.put("k", "v"), pass(300)]);
    assert.equal(sent.at(-1)?.host, host);
    assert.equal(asked.filter(({ path }) => path === "/v1/cluster").length, reads);
    assert.ok(asked.every((request) => request.host === "a" || !request.headers.authorization));
  });
}

test("a member replaces the endpoint until that is ready again", async (t) => {
  let frozen = "";
  const script = (sent: Sent) => (sent.host === frozen ? "frozen" : { json: { count: 0 } });
  const background = (sent: Sent) => (sent.host === frozen ? "frozen" : cluster(sent));
  const { kv, sent, pass } = await simulate(t, script, { endpoints: "a:1", background });
  for (frozen of ["", "a", "", ""]) await Promise.all([kv.count(), pass(10_000)]);
  assert.equal(sent.map(({ host }) => host).join(""), "aabba");
});

test("polling pauses after a 401 until a call succeeds", async (t) => {
  const { kv, asked, pass } = await simulate(t, inTurn({ json: { count: 0 } }), { background: () => problem(401, "") });
  for (let n = 0; n < 2; n++) await Promise.all([kv.count(), pass(20_000)]);
  const polls = asked.filter(({ path }) => path === "/v1/cluster/members");
  assert.deepEqual(polls.map(({ at }) => at), [1000, 21_000]);
});

const HANG_MS = 60_000;

async function listen(t: TestContext, listener: RequestListener) {
  const server = createServer(listener).listen(0, "127.0.0.1");
  server.prependListener("request", (_, response) => response.setHeader("request-id", "1"));
  await once(server, "listening");
  const address = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const settings = await loadSettings({ endpoints: address }, {});
  const transport = createTransport(settings);
  const http = new Http(transport, systemClock, settings.token, t.signal);
  const stop = () => (server.close(), server.closeAllConnections());
  t.after(() => (transport.close(), stop()));
  const put = (path: string) => http.send(address, { method: "PUT", path, body: "v" }, HANG_MS, []);
  return { stop, http, address, put };
}

test("a request that the server dies on is unknown, the next unsent", async (t) => {
  const { put, stop } = await listen(t, ({ url }, response) => void (url === "/die" ? stop() : response.end()));
  await put("/");
  // Lets the connection return to the pool: libraries like to resend what fails on a reused one.
  await new Promise(setImmediate);
  await assert.rejects(put("/die"), { code: "no_response", outcome: "unknown" });
  await assert.rejects(put("/"), { code: "unreachable", outcome: "not_applied" });
});

test("a cut body is no response, and a redirect is not followed", async (t) => {
  const { put } = await listen(t, ({ url }, response) => {
    if (url === "/cut") response.writeHead(200, { "content-length": 9 }).write("1", () => response.destroy());
    else response.writeHead(307, { location: "/cut", etag: 'W/"1"', "kv-session": "s".repeat(30_000) }).end();
  });
  await assert.rejects(put("/cut"), { code: "no_response" });
  const { status, etag } = await put("/");
  assert.deepEqual([status, etag], [307, '"1"']);
});

test("repeated headers are joined, and those of an interim response are left out", async (t) => {
  const { put } = await listen(t, (_, response) => {
    response.writeEarlyHints({ link: "</a>; rel=preload", "x-list": "early" });
    response.setHeader("X-List", ["a ", "b"]).end();
  });
  assert.equal((await put("/")).header("x-list"), "a, b");
});

// undici 6.21 returns the part that has arrived, as if it were the whole value.
test("a cut chunked body on a closing connection is no response", async (t) => {
  const { put } = await listen(t, ({ socket }, response) => {
    response.writeHead(200, { connection: "close" }).write("1", () => socket.end());
  });
  await assert.rejects(put("/"), { code: "no_response" });
});

test("an abort in the TLS handshake ends the request as unsent", async (t) => {
  const controller = new AbortController();
  const silent = createTcpServer().listen(0, "127.0.0.1");
  await once(silent, "listening");
  const { http } = await listen(t, () => {});
  const address = `https://127.0.0.1:${(silent.address() as AddressInfo).port}`;
  const sending = http.send(address, { method: "PUT", path: "/" }, HANG_MS, [controller.signal]);
  const [socket] = await once(silent, "connection");
  t.after(() => silent.close() && socket.destroy());
  controller.abort(new Error("stopped"));
  await assert.rejects(sending, { outcome: "not_applied", detail: /stopped/ });
});

test("a stream that breaks before it is read fails only its reader", async (t) => {
  const { http, address, put, stop } = await listen(t, (_, response) => void response.write("1"));
  const { stream } = await http.send(address, { path: "/", isStream: true }, HANG_MS, []);
  stop();
  await assert.rejects(put("/"));
  await assert.rejects(readBody(stream ?? [], 9));
});

test("a compressed body is not taken for the value", async (t) => {
  const compress: RequestListener = (_, response) => response.setHeader("content-encoding", "gzip").end(gzipSync("1"));
  const { put } = await listen(t, compress);
  assert.equal(Buffer.from((await put("/")).body).toString(), "1");
});
