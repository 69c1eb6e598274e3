// The members of a cluster, grouped by zone.

import { failureOf } from "../data/members.js";
import { h } from "../ui/dom.js";
import { duration, integer, relative, size } from "../ui/format.js";
import { badge, empty } from "../ui/widgets.js";

/** @typedef {import("../data/members.js").Member} Member */

/** @type {Record<Member["state"], [import("../data/health.js").Tone | "accent", string]>} */
export const STATES = {
  leader: ["accent", "Leader"],
  follower: ["good", "Follower"],
  learner: ["idle", "Learner"],
  detached: ["warn", "No leader"],
  down: ["bad", "Down"],
  unknown: ["idle", "Unknown"],
};

/** How far a member's log is behind the leader's. @param {Member} member */
function lag({ state, lagBytes, lagSeconds }) {
  if (state === "leader" || lagBytes === undefined) return "–";
  if (lagBytes === 0) return "None";
  return lagSeconds ? duration(lagSeconds) : size(lagBytes);
}

/** Explains why a member has no figures of its own. @param {Member} member */
function absence({ state, probe }) {
  const failure = probe
    ? (failureOf(probe, Date.now()) ?? "waiting for a response")
    : "the console has no endpoint for it";
  // The card already names the member. Advice about settings does not apply to a member that has responded before.
  const cause = failure.replace(/^endpoint \S+ | \(os error \d+\)/g, "");
  if (state !== "down" && state !== "unknown") return `As other members report. Direct access fails: ${cause}`;
  return probe?.sample ? `Last seen ${relative(probe.timeMs)}: ${cause.split("; ")[0]}` : `Not seen: ${cause}`;
}

/** @param {Member} member */
function memberCard(member) {
  const { name, id, sample, state, lagBytes } = member;
  const fact = (/** @type {string} */ label, /** @type {string} */ value, title = "") =>
    h("div", { title: title || undefined }, h("dt", {}, label), h("dd", {}, value));
  const facts =
    sample &&
    h(
      "dl",
      {},
      fact("Term", integer(sample.term)),
      fact("Applied", integer(sample.applied), "The log index. Members are read at slightly different times."),
      fact("Lag", lag(member), lagBytes ? `${size(lagBytes)} of the leader's log` : ""),
      fact("Version", sample.version),
    );
  return h(
    `article.member.${state}`,
    { "data-member": name, "data-state": state },
    h("header", {}, h("h3", { title: `Member ID ${id}` }, name), badge(...STATES[state])),
    facts ?? h("p.absence", { title: absence(member) }, absence(member)),
  );
}

/** @param {Member[]} members */
export function memberZones(members) {
  const zones = [...new Set(members.map((member) => member.zone))].sort();
  const groups = zones.map((zone) => {
    const inZone = members.filter((member) => member.zone === zone);
    const label = zone || (zones.length > 1 && "No zone");
    return h(
      "div.zone",
      { "data-zone": zone, class: label && "named", style: `--members:${inZone.length}` },
      label && h("p", {}, label),
      h("div.members", {}, inZone.map(memberCard)),
    );
  });
  return h(
    "section",
    { "aria-label": "Members" },
    h("header.section", {}, h("h2", {}, "Members")),
    members.length > 0
      ? h("div.zones", {}, groups)
      : h("div.card", {}, empty("No members are known", "They appear once one responds.")),
  );
}
