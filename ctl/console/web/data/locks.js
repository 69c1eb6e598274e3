// Finds locks and elections, and decides which keys hold them.

import { prefixRange } from "./bytes.js";

/**
 * @typedef {import("./messages.js").KeyValue} KeyValue
 * @typedef {{ kv: KeyValue, limit: number, holds: boolean }} Contender
 * @typedef {{ name: string, contenders: Contender[], waiters: number }} Lock
 */

/** Up to this many keys are read in one request. In a larger range, locks are found through their leases. */
const KEYS_MAX = 2000;
const LEASES_MAX = 100;
const LOCKS_MAX = 50;
const SORT_BY_CREATION = { sortOrder: 1, sortTarget: 2 };

/**
 * The number of holders that a key allows, or undefined if it is not named after its lease as a lock key is. This and {@link lockOf} follow
 * `HolderLimit` in the state machine.
 * @param {{ key: string, lease: string }} kv
 */
export function statedLimit({ key, lease }) {
  const [, id, shared, permits] = /\/([0-9a-f]+)(?:\.(shared)|\.max([1-9]\d*))?$/.exec(key) ?? [];
  if (id !== lease || lease === "0") return undefined;
  if (permits) return Number(permits) >= 2 && Number(permits) <= 1000 ? Number(permits) : undefined;
  return shared ? Infinity : 1;
}

/** @param {string} key */
const nameOf = (key) => key.slice(0, key.lastIndexOf("/"));

/**
 * A key holds the lock if the keys up to and including it do not exceed the limit of any of them.
 * @param {string} name
 * @param {KeyValue[]} queue The oldest keys under `name/`.
 * @param {number} length The number of all keys under `name/`.
 * @returns {Lock}
 */
export function lockOf(name, queue, length) {
  let lowest = Infinity;
  const contenders = [...queue]
    .sort((a, b) => a.createRevision - b.createRevision)
    .map((kv, position) => {
      const limit = statedLimit(kv) ?? 1;
      lowest = Math.min(lowest, limit);
      return { kv, limit, holds: position < lowest };
    });
  return { name, contenders, waiters: length - contenders.filter((contender) => contender.holds).length };
}

/** The names of the locks that the first leases are queued for. @param {import("./monitor.js").Monitor} monitor */
async function namesFromLeases(monitor) {
  await monitor.requireLeader();
  const { leases } = await monitor.call("leases", {});
  const names = [];
  for (const { id } of leases.slice(0, LEASES_MAX)) {
    const { keys } = await monitor.call("timeToLive", { id, keys: true });
    names.push(...keys.filter((key) => statedLimit({ key, lease: id })).map(nameOf));
  }
  return { names, isComplete: leases.length <= LEASES_MAX };
}

/** Returns the locks whose names begin with `prefix`, the most contended first. @param {import("./monitor.js").Monitor} monitor @param {string} prefix */
export async function findLocks(monitor, prefix) {
  const scan = await monitor.range({ ...prefixRange(prefix), keysOnly: true, limit: KEYS_MAX });
  // Leases cannot be read without a quorum or with narrow permissions. The result then says that it is incomplete.
  const leased = scan.more ? await namesFromLeases(monitor).catch(() => undefined) : { names: [], isComplete: true };
  const scanned = scan.kvs.filter((kv) => statedLimit(kv)).map((kv) => nameOf(kv.key));
  const names = [...new Set([...scanned, ...(leased?.names ?? [])])].filter((name) => `${name}/`.startsWith(prefix));
  const locks = [];
  for (const name of scan.more ? names.slice(0, LOCKS_MAX) : names) {
    const kvs = scan.kvs.filter((kv) => kv.key.startsWith(`${name}/`));
    const request = { ...prefixRange(`${name}/`), ...SORT_BY_CREATION, keysOnly: true, limit: KEYS_MAX };
    const queue = scan.more ? await monitor.range(request) : { kvs, count: kvs.length };
    if (queue.count > 0) locks.push(lockOf(name, queue.kvs, queue.count));
  }
  return {
    locks: locks.sort((a, b) => b.waiters - a.waiters).slice(0, LOCKS_MAX),
    isComplete: Boolean(leased?.isComplete) && names.length <= LOCKS_MAX,
    isLocal: scan.isLocal,
  };
}
