// Leases that renew themselves.
//
// A lease counts its time from the start of the last successful renewal, never from the response. So it reports its
// loss before the cluster lets another client act on it.

import { randomBytes } from "node:crypto";
import type { CallOptions } from "./abort.js";
import { sleep, stopwatch } from "./clock.js";
import { durationText, encodeJson } from "./encoding.js";
import { isRefusal, notApplied, nullIf, TetrarchError } from "./errors.js";
import { Warnings } from "./failures.js";
import { JSON_HEADERS } from "./http.js";
import { LEASE_CHECK_MS, LEASE_TTL_DEFAULT_MS, RENEWAL_TRY_MIN_MS, TRY_MIN_MS } from "./limits.js";
import { leasePath } from "./paths.js";
import { idempotent, send, type Call } from "./retry.js";
import type { View } from "./shared.js";
import { required } from "./wire.js";
import type * as wire from "./wire.js";

/** The refusals of a `near`, after which a lease can still be of use in other namespaces. */
const NOT_NEAR = ["forbidden", "namespace_not_found", "mode_unsupported", "key_too_long"];

/** The options of `lease`. Its `signal` applies only until the call returns. */
export interface LeaseOptions extends CallOptions {
  /** How long it outlives its last renewal. Default: 10 seconds. */
  ttlMs?: number | undefined;
}

/** The lock that a lease holds. */
export interface HeldLock {
  isHeld(rules: Partial<Call>): Promise<boolean>;
  /** The path whose deletion releases it. */
  releasePath: string;
}

/** A lease that is renewed until it is revoked or lost. Until then it keeps the process running. */
export class Lease implements AsyncDisposable {
  /** Names the lease in writes. */
  readonly id: string;
  /** @internal A renewal counts only if this lock is still held after it. */
  lock: HeldLock | null = null;
  readonly #view: View;
  readonly #ttlMs: number;
  readonly #lifetime = new AbortController();
  #sinceRenewal: () => number;
  #lastFailure = "";
  #isLost = false;
  #revoking: Promise<void> | null = null;

  private constructor(view: View, granted: wire.Lease, sinceGrant: () => number) {
    this.id = required(granted.id);
    this.#view = view;
    this.#ttlMs = required(granted.ttl_ms);
    this.#sinceRenewal = sinceGrant;
  }

  /**
   * @internal Keeps the lease with the keys of the namespace, since a home takes no other. A random key spreads the
   * leases of a namespace that has several groups.
   */
  static async grantInNamespace(view: View, options: LeaseOptions): Promise<Lease> {
    const elapsed = stopwatch(view.shared.clock);
    try {
      return await Lease.grant(view, options, randomBytes(2).toString("hex"));
    } catch (error) {
      if (!(error instanceof TetrarchError && NOT_NEAR.includes(error.code))) throw error;
      return Lease.grant(view, options, undefined, view.timeoutMs - elapsed());
    }
  }

  /** @internal */
  static async grant(owner: View, options: LeaseOptions, key?: string, timeoutMs = owner.timeoutMs): Promise<Lease> {
    const { ttlMs = LEASE_TTL_DEFAULT_MS, signal } = options;
    const view = { ...owner, session: null };
    const sinceGrant = stopwatch(view.shared.clock);
    const call = {
      method: "POST",
      path: "/v1/leases",
      headers: JSON_HEADERS,
      body: encodeJson({ ttl: durationText("ttlMs", ttlMs), near: key && { ns: view.namespace, key } }),
      tryMaxMs: Math.max(ttlMs / 6, TRY_MIN_MS),
      signal,
      ...idempotent(),
    } satisfies Call;
    const reply = await send({ ...view, timeoutMs }, call);
    const lease = reply.parse((granted: wire.Lease) => new Lease(view, granted, sinceGrant));
    view.shared.closed.throwIfAborted();
    lease.check();
    view.shared.leases.add(lease);
    void lease.#watchClock();
    void lease.#keepRenewing();
    return lease;
  }

  /** Aborts with a `LeaseLostError` when the lease is lost or revoked. */
  get signal(): AbortSignal {
    return this.#lifetime.signal;
  }

  /** Whether the lease is still valid. It reads the clock, so it is right even after the event loop was blocked. */
  get alive(): boolean {
    if (this.#sinceRenewal() >= this.#ttlMs) this.markLost(`it was not renewed in time${this.#lastFailure}`);
    return !this.signal.aborted;
  }

  /** Throws `LeaseLostError` unless the lease is alive. */
  check(): void {
    if (!this.alive) throw this.signal.reason;
  }

  /** Ends the lease and deletes its keys. It fails only while the lease may still exist, and can be called again. */
  async revoke(options: CallOptions = {}): Promise<void> {
    const { clock, disconnected } = this.#view.shared;
    const leftMs = this.#isLost || disconnected.aborted ? 0 : this.#ttlMs - this.#sinceRenewal();
    this.#end("this client has given it up");
    try {
      await (this.#revoking ??= this.#sendRevocation(options));
      this.disown();
    } catch (error) {
      this.#revoking = null;
      // What an abort has kept from being sent is left to `close`.
      if (options.signal?.aborted) clock.after(leftMs, () => this.disown(), "background");
      else this.disown();
      if (leftMs > 0) throw error;
    }
  }

  /** Revokes the lease, or else lets it expire. It never throws, which would hide an error of the block. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.revoke().catch(() => {});
  }

  /** @internal */
  markLost(reason: string): void {
    if (this.signal.aborted) return;
    this.#isLost = true;
    this.disown();
    this.#end(reason);
  }

  /** @internal Keeps the client's `close` from revoking the lease. */
  disown(): void {
    this.#view.shared.leases.delete(this);
  }

  #end(reason: string): void {
    this.#lifetime.abort(notApplied("lease_lost", `lease ${this.id} has ended: ${reason}`));
  }

  async #watchClock(): Promise<void> {
    while (this.alive) {
      await sleep(this.#view.shared.clock, Math.min(this.#ttlMs - this.#sinceRenewal(), LEASE_CHECK_MS), this.signal);
    }
  }

  async #keepRenewing(): Promise<void> {
    const warnings = new Warnings(this.#view.shared.clock);
    while (this.alive) {
      let pause = Math.min(this.#ttlMs / 3 - this.#sinceRenewal(), LEASE_CHECK_MS);
      try {
        if (pause <= 0) await this.#renew();
      } catch (error) {
        if (isRefusal(error, "lease_not_found")) this.markLost("it has expired or was revoked");
        this.#lastFailure = `: ${String(error)}`;
        if (this.alive) warnings.warn(`still trying to renew lease ${this.id}${this.#lastFailure}`, error);
        pause = this.#ttlMs / 20;
      }
      await sleep(this.#view.shared.clock, pause, this.signal);
    }
  }

  async #renew(): Promise<void> {
    const sinceStart = stopwatch(this.#view.shared.clock);
    const tryMaxMs = Math.max(this.#ttlMs / 6, RENEWAL_TRY_MIN_MS);
    // An election holds its lock while the client closes.
    const rules = { signal: this.signal, skipsQueue: true, isCleanup: true, tryMaxMs };
    const reply = await send(this.#view, { ...rules, method: "POST", path: `${leasePath(this.id)}/renew` });
    reply.parse((renewed: wire.Lease) => required(renewed.id));
    if (this.lock && !(await this.lock.isHeld(rules))) this.markLost("it no longer holds its lock");
    if (this.alive) this.#sinceRenewal = sinceStart;
    this.#lastFailure = "";
  }

  /** Releases the lock and revokes the lease, both within one timeout. */
  async #sendRevocation({ signal }: CallOptions): Promise<void> {
    const timeoutMs = this.#view.timeoutMs / (this.lock ? 2 : 1);
    const remove = (call: Call) =>
      send({ ...this.#view, timeoutMs }, { ...call, method: "DELETE", isCleanup: true, signal, ...idempotent() });
    // The release only makes the handover immediate: the lock also ends with its lease.
    if (this.lock) await remove({ path: this.lock.releasePath }).catch(() => {});
    const revocation = remove({ path: leasePath(this.id), headers: { prefer: "return=minimal" } });
    (await nullIf("lease_not_found", revocation))?.checkOrigin("keys");
  }
}
