// A live copy of a key prefix that never shows part of a transaction.

import { Scope, type CallOptions } from "./abort.js";
import { backoffMs, sleep, stopwatch } from "./clock.js";
import { atLeast, keyName, type Key } from "./encoding.js";
import type { Entry } from "./entry.js";
import { HistoryGoneError, isRefusal, notApplied, UnavailableError } from "./errors.js";
import { openFeed, restartCursor } from "./feed.js";
import { MIRROR_BYTES_DEFAULT } from "./limits.js";
import { MirrorState } from "./mirror-state.js";
import type { Query } from "./paths.js";
import { prefixQuery } from "./scans.js";
import type { View } from "./shared.js";

/** The options of `mirror`. Its `signal` applies only until the call returns. */
export interface MirrorOptions extends CallOptions {
  /** The size at which the mirror fails with `too_large`. Default: 256 MiB. */
  maxBytes?: number | undefined;
  /** With false, the call returns at once, and the first load goes on through any outage. Default: true. */
  wait?: boolean | undefined;
}

type WaitOptions = CallOptions & { timeoutMs?: number | undefined };

/** The entries of a mirror at one point, by their full keys. It never changes. */
export type Snapshot = ReadonlyMap<string, Entry>;

/** A copy of some keys that updates itself. After a final error, or `close`, every read throws. */
export class Mirror implements AsyncIterable<Snapshot>, AsyncDisposable {
  readonly #view: View;
  readonly #query: Query;
  readonly #state: MirrorState;
  /** Aborts with the error that ends the mirror. */
  readonly #scope: Scope;
  /** Aborts at the next change, if someone waits for it. */
  #nextChange: AbortController | null = null;
  #snapshot: Snapshot | null = null;
  #hasUnits = true;
  #isLoaded = false;
  /** Whether `open` waits for the first load, and so can report an outage. */
  #isOpening = false;
  #lastFailure = "";
  #sinceLine: () => number;
  /** The most that any try of the first load has received. Starting over is no progress. */
  #progress: { bytes: number; since: () => number } | null = null;

  private constructor(view: View, query: Query, maxBytes: number) {
    this.#view = view;
    this.#query = query;
    this.#state = new MirrorState(maxBytes);
    this.#scope = new Scope(view.shared.closed);
    this.#sinceLine = stopwatch(view.shared.clock);
  }

  /** @internal */
  static async open(view: View, prefix: Key, options: MirrorOptions): Promise<Mirror> {
    const maxBytes = atLeast(1, "maxBytes", options.maxBytes ?? MIRROR_BYTES_DEFAULT);
    options.signal?.throwIfAborted();
    view.shared.closed.throwIfAborted();
    const mirror = new Mirror({ ...view, session: null }, prefixQuery(prefix), maxBytes);
    mirror.#isOpening = options.wait ?? true;
    mirror.#follow().catch((error: unknown) => mirror.#scope.abort(error));
    try {
      while (mirror.#isOpening) {
        const left = view.timeoutMs - (mirror.#progress?.since() ?? 0);
        if (left <= 0) throw notApplied("no_response", "loading the mirror made no progress within the timeout");
        await mirror.#waitForChange(left, options.signal);
      }
    } catch (error) {
      mirror.close();
      throw error;
    }
    return mirror;
  }

  /** Whether reads succeed: the first load is complete, and the mirror has neither failed nor been closed. */
  get isLoaded(): boolean {
    return this.#isLoaded && !this.#scope.signal.aborted;
  }

  /** Waits for the first load. Returns false if the timeout passes first, and throws if the mirror has failed. */
  async waitLoaded(options: WaitOptions = {}): Promise<boolean> {
    const timeoutMs = atLeast(0, "timeoutMs", options.timeoutMs ?? Infinity);
    if (!this.isLoaded) await this.#waitForChange(timeoutMs, options.signal);
    return this.isLoaded;
  }

  /** The time since a node was last heard. It grows while the mirror is cut off or loads a new copy. */
  get ageMs(): number {
    return this.#sinceLine();
  }

  /** Returns the present entries. They have all of a transaction or nothing of it. */
  snapshot(): Snapshot {
    this.#checkReadable();
    return (this.#snapshot ??= new Map(this.#state.entries));
  }

  /** Returns the present entry of a key. Two calls with an `await` between them may straddle a transaction. */
  get(key: Key): Entry | null {
    this.#checkReadable();
    return this.#state.entries.get(keyName(key)) ?? null;
  }

  /** Waits until there is a newer snapshot than this one. Returns false if the timeout passes first. */
  async wait(snapshot: Snapshot, options: WaitOptions = {}): Promise<boolean> {
    const timeoutMs = atLeast(0, "timeoutMs", options.timeoutMs ?? Infinity);
    this.#scope.signal.throwIfAborted();
    if (snapshot === this.#snapshot) await this.#waitForChange(timeoutMs, options.signal);
    return snapshot !== this.#snapshot;
  }

  /** Stops the updates, and ends all iterations. */
  close(): void {
    this.#scope.abort(notApplied("closed", "the mirror is closed"));
  }

  /** Yields the present snapshot, then the newest after each change. Leaving the loop does not close the mirror. */
  async *[Symbol.asyncIterator](): AsyncIterableIterator<Snapshot> {
    try {
      if (!this.#isLoaded) await this.waitLoaded();
      for (;;) {
        const snapshot = this.snapshot();
        yield snapshot;
        await this.wait(snapshot);
      }
    } catch (error) {
      if (!isRefusal(error, "closed")) throw error;
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.close();
  }

  #checkReadable(): void {
    this.#scope.signal.throwIfAborted();
    if (this.#isLoaded) return;
    throw notApplied("not_loaded", `the mirror is not loaded yet; try later, or call waitLoaded${this.#lastFailure}`);
  }

  async #waitForChange(ms: number, signal: AbortSignal | undefined): Promise<void> {
    this.#nextChange ??= new AbortController();
    await sleep(this.#view.shared.clock, ms, this.#nextChange.signal, this.#scope.signal, signal);
    signal?.throwIfAborted();
    this.#scope.signal.throwIfAborted();
  }

  async #follow(): Promise<void> {
    const state = this.#state;
    for (let pauses = 0; !this.#scope.signal.aborted; pauses++) {
      const before = state.cursor;
      try {
        await this.#receive();
        if (state.cursor !== before) pauses = 0;
      } catch (error) {
        this.#recover(error);
      }
      state.discardPending();
      await sleep(this.#view.shared.clock, backoffMs(pauses), this.#scope.signal);
    }
  }

  /** Applies the lines of one connection. */
  async #receive(): Promise<void> {
    const state = this.#state;
    const { clock } = this.#view.shared;
    const query = { ...this.#query, units: this.#hasUnits, since: state.cursor, initial: state.cursor === null };
    const feed = await openFeed(this.#view, query, this.#scope.signal);
    this.#progress ??= { bytes: 0, since: stopwatch(clock) };
    for await (const line of feed) {
      // Only linearizable keys have revisions: the namespace has been switched, and can have transactions now.
      if (!this.#hasUnits && line.revision !== undefined) return this.#reload(true);
      if (state.take(line, this.#hasUnits)) this.#publish();
      // Neither a node that gives up nor a part of a new copy says that the readable entries are current.
      if (line.type !== "end" && state.cursor !== null) this.#sinceLine = stopwatch(clock);
      if (state.pendingBytes > this.#progress.bytes) {
        this.#progress = { bytes: state.pendingBytes, since: stopwatch(clock) };
      }
    }
  }

  #publish(): void {
    this.#isLoaded = true;
    this.#isOpening = false;
    this.#snapshot = null;
    this.#nextChange?.abort();
    this.#nextChange = null;
  }

  /** Prepares the next connection, or throws an error that is final. */
  #recover(error: unknown): void {
    const needsCopy = error instanceof HistoryGoneError || isRefusal(error, "invalid_cursor") || restartCursor(error);
    if (this.#hasUnits && isRefusal(error, "mode_unsupported")) this.#reload(false);
    else if (!this.#isOpening && needsCopy) this.#reload(true);
    else if (this.#isOpening || !(error instanceof UnavailableError)) throw error;
    this.#lastFailure = `; the last failure: ${String(error)}`;
  }

  /** Asks for a new copy. The old one stays readable until that is complete. */
  #reload(hasUnits: boolean): void {
    this.#hasUnits = hasUnits;
    this.#state.cursor = null;
  }
}
