// Encodes and decodes Protocol Buffers messages according to the schemas in messages.js.

import { fromArray, fromText, toArray } from "./bytes.js";

/**
 * A field is `[number, type]`, or `[number, type, "repeated"]`. The type "number" covers integers and enums. The type "id" is a 64-bit
 * integer in hexadecimal, because a JavaScript number would lose digits of member and lease IDs.
 * @typedef {"bytes" | "string" | "bool" | "number" | "id"} Scalar
 * @typedef {{ readonly [name: string]: readonly [number, Scalar | Schema, "repeated"?] }} Schema
 */
/**
 * @template T
 * @typedef {T extends "bool" ? boolean : T extends "number" ? number : T extends Scalar ? string : Message<T>} Value
 */
/**
 * The decoded form of a schema. An absent field has its default value.
 * @template S
 * @typedef {{ [K in keyof S]: S[K] extends readonly [number, infer T, "repeated"] ? Value<T>[] : S[K] extends readonly [number, infer T] ? Value<T> : never }} Message
 */

const VARINT = 0;
const DELIMITED = 2;
/** The sizes of the fixed-width wire types. No schema uses them, so the decoder only skips them. */
const FIXED_BYTES = new Map([
  [1, 8],
  [5, 4],
]);

/** @param {bigint} value */
function varint(value) {
  let rest = BigInt.asUintN(64, value);
  let bytes = "";
  for (; rest > 127n; rest >>= 7n) bytes += String.fromCharCode(Number(rest & 127n) | 128);
  return bytes + String.fromCharCode(Number(rest));
}

/**
 * Encodes a request. Requests have only scalar fields that are not repeated.
 * @param {Schema} schema
 * @param {Record<string, unknown>} message
 */
export function encode(schema, message) {
  let bytes = "";
  for (const [name, [number, type]] of Object.entries(schema)) {
    const value = message[name];
    if (!value) continue;
    if (type === "bytes" || type === "string") {
      const data = type === "string" ? fromText(String(value)) : String(value);
      bytes += varint(BigInt(number * 8 + DELIMITED)) + varint(BigInt(data.length)) + data;
    } else {
      bytes += varint(BigInt(number * 8 + VARINT)) + varint(BigInt(type === "id" ? `0x${value}` : Number(value)));
    }
  }
  return toArray(bytes);
}

/** Yields the number and raw value of each field. @param {Uint8Array} data @returns {Generator<[number, bigint | Uint8Array]>} */
function* fields(data) {
  let at = 0;
  const take = (/** @type {number} */ count) => {
    if (!(at + count <= data.length)) throw new Error("the response is not a valid Protocol Buffers message");
    return data.subarray(at, (at += count));
  };
  const readVarint = () => {
    for (let value = 0n, shift = 0n; ; shift += 7n) {
      const [byte = 0] = take(1);
      value |= BigInt(byte & 127) << shift;
      if (byte < 128) return value;
    }
  };
  while (at < data.length) {
    const tag = Number(readVarint());
    if (tag % 8 === VARINT) yield [tag >>> 3, readVarint()];
    else if (tag % 8 === DELIMITED) yield [tag >>> 3, take(Number(readVarint()))];
    else take(FIXED_BYTES.get(tag % 8) ?? Infinity);
  }
}

/** @param {Scalar | Schema} type @param {bigint | Uint8Array} [raw] @returns {unknown} */
function valueOf(type, raw) {
  const integer = typeof raw === "bigint" ? raw : 0n;
  if (type === "bool") return integer !== 0n;
  if (type === "number") return Number(BigInt.asIntN(64, integer));
  if (type === "id") return integer.toString(16);
  const data = raw instanceof Uint8Array ? raw : new Uint8Array();
  if (type === "bytes") return fromArray(data);
  return type === "string" ? new TextDecoder().decode(data) : decode(type, data);
}

/**
 * Fields that the schema does not name are ignored.
 * @template {Schema} S
 * @param {S} schema
 * @param {Uint8Array} data
 * @returns {Message<S>}
 */
export function decode(schema, data) {
  const found = [...fields(data)];
  const entries = Object.entries(schema).map(([name, [number, type, repeated]]) => {
    const values = found.filter((field) => field[0] === number).map(([, raw]) => valueOf(type, raw));
    return [name, repeated ? values : (values.at(-1) ?? valueOf(type))];
  });
  return Object.fromEntries(entries);
}
