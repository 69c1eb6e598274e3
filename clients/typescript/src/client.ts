// The client of one cluster.

import { checkInteger, checkNames } from "./arguments.js";
import { type Data, type KeyValue, toBytes } from "./bytes.js";
import { type ClientOptions, withEnvironment } from "./config.js";
import { Connection } from "./connection.js";
import { observeLeader, readLeader } from "./election.js";
import { expectQuorateError, isTransient } from "./errors.js";
import { type CallOptions, Keys } from "./keys.js";
import { Leadership, Lock, runLocked } from "./lock.js";
import type { CampaignOptions, LockOptions } from "./lock-queue.js";
import { retry } from "./retry.js";
import { Session } from "./session.js";
import { MAX_DELAY_MS } from "./time.js";
import { openWatch, type Watch, type WatchOptions } from "./watch.js";

const DEFAULT_TIMEOUT_MS = 30_000;

/**
 * Connects and logs in. Without `endpoints` and `secretDir`, the client is configured from the environment. If no
 * endpoint works, this fails at once with the cause for each.
 */
export async function connect(options: ClientOptions = {}): Promise<Client> {
  const files = ["secretDir", "caFile", "certFile", "keyFile"] as const;
  checkNames("connect", options, ["endpoints", ...files, "serverName", "username", "password", "timeoutMs"]);
  const timeoutMs = checkInteger("timeoutMs", options.timeoutMs ?? DEFAULT_TIMEOUT_MS, 1, MAX_DELAY_MS);
  const connection = new Connection(withEnvironment({ ...options }), timeoutMs);
  const session = new Session(connection);
  const deadline = session.deadline();
  try {
    await connection.route(deadline).catch(async (caught: unknown) => {
      if (!isTransient(expectQuorateError(caught)) || !connection.hasConnected) throw caught;
      await retry(connection, "readOnly", { deadline }, async () => undefined); // The login waits for an election.
    });
  } catch (error) {
    connection.close();
    throw error;
  }
  return new Client(session);
}

/** Share one client for each cluster in a process, and close it on exit. */
export class Client extends Keys {
  readonly #session: Session;

  /** @internal */
  constructor(session: Session) {
    super(session, []);
    this.#session = session;
  }

  /** A token that covers everything that this client has read or written. It is empty before the first call. */
  get sessionToken(): string {
    return this.#session.token;
  }

  /** Makes later reads include everything that another client's token covers. An empty token covers nothing. */
  advanceSession(token: string): void {
    this.#session.advance(token);
  }

  /**
   * Waits for a lock, calls `body`, releases the lock, and returns the result of `body`. All writes that `body` or its
   * tasks make through any client carry the lock's fence, or are refused. If the lock is lost before `body` ends, the
   * call fails with LOCK_LOST. Locks are granted in order of arrival, and are not reentrant.
   */
  async lock<T>(name: Data, body: (lock: Lock) => T | Promise<T>, options: LockOptions = {}): Promise<T> {
    checkNames("lock", options, ["ttlSeconds", "waitMs", "shared", "permits", "signal"]);
    return runLocked(this.#session, { ...options, name: toBytes(name, "name") }, Lock, body);
  }

  /** Like `lock`, for an election whose leader publishes `value`. The leader resigns when `body` ends. */
  async campaign<T>(
    name: Data,
    value: Data,
    body: (leadership: Leadership) => T | Promise<T>,
    options: CampaignOptions = {},
  ): Promise<T> {
    checkNames("campaign", options, ["ttlSeconds", "waitMs", "signal"]);
    const waitMs = options.waitMs ?? Infinity;
    const contender = { ...options, waitMs, name: toBytes(name, "name"), value: toBytes(value, "value") };
    return runLocked(this.#session, contender, Leadership, body);
  }

  /** Returns the key and the value of an election's leader, or undefined if there is no leader. */
  async leader(name: Data, options: CallOptions = {}): Promise<KeyValue | undefined> {
    checkNames("leader", options, ["timeoutMs"]);
    return (await readLeader(this.#session, name, options.timeoutMs)).leader;
  }

  /** Yields the result of `leader`, now and after each change, until `signal` is aborted. A slow reader skips ahead. */
  observe(name: Data, options: { signal?: AbortSignal } = {}): AsyncIterableIterator<KeyValue | undefined, undefined> {
    checkNames("observe", options, ["signal"]);
    return observeLeader(this.#session, name, options.signal);
  }

  /** Watches a key or a prefix. This returns once the watch exists, so it reports every later change. */
  watch(key: Data, options: WatchOptions = {}): Promise<Watch> {
    return openWatch(this.#session, key, options);
  }

  /** Releases the client's locks, and ends its calls and watches. */
  async close(): Promise<void> {
    await this.#session.leases.close();
    this.#session.connection.close();
  }
}
