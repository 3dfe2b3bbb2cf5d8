// Values with their metadata, as calls return them.

import { decodeKey, decodeText, fieldBytes, keyName, type Key } from "./encoding.js";
import { notApplied } from "./errors.js";
import { noteRounded } from "./rounding.js";
import { required } from "./wire.js";
import type * as wire from "./wire.js";

/** A value, which can be read in several forms. */
export class Content {
  /** @internal Null if the node sent no single value. */
  readonly bytes: Uint8Array | null;
  readonly #key: Key;

  /** @internal */
  constructor(bytes: Uint8Array | null, key: Key) {
    this.bytes = bytes;
    this.#key = key;
  }

  /** The bytes. Throws `value_omitted` for a set or map that the node left out for its size. */
  get value(): Uint8Array {
    if (this.bytes) return this.bytes;
    throw notApplied("value_omitted", "the node left out the value because of its size");
  }

  /** The value as text. Throws a `TypeError` if it is not UTF-8. */
  get text(): string {
    return decodeText(this.value);
  }

  /** Parses the value as JSON. The type is not checked. A number that it rounds cannot be written back. */
  json<T = unknown>(): T {
    const { text } = this;
    const parsed = JSON.parse(text) as T;
    noteRounded(() => keyName(this.#key), text);
    return parsed;
  }

  /** The value as a number. Throws a `RangeError` if it is none, or is beyond the safe integers. */
  get number(): number {
    const text = this.text.trim();
    if (!/^[+-]?\d+(\.\d+)?(e[+-]?\d+)?$/i.test(text)) throw new RangeError("the value is not a number");
    if (Math.abs(Number(text)) > Number.MAX_SAFE_INTEGER) throw new RangeError("the value is too large; read `bigint`");
    return Number(text);
  }

  /** The value as an integer of any size. Throws a `RangeError` if it is none. */
  get bigint(): bigint {
    const digits = /^([+-]?\d+)(\.0+)?$/.exec(this.text.trim())?.[1];
    if (digits === undefined) throw new RangeError("the value is not an integer");
    return BigInt(digits);
  }
}

/** One of the concurrent values of a key in an eventual namespace. */
export class Sibling extends Content {
  /** The media type. */
  readonly contentType: string | null;
  /** The id of its write. */
  readonly receipt: string;

  /** @internal */
  constructor(sibling: wire.Content, key: Key) {
    super(valueOf(sibling), key);
    this.contentType = sibling.content_type ?? null;
    this.receipt = required(sibling.receipt);
  }
}

/** A key with its value and metadata. */
export class Entry extends Content {
  /** The key. Every call accepts this string, also if the key is not UTF-8. */
  readonly key: string;
  /** The bytes of the key. */
  readonly keyBytes: Uint8Array;
  /** Identifies the newest write, for `ifMatch` and `check.etag`. */
  readonly etag: string | null;
  /** The revision of the newest write. */
  readonly revision: number | null;
  /** The number of writes since the key was created. */
  readonly version: number | null;
  /** The media type. */
  readonly contentType: string | null;
  /** The lease that the key is attached to. */
  readonly lease: string | null;
  /** In an eventual namespace: names these values, for a write that replaces them. */
  readonly context: string | null;
  /** The concurrent values if there are several, and otherwise empty. */
  readonly siblings: readonly Sibling[];

  /** @internal */
  constructor(key: Uint8Array, value: Uint8Array | null, row: { [F in keyof wire.Row]?: wire.Row[F] | null }) {
    super(value, key);
    this.key = decodeKey(key);
    this.keyBytes = key;
    this.etag = row.etag ?? null;
    this.revision = row.revision ?? null;
    this.version = row.version ?? null;
    this.contentType = row.content_type ?? null;
    this.lease = row.lease ?? null;
    this.context = row.context ?? null;
    this.siblings = row.siblings?.map((sibling) => new Sibling(sibling, key)) ?? [];
  }

  /** The bytes. This and the other forms throw `SiblingsError` if the key has several values. */
  override get value(): Uint8Array {
    if (this.siblings.length === 0) return super.value;
    throw notApplied("siblings", `the key has ${this.siblings.length} values; read \`siblings\` or call \`resolve\``);
  }
}

export function keyOf({ key, key64 }: wire.Keyed): Uint8Array {
  return required(fieldBytes(key, key64));
}

export function valueOf({ value, value64 }: wire.Content): Uint8Array | null {
  return fieldBytes(value, value64);
}

export function entryOf(row: wire.Row): Entry {
  return new Entry(keyOf(row), valueOf(row), row);
}
