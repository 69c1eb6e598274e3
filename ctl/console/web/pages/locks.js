// Locks and elections, with their holders and waiters.

import { Code, hasCode } from "../data/api.js";
import { findLocks } from "../data/locks.js";
import { h } from "../ui/dom.js";
import { count, integer } from "../ui/format.js";
import {
  badge,
  code,
  empty,
  keyText,
  localReadNotice,
  muted,
  notice,
  polled,
  prefixField,
  table,
} from "../ui/widgets.js";

/** @typedef {import("../app.js").PageContext} PageContext */

const ROWS_MAX = 10;
/** The remaining time is read for this many leases, beginning with those of the holders. */
const LEASES_MAX = 40;

/** @param {import("../data/monitor.js").Monitor} monitor @param {string} prefix */
async function readLocks(monitor, prefix) {
  const found = await findLocks(monitor, prefix);
  const shown = found.locks
    .flatMap((lock) => lock.contenders.slice(0, ROWS_MAX))
    .sort((a, b) => Number(b.holds) - Number(a.holds));
  const ids = found.isLocal ? [] : [...new Set(shown.map(({ kv }) => kv.lease))].filter((id) => id !== "0");
  /** @type {Map<string, import("../data/messages.js").ResponseOf<"timeToLive">>} */
  const leases = new Map();
  try {
    for (const id of ids.slice(0, LEASES_MAX)) leases.set(id, await monitor.call("timeToLive", { id }));
  } catch {
    // The queues are still worth showing without the remaining times.
  }
  return { ...found, leases };
}

/** @param {PageContext} context @param {import("../data/locks.js").Lock} lock @param {Awaited<ReturnType<typeof readLocks>>["leases"]} leases */
function lockCard({ link }, { name, contenders, waiters }, leases) {
  const holders = contenders.filter((contender) => contender.holds).length;
  const rows = contenders.slice(0, ROWS_MAX).map(({ kv, limit, holds }, at) => {
    const lease = leases.get(kv.lease);
    return [
      holds ? badge("good", "Holder") : badge("idle", `Waiter ${at - holders + 1}`),
      h("a", { href: link({ prefix: `${name}/`, key: kv.key }, "keys") }, keyText(kv.key.slice(name.length + 1))),
      limit === 1 ? "Exclusive" : limit === Infinity ? "Shared" : count(limit, "permit"),
      integer(kv.createRevision),
      kv.lease === "0"
        ? h("span.text-bad", {}, "Never")
        : lease && lease.ttl >= 0
          ? `${lease.ttl} of ${lease.grantedTtl} s`
          : muted("–"),
    ];
  });
  return h(
    "section.card.lock",
    {},
    h(
      "header",
      {},
      h("h2", {}, keyText(name)),
      h("div.aside", {}, `${count(holders, "holder")}, ${count(waiters, "waiter")}`),
    ),
    table(
      ["State.fixed", "Key.wide", "Mode.fixed.extra", "Revision.number.fixed.extra", "Expires in.number.fixed"],
      rows,
    ),
    holders + waiters > rows.length && h("p.muted", {}, `And ${integer(holders + waiters - rows.length)} more.`),
  );
}

/** @param {PageContext} context */
export function locks(context) {
  const { monitor, poll, link, params } = context;
  const prefix = params.prefix ?? "";
  const found = poll(JSON.stringify(["locks", prefix]), 1500, () => readLocks(monitor, prefix));
  return [
    h(
      "div.toolbar",
      {},
      prefixField("Search under a prefix", prefix, (typed) => link({ prefix: typed })),
    ),
    hasCode(found.error, Code.PermissionDenied) && notice("idle", "Enter a prefix that you may read."),
    polled(found, ({ locks: all, leases, isComplete, isLocal }) => [
      isLocal && localReadNotice(),
      !isComplete &&
        notice(
          "idle",
          "There are too many keys or locks to search them all, so locks may be missing. Enter a longer prefix.",
        ),
      all.map((lock) => lockCard(context, lock, leases)),
      all.length === 0 &&
        h(
          "div.card",
          {},
          empty(
            "No locks found",
            "Locks and elections appear here while they are held, for example by ",
            code("quoratectl lock"),
            ".",
          ),
        ),
    ]),
  ];
}
