// The operations and conditions of transactions and batches. Each is checked and encoded when it is created.

import { amountText, bytesField, durationText, encodeJson, encodeKey, encodeValue } from "./encoding.js";
import type { Amount, Key, Value } from "./encoding.js";
import type { Lease } from "./lease.js";
import type { Lock } from "./lock.js";
import { checkOptions, OPTIONS } from "./options.js";

/** When a key expires. Without these options a put makes it permanent, and a patch changes nothing. */
export interface TtlOptions {
  /** Deletes the key after this time. */
  ttlMs?: number | undefined;
  /** Keeps the key's TTL or lease. `ttlMs` then applies only to a key without either. */
  keepTtl?: boolean | undefined;
}

/** When the key of `op.patch` expires. */
export interface PatchOpOptions extends TtlOptions {
  /** Removes the key's TTL or lease. */
  removeTtl?: boolean | undefined;
}

/** How a value is stored. */
export interface ValueOptions extends TtlOptions {
  /** Deletes the key when this lease ends. */
  lease?: Lease | string | undefined;
  /** The media type. The default follows from the type of the value. */
  contentType?: string | undefined;
}

/** A JSON Merge Patch, a JSON Patch, text to append, a bound for a number, or operations on the fields of a map. */
export type Patch =
  | { merge: unknown }
  | { json: readonly object[] }
  | { append: string }
  | { max: Amount }
  | { min: Amount }
  | { fields: Record<string, object> };

/** How `check.value` compares. */
export type Comparison = "eq" | "ne" | "lt" | "le" | "gt" | "ge";

/** An operation, as `op` creates it. */
export interface Op {
  readonly kind: "get" | "put" | "delete" | "patch";
  readonly key: Uint8Array;
  readonly json: string;
}

/** A condition, as `check` creates it. */
export interface Condition {
  readonly kind: "condition";
  readonly key: Uint8Array;
  readonly json: string;
  /** The only namespace in which it can hold. */
  readonly namespace?: string;
}

/** Creates the operations for `txn` and `batch`. */
export const op = {
  /** Reads a key. */
  get(key: Key): Op {
    return operation("get", key, {});
  },
  /** Writes a key. */
  put(key: Key, value: Value, options: ValueOptions = {}): Op {
    checkOptions(options, OPTIONS.value);
    const { bytes, contentType } = encodeValue(value, key);
    return operation("put", key, {
      ...bytesField("value", bytes),
      content_type: options.contentType ?? contentType,
      lease: leaseId(options),
      ttl: ttlText(options),
    });
  },
  /** Deletes a key. */
  delete(key: Key): Op {
    return operation("delete", key, {});
  },
  /** Adds to a number. A missing key counts as 0. */
  add(key: Key, amount: Amount = 1, options: TtlOptions = {}): Op {
    checkOptions(options, OPTIONS.ttl);
    return operation("patch", key, { add: amountText(amount), ttl: ttlText(options) });
  },
  /** Changes a value on the server. */
  patch(key: Key, patch: Patch, options: PatchOpOptions = {}): Op {
    checkOptions(options, OPTIONS.patchOp);
    const ttl = ttlText(options);
    if (options.removeTtl && ttl) {
      throw new RangeError("removeTtl cannot be combined with ttlMs or keepTtl; give only one");
    }
    return operation("patch", key, { ...patchFields(patch), ttl: options.removeTtl ? "none" : ttl });
  },
};

/** Creates the conditions for `txn`. */
export const check = {
  /** The key exists. */
  exists(key: Key): Condition {
    return condition(key, { exists: true });
  },
  /** The key does not exist. */
  absent(key: Key): Condition {
    return condition(key, { exists: false });
  },
  /** The key has not been written since it had this ETag. Null is a `TypeError`. */
  etag(key: Key, etag: string | null): Condition {
    return condition(key, { etag: checkEtag(etag) });
  },
  /** Compares the key's value: with a number numerically, and otherwise byte by byte. */
  value(key: Key, comparison: Comparison, value: string | Uint8Array | Amount): Condition {
    if (!/^(eq|ne|lt|le|gt|ge)$/.test(comparison)) throw new RangeError(`"${comparison}" is not a comparison`);
    if (typeof value === "string" || ArrayBuffer.isView(value)) {
      return condition(key, { op: comparison, ...bytesField("value", encodeValue(value).bytes) });
    }
    // The digits must be unquoted, and `JSON.stringify` cannot write a bigint.
    const partial = condition(key, { op: comparison });
    return { ...partial, json: `${partial.json.slice(0, -1)},"value":${amountText(value)}}` };
  },
  /** The lock is still held, so the transaction takes effect before the next holder gets it. */
  holds({ name, lease, token, namespace }: Lock): Condition {
    return { kind: "condition", key: encodeKey(name), json: encodeJson({ lock: name, lease, token }), namespace };
  },
};

function operation(kind: Op["kind"], key: Key, fields: object): Op {
  const bytes = encodeKey(key);
  return { kind, key: bytes, json: encodeJson({ ...bytesField(kind, bytes), ...fields }, bytes) };
}

function condition(key: Key, fields: object): Condition {
  const bytes = encodeKey(key);
  return { kind: "condition", key: bytes, json: encodeJson({ ...bytesField("key", bytes), ...fields }) };
}

export function checkOp(candidate: Op): void {
  if (!/^(get|put|delete|patch)$/.test(candidate?.kind)) throw new TypeError("create operations with `op`");
}

/** Refuses a missing ETag, which must not turn a conditional write into an unconditional one. */
function checkEtag(etag: string | null): string {
  if (typeof etag === "string") return etag;
  throw new TypeError("an ETag must be a string");
}

export function ttlText({ ttlMs, keepTtl }: TtlOptions): string | undefined {
  if (ttlMs === undefined) return keepTtl ? "keep" : undefined;
  return (keepTtl ? "keep," : "") + durationText("ttlMs", ttlMs);
}

export function leaseId({ lease }: ValueOptions): string | undefined {
  if (lease === undefined || typeof lease === "string") return lease;
  if (typeof lease?.id === "string") return lease.id;
  throw new TypeError("lease must be a Lease or its id");
}

export function patchFields(patch: Patch): Record<string, unknown> {
  const [field, ...others] = Object.entries(patch).filter(([, value]) => value !== undefined);
  if (!field || others.length > 0 || !/^(merge|json|append|max|min|fields)$/.test(field[0])) {
    throw new TypeError("a patch has exactly one of merge, json, append, max, min and fields");
  }
  const [name, value] = field;
  return { [name]: name === "max" || name === "min" ? amountText(value as Amount) : value };
}
