// Transactions across clusters: those that are in doubt here, and those that this cluster coordinates.

import { h } from "../ui/dom.js";
import { count, duration } from "../ui/format.js";
import { badge, card, code, empty, keyText, muted, notice, polled, table } from "../ui/widgets.js";

/** @typedef {import("../data/messages.js").ResponseOf<"transactions">} Listed */

const ROWS_MAX = 50;
const KEYS_MAX = 5;
/** By `TransactionState`. */
const STATES = [
  "Unknown",
  "Initiated",
  "Preparing",
  "Prepared",
  "Committing",
  "Committed",
  "Aborting",
  "Aborted",
  "Pre-committing",
  "Pre-committed",
];

/** @param {import("../app.js").PageContext} context @param {Listed["inDoubt"]} inDoubt */
function inDoubtCard({ link }, inDoubt) {
  const rows = inDoubt.map(({ id, ageMs, keys }) => [
    code(id),
    [
      keys.slice(0, KEYS_MAX).map((key) => h("div", {}, h("a", { href: link({ key }, "keys") }, keyText(key)))),
      keys.length > KEYS_MAX && muted(`and ${keys.length - KEYS_MAX} more`),
    ],
    duration(ageMs / 1000),
  ]);
  return card(
    "In doubt",
    rows.length > 0 && badge("warn", `${rows.length}${rows.length === ROWS_MAX ? " or more" : ""}`),
    rows.length === 0
      ? empty(
          "No transaction is in doubt",
          "A transaction is listed here while this cluster has prepared it and does not know the outcome.",
        )
      : [
          table(["Transaction", "Locked keys.wide", "Age.number"], rows),
          h(
            "p.muted",
            {},
            "A transaction finishes when its coordinator responds. If the coordinator is lost, use ",
            code("quoratectl tx resolve"),
            ".",
          ),
        ],
  );
}

/** @param {Listed["coordinated"]} coordinated */
function coordinatedCard(coordinated) {
  const rows = coordinated.map(({ id, state, message, ageMs, participants }) => {
    const label = STATES[state] ?? "Unknown";
    return [
      code(id),
      badge(label === "Committed" ? "good" : label === "Aborted" ? "idle" : "accent", label),
      [participants.map(({ participant }) => participant || "this cluster").join(", "), h("div.muted", {}, message)],
      duration(ageMs / 1000),
    ];
  });
  return card(
    "Coordinated by this cluster",
    "Open and recently finished",
    rows.length === 0
      ? empty(
          "No transactions",
          "Transactions that clients send to this cluster, and that span several clusters, appear here.",
        )
      : table(["Transaction", "State", "Participants.wide.extra", "Age.number"], rows),
  );
}

/** @param {import("../app.js").PageContext} context */
export function transactions(context) {
  const { monitor, poll } = context;
  const listed = poll("transactions", 1500, async () => {
    await monitor.requireLeader();
    return monitor.call("transactions", { over: true, limit: ROWS_MAX });
  });
  const { sample } = monitor.view();
  return [
    listed.error &&
      sample &&
      notice(
        "idle",
        `The list needs a quorum and the root role. One member's metrics count ${count(sample.inDoubt, "transaction")} in doubt.`,
      ),
    polled(listed, ({ inDoubt, coordinated }) => [inDoubtCard(context, inDoubt), coordinatedCard(coordinated)]),
  ];
}
