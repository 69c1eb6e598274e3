// Repeats a request and records how old its result is, so that the page never presents an old result as current.

/** A result is out of date if its successor is this much later than expected. */
const GRACE_MS = 2500;
/** The pause is at least this multiple of the time that a successful request took, which limits the load on a large or busy cluster. */
const PAUSE_FACTOR = 3;

/** @template T */
export class Poll {
  /** The latest result. It is kept after a failure. @type {T | undefined} */
  value;
  /** The failure of the latest request. @type {Error | undefined} */
  error;
  /** When `value` arrived. */
  timeMs = 0;
  #expiresMs = 0;
  #isStopped = false;

  /**
   * @param {(previous: T | undefined) => Promise<T>} load
   * @param {number} intervalMs
   * @param {() => void} onChange
   */
  constructor(load, intervalMs, onChange) {
    const run = async () => {
      if (this.#isStopped) return;
      const started = Date.now();
      let pause = intervalMs;
      try {
        this.value = await load(this.value);
        this.error = undefined;
        this.timeMs = Date.now();
        const took = this.timeMs - started;
        pause = Math.max(intervalMs, took * PAUSE_FACTOR);
        this.#expiresMs = this.timeMs + pause + 2 * took + GRACE_MS;
      } catch (error) {
        this.error = error instanceof Error ? error : new Error(String(error));
      }
      setTimeout(run, pause);
      onChange();
    };
    // The owner may still be under construction, and `load` may use it.
    queueMicrotask(run);
  }

  /** The latest result, unless a request has failed since or the result is too old. */
  get current() {
    return !this.error && Date.now() < this.#expiresMs ? this.value : undefined;
  }

  stop() {
    this.#isStopped = true;
  }
}
