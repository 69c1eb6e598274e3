// Deadlines and waits, on the monotonic clock.

import { setMaxListeners } from "node:events";

/** Node.js fires a timer at once if its delay is longer than this. */
export const MAX_DELAY_MS = 2 ** 31 - 1;

export class Deadline {
  readonly #end: number;

  /** With Infinity, the deadline never passes. */
  constructor(ms: number) {
    this.#end = performance.now() + ms;
  }

  get leftMs(): number {
    return Math.max(0, this.#end - performance.now());
  }

  get hasPassed(): boolean {
    return this.leftMs === 0;
  }

  /** Returns a deadline that is also at most `ms` away. */
  within(ms: number): Deadline {
    return new Deadline(Math.min(ms, this.leftMs));
  }
}

/** Returns a controller whose signal accepts any number of listeners without a warning. */
export function sharedController(): AbortController {
  const controller = new AbortController();
  setMaxListeners(0, controller.signal);
  return controller;
}

/** Calls `listener` when the signal is aborted, or now if it already is. Returns a function that removes it. */
export function onAbort(signal: AbortSignal | undefined, listener: () => void): () => void {
  if (signal?.aborted) listener();
  signal?.addEventListener("abort", listener, { once: true });
  return () => signal?.removeEventListener("abort", listener);
}

/** Waits, and returns early if `signal` is aborted. A background wait does not keep the process running. */
export function sleep(ms: number, signal?: AbortSignal, { isBackground = false } = {}): Promise<void> {
  if (signal?.aborted) return Promise.resolve();
  return new Promise((resolve) => {
    const finish = () => {
      clearTimeout(timer);
      removeListener();
      resolve();
    };
    const timer = setTimeout(finish, Math.min(Math.ceil(ms), MAX_DELAY_MS));
    const removeListener = onAbort(signal, finish);
    if (isBackground) timer.unref();
  });
}

/** Returns the result of `work`, or undefined if the deadline passes first. The work continues in that case. */
export async function resultBefore<T>(deadline: Deadline, work: Promise<T>): Promise<T | undefined> {
  let timer: NodeJS.Timeout | undefined;
  const timeout = new Promise<undefined>((resolve) => {
    timer = setTimeout(resolve, Math.min(Math.ceil(deadline.leftMs), MAX_DELAY_MS), undefined);
  });
  try {
    return await Promise.race([work, timeout]);
  } finally {
    clearTimeout(timer);
  }
}
