// Limits the requests that run at each address, and with them the connections.

import { onAbort } from "./abort.js";
import { IN_FLIGHT_MAX } from "./limits.js";

/** A fair semaphore for each address that is in use. */
export class InFlight {
  readonly #queues = new Map<string, { running: number; waiting: Set<() => void> }>();

  /** Waits for a request's turn, and returns the function that ends it. */
  async enter(address: string, signal: AbortSignal): Promise<() => void> {
    const queue = this.#queues.get(address) ?? { running: 0, waiting: new Set() };
    this.#queues.set(address, queue);
    if (queue.running < IN_FLIGHT_MAX) {
      queue.running++;
    } else {
      let unsubscribe = (): void => {};
      await new Promise<void>((resolve, reject) => {
        queue.waiting.add(resolve);
        unsubscribe = onAbort(signal, () => {
          queue.waiting.delete(resolve);
          reject(signal.reason);
        });
      }).finally(() => unsubscribe());
    }
    return () => {
      const [next] = queue.waiting;
      if (next) {
        queue.waiting.delete(next);
        next();
      } else if (--queue.running === 0) {
        this.#queues.delete(address);
      }
    };
  }
}
