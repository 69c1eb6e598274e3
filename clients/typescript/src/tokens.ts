// Session tokens. Tokens of two clusters, such as a primary and its replica, cannot be ordered.

import { inspect } from "node:util";

import { invalidArgument } from "./errors.js";

export interface Token {
  readonly cluster: bigint;
  readonly incarnation: bigint;
  readonly index: bigint;
  readonly text: string;
}

/** The newest token of each cluster. Each is kept until a response is known to include it. */
export type Tokens = readonly Token[];

export function parseToken(text: string): Token {
  const [, cluster, incarnation, index] = /^([0-9a-f]{1,16})\.(\d{1,19})\.(\d{1,19})$/.exec(text) ?? [];
  if (!cluster || !incarnation || !index) {
    throw invalidArgument(`the session token is ${inspect(text)}: pass the sessionToken of another client`);
  }
  return { cluster: BigInt(`0x${cluster}`), incarnation: BigInt(incarnation), index: BigInt(index), text };
}

/** Adds a token. `place` applies if it is the first token of its cluster. */
export function withToken(tokens: Tokens, added: Token, place: "first" | "last"): Tokens {
  if (tokens.every((kept) => kept.cluster !== added.cluster)) {
    return place === "first" ? [added, ...tokens] : [...tokens, added];
  }
  return tokens.map((kept) => (kept.cluster === added.cluster && isNewer(added, kept) ? added : kept));
}

/** Adds the token of a response, and drops the tokens of other clusters that the response is known to include. */
export function withResponseToken(tokens: Tokens, text: string | undefined, included: Tokens): Tokens {
  if (!text) return tokens;
  const added = parseToken(text);
  const remaining = tokens.filter((kept) => kept.cluster === added.cluster || !included.includes(kept));
  return withToken(remaining, added, "last");
}

function isNewer(a: Token, b: Token): boolean {
  return a.incarnation === b.incarnation ? a.index > b.index : a.incarnation > b.incarnation;
}
