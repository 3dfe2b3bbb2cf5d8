// A live copy of a key prefix that never shows part of a transaction, except in a stale view.

import { Scope, type CallOptions } from "./abort.js";
import { sleep, stopwatch } from "./clock.js";
import { atLeast, decodeKey, encodePrefix, keyName, type Key } from "./encoding.js";
import type { Entry } from "./entry.js";
import { isRefusal, notApplied, TetrarchError } from "./errors.js";
import { FeedStatus, isRecoverable, retryPauseMs } from "./failures.js";
import { openFeed, restartCursor, stalenessQuery, type FeedLine, type StaleOptions } from "./feed.js";
import { MIRROR_BYTES_DEFAULT } from "./limits.js";
import { MirrorState } from "./mirror-state.js";
import type { Query } from "./paths.js";
import { prefixQuery } from "./scans.js";
import type { View } from "./shared.js";

/** The options of `mirror`. Its `signal` applies only until the call returns. */
export interface MirrorOptions extends CallOptions, StaleOptions {
  /** The size at which the mirror fails with `too_large`. Default: 256 MiB. */
  maxBytes?: number | undefined;
  /** With false, the call returns at once, and the first load goes on through any outage. Default: true. */
  wait?: boolean | undefined;
}

type WaitOptions = CallOptions & { timeoutMs?: number | undefined };

/** The entries of a mirror at one point, by their full keys. It never changes. */
export type Snapshot = ReadonlyMap<string, Entry>;

/** A copy of some keys that updates itself. After a permanent error, or `close`, every read throws. */
export class Mirror implements AsyncIterable<Snapshot>, AsyncDisposable {
  readonly #view: View;
  readonly #query: Query;
  readonly #state: MirrorState;
  readonly #status: FeedStatus;
  /** Aborts with the error that ends the mirror. */
  readonly #scope: Scope;
  /** Aborts at the next change, if someone waits for it. */
  #nextChange: AbortController | null = null;
  /** Aborts when the mirror is current, if someone waits for that. */
  #nextCurrent: AbortController | null = null;
  /** Returns the age of the entries, if nodes report it. */
  #reportedAge: (() => number) | null;
  #snapshot: Snapshot | null = null;
  #hasUnits = true;
  #isLoaded = false;
  /** Whether `open` waits for the first load, and so can report an outage. */
  #isOpening = false;
  #sinceLine: () => number;
  /** The most that any try of the first load has received. Starting over is no progress. */
  #progress: { bytes: number; since: () => number } | null = null;

  private constructor(view: View, prefix: Key, maxBytes: number, staleness: Query) {
    this.#view = view;
    this.#query = { ...prefixQuery(prefix), ...staleness };
    const subject = `the mirror of "${decodeKey(encodePrefix(prefix))}"`;
    const acceptsStale = staleness["read"] !== undefined;
    this.#status = new FeedStatus(view.shared.clock, subject, acceptsStale);
    this.#reportedAge = acceptsStale ? () => Infinity : null;
    this.#state = new MirrorState(maxBytes);
    this.#scope = new Scope(view.shared.closed);
    this.#sinceLine = stopwatch(view.shared.clock);
  }

  /** @internal */
  static async open(view: View, prefix: Key, options: MirrorOptions): Promise<Mirror> {
    const maxBytes = atLeast(1, "maxBytes", options.maxBytes ?? MIRROR_BYTES_DEFAULT);
    options.signal?.throwIfAborted();
    view.shared.closed.throwIfAborted();
    const mirror = new Mirror({ ...view, session: null }, prefix, maxBytes, stalenessQuery(options));
    mirror.#isOpening = options.wait ?? true;
    mirror.#follow().catch((error: unknown) => mirror.#fail(error));
    try {
      while (mirror.#isOpening) {
        const left = view.timeoutMs - (mirror.#progress?.since() ?? 0);
        if (left <= 0) throw mirror.#notReady("no_response", "loading the mirror made no progress within the timeout");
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

  /** Whether the entries may be outdated: the mirror is disconnected, loading or ended, or has a stale view. */
  get isStale(): boolean {
    const { isConnected, isBehind } = this.#status;
    return !isConnected || isBehind || this.#state.cursor === null || this.#scope.signal.aborted;
  }

  /** Why the mirror is not connected, or has failed. It is null while it is connected. */
  get error(): TetrarchError | null {
    return this.#status.error;
  }

  /** Waits for the first load. Returns false if the timeout passes first, and throws if the mirror has failed. */
  async waitLoaded(options: WaitOptions = {}): Promise<boolean> {
    const timeoutMs = atLeast(0, "timeoutMs", options.timeoutMs ?? Infinity);
    if (!this.isLoaded) await this.#waitForChange(timeoutMs, options.signal);
    return this.isLoaded;
  }

  /** Waits until `isStale` is false. Returns false if the timeout passes first, and throws if the mirror has failed. */
  async waitCurrent(options: WaitOptions = {}): Promise<boolean> {
    const timeoutMs = atLeast(0, "timeoutMs", options.timeoutMs ?? Infinity);
    if (!this.isStale) return true;
    const { signal } = (this.#nextCurrent ??= new AbortController());
    await this.#waitFor(signal, timeoutMs, options.signal);
    return signal.aborted;
  }

  /**
   * The time since a node was last heard. It grows while the mirror is cut off or loads a new copy. If the mirror
   * accepts a stale view, it is the greatest possible age of the entries, and `Infinity` while that is unknown.
   */
  get ageMs(): number {
    return (this.#reportedAge ?? this.#sinceLine)();
  }

  /** Returns the present entries. Only a stale view can have a part of a transaction. */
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
    throw this.#notReady("not_loaded", "the mirror is not loaded yet; try later, or call waitLoaded");
  }

  #notReady(code: string, detail: string): TetrarchError {
    return notApplied(code, this.error ? `${detail}; the last failure: ${String(this.error)}` : detail);
  }

  #fail(error: unknown): void {
    // The caller of `open` gets the error itself.
    if (!this.#isOpening && !this.#scope.signal.aborted) this.#status.noteEnd(error);
    this.#scope.abort(error);
  }

  #waitForChange(ms: number, signal: AbortSignal | undefined): Promise<void> {
    this.#nextChange ??= new AbortController();
    return this.#waitFor(this.#nextChange.signal, ms, signal);
  }

  async #waitFor(event: AbortSignal, ms: number, signal: AbortSignal | undefined): Promise<void> {
    await sleep(this.#view.shared.clock, ms, event, this.#scope.signal, signal);
    signal?.throwIfAborted();
    this.#scope.signal.throwIfAborted();
  }

  async #follow(): Promise<void> {
    const state = this.#state;
    for (let pauses = 0; !this.#scope.signal.aborted; pauses++) {
      const before = state.cursor;
      try {
        await this.#receive();
      } catch (error) {
        this.#recover(error);
      }
      if (state.cursor !== null && state.cursor !== before) pauses = 0;
      state.discardPending();
      await sleep(this.#view.shared.clock, retryPauseMs(this.error, pauses), this.#scope.signal);
    }
  }

  /** Applies the lines of one connection. */
  async #receive(): Promise<void> {
    const state = this.#state;
    const { clock } = this.#view.shared;
    const query = { ...this.#query, units: this.#hasUnits, since: state.cursor, initial: state.cursor === null };
    const feed = await openFeed(this.#view, query, this.#scope.signal, this.#isOpening ? undefined : this.#status);
    this.#progress ??= { bytes: 0, since: stopwatch(clock) };
    for await (const line of feed) {
      if (line.type !== "end") this.#status.noteConnected();
      // Only linearizable keys have revisions: the namespace has been switched, and can have transactions now.
      if (!this.#hasUnits && line.revision !== undefined) return this.#reload(true);
      if (state.take(line, this.#hasUnits)) this.#publish();
      // Neither a node that gives up nor a part of a new copy says that the readable entries are current.
      if (line.type !== "end" && state.cursor !== null) this.#noteLine(line);
      if (state.pendingBytes > this.#progress.bytes) {
        this.#progress = { bytes: state.pendingBytes, since: stopwatch(clock) };
      }
    }
  }

  /** Records what a line says about the readable entries. */
  #noteLine(line: FeedLine): void {
    const since = stopwatch(this.#view.shared.clock);
    this.#sinceLine = since;
    if (this.#status.noteReport(line)) {
      const { stale, age_ms: ageMs = Infinity } = line;
      this.#reportedAge = stale === undefined ? null : () => ageMs + since();
    }
    if (this.isStale) return;
    this.#nextCurrent?.abort();
    this.#nextCurrent = null;
  }

  #publish(): void {
    this.#isLoaded = true;
    this.#isOpening = false;
    this.#snapshot = null;
    this.#nextChange?.abort();
    this.#nextChange = null;
  }

  /** Prepares the next connection, or throws an error that is permanent. */
  #recover(error: unknown): void {
    if (!(error instanceof TetrarchError) || this.#scope.signal.aborted) throw error;
    if (this.#hasUnits && isRefusal(error, "mode_unsupported")) return this.#reload(false);
    if (!this.#isOpening && needsCopy(error)) this.#reload(true);
    else if (!this.#mayRetry(error)) throw error;
    this.#status.noteFailure(error);
  }

  #mayRetry(error: TetrarchError): boolean {
    const hasConnected = this.#progress !== null;
    if (this.#isOpening && (!hasConnected || error.code === "too_large")) return false;
    // The application may have started before its namespace was created.
    if (!this.#isOpening && !this.#isLoaded && error.code === "namespace_not_found") return true;
    return isRecoverable(error, this.#view.shared.settings);
  }

  /** Asks for a new copy. The old one stays readable until that is complete. */
  #reload(hasUnits: boolean): void {
    this.#hasUnits = hasUnits;
    this.#state.cursor = null;
  }
}

/** Returns whether a node has said that it cannot continue from the cursor. */
function needsCopy(error: TetrarchError): boolean {
  if (!error.problem) return false;
  return error.status === 410 || error.code === "invalid_cursor" || restartCursor(error) !== null;
}
