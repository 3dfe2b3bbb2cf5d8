// The entries of a mirror, and the changes that wait for the end of their transaction.

import type { Entry } from "./entry.js";
import { notApplied } from "./errors.js";
import type { FeedLine } from "./feed.js";
import { MIRROR_ENTRY_BYTES } from "./limits.js";

/** A copy of some keys that changes only by whole units. */
export class MirrorState {
  readonly entries = new Map<string, Entry>();
  /** The end of the last applied unit. It is null while a whole new copy is needed or arriving. */
  cursor: string | null = null;
  pendingBytes = 0;
  #pending: { key: string; entry: Entry | null }[] = [];
  #bytes = 0;

  constructor(private readonly maxBytes: number) {}

  /** Takes a line, and returns whether the entries have changed. Without units, each change is one. */
  take({ type, cursor, change }: FeedLine, hasUnits: boolean): boolean {
    if (change) {
      this.#pending.push(change);
      this.pendingBytes += sizeOf(change.key, change.entry);
      this.#checkSize(this.pendingBytes);
    }
    if (this.cursor === null) return type === "synced" && this.#apply(cursor);
    if (type === "commit" || (change && !hasUnits)) return this.#apply(cursor);
    if (type === "bookmark" && this.#pending.length === 0) this.cursor = cursor;
    return false;
  }

  discardPending(): void {
    this.#pending = [];
    this.pendingBytes = 0;
  }

  #apply(cursor: string): boolean {
    const hasChanged = this.cursor === null || this.#pending.length > 0;
    if (this.cursor === null) {
      this.entries.clear();
      this.#bytes = 0;
    }
    for (const { key, entry } of this.#pending) {
      const old = this.entries.get(key);
      this.#bytes += (entry ? sizeOf(key, entry) : 0) - (old ? sizeOf(key, old) : 0);
      if (entry) this.entries.set(key, entry);
      else this.entries.delete(key);
    }
    this.cursor = cursor;
    this.discardPending();
    this.#checkSize(this.#bytes);
    return hasChanged;
  }

  #checkSize(bytes: number): void {
    if (bytes <= this.maxBytes) return;
    throw notApplied("too_large", `the mirror exceeds ${this.maxBytes} bytes; mirror fewer keys, or raise maxBytes`);
  }
}

function sizeOf(key: string, entry: Entry | null): number {
  const values = entry ? [entry, ...entry.siblings] : [];
  return values.reduce((sum, { bytes }) => sum + (bytes?.length ?? 0), MIRROR_ENTRY_BYTES + Buffer.byteLength(key));
}
