// Session tokens, which name the writes that a client has seen. Concurrent responses are merged, so none is forgotten.
//
// A token is base64url of: a version, the index of each group, in version 2 the vector of each eventual namespace,
// and a big-endian XXH3 of all that. Numbers are LEB128, and each list begins with its length.

import type { Hash } from "./hash.js";
import { SESSION_BYTES_MAX, SESSION_NAMESPACES_MAX } from "./limits.js";

/** Counters, sorted by their ids. A group's id is one number; an actor's is its node, incarnation and run. */
export type Vector = { id: bigint[]; counter: bigint }[];

/** The content of a token. The namespace that was used last comes last. */
export interface Seen {
  groups: Vector;
  namespaces: [bigint, Vector][];
}

const CHECKSUM_BYTES = 8;

/** The token of one session. */
export class Session {
  constructor(
    private readonly hash: Hash,
    public token: string | null,
  ) {}

  /** Takes the token of a response to a request that carried `sent`. */
  advance(sent: string | null, received: string | null): void {
    if (!received) return;
    // A merge with the token that was sent would bring back what the node has dropped on purpose.
    this.token = this.token === null || this.token === sent ? received : joinTokens(this.hash, this.token, received);
  }
}

/** Returns a token that covers both. If one has an unknown format, it returns the newer. */
export function joinTokens(hash: Hash, older: string, newer: string): string {
  const [known, added] = [decodeToken(hash, older), decodeToken(hash, newer)];
  if (!known || !added) return newer;
  const vectors = new Map(known.namespaces);
  for (const [id, vector] of added.namespaces) {
    const joined = joinVectors(vectors.get(id) ?? [], vector);
    vectors.delete(id);
    vectors.set(id, joined);
  }
  const groups = joinVectors(known.groups, added.groups);
  const namespaces = [...vectors].slice(-SESSION_NAMESPACES_MAX);
  for (;;) {
    const token = encodeToken(hash, { groups, namespaces });
    if (token.length <= SESSION_BYTES_MAX || namespaces.length === 0) return token;
    namespaces.shift();
  }
}

function joinVectors(one: Vector, other: Vector): Vector {
  const sorted = [...one, ...other].sort((a, b) => compareIds(a.id, b.id) || Number(a.counter - b.counter));
  // Of two items with one id, the map keeps the later, which has the higher counter.
  return [...new Map(sorted.map((item) => [item.id.join(), item])).values()];
}

function compareIds(a: bigint[], b: bigint[]): number {
  return a.map((part, at) => Number(part - (b[at] ?? 0n))).find((difference) => difference !== 0) ?? 0;
}

export function encodeToken(hash: Hash, { groups, namespaces }: Seen): string {
  const list = (items: bigint[][]): bigint[] => [BigInt(items.length), ...items.flat()];
  const vector = (items: Vector): bigint[] => list(items.map(({ id, counter }) => [...id, counter]));
  const numbers =
    namespaces.length === 0
      ? [1n, ...vector(groups)]
      : [2n, ...vector(groups), ...list(namespaces.map(([id, items]) => [id, ...vector(items)]))];
  const bytes = [];
  for (let number of numbers) {
    for (; number >= 0x80n; number >>= 7n) bytes.push(Number(number & 0x7fn) | 0x80);
    bytes.push(Number(number));
  }
  const content = Buffer.from(bytes);
  const checksum = Buffer.alloc(CHECKSUM_BYTES);
  checksum.writeBigUInt64BE(hash(content));
  return Buffer.concat([content, checksum]).toString("base64url");
}

/** Returns the content of a token, or null if it is damaged or has an unknown format. */
export function decodeToken(hash: Hash, token: string): Seen | null {
  const bytes = Buffer.from(token, "base64url");
  const content = bytes.subarray(0, -CHECKSUM_BYTES);
  const version = content[0];
  if ((version !== 1 && version !== 2) || bytes.readBigUInt64BE(content.length) !== hash(content)) return null;
  let at = 1;
  const number = (): bigint => {
    let value = 0n;
    for (let shift = 0n; shift < 64n; shift += 7n) {
      const byte = content.readUInt8(at++);
      value |= BigInt(byte & 0x7f) << shift;
      if (byte < 0x80) return value;
    }
    throw new RangeError("the number is too long");
  };
  const list = <T>(item: () => T): T[] => {
    const items = [];
    for (let left = number(); left > 0n; left--) items.push(item());
    return items;
  };
  const vector = (length: number): Vector => list(() => ({ id: Array.from({ length }, number), counter: number() }));
  try {
    return { groups: vector(1), namespaces: version === 2 ? list(() => [number(), vector(3)]) : [] };
  } catch {
    return null;
  }
}
