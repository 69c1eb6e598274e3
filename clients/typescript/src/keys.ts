// The reads, writes and transactions that clients and locks both offer.

import type { MessageInitShape } from "@bufbuild/protobuf";

import { checkFunction, checkInteger, checkNames, checkPrintable } from "./arguments.js";
import { type Data, keyRange, type KeyValue, toBytes, toKeyValue } from "./bytes.js";
import { type Fence, fencesInScope, parseFences } from "./fence.js";
import { KV, type RangeRequestSchema } from "./generated/etcd/etcdserverpb/kv_pb.js";
import { Register } from "./generated/quorate/v1/register_pb.js";
import * as op from "./op.js";
import { REQUIRE_LEADER } from "./retry.js";
import type { Session } from "./session.js";
import { type Committed, type ExecuteOptions, type Share, toExecuteRequest } from "./transaction.js";
import {
  type Replication,
  replicationHeaders,
  toTxnRequest,
  type Txn,
  type TxnResult,
  type WriteResult,
} from "./txn.js";
import { runUpdate, type Update, type UpdateAcross } from "./update.js";
import { acrossTarget, clusterTarget } from "./update-targets.js";
import { Writer } from "./writer.js";

export interface CallOptions {
  /** How long the call is retried. The default is the client's timeout. */
  timeoutMs?: number;
}

export interface ReadOptions extends CallOptions {
  /** The default is "linearizable". At every level, a client reads its own writes. */
  consistency?: "linearizable" | "lease" | "sequential" | "causal" | `bounded=${string}` | "eventual";
}

export interface WriteOptions extends CallOptions {
  replication?: Replication;
}

export interface RangeResult {
  /** The keys, in order. */
  readonly kvs: KeyValue[];
  /** The revision at which they were read. Watch from the next revision to miss no change. */
  readonly revision: number;
  /** Whether the limit omitted keys. */
  readonly more: boolean;
}

/** Writes take effect at most once, and only while all locks of the caller's scope and of this object are held. */
export class Keys {
  readonly #session: Session;
  readonly #fences: readonly Fence[];

  /** @internal */
  constructor(session: Session, fences: readonly Fence[]) {
    this.#session = session;
    this.#fences = fences;
  }

  /**
   * Returns an object whose writes also need the lock with this `Lock.fence`, which another process may hold. Separate
   * several fences with commas, outermost first.
   */
  withFence(fence: string): Keys {
    return new Keys(this.#session, [...this.#fences, ...parseFences("fence", fence)]);
  }

  /** Reads one key. Returns undefined if it does not exist. */
  async get(key: Data, options: ReadOptions = {}): Promise<KeyValue | undefined> {
    checkNames("get", options, ["consistency", "timeoutMs"]);
    return (await this.#range(keyRange(key), options)).kvs[0];
  }

  /** Reads all keys that begin with `prefix`, or the first `limit` of them. */
  async getPrefix(prefix: Data, options: ReadOptions & { limit?: number } = {}): Promise<RangeResult> {
    checkNames("getPrefix", options, ["limit", "consistency", "timeoutMs"]);
    const limit = BigInt(checkInteger("limit", options.limit ?? 0, 0));
    return this.#range({ ...keyRange(prefix, true), limit }, options);
  }

  /** Writes one key, and detaches it from its lease. */
  async put(key: Data, value: Data, options: WriteOptions = {}): Promise<WriteResult> {
    checkNames("put", options, ["replication", "timeoutMs"]);
    const { revision, acked, degraded } = await this.txn({ operations: [op.put(key, value)] }, options);
    return { revision, acked, degraded };
  }

  /** Deletes a key, or with `prefix` all keys that begin with it. */
  async delete(
    key: Data,
    options: WriteOptions & { prefix?: boolean } = {},
  ): Promise<WriteResult & { readonly deleted: number }> {
    checkNames("delete", options, ["prefix", "replication", "timeoutMs"]);
    const { prefix, ...writeOptions } = options;
    const { revision, acked, degraded, deleted } = await this.txn(
      { operations: [op.delete(key, { prefix })] },
      writeOptions,
    );
    return { revision, acked, degraded, deleted };
  }

  /** Compares and writes keys of one cluster atomically. A false compare is not an error: check `succeeded`. */
  async txn(txn: Txn, options: WriteOptions = {}): Promise<TxnResult> {
    checkNames("txn", options, ["replication", "timeoutMs"]);
    const deadline = this.#session.deadline(options.timeoutMs);
    return this.#writer().txn(toTxnRequest(txn), replicationHeaders(options.replication), deadline);
  }

  /**
   * Calls `body`, commits its writes atomically, and returns its result. If a key that it read has changed, `body` runs
   * again, so it must have no other effects. If it throws, nothing is written. At the timeout, the reason is CONFLICT.
   */
  async update<T>(body: (update: Update) => T | Promise<T>, options: WriteOptions = {}): Promise<T> {
    checkFunction("the body of update", body);
    checkNames("update", options, ["replication", "timeoutMs"]);
    const writer = this.#writer();
    const replication = replicationHeaders(options.replication);
    const newTarget = () => clusterTarget(this.#session, writer, replication, options.timeoutMs);
    const runBody = (attempt: UpdateAcross) =>
      body({
        get: (key) => attempt.get("", key),
        put: (key, value) => attempt.put("", key, value),
        delete: (key) => attempt.delete("", key),
      });
    return runUpdate(newTarget, runBody, this.#session.deadline(options.timeoutMs));
  }

  /** Like `update`, for keys in several clusters. This client's cluster coordinates the transaction. */
  async updateAcross<T>(body: (update: UpdateAcross) => T | Promise<T>, options: CallOptions = {}): Promise<T> {
    checkFunction("the body of updateAcross", body);
    checkNames("updateAcross", options, ["timeoutMs"]);
    const writer = this.#writer();
    const newTarget = () => acrossTarget(this.#session, writer, options.timeoutMs);
    return runUpdate(newTarget, body, this.#session.deadline(options.timeoutMs));
  }

  /** Changes several clusters atomically. Returns only for a commit: an abort fails with ABORTED. */
  async execute(shares: readonly Share[], options: ExecuteOptions = {}): Promise<Committed> {
    return this.#writer().execute(toExecuteRequest(shares, options), this.#session.deadline(options.timeoutMs));
  }

  /** Reads a quorum register, which works without a leader. Returns undefined if it was never written. */
  async readRegister(key: Data, options: CallOptions = {}): Promise<Buffer | undefined> {
    checkNames("readRegister", options, ["timeoutMs"]);
    const deadline = this.#session.deadline(options.timeoutMs);
    const call = { method: Register.method.read, request: { key: toBytes(key, "key") }, headers: {}, deadline };
    const { response } = await this.#session.send("readOnly", call);
    return response.tag && Buffer.from(response.value);
  }

  /** Writes a quorum register, which no lock can fence. After the outcome UNKNOWN, the value may appear at any time. */
  async writeRegister(key: Data, value: Data, options: CallOptions = {}): Promise<void> {
    checkNames("writeRegister", options, ["timeoutMs"]);
    const deadline = this.#session.deadline(options.timeoutMs);
    await this.#writer().writeRegister(toBytes(key, "key"), toBytes(value, "value"), deadline);
  }

  /** Returns a writer with the fences of the caller's scope and of this object, each of them once. */
  #writer(): Writer {
    const all = [...fencesInScope(), ...this.#fences];
    const distinct = all.filter((fence, at) => all.findIndex(({ text }) => text === fence.text) === at);
    return new Writer(this.#session, distinct);
  }

  async #range(request: MessageInitShape<typeof RangeRequestSchema>, options: ReadOptions): Promise<RangeResult> {
    const { consistency = "linearizable", timeoutMs } = options;
    const call = {
      method: KV.method.range,
      request,
      headers: REQUIRE_LEADER,
      deadline: this.#session.deadline(timeoutMs),
    };
    const { response } = await (consistency === "linearizable"
      ? this.#session.send("readOnly", call)
      : this.#session.readWeakly(call, checkPrintable("consistency", consistency)));
    return { kvs: response.kvs.map(toKeyValue), revision: Number(response.header?.revision), more: response.more };
  }
}
