// The driver for the conformance tests in tests/cluster/conformance: one JSON line in, one out.
//
// It uses only the public API, and neither retries nor asserts. Keys and values are bytes, written in Latin-1.

import { once } from "node:events";
import { createInterface } from "node:readline";
import { check, connect, op, TetrarchError } from "tetrarch";
import type { Client, Comparison, Condition, Entry, GetOptions, Lease, Lock, Mirror, Op, Watch } from "tetrarch";

/** The fields of all requests, operations and conditions. Each has only some of them. */
interface Request {
  op: string;
  on: string;
  as: string;
  env: Record<string, string>;
  key: string;
  keys: string[];
  prefix: string;
  value: string;
  amount: string;
  patch: unknown;
  members: string[];
  ops: Request[];
  from: string;
  to: string;
  count: number;
  name: string;
  owner: string;
  when?: Request[];
  then?: Request[];
  otherwise?: Request[];
  timeout_ms?: number;
  token?: string;
  read?: GetOptions["read"];
  version?: number;
  if_match?: string;
  if_absent?: boolean;
  ttl_ms?: number;
  wait?: boolean;
  keep_ttl?: boolean;
  lease?: string;
  context?: string;
  idempotency_key?: string;
  reverse?: boolean;
  limit?: number;
  page_size?: number;
  lock?: string;
  since?: string;
  initial?: boolean;
  wait_ms?: number;
  exists?: boolean;
  etag?: string;
  compare?: Comparison;
}

type Handle = Client | Watch | Mirror | Lease | Lock;

const handles = new Map<string, Handle>();
const clients: Client[] = [];

const stale = (request: Request) => (request.read === "stale" ? request.read : undefined);
const bytes = (text: string) => Buffer.from(text, "latin1");
const latin1 = (value: Uint8Array) => Buffer.from(value).toString("latin1");
const valueOf = (entry: Entry | null) => (entry?.siblings.length === 0 ? latin1(entry.value) : null);
const kv = (r: Request) => handle<Client>(r.on);

function handle<T extends Handle>(name: string): T {
  if (!handles.has(name)) throw new Error(`there is no handle ${name}`);
  return handles.get(name) as T;
}

function keep(r: Request, made: Handle): void {
  handles.set(r.as, made);
}

function describe(entry: Entry | null) {
  if (!entry) return null;
  const siblings = entry.siblings.map(({ value }) => latin1(value));
  return { key: latin1(entry.keyBytes), value: valueOf(entry), etag: entry.etag, context: entry.context, siblings };
}

function operation(r: Request): Op {
  if (r.op === "put") return op.put(bytes(r.key), bytes(r.value));
  if (r.op === "add") return op.add(bytes(r.key), BigInt(r.amount));
  return r.op === "get" ? op.get(bytes(r.key)) : op.delete(bytes(r.key));
}

function condition(r: Request): Condition {
  if (r.lock) return check.holds(handle<Lock>(r.lock));
  if (r.etag) return check.etag(bytes(r.key), r.etag);
  if (r.compare) return check.value(bytes(r.key), r.compare, BigInt(r.amount));
  return r.exists ? check.exists(bytes(r.key)) : check.absent(bytes(r.key));
}

async function collect<T>(items: AsyncIterable<T>, convert: (item: T) => unknown): Promise<unknown[]> {
  const all = [];
  for await (const item of items) all.push(convert(item));
  return all;
}

function failure(error: unknown) {
  if (error instanceof TetrarchError) return { code: error.code, outcome: error.outcome, detail: error.detail };
  if (!(error instanceof TypeError || error instanceof RangeError)) throw error;
  return { code: "argument", outcome: "not_applied", detail: error.message };
}

const commands: Record<string, (r: Request) => unknown> = {
  async connect(r) {
    Object.assign(process.env, r.env);
    try {
      const client = await connect({ timeoutMs: r.timeout_ms });
      clients.push(client);
      keep(r, client);
    } finally {
      for (const name of Object.keys(r.env)) delete process.env[name];
    }
  },
  session: (r) => keep(r, kv(r).session(r.token)),
  session_token: (r) => kv(r).sessionToken,
  close(r) {
    const open = handle(r.on);
    if ("release" in open) return open.release();
    return "revoke" in open ? open.revoke() : open.close();
  },
  get: async (r) => describe(await kv(r).get(bytes(r.key), { read: r.read, version: r.version })),
  async put(r) {
    const { etag, replayed, maybeDuplicate } = await kv(r).put(bytes(r.key), bytes(r.value), {
      ...(r.if_match ? { ifMatch: r.if_match } : {}),
      ifAbsent: r.if_absent,
      ttlMs: r.ttl_ms,
      keepTtl: r.keep_ttl,
      lease: r.lease,
      context: r.context,
      idempotencyKey: r.idempotency_key,
    });
    return { etag, replayed, maybe_duplicate: maybeDuplicate };
  },
  delete: (r) => kv(r).delete(bytes(r.key), r.if_match ? { ifMatch: r.if_match } : {}),
  delete_prefix: (r) => kv(r).deletePrefix(bytes(r.prefix)),
  count: (r) => kv(r).count(bytes(r.prefix)),
  add: async (r) => (await kv(r).add(bytes(r.key), BigInt(r.amount), { ttlMs: r.ttl_ms, keepTtl: r.keep_ttl })).text,
  async add_each(r) {
    const results = await Promise.allSettled(r.keys.map((key) => kv(r).add(bytes(key))));
    return results.map((result) => (result.status === "fulfilled" ? "applied" : failure(result.reason).outcome));
  },
  merge: async (r) => latin1((await kv(r).patch(bytes(r.key), { merge: r.patch })).value),
  set_add: async (r) => void (await kv(r).setAdd(bytes(r.key), r.members)),
  set_remove: async (r) => void (await kv(r).setRemove(bytes(r.key), r.members)),
  async resolve(r) {
    return valueOf(await kv(r).resolve(bytes(r.key), (all) => bytes(all.map((s) => latin1(s.value)).sort().join())));
  },
  async ttl(r) {
    const ms = await kv(r).ttlMs(bytes(r.key));
    return ms === Infinity ? -1 : ms;
  },
  async set_ttl(r) {
    const written = await kv(r).setTtl(bytes(r.key), r.ttl_ms ?? null, r.if_match ? { ifMatch: r.if_match } : {});
    return written && { etag: written.etag };
  },
  scan: (r) =>
    collect(kv(r).scan(bytes(r.prefix), { reverse: r.reverse, limit: r.limit, pageSize: r.page_size }), describe),
  history: (r) => collect(kv(r).history(bytes(r.key)), ({ id, type, entry }) => ({ id, type, value: valueOf(entry) })),
  async rollback(r) {
    const { changes } = await kv(r).rollback({ key: bytes(r.key), version: r.version });
    return changes.map((change) => ({ ...change, key: latin1(op.get(change.key).key) }));
  },
  async batch(r) {
    return (await kv(r).batch(r.ops.map(operation))).map(({ value, error }) => ({
      value: value && latin1(value),
      error: error && { code: error.code, outcome: error.outcome },
    }));
  },
  async txn(r) {
    const { succeeded, results } = await kv(r).txn({
      when: r.when?.map(condition),
      then: r.then?.map(operation),
      otherwise: r.otherwise?.map(operation),
    });
    return { succeeded, values: results.map(({ entry }) => valueOf(entry)) };
  },
  transfer(r) {
    const [from, to] = [bytes(r.from), bytes(r.to)];
    let runs = 0;
    return kv(r).transact(
      [from, to],
      (tx) => {
        tx.put(from, (tx.get(from)?.bigint ?? 0n) - BigInt(r.amount));
        tx.put(to, (tx.get(to)?.bigint ?? 0n) + BigInt(r.amount));
        return ++runs;
      },
      { lock: r.lock ? handle<Lock>(r.lock) : undefined },
    );
  },
  async watch(r) {
    return keep(r, await kv(r).watch(bytes(r.prefix), { since: r.since, initial: r.initial, read: stale(r) }));
  },
  async next(r) {
    const events = [];
    while (events.length < r.count) {
      const { value: event } = await handle<Watch>(r.on).next();
      if (!event) break;
      events.push({ type: event.type, key: latin1(event.keyBytes), value: valueOf(event.entry), cursor: event.cursor });
    }
    return events;
  },
  mirror: async (r) => keep(r, await kv(r).mirror(bytes(r.prefix), { wait: r.wait, read: stale(r) })),
  wait_current: (r) => handle<Mirror>(r.on).waitCurrent(),
  status(r) {
    const { isStale, error } = handle<Mirror>(r.on);
    return { is_stale: isStale, error: error?.code ?? null };
  },
  async snapshots(r) {
    const seen = [];
    for await (const snapshot of handle<Mirror>(r.on)) {
      const pairs = Object.fromEntries([...snapshot.values()].map((entry) => [latin1(entry.keyBytes), valueOf(entry)]));
      seen.push(pairs);
      if (pairs[r.key] === r.value) break;
    }
    return seen;
  },
  async lease(r) {
    const lease = await kv(r).lease({ ttlMs: r.ttl_ms });
    keep(r, lease);
    return { id: lease.id };
  },
  async lock(r) {
    const lock =
      r.wait_ms === undefined
        ? await kv(r).campaign(r.name, r.owner, { ttlMs: r.ttl_ms })
        : await kv(r).lock(r.name, { ttlMs: r.ttl_ms, owner: r.owner, waitMs: r.wait_ms });
    keep(r, lock);
    return { token: lock.token, lease: lock.lease };
  },
  holder: (r) => kv(r).holder(r.name),
  alive(r) {
    const kept = handle<Lease | Lock>(r.on);
    return "held" in kept ? kept.held : kept.alive;
  },
  async wait_lost(r) {
    const { signal } = handle<Lease | Lock>(r.on);
    if (!signal.aborted) await once(signal, "abort");
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line) as Request;
  const command = commands[request.op];
  if (!command) throw new Error(`there is no command ${request.op}`);
  try {
    console.log(JSON.stringify({ ok: (await command(request)) ?? null }));
  } catch (error) {
    console.log(JSON.stringify({ error: failure(error) }));
  }
}
await Promise.all(clients.map((client) => client.close()));
