// The requests and results of transactions across clusters.

import { randomBytes } from "node:crypto";

import { create } from "@bufbuild/protobuf";

import { checkInteger, checkNames, checkPrintable } from "./arguments.js";
import { type KeyValue, toKeyValue } from "./bytes.js";
import { type AbortCause, invalidArgument, notApplied, QuorateError } from "./errors.js";
import { CompareSchema, RequestOpSchema } from "./generated/etcd/etcdserverpb/kv_pb.js";
import * as pb from "./generated/quorate/v1/transactions_pb.js";
import type { Compare, Operation } from "./op.js";
import { checkList } from "./txn.js";

/** One participant's gets, puts and deletes of single keys. If a compare is false, the whole transaction aborts. */
export interface Share {
  participant: string;
  when?: readonly Compare[];
  operations?: readonly Operation[];
}

export interface ExecuteOptions {
  /** Uses three-phase commit, which needs at least three participants. */
  threePhase?: boolean;
  /** How long to wait for keys that other transactions have locked, below 10,000. The default is 0. */
  lockWaitMs?: number;
  /** The `details.clientId` of an error. The call then returns that transaction's outcome, and does not repeat it. */
  clientId?: string;
  timeoutMs?: number;
}

export interface ParticipantResult {
  /** The revision of the commit, or 0 until the participant has applied it. */
  readonly revision: number;
  /** The keys that the share read. Missing keys are omitted. */
  readonly kvs: KeyValue[];
  /** A token for `advanceSession` on a client of the participant's cluster. */
  readonly sessionToken: string;
}

export interface Committed {
  readonly id: string;
  /** Whether every participant has applied the commit. Linearizable reads see the commit in either case. */
  readonly allApplied: boolean;
  readonly participants: ReadonlyMap<string, ParticipantResult>;
}

export function toExecuteRequest(shares: readonly Share[], options: ExecuteOptions): pb.ExecuteRequest {
  checkNames("execute", options, ["threePhase", "lockWaitMs", "clientId", "timeoutMs"]);
  if (!Array.isArray(shares)) throw invalidArgument(`shares has the type ${typeof shares}: pass an array`);
  return create(pb.ExecuteRequestSchema, {
    clientId: options.clientId === undefined ? "" : checkPrintable("clientId", options.clientId),
    shares: shares.map(toShare),
    protocol: options.threePhase ? pb.Protocol.THREE_PHASE : pb.Protocol.TWO_PHASE,
    lockWaitMs: BigInt(checkInteger("lockWaitMs", options.lockWaitMs ?? 0, 0)),
  });
}

function toShare(share: Share): pb.Share {
  checkNames("a share", share, ["participant", "when", "operations"]);
  return create(pb.ShareSchema, {
    // Members would run a share without a name in the coordinating cluster.
    participant: checkPrintable("participant", share.participant),
    compare: checkList("when", CompareSchema, share.when),
    operations: checkList("operations", RequestOpSchema, share.operations),
  });
}

/** Returns the result of a transaction whose commit is decided, and throws an error for any other transaction. */
export function expectCommitted(transaction: pb.Transaction): Committed {
  const { id, state, message, abortCause } = transaction;
  if (state === pb.TransactionState.ABORTING || state === pb.TransactionState.ABORTED) {
    const details = { transaction: id, abortCause: abortCause && toAbortCause(abortCause) };
    throw notApplied("ABORTED", `transaction ${id} was aborted: ${message}`, details);
  }
  if (!transaction.commitDecided && state !== pb.TransactionState.COMMITTED) {
    throw new QuorateError("OTHER", "UNKNOWN", `transaction ${id} is not decided: ${message}`, { transaction: id });
  }
  const participants = new Map<string, ParticipantResult>();
  for (const { participant, revision, kvs, session } of transaction.participants) {
    participants.set(participant, { revision: Number(revision), kvs: kvs.map(toKeyValue), sessionToken: session });
  }
  const allApplied = state === pb.TransactionState.COMMITTED && !transaction.participants.some((one) => one.abandoned);
  return { id, allApplied, participants };
}

function toAbortCause({ kind, participant, retryable, key, statement, sqlstate }: pb.AbortCause): AbortCause {
  const name = pb.AbortCause_Kind[kind] ?? "UNSPECIFIED";
  return { kind: name, participant, retryable, key: Buffer.from(key), statement, sqlstate };
}

/** Returns a version 7 UUID, as the client ID of a transaction must be. */
export function newClientId(): string {
  const bytes = randomBytes(16);
  bytes.writeUIntBE(Date.now(), 0, 6);
  bytes.writeUInt8(0x70 | (bytes.readUInt8(6) & 0x0f), 6);
  bytes.writeUInt8(0x80 | (bytes.readUInt8(8) & 0x3f), 8);
  return bytes.toString("hex").replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}
