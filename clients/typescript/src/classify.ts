// Turns the failure of one attempt into a typed error. No other module reads the text of an error.

import { type Metadata, status, type StatusObject } from "@grpc/grpc-js";

import { percentDecoded } from "./bytes.js";
import { ERRORS_BY_TEXT, OUTCOMES, REASONS, WATCH_CANCELLATIONS } from "./error-table.js";
import { type ErrorDetails, QuorateError, type Reason } from "./errors.js";

/** The errors that only @grpc/grpc-js produces, in the form of ERRORS_BY_TEXT. They take precedence. */
const GRPC_JS_ERRORS = [
  ["UNAVAILABLE", "No connection established", "UNAVAILABLE", "NOT_APPLIED"], // The call was not sent.
  ["INTERNAL", "Write error", "UNAVAILABLE", "UNKNOWN"],
  ["UNIMPLEMENTED", "No message received", "UNAVAILABLE", "UNKNOWN"],
  ["UNIMPLEMENTED", "Too many responses received", "OTHER", "UNKNOWN"],
] as const;

/** Returns the value of the header or trailer `quorate-NAME`. */
export function quorateValue(metadata: Metadata, name: string): string | undefined {
  return metadata.get(`quorate-${name}`)[0]?.toString();
}

/** Uses the reason and the outcome in the trailers if there are any, and otherwise the code and the text. */
export function classify({ code, details: text, metadata }: StatusObject): QuorateError {
  const sentReason = quorateValue(metadata, "reason");
  if (sentReason !== undefined) {
    const reason = REASONS.find((known) => known === sentReason) ?? "OTHER";
    const outcome = OUTCOMES.find((known) => known === quorateValue(metadata, "outcome")) ?? "UNKNOWN";
    const hint = quorateValue(metadata, "hint");
    return new QuorateError(reason, outcome, hint ? `${text}: ${hint}` : text, detailsIn(metadata));
  }
  const row = [...GRPC_JS_ERRORS, ...ERRORS_BY_TEXT].find(
    ([name, part]) => status[name] === code && text.includes(part),
  );
  return new QuorateError(row?.[2] ?? "OTHER", row?.[3] ?? "UNKNOWN", text, detailsIn(metadata));
}

export function reasonOfWatchCancellation(text: string): Reason {
  return WATCH_CANCELLATIONS.find(([part]) => text.includes(part))?.[1] ?? "OTHER";
}

function detailsIn(trailers: Metadata): ErrorDetails {
  const revision = quorateValue(trailers, "revision");
  const succeeded = quorateValue(trailers, "succeeded");
  const blockingKey = quorateValue(trailers, "blocking-key");
  const transaction = quorateValue(trailers, "transaction");
  const sessionToken = quorateValue(trailers, "session");
  return {
    ...(revision && { revision: Number(revision) }),
    ...(succeeded && { succeeded: succeeded === "true" }),
    ...(blockingKey && { blockingKey: percentDecoded(blockingKey) }),
    ...(transaction && { transaction }),
    ...(sessionToken && { sessionToken }),
  };
}
