// Adds fences, request IDs, session tokens and typed errors to microsoft/etcd3. Copy this file into your application.

import { setTimeout as sleep } from "node:timers/promises";

import { type CallOptions, InterceptingCall, type Interceptor, status, type StatusObject } from "@grpc/grpc-js";
import type { Etcd3, Lease } from "etcd3";

const ATTEMPT_MS = 3_000;
const RETRY_MS = 15_000;
const LEASE_SECONDS = 60;
const TRANSIENT = [status.UNAVAILABLE, status.DEADLINE_EXCEEDED, status.CANCELLED];

/** Whether a failed write took effect. Repeat it only after NOT_APPLIED. */
export type Outcome = "APPLIED" | "NOT_APPLIED" | "UNKNOWN";

/** A failed call. docs/reference/errors.md lists the reasons. */
export class QuorateError extends Error {
  constructor(
    readonly reason: string,
    readonly outcome: Outcome,
    cause: unknown,
  ) {
    super(`${reason} (${outcome}): ${String(cause)}`, { cause });
  }
}

export interface HeldLock {
  readonly fence: string;
  release(): Promise<void>;
}

export interface WriteOptions {
  /** The write is applied only while this lock is held. */
  lock?: HeldLock;
  /** A replication policy, such as ALL. */
  ack?: string;
}

export class Quorate {
  /** The newest state that this client has seen. */
  sessionToken?: string;
  #session?: { lease: Lease; id: string; number: number };
  #previousWrite: Promise<unknown> = Promise.resolve();

  constructor(private readonly client: Etcd3) {}

  /** Acquires the lock NAME, or fails with EtcdLockFailedError if it is held. */
  async lock(name: string): Promise<HeldLock> {
    // All keys with the same parent form one queue, so each lock needs a parent of its own.
    const key = `${name}/lock`;
    const lock = await this.client.lock(key).acquire();
    const { kvs } = await this.#call({}, (options) => this.client.kv.range({ key: Buffer.from(key) }, options));
    if (kvs[0]?.lease !== (await lock.leaseId())) {
      throw new QuorateError("LOCK_LOST", "NOT_APPLIED", `the lease of ${name} has ended`);
    }
    const incarnation = this.sessionToken?.split(".")[1];
    const fence = `${encodeURIComponent(key)}@${incarnation}.${kvs[0].create_revision}`;
    return { fence, release: () => lock.release() };
  }

  /** Writes a key at most once. Writes run in turn, because the cluster remembers only the newest requests of a lease. */
  put(key: string, value: string, options: WriteOptions = {}): Promise<void> {
    const write = this.#previousWrite.then(() => this.#put(key, value, options));
    this.#previousWrite = write.catch(() => undefined);
    return write;
  }

  /** Reads from any member, and sees at least this client's own writes. */
  async get(key: string): Promise<string | undefined> {
    const token = this.sessionToken;
    const headers: Record<string, string> = token
      ? { "quorate-consistency": "sequential", "quorate-session": token }
      : {};
    const { kvs } = await this.#call(headers, (options) => this.client.kv.range({ key: Buffer.from(key) }, options));
    return kvs[0]?.value.toString();
  }

  async close(): Promise<void> {
    await this.#session?.lease.revoke();
  }

  async #put(key: string, value: string, write: WriteOptions): Promise<void> {
    if ("lock" in write && !write.lock?.fence) {
      throw new QuorateError("INVALID_ARGUMENT", "NOT_APPLIED", "the option lock is set, but has no fence");
    }
    const headers: Record<string, string> = { "quorate-request-id": await this.#nextRequestId() };
    if (write.lock) headers["quorate-fence"] = write.lock.fence;
    if (write.ack) headers["quorate-ack"] = write.ack;
    const request = { key: Buffer.from(key), value: Buffer.from(value) };
    await this.#call(headers, (options) => this.client.kv.put(request, options));
  }

  async #nextRequestId(): Promise<string> {
    if (!this.#session || this.#session.lease.revoked()) {
      const lease = this.client.lease(LEASE_SECONDS).on("lost", () => undefined);
      this.#session = { lease, id: BigInt(await lease.grant()).toString(16), number: 0 };
    }
    return `${this.#session.id}.${++this.#session.number}`;
  }

  /** Sends a call with the same headers until it gets a definite answer or its time is up. */
  async #call<T>(headers: Record<string, string>, send: (options: CallOptions) => Promise<T>): Promise<T> {
    // The library repeats some calls itself and discards their trailers, so an interceptor collects every attempt.
    const attempts: StatusObject[] = [];
    const interceptors = [withHeaders(headers, (ended) => attempts.push(ended))];
    const giveUp = Date.now() + RETRY_MS;
    for (;;) {
      try {
        const response = await send({ interceptors, deadline: Date.now() + ATTEMPT_MS });
        this.#advance(trailer(attempts.at(-1), "quorate-session"));
        return response;
      } catch (error) {
        const last = attempts.at(-1);
        if (Date.now() >= giveUp || (last && !TRANSIENT.includes(last.code))) {
          throw new QuorateError(trailer(last, "quorate-reason") ?? "OTHER", outcomeOf(attempts), error);
        }
        await sleep(100);
      }
    }
  }

  #advance(token: string | undefined): void {
    const [known, next] = [this.sessionToken?.split("."), token?.split(".")];
    if (!next) return;
    if (!known || known[0] !== next[0] || known[1] !== next[1] || BigInt(next[2]) > BigInt(known[2])) {
      this.sessionToken = token;
    }
  }
}

function withHeaders(headers: Record<string, string>, onEnd: (ended: StatusObject) => void): Interceptor {
  return (options, nextCall) =>
    new InterceptingCall(nextCall(options), {
      start(shared, _listener, next) {
        // The library reuses its metadata, so a fence must not be added to the original.
        const metadata = shared.clone();
        for (const [name, value] of Object.entries(headers)) metadata.set(name, value);
        next(metadata, {
          onReceiveStatus(ended, deliver) {
            onEnd(ended);
            deliver(ended);
          },
        });
      },
    });
}

function trailer(ended: StatusObject | undefined, name: string): string | undefined {
  return ended?.metadata.get(name)[0]?.toString();
}

/** A write is known not to be applied only if that is true of every attempt. */
function outcomeOf(attempts: StatusObject[]): Outcome {
  const outcomes = attempts.map((ended) => trailer(ended, "quorate-outcome"));
  if (outcomes.includes("APPLIED")) return "APPLIED";
  return outcomes.every((outcome) => outcome === "NOT_APPLIED") ? "NOT_APPLIED" : "UNKNOWN";
}
