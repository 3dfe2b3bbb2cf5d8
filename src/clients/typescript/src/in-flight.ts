// Limits the requests that run at each address, and with them the connections.

import { onAbort } from "./abort.js";
import type { Clock } from "./clock.js";
import { IN_FLIGHT_MAX } from "./limits.js";

/** A fair semaphore for each address that is in use. */
export class InFlight {
  readonly #queues = new Map<string, { running: number; waiting: Set<() => void> }>();

  constructor(private readonly clock: Clock) {}

  /** Waits for a request's turn, and returns the function that ends it. Returns null after `ms` or an abort. */
  async enter(address: string, ms: number, signals: (AbortSignal | undefined)[]): Promise<(() => void) | null> {
    const queue = this.#queues.getOrInsertComputed(address, () => ({ running: 0, waiting: new Set() }));
    if (queue.running < IN_FLIGHT_MAX) {
      queue.running++;
    } else if (!(await this.#wait(queue.waiting, ms, signals))) {
      return null;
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

  /** Creates no signal of its own, which is costly when thousands of calls begin at once. */
  async #wait(waiting: Set<() => void>, ms: number, signals: (AbortSignal | undefined)[]): Promise<boolean> {
    const cleanups: (() => void)[] = [];
    const hasTurn = await new Promise<boolean>((resolve) => {
      const start = () => resolve(true);
      const giveUp = () => {
        waiting.delete(start);
        resolve(false);
      };
      waiting.add(start);
      cleanups.push(this.clock.after(ms, giveUp));
      for (const signal of signals) {
        if (signal) cleanups.push(onAbort(signal, giveUp));
      }
    });
    cleanups.forEach((cleanup) => cleanup());
    return hasTurn;
  }
}
