// Summarizes a cluster's state in one verdict and a list of problems. Pure.

import { count, duration, percent } from "../ui/format.js";

/**
 * @typedef {import("./members.js").Member} Member
 * @typedef {import("./documents.js").ClusterSummary} ClusterSummary
 * @typedef {"good" | "warn" | "bad" | "idle"} Tone
 * @typedef {{ tone: Tone, label: string, detail: string, page?: string }} Verdict `page` is the page that shows more.
 */

/** A running operator writes the status about every 30 seconds. */
const STATUS_CURRENT_MS = 75_000;
const NEARLY_FULL = 0.9;
/** A healthy transaction is in doubt only for a moment. */
const DOUBT_SECONDS_MAX = 10;
/** The lag of a replica beyond its intended delay. A replica of a repository is normally up to a minute behind. */
const SOURCE_LAG_SECONDS_MAX = 90;

/** Whether the operator has stopped updating the status. @param {ClusterSummary} cluster @param {number} nowMs */
export const isStatusOld = (cluster, nowMs) => nowMs - (cluster.statusTimeMs ?? 0) > STATUS_CURRENT_MS;

/** @param {ClusterSummary} cluster @param {string} type */
export const conditionOf = (cluster, type) => cluster.status?.conditions?.find((condition) => condition.type === type);

/** @param {Member[]} members */
export function quorumOf(members) {
  const voters = members.filter((member) => member.isVoter);
  const active = voters.filter(({ state }) => state === "leader" || state === "follower").length;
  const responding = voters.filter((member) => member.sample).length;
  return { voters: voters.length, required: Math.floor(voters.length / 2) + 1, active, responding };
}

/** The verdict of the operator's status alone. @param {ClusterSummary} cluster @param {number} nowMs @returns {Verdict} */
export function reportedVerdict(cluster, nowMs) {
  const ready = conditionOf(cluster, "Ready");
  if (!ready) return { tone: "warn", label: "No status", detail: "No operator manages this cluster yet." };
  if (isStatusOld(cluster, nowMs)) {
    return {
      tone: "warn",
      label: "Out of date",
      detail: "The status is not being updated. Check that the operator runs.",
    };
  }
  const [available, writable, degraded] = ["Available", "Writable", "Degraded"].map((type) =>
    conditionOf(cluster, type),
  );
  const role = cluster.status?.replica?.role ?? "Primary";
  if (ready.status === "True" && cluster.status?.replicas === 0)
    return { tone: "idle", label: "Stopped", detail: ready.message };
  if (available?.status === "False") return { tone: "bad", label: "Not serving", detail: available.message };
  if (available?.status !== "True") return { tone: "warn", label: "Unknown", detail: (available ?? ready).message };
  if (writable?.status === "False" && role === "Primary")
    return { tone: "bad", label: "Writes refused", detail: writable.message };
  if (degraded?.status === "True") return { tone: "warn", label: "Degraded", detail: degraded.message };
  if (ready.status !== "True")
    return {
      tone: "warn",
      label: ready.reason === "OperationInProgress" ? "Changing" : ready.reason,
      detail: ready.message,
    };
  return { tone: "good", label: role === "Primary" ? "Healthy" : role, detail: ready.message };
}

/**
 * The problems of a cluster that has a leader, the most severe first.
 * @param {Member[]} members
 * @param {string[]} alarms
 * @returns {Verdict[]}
 */
function problemsOf(members, alarms) {
  /** @type {Verdict[]} */
  const problems = [];
  /** @param {Tone} tone @param {string} label @param {(member: Member) => unknown} applies @param {string} text @param {string} [page] */
  const report = (tone, label, applies, text, page) => {
    const names = members.filter(applies).map((member) => member.name);
    if (names.length > 0) problems.push({ tone, label, detail: `${text}: ${names.join(", ")}.`, page });
  };
  const leader = members.find((member) => member.state === "leader")?.sample;
  const sample = leader ?? members.find((member) => member.sample)?.sample;
  if (alarms.includes("CORRUPT")) {
    problems.push({
      tone: "bad",
      label: "Corruption alarm",
      detail: "The CORRUPT alarm is active, so requests are refused.",
    });
  }
  if (sample?.isFull || alarms.includes("NOSPACE")) {
    const detail = "The cluster is out of space, so writes that add data are refused.";
    problems.push({ tone: "bad", label: "Out of space", detail, page: "keys" });
  } else if (sample && sample.quotaBytes > 0 && sample.sizeBytes >= NEARLY_FULL * sample.quotaBytes) {
    const detail = `The data takes ${percent(sample.sizeBytes / sample.quotaBytes)} of the quota.`;
    problems.push({ tone: "warn", label: "Nearly full", detail, page: "keys" });
  }
  if (sample?.clusterRole === "fenced") {
    const detail = "This cluster was demoted for a switchover. It refuses writes and linearizable reads.";
    problems.push({ tone: "warn", label: "Fenced", detail });
  }
  if (sample?.haltReason) {
    const detail = `This replica has stopped following its source: ${sample.haltReason}.`;
    problems.push({ tone: "bad", label: "Halted", detail });
  } else if (
    sample?.clusterRole === "replica" &&
    (sample.sourceLagSeconds ?? Infinity) > sample.sourceDelaySeconds + SOURCE_LAG_SECONDS_MAX
  ) {
    const lag =
      sample.sourceLagSeconds === undefined
        ? "has not caught up with"
        : `is ${duration(sample.sourceLagSeconds)} behind`;
    problems.push({ tone: "warn", label: "Replica behind", detail: `This replica ${lag} its source.` });
  }
  report("bad", "Disk stalled", (member) => member.sample?.isDiskStalled, "The disk does not complete writes");
  const { active, required } = quorumOf(members);
  const down = active === required ? "One more failed voter would cause an outage. Not responding" : "Not responding";
  report("warn", "Degraded", (member) => member.state === "down", down);
  report("warn", "Degraded", (member) => member.state === "detached", "Not in contact with the leader");
  report("warn", "Degraded", (member) => member.sample?.isDiskLow, "The disk is nearly full");
  report("warn", "Degraded", (member) => member.sample?.isDamaged, "The log is damaged");
  if (leader?.isReplicationDegraded) {
    problems.push({
      tone: "warn",
      label: "Degraded",
      detail: "Members that the replication policy requires are missing.",
    });
  }
  if (leader && leader.doubtSeconds > DOUBT_SECONDS_MAX) {
    const detail = `Keys are locked by ${count(leader.inDoubt, "transaction")} in doubt, for up to ${duration(leader.doubtSeconds)} so far.`;
    problems.push({ tone: "warn", label: "Transactions in doubt", detail, page: "transactions" });
  }
  return problems.sort((a, b) => Number(b.tone === "bad") - Number(a.tone === "bad"));
}

/**
 * @param {object} known
 * @param {Member[]} known.members
 * @param {string[]} known.alarms
 * @param {(string | undefined)[]} known.failures For each endpoint without a current sample: its failure, if it has been asked.
 * @param {Verdict} [known.reported] The operator's verdict.
 * @returns {[Verdict, ...Verdict[]]} The verdict, followed by any further problems.
 */
export function liveVerdicts({ members, alarms, failures, reported }) {
  const { voters, required, active, responding } = quorumOf(members);
  const leader = members.find((member) => member.state === "leader");
  if (!leader && failures.includes(undefined))
    return [{ tone: "idle", label: "Connecting", detail: "Waiting for the members." }];
  if (!members.some((member) => member.sample)) {
    if (reported && (failures.length === 0 || reported.tone === "idle")) return [reported];
    const cause = failures[0] ?? "the membership is not known";
    return [{ tone: "bad", label: "Unreachable", detail: `The console cannot read any member: ${cause}` }];
  }
  const needed = `A quorum needs ${required}.`;
  if (!leader && responding >= required) {
    return [
      { tone: "bad", label: "No leader", detail: `${responding} of ${voters} voters respond, but none leads yet.` },
    ];
  }
  const unknown = members.filter((member) => member.state === "unknown");
  // Only the leader's own view can show that a leader has no quorum.
  if (!leader || members.filter((member) => member.isVoter && !member.isSilent).length < required) {
    const detail = `${leader ? active : responding} of ${count(voters, "voter")} available. ${needed} Writes and linearizable reads fail.`;
    return [{ tone: "bad", label: "No quorum", detail }];
  }
  const [worst, ...others] = problemsOf(members, alarms);
  if (worst) return [worst, ...others];
  if (unknown.length > 0) {
    const names = unknown.map((member) => member.name).join(", ");
    return [
      { tone: "idle", label: "Serving", detail: `The cluster has a leader, but the state of ${names} is not known.` },
    ];
  }
  // The operator checks more than the metrics show, such as whether writes are committed.
  if (reported && reported.tone !== "good")
    return [{ ...reported, detail: `The operator reports: ${reported.detail}` }];
  const isReplica = members.some((member) => member.sample?.clusterRole === "replica");
  const spare = active - required;
  const detail = `${active} of ${count(voters, "voter")} available. ${spare || "None"} may fail without an outage.`;
  return [{ tone: "good", label: isReplica ? "Replica" : "Healthy", detail }];
}
