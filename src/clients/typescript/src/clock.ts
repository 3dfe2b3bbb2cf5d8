// Time, behind an interface so that tests need not wait.

import { onAbort } from "./abort.js";
import { BACKOFF_MAX_MS, BACKOFF_MIN_MS, TIMER_MAX_MS } from "./limits.js";

/** Clocks and timers, in milliseconds. */
export interface Clock {
  /** Monotonic time, which may stop while the machine is suspended. */
  now(): number;
  wall(): number;
  /** Starts a timer, and returns a function that cancels it. One in the background lets the process exit. */
  after(ms: number, callback: () => void, mode?: "background"): () => void;
}

/** The clock of this machine. */
export const systemClock: Clock = {
  now: () => performance.now(),
  wall: () => Date.now(),
  after(ms, callback, mode) {
    let timer: NodeJS.Timeout;
    const start = (left: number): void => {
      const step = Math.min(Math.max(Math.ceil(left), 0), TIMER_MAX_MS);
      timer = setTimeout(left > step ? () => start(left - step) : callback, step);
      if (mode === "background") timer.unref();
    };
    start(ms);
    return () => clearTimeout(timer);
  },
};

/** Waits until the time has passed or a signal aborts. It never rejects. */
export async function sleep(clock: Clock, ms: number, ...signals: (AbortSignal | undefined)[]): Promise<void> {
  const cleanups: (() => void)[] = [];
  await new Promise<void>((resolve) => {
    cleanups.push(clock.after(ms, resolve));
    for (const signal of signals) {
      if (signal) cleanups.push(onAbort(signal, resolve));
    }
  });
  cleanups.forEach((cleanup) => cleanup());
}

/** Returns a function that gives the time since this call, including the time that the machine was suspended. */
export function stopwatch(clock: Clock): () => number {
  const [start, wallStart] = [clock.now(), clock.wall()];
  return () => Math.max(clock.now() - start, clock.wall() - wallStart);
}

/** Returns a pause with jitter, which doubles with the number of earlier pauses. */
export function backoffMs(pauses: number, minMs = BACKOFF_MIN_MS, maxMs = BACKOFF_MAX_MS): number {
  return Math.min(minMs * 2 ** pauses, maxMs) * (0.5 + Math.random() / 2);
}
