// The hash function of slots and session tokens.

import { createXXHash3 } from "hash-wasm";

/** Returns the 64-bit XXH3 of some bytes. */
export type Hash = (bytes: Uint8Array) => bigint;

export async function loadHash(): Promise<Hash> {
  const hasher = await createXXHash3();
  return (bytes) => BigInt(`0x${hasher.init().update(bytes).digest("hex")}`);
}
