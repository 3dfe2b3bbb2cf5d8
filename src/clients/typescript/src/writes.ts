// Writes of one key.

import type { CallOptions } from "./abort.js";
import { durationText, encodeJson, encodeKey, encodeValue, type Key, type Value } from "./encoding.js";
import { Content, Entry, type Sibling } from "./entry.js";
import { nullIf } from "./errors.js";
import type { Reply } from "./http.js";
import { TTL_MIN_MS } from "./limits.js";
import { leaseId, ttlText, type TtlOptions, type ValueOptions } from "./ops.js";
import { keyPath } from "./paths.js";
import { entryOfReply, readKey } from "./reads.js";
import { idempotent, Tries, type Call } from "./retry.js";
import type { View } from "./shared.js";

/** The options of every write of one key. */
export interface WriteOptions extends CallOptions {
  /** Throws `ConflictError` unless the key has this ETag; `*` stands for any. Null or undefined is a `TypeError`. */
  ifMatch?: string | null;
  /** In an eventual namespace: the number of nodes that must have the write on disk. */
  ack?: number | undefined;
  /** Makes this call a retry of an earlier one with the same key. Default: a random key. */
  idempotencyKey?: string | undefined;
}

/** The options of `delete`. */
export interface DeleteOptions extends WriteOptions {
  /** In an eventual namespace: the context of the read whose values this write replaces. */
  context?: string | null | undefined;
}

/** The options of `put`. */
export interface PutOptions extends DeleteOptions, ValueOptions {
  /** Throws `ConflictError` if the key exists. */
  ifAbsent?: boolean | undefined;
}

/** The options of `add` and `patch`. */
export interface PatchOptions extends WriteOptions, TtlOptions {}

/** The options of `setAdd` and `setRemove`. */
export type SetOptions = Omit<WriteOptions, "ifMatch">;

/** The options of `setTtl`. */
export type SetTtlOptions = Omit<WriteOptions, "ack">;

/** An acknowledged write. */
export interface Written {
  /** The key's new ETag. */
  readonly etag: string | null;
  /** The revision of the write. */
  readonly revision: number | null;
  /** In an eventual namespace: the context for a write that replaces this one. */
  readonly context: string | null;
  /** In an eventual namespace: the id of the write. */
  readonly receipt: string | null;
  /** Whether an earlier try made the write. */
  readonly replayed: boolean;
  /** In an eventual namespace: whether a node whose response was lost may have made the write too, until that is taken back. */
  readonly maybeDuplicate: boolean;
}

/** An acknowledged patch, with the new value. */
export type Patched = Written & Content;

/** Returns the value that replaces concurrent ones. */
export type Merge = (siblings: readonly Sibling[]) => Value | Promise<Value>;

const KV_OP = "application/kv-op+json";

export async function put(view: View, key: Key, value: Value, options: PutOptions): Promise<Written> {
  const { bytes, contentType } = encodeValue(value, key);
  const headers = {
    "content-type": options.contentType ?? contentType,
    "if-none-match": options.ifAbsent ? "*" : null,
    "kv-lease": leaseId(options),
  };
  return (await write(view, key, options, { method: "PUT", headers, body: bytes })).written;
}

export async function deleteKey(view: View, key: Key, options: DeleteOptions): Promise<boolean> {
  return (await nullIf("key_not_found", write(view, key, options, { method: "DELETE" }))) !== null;
}

export async function patch(view: View, key: Key, fields: object, options: PatchOptions): Promise<Patched> {
  const { reply, written } = await write(view, key, options, patchRequest(key, fields));
  return Object.assign(new Content(reply.status === 204 ? null : reply.body, key), written);
}

export async function setTtl(
  view: View,
  key: Key,
  ttlMs: number | null,
  options: SetTtlOptions,
): Promise<Written | null> {
  const ttl = ttlMs === null ? "none" : durationText("ttlMs", ttlMs);
  const result = await nullIf("key_not_found", write(view, key, options, { method: "PATCH" }, ttl));
  return result?.written ?? null;
}

export async function editSet(
  view: View,
  key: Key,
  edit: "set_add" | "set_remove",
  members: readonly string[],
  options: SetOptions,
): Promise<Written> {
  if (!Array.isArray(members) || members.some((member) => typeof member !== "string")) {
    throw new TypeError("the members must be an array of strings");
  }
  return (await write(view, key, options, patchRequest(key, { [edit]: members }, "return=minimal"))).written;
}

export async function resolve(view: View, key: Key, merge: Merge, { signal }: CallOptions): Promise<Entry | null> {
  const keyBytes = encodeKey(key);
  const reply = await readKey(view, keyBytes, { signal });
  if (!reply) return null;
  const entry = entryOfReply(keyBytes, reply);
  if (entry.siblings.length === 0) return entry;
  const { bytes, contentType } = encodeValue(await merge(entry.siblings), keyBytes);
  const leftMs = reply.number("kv-expires-in-ms");
  // The duration applies if the key has expired meanwhile.
  const ttl = leftMs === null ? {} : { keepTtl: true, ttlMs: Math.max(leftMs, TTL_MIN_MS) };
  const written = await put(view, keyBytes, bytes, { contentType, context: entry.context, ...ttl, signal });
  return new Entry(keyBytes, bytes, { ...written, content_type: contentType });
}

function patchRequest(key: Key, fields: object, prefer?: string): Partial<Call> {
  const request = (type: string, body: unknown): Partial<Call> => {
    return { method: "PATCH", kind: "patch", headers: { "content-type": type, prefer }, body: encodeJson(body, key) };
  };
  if ("merge" in fields) return request("application/merge-patch+json", fields.merge);
  if ("json" in fields) return request("application/json-patch+json", fields.json);
  return request(KV_OP, fields);
}

async function write(
  view: View,
  key: Key,
  options: DeleteOptions & TtlOptions,
  request: Partial<Call>,
  ttl = ttlText(options),
): Promise<{ reply: Reply; written: Written }> {
  const bytes = encodeKey(key);
  if ("ifMatch" in options && typeof options.ifMatch !== "string") {
    throw new TypeError("ifMatch must be an ETag; for a missing key, put with ifAbsent instead");
  }
  const tries = new Tries(view, {
    ...request,
    ...idempotent(options.idempotencyKey),
    path: keyPath(view.namespace, bytes, { ttl, ack: options.ack }),
    headers: { ...request.headers, "if-match": options.ifMatch, "kv-context": options.context },
    keys: [bytes],
    signal: options.signal,
  });
  const reply = await tries.run();
  const receipt = reply.header("kv-receipt");
  const replayed = reply.header("kv-replayed") === "?1";
  const written = {
    etag: reply.etag,
    revision: reply.number("kv-revision"),
    context: reply.header("kv-context"),
    receipt,
    replayed,
    maybeDuplicate: receipt !== null && tries.mayBeDuplicate(replayed),
  };
  return { reply, written };
}
