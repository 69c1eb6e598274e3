// Converts keys and values between the forms of the application and of the protocol.

import { invalidArgument } from "./errors.js";
import type * as pb from "./generated/etcd/mvccpb/kv_pb.js";

/** A key or a value. Strings are encoded as UTF-8. */
export type Data = string | Uint8Array;

export interface KeyValue {
  readonly key: Buffer;
  readonly value: Buffer;
  /** The revision that created the key. */
  readonly createRevision: number;
  /** The revision of the key's last write. */
  readonly modRevision: number;
  /** The number of writes since the key was created. */
  readonly version: number;
  /** The ID of the key's lease, or 0 if it has none. */
  readonly lease: bigint;
}

/** Returns a copy, so that a caller who reuses a buffer cannot change a request between its attempts. */
export function toBytes(data: Data, name: string): Buffer {
  if (typeof data === "string" || data instanceof Uint8Array) return Buffer.from(data);
  throw invalidArgument(`${name} has the type ${typeof data}: pass a string or a Uint8Array`);
}

/** Returns the range of one key, or of all keys that begin with it. */
export function keyRange(key: Data, isPrefix = false): { key: Buffer; rangeEnd?: Buffer } {
  const start = toBytes(key, "key");
  if (!isPrefix) return { key: start };
  const last = start.findLastIndex((byte) => byte < 0xff);
  const rangeEnd = last < 0 ? Buffer.of(0) : Buffer.from(start.subarray(0, last + 1));
  if (last >= 0) rangeEnd.writeUInt8(start.readUInt8(last) + 1, last);
  return { key: start.length > 0 ? start : Buffer.of(0), rangeEnd };
}

export function toKeyValue(kv: pb.KeyValue): KeyValue {
  return {
    key: Buffer.from(kv.key),
    value: Buffer.from(kv.value),
    createRevision: Number(kv.createRevision),
    modRevision: Number(kv.modRevision),
    version: Number(kv.version),
    lease: kv.lease,
  };
}

export function percentDecoded(text: string): Buffer {
  const decoded = text.replace(/%([0-9a-f]{2})/gi, (_, hex: string) => String.fromCharCode(parseInt(hex, 16)));
  return Buffer.from(decoded, "latin1");
}
