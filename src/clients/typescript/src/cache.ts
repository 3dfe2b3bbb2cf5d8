// A map of bounded size.

import { CACHE_ENTRIES_MAX } from "./limits.js";

/** A map that drops its oldest entry when it is full. */
export class Cache<V> extends Map<string, V> {
  constructor(private readonly entriesMax = CACHE_ENTRIES_MAX) {
    super();
  }

  override set(key: string, value: V): this {
    super.set(key, value);
    if (this.size > this.entriesMax) this.delete(this.keys().next().value!);
    return this;
  }
}
