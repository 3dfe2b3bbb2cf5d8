// The endless body of a watch, which is cancelled when its node falls silent.

import type { Clock } from "./clock.js";
import { WATCH_BUFFERED_MS, WATCH_SILENCE_MS, WATCH_SUSPECT_MS } from "./limits.js";
import type { Chunks } from "./transport.js";

/** An unread body. Its reader must cancel it in the end. */
export class Stream implements AsyncIterable<Uint8Array> {
  #isSuspect = false;
  /** The timer runs only during a read, since a slow consumer is not silence. */
  #readSince: number | null = null;
  #cancelTimer = () => {};

  constructor(
    private readonly clock: Clock,
    private readonly chunks: Chunks,
    readonly cancel: () => void,
    private readonly onSilence: () => void,
  ) {}

  /** Shortens the wait for data until some arrives, because another request got no response from this address. */
  suspect(): void {
    if (this.#isSuspect) return;
    this.#isSuspect = true;
    if (this.#readSince !== null) this.#startTimer(this.#readSince);
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<Uint8Array> {
    try {
      this.#startTimer(this.clock.now());
      for await (const chunk of this.chunks) {
        if (this.#stopTimer() >= WATCH_BUFFERED_MS) this.#isSuspect = false;
        yield chunk;
        this.#startTimer(this.clock.now());
      }
    } finally {
      this.#stopTimer();
    }
  }

  #startTimer(readSince: number): void {
    const leftMs = (this.#isSuspect ? WATCH_SUSPECT_MS : WATCH_SILENCE_MS) - this.#stopTimer();
    this.#readSince = readSince;
    this.#cancelTimer = this.clock.after(Math.max(leftMs, WATCH_BUFFERED_MS), () => {
      this.cancel();
      if (!this.#isSuspect) this.onSilence();
    });
  }

  /** Returns how long the read has waited. */
  #stopTimer(): number {
    const waitedMs = this.#readSince === null ? 0 : this.clock.now() - this.#readSince;
    this.#readSince = null;
    this.#cancelTimer();
    return waitedMs;
  }
}
