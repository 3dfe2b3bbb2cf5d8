// Calls about ranges of keys.

import type { CallOptions } from "./abort.js";
import { atLeast, decodeKey, encodeKey, encodePrefix, type Key } from "./encoding.js";
import { entryOf, keyOf, type Entry } from "./entry.js";
import { amend, TetrarchError } from "./errors.js";
import { PAGE_SIZE_DEFAULT, STEP_MS } from "./limits.js";
import { keyQuery, namespacePath, withQuery, type Query } from "./paths.js";
import { isWeak } from "./reads.js";
import { abortedWrite, idempotent, send, type Call } from "./retry.js";
import type { View } from "./shared.js";
import { required } from "./wire.js";
import type * as wire from "./wire.js";

/** The options of `count`. */
export interface CountOptions extends CallOptions {
  /** The consistency. With `stale`, the call needs no leader. */
  read?: "linearizable" | "session" | "stale" | undefined;
}

/** The options of `scan` and `keys`. */
export interface ScanOptions extends CountOptions {
  /** Only keys from this one on. */
  start?: Key | undefined;
  /** Only keys before this one. */
  end?: Key | undefined;
  /** Descending order. */
  reverse?: boolean | undefined;
  /** The most keys in total. */
  limit?: number | undefined;
  /** Reads all groups at one point in time. */
  snapshot?: boolean | undefined;
  /** The most keys of one request. */
  pageSize?: number | undefined;
}

/** Yields the items of all pages. Each page is a call of its own, and may be empty. */
export async function* paginate<Page, Item>(
  view: View,
  path: string,
  { read, signal }: CountOptions,
  itemsOf: (page: Page) => Item[],
): AsyncGenerator<Item> {
  let cursor: string | undefined;
  do {
    const reply = await send(view, { path: withQuery(path, { read, cursor }), mayUseCopy: isWeak(read), signal });
    const page = reply.parse((body: Page & { next?: string }) => ({ items: itemsOf(body), next: body.next }));
    yield* page.items;
    cursor = page.next;
  } while (cursor);
}

export function scan(view: View, prefix: Key, options: ScanOptions): AsyncGenerator<Entry> {
  return scanRows(view, prefixQuery(prefix), options, entryOf);
}

export function keys(view: View, prefix: Key, options: ScanOptions): AsyncGenerator<string> {
  return scanRows(view, { ...prefixQuery(prefix), fields: "key" }, options, (row) => decodeKey(keyOf(row)));
}

export async function count(view: View, prefix: Key, { read, signal }: CountOptions): Promise<number> {
  const path = namespacePath(view.namespace, "keys", { ...prefixQuery(prefix), read, fields: "count" });
  return runSteps(view, { path, mayUseCopy: isWeak(read), signal }, "count");
}

export async function deletePrefix(view: View, prefix: Key, { signal }: CallOptions): Promise<number> {
  const path = namespacePath(view.namespace, "keys", prefixQuery(encodeKey(prefix)));
  const headers = { "kv-confirm": "prefix" };
  return runSteps(view, { method: "DELETE", path, headers, kind: "deletePrefix", signal, ...idempotent() }, "deleted");
}

/** The response to a step of a count or a deletion. */
interface Step {
  count?: number;
  deleted?: number;
  next?: string;
}

/** Repeats a call until its response has no cursor. A node that knows no steps does all the work in the first one. */
async function runSteps(view: View, call: Call, field: "count" | "deleted"): Promise<number> {
  const read = (body: Step): [number, string | undefined] => [required(body[field]), body.next];
  let keys: number;
  let cursor: string | undefined;
  do {
    const headers: Record<string, string> = { "kv-step-ms": String(STEP_MS) };
    if (cursor) headers["kv-step-cursor"] = cursor;
    try {
      [keys, cursor] = (await send(view, { ...call, headers: { ...call.headers, ...headers } })).parse(read);
    } catch (error) {
      const isApplied = error instanceof TetrarchError && error.outcome === "applied";
      if (!call.isWrite || !(cursor || isApplied)) throw error;
      // A step has deleted keys, and others may be left.
      const failure = error instanceof TetrarchError ? error : abortedWrite(error);
      throw amend(failure, { outcome: "unknown", idempotencyKey: call.idempotencyKey });
    }
  } while (cursor);
  return keys;
}

/** Returns the parameter for a prefix, or none for all keys. */
export function prefixQuery(prefix: Key): Query {
  return encodePrefix(prefix).length === 0 ? {} : keyQuery("prefix", prefix);
}

async function* scanRows<Item>(
  view: View,
  query: Query,
  options: ScanOptions,
  convert: (row: wire.Row) => Item,
): AsyncGenerator<Item> {
  let left = Math.floor(atLeast(0, "limit", options.limit ?? Infinity));
  if (left === 0) return;
  const pageSize = atLeast(1, "pageSize", options.pageSize ?? PAGE_SIZE_DEFAULT);
  const path = namespacePath(view.namespace, "keys", {
    ...query,
    ...keyQuery("start", options.start),
    ...keyQuery("end", options.end),
    reverse: options.reverse,
    snapshot: options.snapshot,
    limit: left < pageSize ? left : options.pageSize,
  });
  for await (const item of paginate(view, path, options, (page: { items: wire.Row[] }) => page.items.map(convert))) {
    yield item;
    if (--left === 0) return;
  }
}
