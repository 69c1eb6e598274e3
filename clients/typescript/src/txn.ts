// The requests and results of writes within one cluster.

import { create, type DescMessage, isMessage, type MessageShape } from "@bufbuild/protobuf";
import type { Metadata } from "@grpc/grpc-js";

import { checkInteger, checkNames, checkPrintable } from "./arguments.js";
import { type KeyValue, toKeyValue } from "./bytes.js";
import { quorateValue } from "./classify.js";
import { invalidArgument } from "./errors.js";
import * as pb from "./generated/etcd/etcdserverpb/kv_pb.js";
import type { Headers } from "./link.js";
import type { Compare, Operation } from "./op.js";

/** Runs `operations` if all compares in `when` hold, and `otherwise` if not. */
export interface Txn {
  when?: readonly Compare[];
  operations?: readonly Operation[];
  otherwise?: readonly Operation[];
}

/** Overrides the cluster's replication settings for one write. */
export interface Replication {
  /** Such as "ALL" or "ANY 2 (a, b, c)". */
  policy?: string;
  timeoutMs?: number;
  onTimeout?: "report" | "rollback";
}

export interface WriteResult {
  readonly revision: number;
  /** The failure domains that acknowledged the write, under a replication policy. */
  readonly acked: string;
  /** The failure domains that the leader did not wait for. */
  readonly degraded: string;
}

export interface TxnResult extends WriteResult {
  /** Whether all compares held. */
  readonly succeeded: boolean;
  /** The number of deleted keys. */
  readonly deleted: number;
  /** One list for each get of the branch that ran. The list is empty if the key is missing. */
  readonly reads: KeyValue[][];
}

/** Returns a copy of a list whose items the functions of `op` must have built. */
export function checkList<T extends DescMessage>(
  name: string,
  schema: T,
  given: readonly MessageShape<T>[] = [],
): MessageShape<T>[] {
  if (Array.isArray(given) && given.every((item) => isMessage(item, schema))) return [...given];
  const example = schema.name === "Compare" ? "op.value(key, relation, value)" : "op.put(key, value)";
  throw invalidArgument(`${name} has the wrong type: pass an array of items such as ${example}`);
}

export function toTxnRequest(txn: Txn): pb.TxnRequest {
  checkNames("a txn", txn, ["when", "operations", "otherwise"]);
  return create(pb.TxnRequestSchema, {
    compare: checkList("when", pb.CompareSchema, txn.when),
    success: checkList("operations", pb.RequestOpSchema, txn.operations),
    failure: checkList("otherwise", pb.RequestOpSchema, txn.otherwise),
  });
}

export function replicationHeaders(replication: Replication = {}): Headers {
  checkNames("replication", replication, ["policy", "timeoutMs", "onTimeout"]);
  const { policy, timeoutMs, onTimeout } = replication;
  const headers: Record<string, string> = {};
  if (policy !== undefined) headers["quorate-ack"] = checkPrintable("replication.policy", policy);
  if (timeoutMs !== undefined)
    headers["quorate-ack-timeout"] = `${checkInteger("replication.timeoutMs", timeoutMs, 1)}ms`;
  if (onTimeout !== undefined) headers["quorate-on-timeout"] = checkPrintable("replication.onTimeout", onTimeout);
  return headers;
}

export function hasWrites(operations: readonly Operation[]): boolean {
  return operations.some(({ request }) => request.case !== "requestRange");
}

export function toTxnResult(response: pb.TxnResponse, trailers: Metadata): TxnResult {
  const reads: KeyValue[][] = [];
  let deleted = 0;
  for (const { response: one } of response.responses) {
    if (one.case === "responseRange") reads.push(one.value.kvs.map(toKeyValue));
    if (one.case === "responseDeleteRange") deleted += Number(one.value.deleted);
  }
  return {
    revision: Number(response.header?.revision),
    acked: quorateValue(trailers, "acked") ?? "",
    degraded: quorateValue(trailers, "degraded") ?? "",
    succeeded: response.succeeded,
    deleted,
    reads,
  };
}
