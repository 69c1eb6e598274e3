// Keys and values are arbitrary bytes. The page keeps them in strings with one character per byte, which compare as the
// store sorts them.

/** @typedef {string} Bytes */

/** @param {Uint8Array} array @returns {Bytes} */
export function fromArray(array) {
  let bytes = "";
  for (let at = 0; at < array.length; at += 8192) bytes += String.fromCharCode(...array.subarray(at, at + 8192));
  return bytes;
}

/** @param {Bytes} bytes */
export const toArray = (bytes) => Uint8Array.from(bytes, (byte) => byte.charCodeAt(0));

/** @param {string} text @returns {Bytes} */
export const fromText = (text) => fromArray(new TextEncoder().encode(text));

/** The range of all keys that begin with `prefix`. @param {Bytes} prefix */
export function prefixRange(prefix) {
  const stem = prefix.replace(/\xff+$/, "");
  const rangeEnd = stem ? stem.slice(0, -1) + String.fromCharCode(stem.charCodeAt(stem.length - 1) + 1) : "\0";
  return { key: prefix || "\0", rangeEnd };
}

/** Matches a run of printable ASCII, a sequence that has the form of a UTF-8 character, or any single byte. */
const UNIT = /[ -~]+|[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[^]/g;
/** Characters that are invisible, look like a space, or reorder the text around them. */
const INVISIBLE = /(?! )[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}\ufffd]/u;
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

/**
 * Splits bytes into runs of readable text and runs of `\xNN` escapes, so that no byte is hidden.
 * @param {Bytes} bytes
 * @param {boolean} [keepsLines] Whether line feeds and tabs count as readable.
 */
export function readableRuns(bytes, keepsLines = false) {
  /** @type {{ text: string, isEscaped: boolean }[]} */
  const runs = [];
  for (const [unit] of bytes.matchAll(UNIT)) {
    const decoded = unit < "\x80" ? unit : decoder.decode(toArray(unit));
    const isEscaped = INVISIBLE.test(decoded) && !(keepsLines && (unit === "\n" || unit === "\t"));
    const text = isEscaped ? unit.replace(/[^]/g, (byte) => `\\x${hex(byte)}`) : decoded;
    const last = runs.at(-1);
    if (last?.isEscaped === isEscaped) last.text += text;
    else runs.push({ text, isEscaped });
  }
  return runs;
}

/** @param {Bytes} byte */
const hex = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");

/** Bytes as the text of an input field. {@link parseInput} reverses this. @param {Bytes} bytes */
export const toInput = (bytes) =>
  readableRuns(bytes)
    .map(({ text, isEscaped }) => (isEscaped ? text : text.replace(/\\(?=x[0-9a-f]{2})/gi, "\\x5c")))
    .join("");

/** Text that a user typed, in which `\xNN` stands for one byte. @param {string} text @returns {Bytes} */
export const parseInput = (text) =>
  fromText(text).replace(/\\x([0-9a-f]{2})/gi, (_, digits) => String.fromCharCode(parseInt(digits, 16)));
