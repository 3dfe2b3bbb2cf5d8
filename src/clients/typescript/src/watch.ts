// Watches that survive the loss of connections and nodes. The consumer pulls each event, so there is no queue.

import { Scope, type CallOptions } from "./abort.js";
import { sleep } from "./clock.js";
import { decodeKey, encodeKey, encodePrefix, type Key } from "./encoding.js";
import type { TetrarchError } from "./errors.js";
import { FeedStatus, isRecoverable, retryPauseMs } from "./failures.js";
import { feedLine, openFeed, restartCursor, stalenessQuery } from "./feed.js";
import type { Feed, FeedLine, StaleOptions, WatchEvent } from "./feed.js";
import { keyQuery, namespacePath, type Query } from "./paths.js";
import { send } from "./retry.js";
import { prefixQuery } from "./scans.js";
import type { View } from "./shared.js";
import { required } from "./wire.js";
import type * as wire from "./wire.js";

/** The options of `watch`. Its `signal` also ends the iteration, which then throws the reason. */
export interface WatchOptions extends CallOptions, StaleOptions {
  /** Watches one key instead of a prefix. */
  key?: Key | undefined;
  /** A cursor, or `start` for the oldest change that is kept. Default: now. */
  since?: string | null | undefined;
  /** Delivers the existing keys first, and then `synced`. */
  initial?: boolean | undefined;
  /** Adds the previous entry to each change. */
  previous?: boolean | undefined;
}

/** The changes of some keys. Leaving a `for await` loop closes it. */
export class Watch implements AsyncIterableIterator<WatchEvent>, AsyncDisposable {
  readonly #view: View;
  readonly #query: Query;
  readonly #options: WatchOptions;
  readonly #scope: Scope;
  readonly #status: FeedStatus;
  readonly #events = this.#run();
  /** The newest delivered change of each group. A cursor can lie before changes of the same log entry. */
  readonly #delivered = new Map<number, { index: number; seq: number }>();
  #feed: Feed | FeedLine[] = [];
  #cursor: string | null;
  /** A `reset` that is yet to be delivered. The feed starts at its cursor, which `cursor` must not show before. */
  #reset: WatchEvent | null = null;

  private constructor(view: View, name: string, query: Query, options: WatchOptions) {
    this.#view = view;
    this.#query = query;
    this.#options = options;
    this.#status = new FeedStatus(view.shared.clock, `the watch of "${name}"`, query["read"] !== undefined);
    // A node also takes `now`, but resuming from that would skip the changes in between.
    this.#cursor = options.since === "now" ? null : (options.since ?? null);
    this.#scope = new Scope(options.signal, view.shared.closed);
  }

  /** @internal */
  static async open(view: View, prefix: Key, options: WatchOptions): Promise<Watch> {
    const { key, since, initial, previous } = options;
    if (since && initial) throw new TypeError("give either since or initial");
    if (key !== undefined && prefix.length > 0) throw new TypeError("give either a prefix or a key");
    const keys = key === undefined ? prefixQuery(prefix) : keyQuery("key", encodeKey(key));
    const name = decodeKey(encodePrefix(key ?? prefix));
    const query = { ...keys, prev: previous, ...stalenessQuery(options) };
    const watch = new Watch({ ...view, session: null }, name, query, { ...options });
    try {
      await (watch.#cursor === null && !initial ? watch.#startNow() : watch.#connect());
    } catch (error) {
      watch.close();
      throw error;
    }
    watch.#status.noteConnected();
    return watch;
  }

  /** A watch with this as `since` continues after the delivered events. It is null during the initial state. */
  get cursor(): string | null {
    return this.#cursor;
  }

  /** Whether the watch is not connected, has a stale view, or has ended. It notices that only while iterated. */
  get isStale(): boolean {
    return !this.#status.isConnected || this.#status.isBehind || this.#scope.signal.aborted;
  }

  /** Why the watch is not connected, or has failed. It is null while it is connected. */
  get error(): TetrarchError | null {
    return this.#status.error;
  }

  /** Waits for the next event. A permanent error ends the watch. */
  next(): Promise<IteratorResult<WatchEvent, undefined>> {
    return this.#events.next();
  }

  /** Closes the watch when a loop is left. */
  return(): Promise<IteratorResult<WatchEvent, undefined>> {
    this.close();
    return this.#events.return(undefined);
  }

  /** Ends the watch, and with it a waiting iteration. */
  close(): void {
    this.#scope.abort();
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.close();
  }

  /** Fixes the start with a long poll, because a stream has no cursor before its first line. */
  async #startNow(): Promise<void> {
    const { signal } = this.#scope;
    const path = namespacePath(this.#view.namespace, "watch", this.#query);
    const reply = await send(this.#view, { path, headers: { prefer: "wait=0" }, mayUseCopy: true, signal });
    if (reply.status === 204) {
      this.#cursor = reply.header("kv-cursor");
      if (this.#cursor === null) throw reply.unusable("bad_response", "no cursor; does a proxy remove headers?");
      return this.#connect();
    }
    const poll = reply.parse((body: { events: wire.Event[]; cursor: string }) => ({
      lines: [...body.events, { type: "position", cursor: body.cursor }].map(feedLine),
      cursor: required(body.cursor),
    }));
    this.#feed = chain(poll.lines, await openFeed(this.#view, { ...this.#query, since: poll.cursor }, signal));
  }

  async #connect(status?: FeedStatus): Promise<void> {
    const open = (): Promise<Feed> => {
      const since = this.#reset ? this.#reset.cursor : this.#cursor;
      return openFeed(this.#view, { ...this.#query, since, initial: since === null }, this.#scope.signal, status);
    };
    try {
      this.#feed = await open();
    } catch (error) {
      const restart = restartCursor(error);
      if (restart === null) throw error;
      this.#reset = marker("reset", this.#options.initial ? null : restart);
      this.#feed = await open();
    }
  }

  async *#run(): AsyncGenerator<WatchEvent, undefined> {
    const { signal } = this.#scope;
    try {
      for (let pauses = 0; !signal.aborted; pauses++) {
        const before = this.#cursor;
        try {
          yield* this.#deliver();
        } catch (error) {
          this.#recover(error);
        }
        if (this.#cursor !== before) pauses = 0;
        this.#reset = this.#cursor === null ? marker("reset", null) : null;
        await this.#reconnect(pauses);
      }
      this.#options.signal?.throwIfAborted();
    } finally {
      this.close();
    }
  }

  /** Tries until the watch is connected or closed, or the error is permanent. */
  async #reconnect(pauses: number): Promise<void> {
    const { signal } = this.#scope;
    while (!signal.aborted) {
      await sleep(this.#view.shared.clock, retryPauseMs(this.error, pauses++), signal);
      try {
        return await this.#connect(this.#status);
      } catch (error) {
        this.#recover(error);
      }
    }
  }

  /** Records a failure, and throws it if it is permanent. */
  #recover(error: unknown): void {
    if (this.#scope.signal.aborted) return;
    if (isRecoverable(error, this.#view.shared.settings)) return this.#status.noteFailure(error);
    this.#status.noteEnd(error);
    throw error;
  }

  /** Yields the new events of the present connection. */
  async *#deliver(): AsyncGenerator<WatchEvent> {
    if (this.#reset) {
      this.#delivered.clear();
      this.#cursor = this.#reset.cursor;
      yield this.#reset;
    }
    for await (const line of this.#feed) {
      if (this.#scope.signal.aborted) return;
      if (line.type !== "end") this.#status.noteConnected();
      const isLoading = this.#options.initial && this.#cursor === null && line.type !== "synced";
      if (!isLoading) {
        this.#cursor = line.cursor ?? this.#cursor;
        this.#status.noteReport(line);
      }
      if (line.type === "synced") yield marker("synced", line.cursor);
      else if (line.change && (line.initial || this.#markDelivered(line))) yield line.change;
    }
  }

  /** Returns false for a change that was delivered before. */
  #markDelivered({ group = 0, index = 0, seq = 0 }: FeedLine): boolean {
    const newest = this.#delivered.get(group);
    if (newest && (index < newest.index || (index === newest.index && seq <= newest.seq))) return false;
    this.#delivered.set(group, { index, seq });
    return true;
  }
}

function marker(type: "synced" | "reset", cursor: string | null): WatchEvent {
  return { type, key: "", keyBytes: new Uint8Array(), entry: null, previous: null, initial: false, cursor };
}

async function* chain(first: FeedLine[], rest: Feed): Feed {
  yield* first;
  yield* rest;
}
