// The prefixes, keys, users and client addresses with the most requests.

import { h } from "../ui/dom.js";
import { compact, duration, size } from "../ui/format.js";
import { bar, card, choice, chosen, empty, figure, keyText, muted, notice, polled, table } from "../ui/widgets.js";

/**
 * @typedef {import("../app.js").PageContext} PageContext
 * @typedef {import("../data/messages.js").ResponseOf<"top">} Top
 * @typedef {Top["keys"]["rows"][number]} Row
 */

/** @type {{ value: string, label: string, order: number, field: keyof Top["total"] }[]} */
const ORDERS = [
  { value: "", label: "Requests", order: 0, field: "requests" },
  { value: "bytes", label: "Bytes", order: 1, field: "bytes" },
  { value: "visited", label: "Keys visited", order: 2, field: "keysVisited" },
];
const WINDOWS = [
  { value: "", label: "1 min", seconds: 60 },
  { value: "5m", label: "5 min", seconds: 300 },
];

/** @param {PageContext} context @param {Top} top */
function rankings(context, top) {
  const { field } = chosen(context, "order", ORDERS);
  const seconds = Math.max(top.windowMs, 1) / 1000;
  /** @param {string} title @param {string} column @param {Top["keys"]} ranking @param {(row: Row) => import("../ui/dom.js").Content} name */
  const show = (title, column, { rows, isApproximate }, name) => {
    const cells = rows.map((row) => [
      [name(row), bar([row.load[field] / top.total[field], "accent"])],
      compact(row.load.requests / seconds),
      size(row.load.bytes / seconds),
      compact(row.load.keysVisited / seconds),
    ]);
    const columns = [`${column}.wide.ranked`, "Requests/s.number", "Bytes/s.number", "Visited/s.number.extra"];
    return card(
      title,
      isApproximate && "Lower bounds",
      rows.length > 0 ? table(columns, cells) : empty("None", "No request in this period."),
    );
  };
  const browse = (/** @type {Row} */ { name, isPrefix }, isRange = isPrefix) => {
    const params = isRange ? { prefix: name } : { prefix: name.slice(0, name.lastIndexOf("/") + 1), key: name };
    return h("a", { href: context.link(params, "keys") }, name ? keyText(name) : "All keys");
  };
  const users = (/** @type {Row} */ row) => row.users.filter(Boolean).map((user) => muted(" ", keyText(user)));
  return [
    top.isRestricted &&
      notice("idle", "Without the root role, you see only your own requests and the keys that you may read."),
    top.members.map(({ name, error }) => error && notice("warn", `The requests to ${name} are missing: ${error}`)),
    h(
      "dl.figures",
      {},
      figure("Requests", `${compact(top.total.requests / seconds)}/s`, `Average over ${duration(seconds)}`),
      figure("Traffic", `${size(top.total.bytes / seconds)}/s`, "Received and sent"),
      figure("Keys visited", `${compact(top.total.keysVisited / seconds)}/s`, "By reads and writes"),
    ),
    h(
      "div.columns",
      {},
      show("Prefixes", "Prefix", top.prefixes, (row) => browse(row, true)),
      show("Keys", "Key", top.keys, (row) => [browse(row), row.isPrefix && muted(" range")]),
    ),
    h(
      "div.columns",
      {},
      show("Users", "User", top.users, (row) => (row.name ? keyText(row.name) : muted("Without a login"))),
      show("Clients", "Address", top.clients, (row) => [keyText(row.name), users(row)]),
    ),
  ];
}

/** @param {PageContext} context */
export function load(context) {
  const request = {
    order: chosen(context, "order", ORDERS).order,
    windowSeconds: chosen(context, "window", WINDOWS).seconds,
  };
  const top = context.poll(JSON.stringify(request), 2000, () => context.monitor.call("top", request));
  return [
    h("div.toolbar", {}, choice(context, "Rank by", "order", ORDERS), choice(context, "Period", "window", WINDOWS)),
    polled(top, (value) => rankings(context, value)),
  ];
}
