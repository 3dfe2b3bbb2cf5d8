// The retry budget, and the pauses after `overloaded`.

import type { Request } from "./http.js";
import { RETRY_BUDGET, SUCCESSES_PER_RETRY } from "./limits.js";

/** A token bucket for the retries after `overloaded`. */
export class RetryBudget {
  #successesToFill = 0;

  deposit(): void {
    this.#successesToFill = Math.max(0, this.#successesToFill - 1);
  }

  /** Takes the token for one retry; returns false if there is none. */
  withdraw(): boolean {
    if (this.#successesToFill > (RETRY_BUDGET - 1) * SUCCESSES_PER_RETRY) return false;
    this.#successesToFill += SUCCESSES_PER_RETRY;
    return true;
  }
}

/** Returns whether a retry after `overloaded` needs a token of the retry budget. */
export function isBudgeted({ path }: Request): boolean {
  return /^\/v1\/ns\/[^/]+\/(?!lock|watch|batch)/.test(path);
}

/** Returns whether a request renews, checks or ends a lease or a lock, and so waits for no Retry-After. */
export function isUrgent({ method, path }: Request): boolean {
  return path.startsWith("/v1/leases/") || (method !== "POST" && /^\/v1\/ns\/[^/]+\/lock/.test(path));
}

/** Lengthens a pause by up to a half, so that calls which were refused together do not return together. */
export function withJitter(ms: number): number {
  return ms * (1 + Math.random() / 2);
}
