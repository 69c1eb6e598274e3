// Checks the arguments of callers whose code no type checker has seen.

import { inspect } from "node:util";

import { invalidArgument } from "./errors.js";

/** Refuses other properties than `known`, because an ignored condition, fence or policy would weaken a write. */
export function checkNames<T extends object>(what: string, given: T, known: readonly (keyof T & string)[]): void {
  const choices = known.join(", ");
  if (typeof given !== "object" || given === null || Array.isArray(given)) {
    throw invalidArgument(`${what} got ${typeof given} in place of its options: pass an object with any of ${choices}`);
  }
  const unknown = Object.keys(given).find((name) => !known.some((one) => one === name));
  if (unknown !== undefined) throw invalidArgument(`${what} has no option ${unknown}: use only ${choices}`);
}

export function checkInteger(name: string, value: number, min: number, max = Number.MAX_SAFE_INTEGER): number {
  if (Number.isInteger(value) && value >= min && value <= max) return value;
  throw invalidArgument(`${name} is ${inspect(value)}: pass an integer from ${min} to ${max}`);
}

export function checkFunction(name: string, value: unknown): void {
  if (typeof value !== "function") throw invalidArgument(`${name} has the type ${typeof value}: pass a function`);
}

/** Checks text that is sent as a header. */
export function checkPrintable(name: string, value: string): string {
  if (typeof value === "string" && /^[ -~]+$/.test(value)) return value;
  throw invalidArgument(`${name} is ${inspect(value)}: pass a string of one or more printable ASCII characters`);
}
