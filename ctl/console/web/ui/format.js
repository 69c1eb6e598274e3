// Formats numbers and times.

const integers = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const rounded = new Intl.NumberFormat("en", { maximumSignificantDigits: 3, notation: "compact" });
const threeDigits = (/** @type {number} */ value) =>
  value >= 100 ? Math.round(value) : Number(value.toPrecision(value < 1 ? 2 : 3));
const twoDigits = (/** @type {number} */ value) => String(value).padStart(2, "0");

/** @param {number} value */
export const integer = (value) => integers.format(value);

/** Three significant digits, such as 12.3K. @param {number} value */
export const compact = (value) => rounded.format(Math.round(value * 100) / 100);

/** @param {number} value @param {string} noun */
export const count = (value, noun) => `${integer(value)} ${noun}${value === 1 ? "" : "s"}`;

/** @param {number} share */
export const percent = (share) => (share > 0 && share < 0.01 ? "<1%" : `${Math.floor(share * 100)}%`);

/** @param {number} bytes */
export function size(bytes) {
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), 4);
  return `${power ? threeDigits(bytes / 1024 ** power) : Math.round(bytes)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds < 1) return `${threeDigits(seconds * 1000)} ms`;
  if (seconds < 120) return `${seconds < 10 ? Number(seconds.toFixed(1)) : Math.round(seconds)} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  return seconds < 172_800 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86_400)} days`;
}

/** Such as "5 min ago" or "in 3 h". @param {number} timeMs */
export function relative(timeMs) {
  const seconds = Math.round((Date.now() - timeMs) / 1000);
  if (Math.abs(seconds) < 2) return "just now";
  return seconds > 0 ? `${duration(seconds)} ago` : `in ${duration(-seconds)}`;
}

/** The local time, preceded by the date unless that is today. @param {number} timeMs */
export function clock(timeMs) {
  const date = new Date(timeMs);
  const time = [date.getHours(), date.getMinutes(), date.getSeconds()].map(twoDigits).join(":");
  if (date.toDateString() === new Date().toDateString()) return time;
  return `${date.getFullYear()}-${twoDigits(date.getMonth() + 1)}-${twoDigits(date.getDate())} ${time}`;
}
