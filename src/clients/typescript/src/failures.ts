// What watches, mirrors, locks, leases and elections do about failures in the background.
//
// Only a node can say that an error is permanent. A proxy may answer anything while it starts or has no backend.

import { backoffMs, type Clock } from "./clock.js";
import { isSilence, isTransient, TetrarchError, warn } from "./errors.js";
import { BACKOFF_MAX_MS, BACKOFF_MIN_MS, REFUSAL_BACKOFF_MAX_MS, WARNING_EVERY_MS } from "./limits.js";
import type { Settings } from "./settings.js";

/**
 * Returns whether an open watch, mirror, lock, lease or election should try again after this error.
 *
 * It does after a transient error, and after any response without a node's error document (`problem`), which may be a
 * proxy's. A node's refusal is final, except for a 401 if the token or certificate comes from a file: that file may
 * be replaced with a valid one.
 */
export function isRecoverable(error: unknown, { token, tls }: Settings): error is TetrarchError {
  if (!(error instanceof TetrarchError)) return false;
  if (isTransient(error)) return true;
  // Without a status, the error is the client's own: it is closed, or a mirror has reached its limit.
  if (!error.problem) return error.status !== null;
  const isCredentialFromFile = token.header ? token.isFromFile : tls.hasCertificate;
  return error.status === 401 && isCredentialFromFile;
}

/** Returns the pause before the next try. It grows further after a refusal, which may need an operator. */
export function retryPauseMs(error: TetrarchError | null, pauses: number): number {
  const isRefused = error !== null && !isTransient(error);
  return backoffMs(pauses, BACKOFF_MIN_MS, isRefused ? REFUSAL_BACKOFF_MAX_MS : BACKOFF_MAX_MS);
}

/** Warns of a new cause at once, and of the same cause at most once a minute. */
export class Warnings {
  readonly #quietUntil = new Map<string, number>();

  constructor(private readonly clock: Clock) {}

  warn(message: string, error?: unknown): void {
    const now = this.clock.now();
    for (const [cause, until] of this.#quietUntil) {
      if (until <= now) this.#quietUntil.delete(cause);
    }
    // The message of a `TetrarchError` varies with the address and the lease.
    const cause = error instanceof TetrarchError ? `${error.code} ${error.status}` : message;
    if (this.#quietUntil.has(cause)) return;
    this.#quietUntil.set(cause, now + WARNING_EVERY_MS);
    // Only the stack of the application's own error helps its reader.
    warn(message, error instanceof TetrarchError ? undefined : error);
  }
}

/** Whether a watch or a mirror is connected, and why not. */
export class FeedStatus {
  isConnected = false;
  /** Whether the consumer may have a stale view, although the stream is connected. */
  isBehind: boolean;
  error: TetrarchError | null = null;
  readonly #warnings: Warnings;

  constructor(
    clock: Clock,
    private readonly subject: string,
    private readonly acceptsStale: boolean,
  ) {
    this.#warnings = new Warnings(clock);
    this.isBehind = acceptsStale;
  }

  /** Takes what a line says about the events before it, and returns whether it says anything. */
  noteReport({ type, stale = false }: { type: string; stale?: boolean }): boolean {
    if (type !== "synced" && type !== "bookmark") return false;
    this.isBehind = stale;
    return true;
  }

  noteConnected(): void {
    this.isConnected = true;
    this.error = null;
  }

  /** Records a failure that will be retried. */
  noteFailure(error: TetrarchError): void {
    // Each restart of a node ends its streams. That deserves a warning only if the next connection fails too.
    const isRoutine = this.isConnected && isSilence(error);
    this.isConnected = false;
    this.isBehind = this.acceptsStale;
    this.error = error;
    if (!isRoutine) this.#warnings.warn(`${this.subject} is out of date, and tries again: ${error.message}`, error);
  }

  /** Records the error that ends the watch or the mirror. */
  noteEnd(error: unknown): void {
    this.isConnected = false;
    if (error instanceof TetrarchError) this.error = error;
    warn(`${this.subject} has ended; fix the cause, and open a new one: ${String(error)}`);
  }
}
