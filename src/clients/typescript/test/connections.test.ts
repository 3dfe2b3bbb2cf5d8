// The pool of connections, on real sockets.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import dns from "node:dns";
import { once } from "node:events";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer, type RequestListener, type Server, type ServerResponse } from "node:http";
import { createServer as createTlsServer } from "node:https";
import { createConnection, type AddressInfo, type Socket } from "node:net";
import { test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import type { TLSSocket } from "node:tls";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { Worker } from "node:worker_threads";
import { Client as Connection } from "undici";
import { NDJSON } from "../src/http.js";
import { connect, type ConnectOptions } from "../src/index.js";
import { temporaryFile } from "./support.js";

const HANG_MS = 20_000;

async function until(condition: () => boolean): Promise<void> {
  for (const start = Date.now(); !condition(); await sleep(5)) assert.ok(Date.now() - start < HANG_MS, `${condition}`);
}

async function serve(t: TestContext, listener: RequestListener, server: Server = createServer()) {
  const sockets: Socket[] = [];
  server.keepAliveTimeout = 0;
  server.on("request", (_, response) => response.setHeader("request-id", "1"));
  server.on("request", listener).on("connection", (socket) => sockets.push(socket));
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => (server.close(), server.closeAllConnections()));
  const { port } = server.address() as AddressInfo;
  const open = async (options: ConnectOptions = {}) => {
    const kv = await connect({ endpoints: `127.0.0.1:${port}`, endpointsOnly: true, timeoutMs: HANG_MS, ...options });
    t.after(() => kv.close());
    return kv;
  };
  return { port, sockets, open };
}

/** Writes a self-signed certificate, which is also the CA. */
function issue(name: string, { caFile, certFile, keyFile }: Record<"caFile" | "certFile" | "keyFile", string>) {
  const request = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=${name} -addext`.split(" ");
  const files = ["-keyout", keyFile, "-out", certFile];
  execFileSync("openssl", [...request, "subjectAltName=IP:127.0.0.1", ...files], { stdio: "pipe" });
  writeFileSync(caFile, readFileSync(certFile));
  return { cert: readFileSync(certFile, "utf8"), key: readFileSync(keyFile, "utf8") };
}

async function tlsFiles(t: TestContext) {
  const caFile = await temporaryFile(t, "");
  return { caFile, certFile: `${caFile}.cert`, keyFile: `${caFile}.key` };
}

for (const fate of ["silent", "reset"]) {
  test(`one ${fate} connection discards the idle ones, but not the busy ones`, async (t) => {
    const dead = new Set<Socket>();
    let tries = 0;
    let busy: ServerResponse | undefined;
    const { sockets, open } = await serve(t, ({ socket, url }, response) => {
      if (url?.endsWith("busy")) busy = response;
      else if (!dead.has(socket)) response.end();
      else if (++tries && fate === "reset") socket.resetAndDestroy();
    });
    const kv = await open();
    await Promise.all(Array.from({ length: 50 }, () => kv.get("k")));
    const slow = kv.withTimeout(600_000).get("busy");
    await until(() => busy !== undefined);
    sockets.forEach((socket) => dead.add(socket));
    await kv.withTimeout(fate === "silent" ? 5000 : HANG_MS).get("k");
    busy?.end("late");
    assert.deepEqual([tries, (await slow)?.text], [1, "late"]);
  });
}

test("a name lookup outlasts the try that began it, is shared, and is not kept", async (t) => {
  const { port, open } = await serve(t, (_, response) => void response.end());
  const { lookup } = dns;
  const answers: (() => void)[] = [];
  const { mock } = t.mock.method(dns, "lookup", (_: string, options: object, done: () => void) => {
    answers.push(() => lookup("127.0.0.1", options, done));
  });
  const kv = await open({ endpoints: `kv.test:${port}` });
  const unsent = { code: "unreachable", outcome: "not_applied" };
  for (let n = 0; n < 3 || answers.length === 0; n++) await assert.rejects(kv.withTimeout(20).put("k", "v"), unsent);
  assert.equal(answers.length, 1);
  answers[0]?.();
  await kv.put("k", "v");
  mock.mockImplementation((_: string, options: object, done: () => void) => lookup("127.0.0.1", options, done));
  const before = mock.callCount();
  await Promise.all(Array.from({ length: 50 }, () => kv.get("k")));
  assert.ok(mock.callCount() > before);
});

test("a call names the failure of a setup that outlasted its try", async (t) => {
  const answers: ((error: Error) => void)[] = [];
  t.mock.method(dns, "lookup", (_: string, __: object, done: () => void) => void answers.push(done));
  const kv = await connect({ endpoints: "kv.test:1", timeoutMs: 20 });
  t.after(() => kv.close());
  while (answers.length === 0) await assert.rejects(kv.get("k"), { code: "unreachable" });
  answers[0]?.(new Error("EAI_AGAIN"));
  await sleep(20);
  await assert.rejects(kv.get("k"), { code: "unreachable", message: /EAI_AGAIN/ });
});

test("an address that drops packets does not keep the process running for long", async (t) => {
  const acceptNothing = `const server = require("node:net").createServer().listen(0, "127.0.0.1", 1, () => {
    require("node:worker_threads").parentPort.postMessage(server.address().port);
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
  });`;
  const worker = new Worker(acceptNothing, { eval: true });
  const [port] = await once(worker, "message");
  const backlog = [1, 2].map(() => createConnection(port, "127.0.0.1"));
  t.after(() => (backlog.forEach((socket) => socket.destroy()), worker.terminate()));
  await Promise.all(backlog.map((socket) => once(socket, "connect")));
  const kv = await connect({ endpoints: `127.0.0.1:${port}`, timeoutMs: 20 });
  t.after(() => kv.close());
  await assert.rejects(kv.get("k"));
  await until(() => !process.getActiveResourcesInfo().includes("ConnectWrap"));
});

test("an error page that is too long to read does not keep its connection", async (t) => {
  const { sockets, open } = await serve(t, (_, response) => void response.writeHead(403).write(Buffer.alloc(300_000)));
  await assert.rejects((await open()).get("k"), { status: 403 });
  await until(() => sockets[0]?.closed === true);
});

test("a write succeeds once if its connection has expired while the event loop was blocked", async (t) => {
  let requests = 0;
  const { sockets, open } = await serve(t, (_, response) => {
    requests++;
    // undici keeps the connection two seconds less.
    response.setHeader("connection", "keep-alive").setHeader("keep-alive", "timeout=3").end();
  });
  const kv = await open();
  await kv.put("k", "1");
  await sleep(20);
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1100);
  await kv.put("k", "2");
  assert.deepEqual([requests, sockets.length], [2, 2]);
});

test("new connections use changed TLS files, unless those are broken", async (t) => {
  const { caFile, certFile, keyFile } = await tlsFiles(t);
  const old = issue("old", { caFile, certFile, keyFile });
  const server = createTlsServer({ ...old, requestCert: true, rejectUnauthorized: false });
  const showClient: RequestListener = ({ socket }, response) =>
    void response.setHeader("connection", "close").end((socket as TLSSocket).getPeerCertificate().subject.CN);
  const kv = await (await serve(t, showClient, server)).open({ caFile, certFile, keyFile });
  assert.equal((await kv.get("k"))?.text, "old");
  const renewed = issue("new", { caFile, certFile, keyFile });
  server.setSecureContext(renewed);
  assert.equal((await kv.get("k"))?.text, "new");
  const cut = old.cert + renewed.cert.slice(0, 99);
  for (const [file, broken] of [[keyFile, old.key], [caFile, cut], [caFile, ""], [certFile, null]] as const) {
    const intact = readFileSync(file);
    if (broken === null) rmSync(file);
    else writeFileSync(file, broken);
    assert.equal((await kv.get("k"))?.text, "new");
    writeFileSync(file, intact);
  }
});

test("a certificate that TLS 1.3 demands after the handshake is named, and nothing is applied", async (t) => {
  const files = await tlsFiles(t);
  const server = createTlsServer({ ...issue("node", files), requestCert: true, minVersion: "TLSv1.3" });
  const kv = await (await serve(t, () => assert.fail(), server)).open({ caFile: files.caFile, timeoutMs: 2000 });
  await assert.rejects(kv.put("k", "v"), { outcome: "not_applied", message: /requires a client certificate/ });
});

test("a certificate alert on a used connection leaves a write unknown", async (t) => {
  const files = await tlsFiles(t);
  const server = createTlsServer(issue("node", files));
  const alert = Object.assign(new Error("certificate expired"), { code: "ERR_SSL_SSLV3_ALERT_CERTIFICATE_EXPIRED" });
  const senders: Socket[] = [];
  const noteSender = (message: unknown) => void senders.push((message as { socket: Socket }).socket);
  subscribe("undici:client:sendHeaders", noteSender);
  t.after(() => unsubscribe("undici:client:sendHeaders", noteSender));
  const answerOnce: RequestListener = (_, response) => {
    if (senders.length === 1) response.end();
    else senders.at(-1)!.destroy(alert);
  };
  const kv = await (await serve(t, answerOnce, server)).open({ ...files, timeoutMs: 2000 });
  await kv.put("k", "1");
  await assert.rejects(kv.put("k", "2"), { outcome: "unknown", message: /refused the client certificate/ });
  assert.equal(senders[0], senders[1]);
});

test("a mirror that gets 401 for its certificate connects again with the renewed file", async (t) => {
  t.mock.method(process, "emitWarning", () => {});
  const files = await tlsFiles(t);
  const server = createTlsServer({ ...issue("old", files), requestCert: true, rejectUnauthorized: false });
  const acceptNew: RequestListener = ({ socket }, response) => {
    if ((socket as TLSSocket).getPeerCertificate().subject.CN === "new") {
      response.setHeader("content-type", NDJSON).write('{"type":"synced","cursor":"c"}\n');
    } else {
      response.writeHead(401, { "content-type": "application/problem+json" });
      response.end('{"code":"unauthenticated","outcome":"not_applied"}');
    }
  };
  const kv = await (await serve(t, acceptNew, server)).open(files);
  const mirror = await kv.mirror("", { wait: false });
  await until(() => mirror.error?.code === "unauthenticated");
  issue("new", { ...files, caFile: `${files.caFile}.unused` });
  await until(() => !mirror.isStale);
});

test("closing a watch opens no connection", async (t) => {
  const { sockets, open } = await serve(t, (_, response) => response.setHeader("content-type", NDJSON).flushHeaders());
  const kv = await open();
  const [watch] = [await kv.watch("", { since: "s" }), await kv.watch("", { since: "s" })];
  watch.close();
  await until(() => sockets[0]?.closed === true);
  // The server accepts in order, so a needless connection would come before that of the next client.
  await (await open()).watch("", { since: "s" });
  assert.equal(sockets.length, 3);
});

test("a dropped client frees its sockets, unless a view or a mirror is left", async (t) => {
  setFlagsFromString("--expose-gc");
  const collectGarbage = runInNewContext("gc") as () => void;
  const sockets = new Map<string | undefined, Socket>();
  const { port } = await serve(t, ({ url, socket }, response) => {
    sockets.set(url?.split(/[/?]/)[5], socket);
    if (url?.includes("watch")) response.setHeader("content-type", NDJSON).write('{"type":"synced","cursor":"c"}\n');
    else response.end();
  });
  const use = async (key: string) => {
    const kv = await connect({ endpoints: `127.0.0.1:${port}` });
    await kv.get(key);
    return kv.namespace("n");
  };
  const view = await use("view");
  const mirror = new WeakRef(await use("mirror").then((kv) => kv.mirror()));
  t.after(() => mirror.deref()?.close());
  await use("dropped").then(() => {});
  await until(() => (collectGarbage(), sockets.get("dropped")!.closed));
  await view.get("k");
  assert.deepEqual([sockets.get("view")?.closed, mirror.deref()?.isLoaded], [false, true]);
});

test("a port that browsers block is dialled", async (t) => {
  const lookup = t.mock.method(dns, "lookup", () => {});
  const kv = await connect({ endpoints: "kv.test:10080", timeoutMs: HANG_MS });
  const call = assert.rejects(kv.get("k"), { code: "closed" });
  await until(() => lookup.mock.callCount() > 0);
  await Promise.all([call, kv.close()]);
});

test("a runtime that cannot run the HTTP library is not an outage", async (t) => {
  const kv = await (await serve(t, (_, response) => void response.end())).open();
  t.mock.method(Connection.prototype, "dispatch", () => assert.fail(new TypeError("not a function")));
  await assert.rejects(kv.get("k"), { name: "TypeError", message: /needs Node\.js/ });
});

test("a large body waits for its reader, and arrives whole", async (t) => {
  const value = Buffer.alloc(3_000_000, "abc");
  const { sockets, open } = await serve(t, (_, response) => void response.end(value));
  const kv = await open();
  for (let n = 0; n < 2; n++) assert.ok(value.equals((await kv.get("k"))!.value));
  assert.equal(sockets.length, 1);
});

test("the error of a server without TLS says what to write", async (t) => {
  const { port, open } = await serve(t, (_, response) => response.end());
  const kv = await open({ endpoints: `https://127.0.0.1:${port}`, token: "t", timeoutMs: 2000 });
  await assert.rejects(kv.get("k"), { code: "unreachable", message: new RegExp(`write http://127.0.0.1:${port}`) });
});
