// Measures the CPU time that a call costs the TypeScript client, and the same request bare `undici.request`.
// It needs a node without TLS and tokens in TETRARCH_ENDPOINTS, and writes the key `cpu`:
//
//   env -C "$(tests/clients/install.sh typescript)/node" node --input-type=module <tests/clients/cpu.mjs

import console from "node:console";
import process from "node:process";
import { connect } from "tetrarch";
import { request } from "undici";

const ROUNDS = 7;
const WARM_ROUNDS = 2;
const CALLS = 1_600;

const url = `http://${process.env.TETRARCH_ENDPOINTS}/v1/ns/default/keys/cpu`;
const value = new Uint8Array(128);
const kv = await connect();
await kv.put("cpu", value);

async function bare(method, body) {
  const response = await request(url, { method, body });
  await response.body.arrayBuffer();
  if (response.statusCode >= 300) throw new Error(`${method} ${url} has the status ${response.statusCode}`);
}

async function microseconds(call, concurrency) {
  const start = process.cpuUsage();
  const repeat = async () => {
    for (let n = 0; n < CALLS / concurrency; n++) await call();
  };
  await Promise.all(Array.from({ length: concurrency }, repeat));
  const { user, system } = process.cpuUsage(start);
  return (user + system) / CALLS;
}

function median(rounds) {
  return rounds.slice(WARM_ROUNDS).sort((a, b) => a - b)[(ROUNDS - WARM_ROUNDS) >> 1];
}

for (const [name, concurrency, ours, theirs] of [
  ["get", 1, () => kv.get("cpu"), () => bare("GET")],
  ["put", 1, () => kv.put("cpu", value), () => bare("PUT", value)],
  ["32 concurrent gets", 32, () => kv.get("cpu"), () => bare("GET")],
]) {
  const rounds = [];
  while (rounds.length < ROUNDS) {
    rounds.push([await microseconds(ours, concurrency), await microseconds(theirs, concurrency)]);
  }
  const [client, undici] = [0, 1].map((side) => median(rounds.map((round) => round[side])));
  const ratio = (client / undici).toFixed(2);
  console.log(`${name}: ${client.toFixed(0)} µs, undici ${undici.toFixed(0)} µs, ratio ${ratio}`);
}
await kv.close();
