// Quotas, with their limits, usage and breaches.

import { h } from "../ui/dom.js";
import { integer, percent, size } from "../ui/format.js";
import { badge, bar, card, code, empty, keyText, muted, polled, table } from "../ui/widgets.js";

/** @param {import("../data/messages.js").ResponseOf<"quotas">["quotas"][number]} status */
function quotaCard({ quota, used, breaches }) {
  const rows = quota.limits.map(({ resource, amount: limit }) => {
    const format = resource.includes("bytes") ? size : integer;
    const [amount, breached] = [used, breaches].map(
      (list) => list.find((entry) => entry.resource === resource)?.amount,
    );
    const share = amount !== undefined && limit > 0 ? amount / limit : undefined;
    return [
      resource,
      amount === undefined ? muted("–") : format(amount),
      format(limit),
      breached ? h("span.text-bad", {}, integer(breached)) : muted("0"),
      share !== undefined &&
        h("span.share", {}, bar([share, share >= 0.9 ? "bad" : "accent"]), h("span", {}, percent(share))),
    ];
  });
  const scope = (/** @type {string} */ label, /** @type {string[]} */ names) =>
    names.length > 0 &&
    h(
      "span",
      {},
      muted(`${label} `),
      names.map((name, at) => [at > 0 && ", ", name ? keyText(name) : "all keys"]),
    );
  return card(
    quota.name,
    quota.reportOnly ? badge("idle", "Report only") : badge("accent", "Enforced"),
    h("p.scope", {}, scope("Users", quota.users), scope("Prefixes", quota.prefixes)),
    table(
      ["Resource.wide", "Used.number.fixed", "Limit.number.fixed", "Breaches.number.fixed", "Share.number.extra"],
      rows,
    ),
  );
}

/** @param {import("../app.js").PageContext} context */
export function quotas({ monitor, poll }) {
  const list = poll("quotas", 2000, () => monitor.call("quotas", {}));
  return polled(list, ({ quotas: all }) =>
    all.length === 0
      ? h(
          "div.card",
          {},
          empty(
            "No quotas",
            "Set limits for a user or a prefix with ",
            code("quoratectl quota set"),
            ", or on a ConsistentUser.",
          ),
        )
      : [
          all.map(quotaCard),
          h(
            "p.muted",
            {},
            "Breaches, watchers and lock waiters are counted on one member, which is normally the leader.",
          ),
        ],
  );
}
