// Operations and compares for `txn` and `execute`.

import { inspect } from "node:util";

import { create, type MessageInitShape } from "@bufbuild/protobuf";

import { checkInteger, checkNames } from "./arguments.js";
import { type Data, keyRange, toBytes } from "./bytes.js";
import { invalidArgument } from "./errors.js";
import * as pb from "./generated/etcd/etcdserverpb/kv_pb.js";

export type Operation = pb.RequestOp;
export type Compare = pb.Compare;
export type Relation = keyof typeof RESULTS;

const RESULTS = {
  "==": pb.Compare_CompareResult.EQUAL,
  "!=": pb.Compare_CompareResult.NOT_EQUAL,
  "<": pb.Compare_CompareResult.LESS,
  ">": pb.Compare_CompareResult.GREATER,
};

/** Reads a key, or with `prefix` all keys that begin with it. */
export function get(key: Data, options: { prefix?: boolean } = {}): Operation {
  checkNames("op.get", options, ["prefix"]);
  return create(pb.RequestOpSchema, { request: { case: "requestRange", value: keyRange(key, options.prefix) } });
}

/** Writes a key. This detaches the key from its lease, unless `keepLease` is set, which needs an existing key. */
export function put(key: Data, value: Data, options: { keepLease?: boolean } = {}): Operation {
  checkNames("op.put", options, ["keepLease"]);
  const request = { key: toBytes(key, "key"), value: toBytes(value, "value"), ignoreLease: Boolean(options.keepLease) };
  return create(pb.RequestOpSchema, { request: { case: "requestPut", value: request } });
}

/** Deletes a key, or with `prefix` all keys that begin with it. */
function deleteKeys(key: Data, options: { prefix?: boolean } = {}): Operation {
  checkNames("op.delete", options, ["prefix"]);
  return create(pb.RequestOpSchema, { request: { case: "requestDeleteRange", value: keyRange(key, options.prefix) } });
}
export { deleteKeys as delete };

/** Compares a key's value bytewise. This never holds for a missing key. */
export function value(key: Data, relation: Relation, other: Data): Compare {
  const targetUnion = { case: "value", value: toBytes(other, "value") } as const;
  return compare(key, relation, { target: pb.Compare_CompareTarget.VALUE, targetUnion });
}

/** Compares the revision of a key's last write, which is 0 for a missing key. */
export function modRevision(key: Data, relation: Relation, other: number): Compare {
  const targetUnion = { case: "modRevision", value: BigInt(checkInteger("revision", other, 0)) } as const;
  return compare(key, relation, { target: pb.Compare_CompareTarget.MOD, targetUnion });
}

/** Compares the revision that created a key, which is 0 for a missing key. */
export function createRevision(key: Data, relation: Relation, other: number): Compare {
  const targetUnion = { case: "createRevision", value: BigInt(checkInteger("revision", other, 0)) } as const;
  return compare(key, relation, { target: pb.Compare_CompareTarget.CREATE, targetUnion });
}

/** Holds if the key does not exist. */
export function absent(key: Data): Compare {
  return createRevision(key, "==", 0);
}

function compare(
  key: Data,
  relation: Relation,
  target: Pick<MessageInitShape<typeof pb.CompareSchema>, "target" | "targetUnion">,
): Compare {
  if (!Object.hasOwn(RESULTS, relation)) {
    throw invalidArgument(`relation is ${inspect(relation)}: use one of ${Object.keys(RESULTS).join(", ")}`);
  }
  return create(pb.CompareSchema, { ...target, key: toBytes(key, "key"), result: RESULTS[relation] });
}
