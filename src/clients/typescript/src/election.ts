// An election that campaigns in the background, again and again.
//
// The lock is released only after `lead` has ended, so that no other process leads while this one cleans up.

import { inspect } from "node:util";
import { Scope } from "./abort.js";
import { backoffMs, sleep, stopwatch } from "./clock.js";
import { durationText } from "./encoding.js";
import { notApplied, TetrarchError, warn } from "./errors.js";
import { Warnings } from "./failures.js";
import { ELECTION_PAUSE_MAX_MS, ELECTION_PAUSE_MIN_MS, LEAD_END_MS } from "./limits.js";
import { Acquisition, type Lock } from "./lock.js";
import type { View } from "./shared.js";

/** The work of a leader. It must end soon after `lock.signal` aborts. */
export type Lead = (lock: Lock) => unknown;

/** The options of `campaign` with a function. */
export interface ElectionOptions {
  /** How long the lock outlives its last renewal. Default: 10 seconds. */
  ttlMs?: number | undefined;
  /** The name that `holder` shows to others. */
  owner?: string | undefined;
}

/** Runs a function whenever this process holds a lock. Until it is closed, it keeps the process running. */
export class Election implements AsyncDisposable {
  readonly #view: View;
  readonly #name: string;
  readonly #warnings: Warnings;
  readonly #scope = new Scope();
  readonly #ended = new AbortController();
  #lock: Lock | null = null;
  #error: unknown = null;
  #closing: Promise<void> | null = null;

  /** @internal */
  constructor(view: View, name: string, lead: Lead, options: ElectionOptions) {
    const { shared } = view;
    shared.closed.throwIfAborted();
    if (options.ttlMs !== undefined) durationText("ttlMs", options.ttlMs);
    this.#view = view;
    this.#name = name;
    this.#warnings = new Warnings(shared.clock);
    const acquisition = new Acquisition(view, name, { ...options, signal: this.#scope.signal }, "throw");
    const handle = { revoke: () => this.close() };
    shared.leases.add(handle);
    void this.#run(acquisition, lead).finally(() => {
      shared.leases.delete(handle);
      this.#ended.abort();
    });
  }

  /** Whether this process leads, unless another client has ended its lock since the last renewal. */
  get isLeader(): boolean {
    return this.#lock?.held ?? false;
  }

  /** The last refusal or loss, or what `lead` has thrown. It is null again when `lead` starts. */
  get error(): unknown {
    return this.#error;
  }

  /** Stops campaigning, aborts `lock.signal`, and waits up to 10 seconds for `lead` and the release. Never rejects. */
  close(): Promise<void> {
    this.#scope.abort(notApplied("lease_lost", `the election "${this.#name}" is closed`));
    return (this.#closing ??= this.#waitForEnd());
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  async #waitForEnd(): Promise<void> {
    await sleep(this.#view.shared.clock, LEAD_END_MS, this.#ended.signal);
    if (!this.#lock) return;
    warn(`the leader of "${this.#name}" keeps its lock, since it has not ended; it must obey lock.signal`);
  }

  async #run(acquisition: Acquisition, lead: Lead): Promise<void> {
    const { clock } = this.#view.shared;
    const { signal } = this.#scope;
    for (let pauses = 0; !signal.aborted; pauses++) {
      const elapsed = stopwatch(clock);
      try {
        await this.#serve(await acquisition.run(), lead);
      } catch (error) {
        this.#report(error ?? new Error(`lead has thrown ${error}`));
      }
      if (elapsed() > ELECTION_PAUSE_MAX_MS) pauses = 0;
      await sleep(clock, backoffMs(pauses, ELECTION_PAUSE_MIN_MS, ELECTION_PAUSE_MAX_MS), signal);
    }
  }

  /** Records a failure. It never throws, although even reading what `lead` has thrown may. */
  #report(error: unknown): void {
    const isClosed = this.#scope.signal.aborted;
    const subject = `the election "${this.#name}" has failed${isClosed ? "" : ", and starts again"}`;
    try {
      if (isClosed && isOfClose(error)) return;
      this.#warnings.warn(`${subject}: ${error instanceof Error ? error.message : inspect(error)}`, error);
    } catch {
      this.#warnings.warn(`${subject}: lead has thrown a value that cannot be printed`);
    }
    this.#error = error;
  }

  async #serve(acquired: Lock, lead: Lead): Promise<void> {
    const term = new Scope(acquired.signal, this.#scope.signal);
    const lock = acquired.lend(term.signal);
    try {
      lock.check();
      [this.#lock, this.#error] = [lock, null];
      await lead(lock);
      lock.check();
    } catch (error) {
      // Node's functions wrap the reason of a signal.
      throw term.signal.aborted && (error as Error | null)?.name === "AbortError" ? term.signal.reason : error;
    } finally {
      this.#lock = null;
      await acquired[Symbol.asyncDispose]();
    }
  }
}

/** Returns whether an error is how a call ends when its election or its client is closed. */
function isOfClose(error: unknown): boolean {
  return error instanceof TetrarchError && ["lease_lost", "closed", "aborted"].includes(error.code);
}
