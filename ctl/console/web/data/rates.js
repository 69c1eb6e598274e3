// Turns the members' counters into the points of the charts.

/**
 * @typedef {import("./metrics.js").Histogram} Histogram
 * @typedef {{ sample: import("./metrics.js").Sample, timeMs: number }} Reading
 * @typedef {object} Load The requests of an interval. Rates are per second.
 * @property {number} reads
 * @property {number} writes
 * @property {number} failures
 * @property {Histogram} readLatency
 * @property {Histogram} writeLatency
 * @property {Histogram} flushLatency
 */

/** Readings that are further apart leave a gap in the charts, instead of an average that would hide an outage. */
const INTERVAL_MS_MAX = 5000;

/** The sum of histograms, each multiplied by its weight. @param {[Histogram, number][]} parts @returns {Histogram} */
export function weightedSum(parts) {
  const result = { sum: 0, count: 0, buckets: new Map() };
  for (const [{ sum, count, buckets }, weight] of parts) {
    result.sum += sum * weight;
    result.count += count * weight;
    for (const [bound, within] of buckets)
      result.buckets.set(bound, (result.buckets.get(bound) ?? 0) + within * weight);
  }
  return result;
}

/** The load on one member between two readings, or undefined if it restarted. @param {Reading} earlier @param {Reading} later */
export function loadBetween(earlier, later) {
  const [before, after, ms] = [earlier.sample, later.sample, later.timeMs - earlier.timeMs];
  const hasRestarted =
    after.startedSeconds !== before.startedSeconds || after.reads < before.reads || after.writes < before.writes;
  if (hasRestarted || ms <= 0 || ms > INTERVAL_MS_MAX) return undefined;
  const rate = (/** @type {"reads" | "writes" | "failures"} */ name) => ((after[name] - before[name]) * 1000) / ms;
  const added = (/** @type {"readLatency" | "writeLatency" | "flushLatency"} */ name) =>
    weightedSum([
      [after[name], 1],
      [before[name], -1],
    ]);
  return {
    reads: rate("reads"),
    writes: rate("writes"),
    failures: rate("failures"),
    readLatency: added("readLatency"),
    writeLatency: added("writeLatency"),
    flushLatency: added("flushLatency"),
  };
}

/**
 * Combines the loads of several members (`rateWeight` 1) or of consecutive intervals (`rateWeight` 1/n).
 * @param {Load[]} loads
 * @param {number} rateWeight
 * @returns {Load | undefined}
 */
export function combine(loads, rateWeight) {
  if (loads.length === 0) return undefined;
  const rate = (/** @type {"reads" | "writes" | "failures"} */ name) =>
    loads.reduce((sum, load) => sum + load[name], 0) * rateWeight;
  const merged = (/** @type {"readLatency" | "writeLatency" | "flushLatency"} */ name) =>
    weightedSum(loads.map((load) => [load[name], 1]));
  return {
    reads: rate("reads"),
    writes: rate("writes"),
    failures: rate("failures"),
    readLatency: merged("readLatency"),
    writeLatency: merged("writeLatency"),
    flushLatency: merged("flushLatency"),
  };
}

/** @param {Histogram} histogram */
export const mean = ({ sum, count }) => (count > 0 ? sum / count : undefined);

/** The upper bound of the bucket that contains the 99th percentile. It is infinite above the last bucket. @param {Histogram} histogram */
export function p99Bound({ count, buckets }) {
  if (count <= 0) return undefined;
  return Math.min(...[...buckets].filter(([, within]) => within >= 0.99 * count).map(([bound]) => bound));
}
