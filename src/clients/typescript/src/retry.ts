// One call: where its tries go, when it is retried, and the outcome with which it ends.
//
// After a try that may have taken effect, a call never ends as `not_applied` without proof. After one that
// did take effect, it always ends as `applied`.

import { randomBytes } from "node:crypto";
import type { CallOptions } from "./abort.js";
import { backoffMs, sleep, stopwatch } from "./clock.js";
import {
  amend,
  createError,
  InvalidRequestError,
  isSilence,
  isTransient,
  notApplied,
  settlesEarlierTries,
  TetrarchError,
} from "./errors.js";
import type { Reply, Request } from "./http.js";
import { BACKOFF_MIN_MS, CALL_MAX_MS, OVERLOAD_PAUSE_MS, RETRY_MIN_MS, TRY_MIN_MS } from "./limits.js";
import { isBudgeted, isUrgent, withJitter } from "./overload.js";
import type { Routing } from "./routes.js";
import type { Shared, View } from "./shared.js";
import { CertificateRefusal } from "./transport.js";

/** A request with the rules for its tries. */
export interface Call extends Request, CallOptions, Routing {
  idempotencyKey?: string;
  /** The writes that an idempotency key alone does not make safe to retry. */
  kind?: "patch" | "deletePrefix" | "rollback";
  /** Whether a retry gets the result after `unacknowledged`, as that of a transaction does. */
  canFetchResult?: boolean;
  /** The time that the node may wait for a lock. It is added to the call and to each try. */
  waitMs?: number;
  tryMaxMs?: number;
  /** Exempts the call from the limit of requests in flight. */
  skipsQueue?: boolean;
  /** Lets the call run while the client closes. */
  isCleanup?: boolean;
  /** Receives each transient failure at once, with the outcome that the call has so far. */
  onFailure?(error: TetrarchError): void;
}

/** Returns the fields that make a call a write with an idempotency key. */
export function idempotent(key = randomBytes(16).toString("hex")): { isWrite: true; idempotencyKey: string } {
  if (typeof key === "string" && /^[!-~]{1,255}$/.test(key)) return { isWrite: true, idempotencyKey: key };
  throw new RangeError("an idempotency key has 1 to 255 printable characters without spaces");
}

/** Sends a call until it succeeds, fails for good, or runs out of time. */
export function send(view: View, call: Call): Promise<Reply> {
  return new Tries(view, call).run();
}

/** The tries of one call. */
export class Tries {
  readonly #shared: Shared;
  readonly #signals: (AbortSignal | undefined)[];
  readonly #elapsed: () => number;
  readonly #timeoutMs: number;
  #address: string;
  #failures = 0;
  #nodeError: TetrarchError | null = null;
  /** The response that has said that the write took effect. */
  #applied: TetrarchError | null = null;
  #sentToken: string | undefined;
  #sentTriedElsewhere = false;
  /** The response that also gives the outcome of the earlier tries. */
  #settling: TetrarchError | null = null;
  #hasReloadedToken = false;
  #needsAllTime = false;
  /** Whether the last response was a success, so that an error is that of a line of a batch. */
  #wasSuccess = false;

  constructor(
    private readonly view: View,
    private readonly call: Call,
    /** The address of each try that may have taken effect. */
    readonly unknownAt: string[] = [],
  ) {
    this.#shared = view.shared;
    this.#signals = [call.signal, call.isCleanup ? view.shared.disconnected : view.shared.closed];
    this.#elapsed = stopwatch(view.shared.clock);
    this.#timeoutMs = Math.min(view.timeoutMs + (call.waitMs ?? 0), CALL_MAX_MS);
    this.#address = this.#choose(null);
  }

  /** Sends the same request in each try. */
  run(): Promise<Reply> {
    return this.repeat(() => this.sendOnce(this.call));
  }

  /** Repeats `attempt`, which must call `sendOnce` once, while it throws transient errors. */
  async repeat<T>(attempt: () => Promise<T>): Promise<T> {
    for (;;) {
      const leave = await this.#waitForTurn();
      try {
        return await attempt().finally(leave);
      } catch (error) {
        if (!(error instanceof TetrarchError)) throw error;
        await this.#prepareRetry(error);
      }
    }
  }

  /** Makes one try. An error has the outcome of this try alone. */
  async sendOnce(call: Call): Promise<Reply> {
    const { http, addresses, members, routes, settings } = this.#shared;
    const session = this.view.session?.token ?? null;
    this.#sentToken = settings.token.header;
    this.#sentTriedElsewhere = this.#isTriedElsewhere(call);
    const headers = {
      ...call.headers,
      authorization: this.#sentToken,
      "idempotency-key": call.idempotencyKey,
      "kv-session": session,
      "kv-tried-elsewhere": this.#sentTriedElsewhere ? "?1" : null,
    };
    const onSlowBody = () => (this.#needsAllTime = true);
    const onBadResponse = () => addresses.noteFailure(this.#address);
    const request = { ...call, headers, onSlowBody, onBadResponse };
    const reply = await http.send(this.#address, request, this.#tryMs(), this.#signals);
    this.view.session?.advance(session, reply.header("kv-session"));
    if (call.keys || !call.mayUseCopy) routes?.learn(this.view.namespace, call.keys ?? [], reply);
    const error = reply.error();
    if (!error || (error.problem !== null && !isTransient(error) && reply.status !== 401)) {
      addresses.noteWorking(reply.address);
      if (!settings.endpointsOnly) members.follow();
    }
    this.#wasSuccess = !error;
    if (!error) {
      this.#shared.budget.deposit();
      return reply;
    }
    const has = (name: string) => reply.header(name) !== null;
    if (settlesEarlierTries(error, has("kv-replayed"), call.path, has("kv-group"))) this.#settling = error;
    const retryAfter = reply.number("retry-after");
    if (retryAfter !== null && isTransient(error)) addresses.noteRetryAfter(reply.address, retryAfter);
    throw error;
  }

  /** Returns whether another node of an eventual namespace may also have made the write that this try confirms. */
  mayBeDuplicate(isReplayed: boolean): boolean {
    if (this.unknownAt.length === (isReplayed ? 1 : 0)) return false;
    return this.unknownAt.some((address) => !this.#isSameNode(address));
  }

  #isSameNode(address: string): boolean {
    return address === this.#address && this.#shared.addresses.isOneNode(address);
  }

  /** An eventual namespace refuses such a try if it could not take a second execution back. */
  #isTriedElsewhere({ kind }: Call): boolean {
    const [first] = this.unknownAt;
    return first !== undefined && (kind === "deletePrefix" || (kind === "patch" && !this.#isSameNode(first)));
  }

  #leftMs(): number {
    return this.#timeoutMs - this.#elapsed();
  }

  /** Returns the time within which a delayed try must start, so that its response can still arrive. */
  #spareMs(): number {
    return this.#leftMs() - Math.min(this.#timeoutMs / 10, RETRY_MIN_MS);
  }

  /** A frozen node must not use up the whole timeout, since another one may respond. */
  #tryMs(): number {
    const { waitMs = 0, tryMaxMs = Infinity } = this.call;
    const left = this.#leftMs();
    const share = this.#needsAllTime ? left : Math.max((left - waitMs) / 3, TRY_MIN_MS) + waitMs;
    return Math.min(left, share, tryMaxMs);
  }

  #choose(failed: string | null): string {
    return this.#shared.routes?.choose(this.view.namespace, this.call, failed) ?? this.#shared.addresses.current();
  }

  async #waitForTurn(): Promise<(() => void) | undefined> {
    this.#throwIfAborted();
    if (this.call.skipsQueue) return undefined;
    const leave = await this.#shared.inFlight.enter(this.#address, this.#spareMs(), this.#signals);
    if (!leave || this.#leftMs() <= 0) {
      leave?.();
      this.#throwIfAborted();
      throw this.#final(this.#nodeError ?? notApplied("unreachable", "the timeout passed behind other requests"));
    }
    // The address may have fallen silent while this call was in its queue.
    const better = this.#shared.addresses.isResting(this.#address) && this.#failures === 0 && this.#choose(null);
    if (!better || this.#shared.addresses.isResting(better)) return leave;
    leave();
    this.#address = better;
    return this.#waitForTurn();
  }

  /** Records a failed try, and waits for the next one. Throws the call's error if there is none. */
  async #prepareRetry(error: TetrarchError): Promise<void> {
    const { addresses, budget, http, members, settings } = this.#shared;
    if (this.call.isWrite && error.outcome === "unknown") this.unknownAt.push(this.#address);
    if (error.outcome === "applied") this.#applied = error;
    if (error.status === 401 && settings.tls.hasCertificate) http.discardIdle(this.#address);
    if (error.status === 401 && (await this.#hasNewToken())) return;
    const isResultPending = this.call.canFetchResult && error.code === "unacknowledged";
    if (!isTransient(error) && !isResultPending) {
      // The next call should not go to the same proxy, unless the request itself was at fault.
      const isOfProxy = error.code === "bad_response" && !(error instanceof InvalidRequestError);
      if (isOfProxy) addresses.noteFailure(this.#address);
      throw this.#final(error);
    }
    this.#throwIfAborted();
    this.call.onFailure?.(this.#final(error));

    if (isSilence(error)) this.#shared.noteSilence(this.#address);
    else addresses.noteFailure(this.#address);
    this.#shared.routes?.skipVoter(this.view.namespace, this.#address);
    if (error.problem || error.cause instanceof CertificateRefusal) this.#nodeError = error;
    this.#needsAllTime ||= error.status === 408;

    const isOverloaded = error.code === "overloaded";
    const isLeftToFirst = this.#sentTriedElsewhere && error.code === "undetermined";
    if (this.unknownAt.length > 0) {
      if (this.call.kind === "patch" && addresses.members.length === 0) void members.read();
      // An eventual namespace cannot take back a second deletion of a prefix.
      if (this.call.kind === "deletePrefix" && isLeftToFirst) throw this.#final(error);
    } else if (isOverloaded && !this.#applied && isBudgeted(this.call) && !budget.withdraw()) {
      throw this.#final(error);
    }
    if (!(await this.#pause(isLeftToFirst ? this.unknownAt[0] : undefined, isOverloaded))) {
      throw this.#final(this.#nodeError ?? error);
    }
  }

  /** Chooses the next address and waits until it may be tried. Returns false if the time does not suffice. */
  async #pause(preferred: string | undefined, isOverloaded: boolean): Promise<boolean> {
    const { addresses, clock } = this.#shared;
    const failed = this.#address;
    const choose = (): string => (preferred && addresses.mayUse(preferred) ? preferred : this.#choose(failed));
    let ms = this.#failures === 0 && choose() !== failed ? 0 : backoffMs(this.#failures);
    if (isOverloaded && this.#wasSuccess) ms = withJitter(OVERLOAD_PAUSE_MS);
    let honoursRetryAfter = !isUrgent(this.call);
    this.#failures++;
    do {
      if (ms >= this.#spareMs()) return false;
      if (ms > 0) await sleep(clock, ms, ...this.#signals);
      this.#throwIfAborted();
      this.#address = choose();
      ms = addresses.retryDelayMs(this.#address, honoursRetryAfter);
      // The call waits once, since the refusals of other calls would extend its wait again and again.
      if (isOverloaded && ms > BACKOFF_MIN_MS) [ms, honoursRetryAfter] = [withJitter(ms), false];
    } while (ms > 0);
    return this.#spareMs() > 0;
  }

  async #hasNewToken(): Promise<boolean> {
    if (this.#hasReloadedToken) return false;
    this.#hasReloadedToken = true;
    const { token } = this.#shared.settings;
    await token.reload();
    return token.header !== this.#sentToken && this.#spareMs() > 0;
  }

  #throwIfAborted(): void {
    const signal = this.#signals.find((signal) => signal?.aborted);
    if (!signal) return;
    if (signal !== this.call.signal) throw this.#final(signal.reason);
    if (this.unknownAt.length === 0 && !this.#applied) throw signal.reason;
    throw this.#final(abortedWrite(signal.reason));
  }

  /** Gives the error of the last try the outcome of the whole call. */
  #final(error: TetrarchError): TetrarchError {
    const { isWrite, kind, idempotencyKey } = this.call;
    if (!isWrite) return error.outcome === "not_applied" ? error : amend(error, { outcome: "not_applied" });
    if (this.#applied) return amend(this.#applied, { idempotencyKey });
    // These take several log entries, so the refusal of one try says nothing about another.
    const hasSteps = kind === "rollback" || kind === "deletePrefix";
    const isSettled = !hasSteps && error === this.#settling;
    return amend(error, { idempotencyKey, outcome: this.unknownAt[0] && !isSettled ? "unknown" : error.outcome });
  }
}

/** Returns the error of a call that its signal ended after a write was sent. */
export function abortedWrite(cause: unknown): TetrarchError {
  return createError({ code: "aborted", outcome: "unknown", detail: "the call was aborted", cause });
}
