// Repeats attempts where that is safe, and tracks their combined outcome.

import type { DescMessage, MessageInitShape } from "@bufbuild/protobuf";

import type { Connection, Route } from "./connection.js";
import { STORED } from "./error-table.js";
import { expectQuorateError, hasReason, isTransient, type Outcome, type QuorateError, withOutcome } from "./errors.js";
import type { Headers, Method, Reply } from "./link.js";
import { type Deadline, sleep } from "./time.js";

const MIN_BACKOFF_MS = 20;
const MAX_BACKOFF_MS = 1_000;
/** A client may have to try every member of a replica cluster before it reaches the primary. */
const MAX_REPLICA_BACKOFF_MS = 200;
const MAX_LOGINS = 2;
/** gRPC uses its own clock, so it can end a call slightly before the deadline. */
const DEADLINE_TOLERANCE_MS = 5;

/** Makes a partitioned member fail a call at once. */
export const REQUIRE_LEADER: Headers = { hasleader: "true" };

/**
 * What a repeated attempt would do. An unrepeatable call is not retried after an unknown outcome. A deduplicated call
 * has a request ID, under which members store the first result.
 */
export type Safety = "readOnly" | "repeatable" | "deduplicated" | "unrepeatable";

export interface Call<I extends DescMessage, O extends DescMessage> {
  readonly method: Method<I, O>;
  readonly request: MessageInitShape<I>;
  readonly headers: Headers;
  readonly deadline: Deadline;
  /** Cancels the call. */
  readonly signal?: AbortSignal;
}

/** Decides whether another attempt can help, and how long to wait before it. */
export class Backoff {
  #delayMs = MIN_BACKOFF_MS;
  #logins = 0;

  constructor(private readonly connection: Connection) {}

  /** Reports a failed attempt to the connection, and returns whether another attempt may succeed. */
  reportFailure(route: Route | undefined, error: QuorateError): boolean {
    const hasNewLogin = route !== undefined && this.connection.reportFailure(route, error);
    if (error.reason === "REPLICA") {
      this.#delayMs = Math.min(this.#delayMs, MAX_REPLICA_BACKOFF_MS);
      this.#logins = 0; // Each cluster accepts only its own tokens.
    }
    return isTransient(error) || (hasNewLogin && ++this.#logins <= MAX_LOGINS);
  }

  async wait(deadline: Deadline, signal = this.connection.closed): Promise<void> {
    await sleep(Math.min(deadline.leftMs, (this.#delayMs * (1 + Math.random())) / 2), signal);
    this.#delayMs = Math.min(2 * this.#delayMs, MAX_BACKOFF_MS);
  }
}

/** Returns the outcome of a call that failed with `error`, after attempts with the outcome `earlier`. */
function combinedOutcome(safety: Safety, earlier: Outcome, error: QuorateError): Outcome {
  if (safety === "readOnly") return "NOT_APPLIED";
  const isStored = safety === "deduplicated" && hasReason(error, STORED);
  return earlier === "UNKNOWN" && error.outcome === "NOT_APPLIED" && !isStored ? "UNKNOWN" : error.outcome;
}

/** Calls `attempt` until it succeeds, it fails permanently, the deadline passes or `signal` is aborted. */
export async function retry<T>(
  connection: Connection,
  safety: Safety,
  { deadline, signal }: { deadline: Deadline; signal?: AbortSignal },
  attempt: (route: Route) => Promise<T>,
): Promise<T> {
  const backoff = new Backoff(connection);
  let outcome: Outcome = "NOT_APPLIED";
  let previous: QuorateError | undefined;
  for (;;) {
    let route: Route | undefined;
    try {
      route = await connection.route(deadline);
      return await attempt(route);
    } catch (caught) {
      const error = expectQuorateError(caught);
      outcome = combinedOutcome(safety, outcome, error);
      // The caller ended this attempt, so the error says nothing about the member, and the previous error says more.
      if (error.reason === "UNAVAILABLE" && (signal?.aborted || deadline.leftMs < DEADLINE_TOLERANCE_MS)) {
        throw withOutcome(previous ?? error, outcome);
      }
      const isUseful = backoff.reportFailure(route, error);
      const isSafe = outcome === "NOT_APPLIED" || (outcome === "UNKNOWN" && safety !== "unrepeatable");
      if (!isUseful || !isSafe) throw withOutcome(error, outcome);
      await backoff.wait(deadline, signal);
      if (deadline.hasPassed || signal?.aborted) throw withOutcome(error, outcome);
      previous = error;
    }
  }
}

export function send<I extends DescMessage, O extends DescMessage>(
  connection: Connection,
  safety: Safety,
  call: Call<I, O>,
): Promise<Reply<O>> {
  return retry(connection, safety, call, async ({ link, login }) => {
    if (safety !== "readOnly") await link.requireQuorate(login.headers, call.deadline);
    return link.call(call.method, call.request, { ...login.headers, ...call.headers }, call.deadline, call.signal);
  });
}
