// Reads of one key.

import type { CallOptions } from "./abort.js";
import { durationText, encodeKey, type Key } from "./encoding.js";
import { Entry } from "./entry.js";
import { nullIf } from "./errors.js";
import { pastFields, type Past } from "./history.js";
import type { Reply } from "./http.js";
import { keyPath, leasePath } from "./paths.js";
import { send } from "./retry.js";
import type { View } from "./shared.js";
import { required } from "./wire.js";
import type * as wire from "./wire.js";

/** The options of `get`. Besides `signal`, at most one may be given. */
export interface GetOptions extends CallOptions, Past {
  /** The consistency. The default is that of the namespace. */
  read?: "linearizable" | "session" | "stale" | undefined;
  /** Lets any replica respond whose state is at most this old. */
  maxStalenessMs?: number | undefined;
}

export async function get(view: View, key: Key, options: GetOptions): Promise<Entry | null> {
  const bytes = encodeKey(key);
  const reply = await readKey(view, bytes, options);
  return reply && entryOfReply(bytes, reply);
}

export async function ttlMs(view: View, key: Key, { signal }: CallOptions): Promise<number | null> {
  const reply = await readKey(view, encodeKey(key), { signal });
  if (!reply) return null;
  const left = reply.number("kv-expires-in-ms");
  const id = reply.header("kv-lease");
  if (left !== null || id === null) return left ?? Infinity;
  const lease = await nullIf("lease_not_found", send({ ...view, session: null }, { path: leasePath(id), signal }));
  return lease?.parse((body: wire.Lease) => required(body.expires_in_ms ?? body.ttl_ms)) ?? 0;
}

/** Returns whether any replica may serve a read in this mode. */
export function isWeak(read: string | undefined): boolean {
  return read !== undefined && read !== "linearizable";
}

export function readKey(view: View, key: Uint8Array, options: GetOptions): Promise<Reply | null> {
  const { read, maxStalenessMs, signal } = options;
  const past = pastFields(options);
  if ([read, maxStalenessMs, past].filter((choice) => choice !== undefined).length > 1) {
    throw new TypeError("give at most one of read, maxStalenessMs, at, agoMs and version");
  }
  const query =
    maxStalenessMs === undefined
      ? { read, ...past }
      : { read: "bounded", max_staleness: durationText("maxStalenessMs", maxStalenessMs) };
  const path = keyPath(view.namespace, key, query);
  const routing = { keys: [key], mayUseCopy: isWeak(query.read), isKeyRead: true };
  return nullIf("key_not_found", send(view, { path, headers: { accept: "*/*" }, ...routing, signal }));
}

export function entryOfReply(key: Uint8Array, reply: Reply): Entry {
  const common = { etag: reply.etag, context: reply.header("kv-context") };
  if (reply.status === 300) {
    return reply.parse((row: wire.Row) => new Entry(key, null, { ...common, siblings: required(row.siblings) }));
  }
  return new Entry(key, reply.body, {
    ...common,
    revision: reply.number("kv-revision"),
    version: reply.number("kv-version"),
    content_type: reply.header("content-type"),
    lease: reply.header("kv-lease"),
  });
}
