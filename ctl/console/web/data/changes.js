// Derives the timeline's entries from successive views of a cluster. Pure.

import { duration } from "../ui/format.js";

/** @typedef {import("./documents.js").TimelineEvent} TimelineEvent */

export class ChangeLog {
  /** Newest first. @type {TimelineEvent[]} */
  events = [];
  /** The latest term in which a leader was seen. */
  #term = 0;
  /** Unknown at first, so that an outage that has already begun is not dated to now. @type {boolean | undefined} */
  #hasQuorum;
  /** Whether each member was down when its state was last known. @type {Map<string, boolean>} */
  #isDown = new Map();
  /** Each member's count of failovers when it was last read. @type {Map<string, number>} */
  #failovers = new Map();

  /** @param {import("./members.js").Member[]} members @param {import("./health.js").Verdict} verdict @param {number} timeMs */
  observe(members, verdict, timeMs) {
    /** @param {string} reason @param {string} message */
    const add = (reason, message, isWarning = false) => this.events.unshift({ timeMs, reason, message, isWarning });
    for (const { id, name, state } of members.filter((member) => member.state !== "unknown")) {
      const [wasDown, isDown] = [this.#isDown.get(id), state === "down"];
      if (isDown && wasDown === false) add("MemberDown", `${name} stopped responding`, true);
      if (!isDown && wasDown) add("MemberUp", `${name} responds again`);
      this.#isDown.set(id, isDown);
    }
    const leader = members.find((member) => member.state === "leader");
    const term = Math.max(...members.map((member) => member.sample?.term ?? 0));
    if (leader && term !== this.#term) {
      const own = leader.sample;
      const hasMeasured = own && own.failovers > (this.#failovers.get(leader.id) ?? Infinity);
      const took = hasMeasured ? `; the failover took ${duration(own.lastFailoverSeconds)}` : "";
      if (this.#term > 0) add("Election", `${leader.name} became the leader in term ${term}${took}`);
      this.#term = term;
    }
    for (const { id, sample } of members) if (sample) this.#failovers.set(id, sample.failovers);
    const hasQuorum = verdict.label === "No quorum" ? false : leader ? true : this.#hasQuorum;
    if (hasQuorum && this.#hasQuorum === false) add("QuorumRestored", "A quorum of voters is available again");
    if (hasQuorum === false && this.#hasQuorum) add("QuorumLost", "Too few voters are available for a quorum", true);
    this.#hasQuorum = hasQuorum;
    this.events.splice(500);
  }
}
