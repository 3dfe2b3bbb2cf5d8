// A map of bounded size.

import { CACHE_ENTRIES_MAX } from "./limits.js";

/** A map that drops its oldest entry when it is full. */
export class Cache<V> extends Map<string, V> {
  override set(key: string, value: V): this {
    super.set(key, value);
    const [oldest] = this.keys();
    if (oldest !== undefined && this.size > CACHE_ENTRIES_MAX) this.delete(oldest);
    return this;
  }
}
