// Cancellation that leaves no listeners on long-lived signals.

/** The option that every call takes. */
export interface CallOptions {
  /** Rejects the call with the signal's reason, or with the outcome of a write that may have been sent. */
  signal?: AbortSignal | undefined;
}

// A signal gets one listener for all callbacks: Node warns at ten, and searches their list at each change.
const callbacksOf = new WeakMap<AbortSignal, Set<() => void>>();

function runCallbacks(this: AbortSignal): void {
  callbacksOf.get(this)?.forEach((callback) => callback());
}

/** Calls back when a signal aborts, or now if it has. Returns a function that unsubscribes. */
export function onAbort(signal: AbortSignal, callback: () => void): () => void {
  if (signal.aborted) callback();
  const callbacks = callbacksOf.getOrInsertComputed(signal, () => new Set()).add(callback);
  signal.addEventListener("abort", runCallbacks);
  return () => {
    callbacks.delete(callback);
    if (callbacks.size === 0) signal.removeEventListener("abort", runCallbacks);
  };
}

/** A controller that also aborts with any of its parents, until it is detached. */
export class Scope extends AbortController {
  readonly #subscriptions: (() => void)[] = [];

  constructor(...parents: (AbortSignal | undefined)[]) {
    super();
    for (const parent of parents) {
      if (parent) this.#subscriptions.push(onAbort(parent, () => this.abort(parent.reason)));
    }
    if (this.signal.aborted) this.detach();
  }

  override abort(reason?: unknown): void {
    this.detach();
    super.abort(reason);
  }

  detach(): void {
    this.#subscriptions.splice(0).forEach((unsubscribe) => unsubscribe());
  }
}
