// The installed tarball, as module systems, compilers and bundlers load it. tests/clients/check.sh runs this file.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { join, resolve } from "node:path";
import { after, test } from "node:test";
import { promisify } from "node:util";
import { build } from "esbuild";
import * as source from "../src/index.js";

const directory = await mkdtemp(resolve("../node/package-"));
after(() => rm(directory, { recursive: true }));

/** Prints the result of a call to a server of its own, and must then exit without closing the client. */
const PROGRAM = `
  const server = createServer((_, response) => response.writeHead(401).end()).listen(0, "127.0.0.1", async () => {
    const kv = await connect({ endpoints: "127.0.0.1:" + server.address().port });
    await kv.get("k").catch((error) => console.log(error.name, error instanceof AuthError, "require" in globalThis));
    server.close();
  });`;
const IMPORTS = 'import { createServer } from "node:http"; import { AuthError, connect } from "tetrarch";';
const REQUIRES = 'const { createServer } = require("node:http"), { AuthError, connect } = require("tetrarch");';
const PRINTED = "AuthError true false";

async function save(name: string, text: string): Promise<string> {
  await writeFile(join(directory, name), text);
  return join(directory, name);
}

async function node(...args: string[]): Promise<string> {
  return (await promisify(execFile)(process.execPath, args, { cwd: directory, timeout: 120_000 })).stdout.trim();
}

test("require needs no support for ES modules, which Jest lacks", async () => {
  assert.equal(await node("--no-require-module", await save("plain.cjs", REQUIRES + PROGRAM)), PRINTED);
});

test("import and require give the same classes", async () => {
  const program = `import * as imported from "tetrarch"; import { createRequire } from "node:module";
    const required = createRequire(import.meta.url)("tetrarch");
    console.log(Object.keys(imported).filter((name) => imported[name] === required[name]).join());`;
  assert.equal(await node(await save("both.mjs", program)), Object.keys(source).join());
});

for (const [format, extension] of [["esm", "mjs"], ["cjs", "cjs"]] as const) {
  test(`a minified ${format} bundle runs`, async () => {
    const outfile = join(directory, `bundle.${extension}`);
    const stdin = { contents: IMPORTS + PROGRAM, resolveDir: directory };
    const { warnings } = await build({ stdin, outfile, format, bundle: true, minify: true, platform: "node" });
    assert.deepEqual([warnings, await node(outfile)], [[], PRINTED]);
  });
}

test("a worker thread and a cluster's worker have clients of their own", async () => {
  const program = `import cluster from "node:cluster"; import { isMainThread, Worker } from "node:worker_threads";
    if (cluster.isWorker || !isMainThread) { ${PROGRAM} server.on("close", () => cluster.worker?.disconnect()); }
    else await connect({ endpoints: "unused.test:1" }), cluster.fork(), new Worker(new URL(import.meta.url));`;
  assert.equal(await node(await save("workers.mjs", IMPORTS + program)), `${PRINTED}\n${PRINTED}`);
});

test("tsc finds the types for CommonJS", async () => {
  const flags = "--noEmit --strict --skipLibCheck --module commonjs --target es2022 --lib es2022".split(" ");
  const program = 'import { connect, type Client } from "tetrarch"; export const kv: Promise<Client> = connect();';
  await node(resolve("node_modules/typescript/bin/tsc"), ...flags, await save("types.ts", program));
});
