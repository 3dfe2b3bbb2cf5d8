// A client on a simulated clock and scripted nodes, so that no test waits.

import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { Client } from "../src/client.js";
import { sleep, type Clock } from "../src/clock.js";
import { loadHash } from "../src/hash.js";
import { NDJSON } from "../src/http.js";
import { loadSettings, type ConnectOptions } from "../src/settings.js";
import { Shared } from "../src/shared.js";
import type { RawRequest, RawResponse, Transport } from "../src/transport.js";

export const hash = await loadHash();

/** The clock stops here, so that a test that would wait for ever fails. */
const SIMULATED_MS_MAX = 3_600_000;

/** Jumps to the next timer whenever nothing else can run. */
class SimulatedClock implements Clock {
  suspendedMs = 0;
  #now = 0;
  #isScheduled = false;
  readonly #timers = new Set<{ at: number; callback: () => void; mode?: string }>();

  now = () => this.#now;
  wall = () => this.#now + this.suspendedMs;

  after(ms: number, callback: () => void, mode?: string): () => void {
    const timer = { at: this.#now + Math.max(1, Math.ceil(ms)), callback, mode };
    this.#timers.add(timer);
    this.#schedule();
    return () => void this.#timers.delete(timer);
  }

  #schedule(): void {
    if (!this.#isScheduled) setImmediate(() => this.#fire());
    this.#isScheduled = true;
  }

  #fire(): void {
    this.#isScheduled = false;
    const timers = [...this.#timers];
    if (timers.every(({ mode }) => mode === "background")) return;
    const next = timers.reduce((a, b) => (b.at < a.at ? b : a));
    if (next.at > SIMULATED_MS_MAX) return;
    this.#timers.delete(next);
    this.#now = next.at;
    next.callback();
    this.#schedule();
  }
}

export interface Sent {
  host: string;
  method: string;
  path: string;
  headers: Record<string, string>;
  body: string;
  at: number;
}

interface Scripted {
  status?: number;
  headers?: Record<string, string>;
  json?: unknown;
  /** Leaves out the `request-id` that every node sends. */
  isFromProxy?: boolean;
  /** Objects are sent as lines and strings as they are. A number is a pause. */
  lines?: (object | string | number)[];
}

/** A response, a refused connection, a response that is lost, or none ever. */
export type Answer = Scripted | "refused" | "lost" | "frozen";
type Script = (sent: Sent) => Answer;

export function problem(status: number, code: string, outcome = "not_applied", more = {}): Scripted {
  const headers = { "content-type": "application/problem+json" };
  return { status, headers, json: { code, outcome, detail: code, ...more } };
}

export function members(addresses: string[]): Scripted {
  return { json: { cluster: "c", epoch: 1, addresses } };
}

/** Gives the answers in turn, and repeats the last. */
export function inTurn(...answers: Answer[]): Script {
  return () => (answers.length > 1 ? answers.shift() : answers[0]) ?? {};
}

class Nodes implements Transport {
  readonly clock = new SimulatedClock();
  /** The requests of calls, and those of the client's background tasks. */
  readonly sent: Sent[] = [];
  readonly asked: Sent[] = [];

  constructor(
    private readonly script: Script,
    private readonly background: Script,
  ) {}

  async send(address: string, { method, path, headers, body = "", signal, onSend }: RawRequest): Promise<RawResponse> {
    signal.throwIfAborted();
    const host = new URL(address).hostname;
    const sent = { host, method, path, headers, body: Buffer.from(body).toString(), at: this.clock.now() };
    const isOfCall = /^\/v1\/(ns|leases)/.test(path);
    (isOfCall ? this.sent : this.asked).push(sent);
    const answer = isOfCall ? this.script(sent) : this.background(sent);
    if (answer !== "refused") onSend();
    if (answer === "frozen") await sleep(this.clock, Infinity, signal);
    if (typeof answer === "string") throw new Error(answer);
    const all = new Map(Object.entries({ ...(answer.lines && { "content-type": NDJSON }), ...answer.headers }));
    if (!answer.isFromProxy) all.set("request-id", "1");
    return { status: answer.status ?? 200, headers: all, chunks: this.#chunks(answer, signal) };
  }

  async *#chunks({ json, lines = [] }: Scripted, signal: AbortSignal) {
    for (const line of lines) {
      if (typeof line === "number") await sleep(this.clock, line, signal);
      else yield Buffer.from(typeof line === "string" ? line : `${JSON.stringify(line)}\n`);
      signal.throwIfAborted();
    }
    if (json !== undefined) yield Buffer.from(JSON.stringify(json));
  }

  discardIdle(): void {}
  close(): void {}
}

export async function simulate(t: TestContext, script: Script, options: ConnectOptions & { background?: Script } = {}) {
  const nodes = new Nodes(script, options.background ?? (() => problem(404, "not_found")));
  const { clock, sent, asked } = nodes;
  const warnings: string[] = [];
  t.mock.method(process, "emitWarning", (warning: string) => warnings.push(warning));
  const settings = await loadSettings({ endpoints: "a:1,b:1", ...options }, {});
  const kv = Client.owning(new Shared(settings, nodes, clock, hash));
  t.after(() => kv.close());
  return { kv, sent, asked, warnings, clock, pass: (ms: number) => sleep(clock, ms) };
}

export async function collect<T>(items: AsyncIterable<T>, count = Infinity): Promise<T[]> {
  const all = [];
  for await (const item of items) {
    if (all.push(item) === count) break;
  }
  return all;
}

export async function temporaryFile(t: TestContext, content: string): Promise<string> {
  const directory = await mkdtemp(join(tmpdir(), "tetrarch-"));
  t.after(() => rm(directory, { recursive: true }));
  await writeFile(join(directory, "file"), content);
  return join(directory, "file");
}
