// Locks and elections. Each lock has a lease of its own, which is also renewed while it waits in the queue.

import { Scope, type CallOptions } from "./abort.js";
import { sleep, stopwatch } from "./clock.js";
import { atLeast, durationText, encodeJson, encodeKey, encodeText } from "./encoding.js";
import { isRefusal, isTransient, LeaseLostError, notApplied, TetrarchError } from "./errors.js";
import { isRecoverable, retryPauseMs, Warnings } from "./failures.js";
import { JSON_HEADERS } from "./http.js";
import { Lease, type LeaseOptions } from "./lease.js";
import { BACKOFF_MAX_MS, BACKOFF_MIN_MS, LOCK_CHECK_EVERY_MS, LOCK_REQUEST_WAIT_MS } from "./limits.js";
import { lockPath } from "./paths.js";
import { idempotent, send, type Call } from "./retry.js";
import type { View } from "./shared.js";
import { required } from "./wire.js";

/** The options of `lock`. Its `signal` ends the wait, but does not release a lock. */
export interface LockOptions extends LeaseOptions {
  /** How long to wait before `LockHeldError`; 0 tries once. Default: no limit. */
  waitMs?: number | undefined;
  /** The name that `holder` shows to others. */
  owner?: string | undefined;
}

/** The holder of a lock, or the leader of an election. */
export interface Holder {
  readonly owner: string;
  /** The fencing token. */
  readonly token: number;
  /** The id of its lease. */
  readonly lease: string;
}

/** A lock that is renewed until it is released or lost. Until then it keeps the process running. */
export class Lock implements AsyncDisposable {
  /** The namespace in which transactions can depend on the lock. */
  readonly namespace: string;
  /** The name of the lock. */
  readonly name: string;
  /** The fencing token, which is greater than that of every earlier holder. */
  readonly token: number;
  /** The id of the lease that holds the lock. */
  readonly lease: string;
  /** Aborts with a `LeaseLostError` when the lock is lost or released, or its election is closed. */
  readonly signal: AbortSignal;
  readonly #lease: Lease;

  /** @internal */
  constructor(namespace: string, name: string, token: number, lease: Lease, signal = lease.signal) {
    this.namespace = namespace;
    this.name = name;
    this.token = token;
    this.lease = lease.id;
    this.signal = signal;
    this.#lease = lease;
  }

  /** Whether the lock is held, unless another client has ended it since the last renewal. */
  get held(): boolean {
    return this.#lease.alive && !this.signal.aborted;
  }

  /** Throws `LeaseLostError` unless the lock is held. */
  check(): void {
    if (!this.held) throw this.signal.reason;
  }

  /** Releases the lock. It fails only while the lock may still be held, and can then be called again. */
  release(options?: CallOptions): Promise<void> {
    return this.#lease.revoke(options);
  }

  /** Releases the lock, or else lets it expire. It never throws. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.#lease[Symbol.asyncDispose]();
  }

  /** @internal Returns this lock with another signal. Closing the client no longer releases it. */
  lend(signal: AbortSignal): Lock {
    this.#lease.disown();
    return new Lock(this.namespace, this.name, this.token, this.#lease, signal);
  }

  /** @internal */
  markLost(): void {
    this.#lease.markLost("it no longer holds its lock");
  }
}

export async function holder(view: View, name: string, rules: Partial<Call>): Promise<Holder | null> {
  const reply = await send({ ...view, session: null }, { ...rules, path: lockPath(view.namespace, name) });
  return reply.parse(({ holder }: { holder: Holder | null }) =>
    holder === null ? null : { owner: holder.owner, token: holder.token, lease: holder.lease },
  );
}

/** The wait for a lock. */
export class Acquisition {
  readonly #view: View;
  readonly #leftMs: () => number;
  readonly #warnings: Warnings;

  constructor(
    view: View,
    private readonly name: string,
    private readonly options: LockOptions,
    /** With `throw`, even a wait without a limit ends at a refusal. An election shows it, and then asks again. */
    private readonly onRefusal: "retry" | "throw" = "retry",
  ) {
    if (typeof name !== "string") throw new TypeError("the name of a lock must be a string");
    encodeKey(encodeText(name));
    const waitMs = atLeast(0, "waitMs", options.waitMs ?? Infinity);
    const elapsed = stopwatch(view.shared.clock);
    this.#view = { ...view, session: null };
    this.#warnings = new Warnings(view.shared.clock);
    this.#leftMs = () => waitMs - elapsed();
  }

  /** Asks until the lock is held or the wait is over. Each request joins the end of the queue. */
  async run(): Promise<Lock> {
    const { clock, closed } = this.#view.shared;
    let lease: Lease | undefined;
    let failures = 0;
    for (;;) {
      let pause = BACKOFF_MIN_MS;
      try {
        if (!lease?.alive) {
          await lease?.revoke();
          lease = await Lease.grant(this.#view, this.options, this.name);
        }
        const lock = await this.#waitInQueue(lease);
        if (lock) return lock;
        const isOverdue = this.#leftMs() + this.#view.timeoutMs <= 0;
        if (isOverdue) throw notApplied("lock_not_held", `the lock "${this.name}" could not be confirmed in time`);
      } catch (error) {
        if (!this.#mayGoOn(error)) {
          await lease?.[Symbol.asyncDispose]();
          this.options.signal?.throwIfAborted();
          closed.throwIfAborted();
          throw error;
        }
        if (isRefusal(error, "lock_held")) {
          failures = 0;
        } else {
          this.#warn(String(error), error);
          const backoff = isRoutine(error) ? 0 : retryPauseMs(error, failures++);
          pause = Math.min(Math.max(backoff, BACKOFF_MAX_MS), this.#leftMs());
        }
      }
      await sleep(clock, pause, this.options.signal, closed);
    }
  }

  #mayGoOn(error: unknown): error is TetrarchError {
    const isOver = this.#leftMs() <= 0 || this.options.signal?.aborted || this.#view.shared.closed.aborted;
    if (isOver || !(error instanceof TetrarchError)) return false;
    if (isRoutine(error)) return true;
    const isUnlimited = this.#leftMs() === Infinity;
    return isUnlimited && this.onRefusal === "retry" && isRecoverable(error, this.#view.shared.settings);
  }

  #warn(reason: string, error?: TetrarchError): void {
    this.#warnings.warn(`still trying to get the lock "${this.name}": ${reason}`, error);
  }

  /** Waits in the queue once. Returns null if the lease turns out to have no place there. */
  async #waitInQueue(lease: Lease): Promise<Lock | null> {
    const { namespace } = this.#view;
    const scope = new Scope(this.options.signal, lease.signal);
    try {
      const request = this.#request(lease, scope.signal);
      const lock = await (this.#leftMs() > 0 ? Promise.race([request, this.#poll(lease, scope.signal)]) : request);
      if (!lock) return null;
      lease.check();
      lease.lock = {
        isHeld: (rules) => isHeld(this.#view, lock, rules),
        releasePath: lockPath(namespace, this.name, { lease: lease.id }),
      };
      return lock;
    } catch (error) {
      lease.check();
      if (isRefusal(error, "lock_not_held")) return null;
      throw error;
    } finally {
      scope.abort();
    }
  }

  async #request(lease: Lease, signal: AbortSignal): Promise<Lock | null> {
    const { namespace } = this.#view;
    const waitMs = Math.max(0, Math.min(this.#leftMs(), LOCK_REQUEST_WAIT_MS));
    const wait = waitMs > 0 ? durationText("waitMs", waitMs) : undefined;
    const reply = await send(this.#view, {
      method: "POST",
      path: lockPath(namespace, this.name),
      headers: JSON_HEADERS,
      body: encodeJson({ lease: lease.id, owner: this.options.owner, wait }),
      waitMs,
      skipsQueue: true,
      signal,
      ...idempotent(),
    });
    const token = reply.parse((held: Holder) => required(held.token));
    const lock = new Lock(namespace, this.name, token, lease);
    // A replayed response has the original token, even if the lock has been released since.
    return reply.header("kv-replayed") && !(await isHeld(this.#view, lock, { signal })) ? null : lock;
  }

  /** A frozen node is as silent as one that waits for the lock. Only the lock's holder tells them apart. */
  async #poll(lease: Lease, signal: AbortSignal): Promise<Lock | null> {
    for (;;) {
      await sleep(this.#view.shared.clock, LOCK_CHECK_EVERY_MS, signal);
      signal.throwIfAborted();
      const present = await holder(this.#view, this.name, { signal }).catch(() => undefined);
      if (present?.lease === lease.id) return new Lock(this.#view.namespace, this.name, present.token, lease);
      if (present === null) {
        this.#warn("it is free, but the request for it has not succeeded");
        return null;
      }
    }
  }
}

/** Returns whether an error is one that every wait outlasts, also a limited one. */
function isRoutine(error: TetrarchError): boolean {
  const isTaken = error.code === "lock_held" || error.code === "lock_queue_full";
  return isTaken || isTransient(error) || error instanceof LeaseLostError;
}

/** Compares the lease too, since a token can recur in a namespace that was created again. */
async function isHeld(view: View, lock: Lock, rules: Partial<Call>): Promise<boolean> {
  try {
    const present = await holder(view, lock.name, rules);
    return present?.lease === lock.lease && present.token === lock.token;
  } catch (error) {
    if (isRefusal(error, "namespace_not_found", "mode_unsupported")) return false;
    throw error;
  }
}
