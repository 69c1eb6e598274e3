// Lays out stored values for reading, and compares two of them. Pure.

import { readableRuns } from "./bytes.js";

/** Indents JSON without parsing its tokens, so that large numbers and escapes stay as they are. @param {string} json */
function indented(json) {
  let depth = 0;
  const newLine = () => `\n${"  ".repeat(Math.min(depth, 40))}`;
  return json.replace(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[ \t\r\n]+/g, (token) => {
    if (token === "{" || token === "[") return (depth++, token + newLine());
    if (token === "}" || token === "]") return (depth--, newLine() + token);
    return token === "," ? `,${newLine()}` : token === ":" ? ": " : token.trim();
  });
}

/** Sixteen bytes in each line, with their offset and their printable characters. @param {string} bytes */
function hexDump(bytes) {
  const lines = (bytes.match(/[^]{1,16}/g) ?? []).map((line, at) => {
    const digits = [...line].map((byte) => byte.charCodeAt(0).toString(16).padStart(2, "0")).join(" ");
    return `${(at * 16).toString(16).padStart(4, "0")}  ${digits.padEnd(47)}  ${line.replace(/[^ -~]/g, ".")}`;
  });
  return lines.join("\n");
}

/** Returns JSON indented, a value with many unreadable bytes in hexadecimal, and any other value unchanged. @param {string} bytes */
export function laidOut(bytes) {
  try {
    if (JSON.parse(bytes) instanceof Object) return { form: "JSON, indented", text: indented(bytes) };
  } catch {
    // The value is not JSON.
  }
  const escapes = readableRuns(bytes, true).filter((run) => run.isEscaped);
  const unreadable = escapes.reduce((sum, run) => sum + run.text.length / 4, 0);
  return unreadable > bytes.length / 10 ? { form: "hexadecimal", text: hexDump(bytes) } : { form: "", text: bytes };
}

/**
 * Marks the lines between the common beginning and the common end of two texts as removed and added.
 * @param {string} before
 * @param {string} after
 */
export function changedLines(before, after) {
  const [old, now] = [before.split("\n"), after.split("\n")];
  const shorter = Math.min(old.length, now.length);
  let [head, tail] = [0, 0];
  while (head < shorter && old[head] === now[head]) head += 1;
  while (head + tail < shorter && old.at(-1 - tail) === now.at(-1 - tail)) tail += 1;
  const marked = (/** @type {string} */ mark, /** @type {string[]} */ lines) => lines.map((line) => ({ mark, line }));
  return [
    ...marked(" ", now.slice(0, head)),
    ...marked("-", old.slice(head, old.length - tail)),
    ...marked("+", now.slice(head, now.length - tail)),
    ...marked(" ", now.slice(now.length - tail)),
  ];
}
