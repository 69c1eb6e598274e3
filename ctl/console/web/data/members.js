// Decides what is known about each member now, from the latest attempt to read each endpoint. Pure.

/**
 * @typedef {import("./metrics.js").Sample} Sample
 * @typedef {import("./messages.js").ResponseOf<"memberList">["members"]} ListedMembers
 *
 * @typedef {object} Probe The attempts to read one endpoint's metrics.
 * @property {import("./documents.js").Endpoint} endpoint
 * @property {Sample} [sample] The latest success.
 * @property {number} timeMs When `sample` arrived.
 * @property {number} roleSinceMs When the member was first seen with the term and the role of `sample`.
 * @property {string} [error] The failure of the latest attempt.
 * @property {number} [failingSinceMs] When the first of the consecutive failures ended.
 * @property {number} [pendingSinceMs] When the request in progress began.
 *
 * @typedef {"leader" | "follower" | "learner" | "detached" | "down" | "unknown"} MemberState A detached member responds, but does not
 * follow the current leader.
 *
 * @typedef {object} Member
 * @property {string} id
 * @property {string} name
 * @property {string} zone
 * @property {boolean} isVoter
 * @property {MemberState} state
 * @property {boolean} [isSilent] The leader has lost contact with it.
 * @property {Sample} [sample] Set only if it is current. Without it, the state is known from other members.
 * @property {Probe} [probe]
 * @property {number} [lagBytes]
 * @property {number} [lagSeconds]
 */

/** A sample is current for this long. Endpoints are read twice a second. */
const CURRENT_MS = 2000;
/** A member whose heartbeats stop for this long has lost contact. */
const SILENCE_SECONDS_MAX = 1.5;
/** The first request to an endpoint may take this long, because it opens a connection. */
const CONNECT_MS = 4000;
/** Allows for the time that a sample takes to arrive. */
const MARGIN_MS = 200;

/** @param {Probe} probe @param {number} nowMs */
export const currentSample = (probe, nowMs) =>
  !probe.error && nowMs - probe.timeMs < CURRENT_MS ? probe.sample : undefined;

/**
 * Why an endpoint has no current sample. Undefined if it has one, or if it has not been asked recently, as after the computer slept.
 * @param {Probe} probe
 * @param {number} nowMs
 */
export function failureOf(probe, nowMs) {
  const isOverdue =
    nowMs - (probe.pendingSinceMs ?? nowMs) > (probe.sample ? CURRENT_MS / 2 : CONNECT_MS) &&
    !currentSample(probe, nowMs);
  return probe.error ?? (isOverdue ? "no response" : undefined);
}

/**
 * The membership according to the most advanced member that was ever read, or else according to a member list or the operator.
 * @param {Probe[]} probes
 * @param {ListedMembers} listed
 * @param {import("./documents.js").OperatorStatus | undefined} status
 * @param {number} nowMs
 */
function membership(probes, listed, status, nowMs) {
  const current = probes.flatMap((probe) => currentSample(probe, nowMs) ?? []);
  const samples = current.length > 0 ? current : probes.flatMap((probe) => probe.sample ?? []);
  const [newest] = samples.sort((a, b) => b.term - a.term || b.commit - a.commit);
  if (newest?.members.length) return newest.members;
  if (listed.length > 0)
    return listed.map(({ id, name, isLearner }) => ({ id, name: name || id, zone: "", isLearner }));
  const reported = status?.members ?? [];
  return reported.map(({ id, name, role }) => ({ id: id ?? name, name, zone: "", isLearner: role === "Learner" }));
}

/**
 * Whether `witness` has received a message from a member that the console cannot read. The message must be later than the console's loss
 * of that member, or a killed member would appear alive for a moment. If the witness leads, the message must also be later than its
 * election, because a new leader measures silence from then.
 * @param {Member} member
 * @param {Probe} witness
 * @param {number | undefined} silenceSeconds
 */
function hasHeard({ probe }, witness, silenceSeconds) {
  if (silenceSeconds === undefined || silenceSeconds > SILENCE_SECONDS_MAX) return false;
  const lostMs = probe?.sample ? (probe.failingSinceMs ?? 0) : 0;
  const electedMs = witness.sample?.isLeader ? witness.roleSinceMs : 0;
  return witness.timeMs - silenceSeconds * 1000 > Math.max(lostMs, electedMs) + MARGIN_MS;
}

/** The leader of the highest term, as it reports itself or as a follower in contact with it reports. @param {Member[]} members */
function findLeader(members) {
  const term = Math.max(...members.map((member) => member.sample?.term ?? 0));
  const inTerm = members.filter((member) => member.sample?.term === term);
  const isVouchedFor = (/** @type {Member} */ member) =>
    inTerm.some(
      ({ sample, probe }) =>
        sample?.members.some(({ id, isLeader }) => isLeader && id === member.id) &&
        probe &&
        hasHeard(member, probe, sample.leaderSilenceSeconds),
    );
  return (
    inTerm.find((member) => member.sample?.isLeader) ?? members.find((member) => !member.sample && isVouchedFor(member))
  );
}

/** @param {Member} member @param {Member | undefined} leader @param {number} nowMs @returns {MemberState} */
function stateOf(member, leader, nowMs) {
  const { sample, probe, isSilent } = member;
  if (member === leader) return "leader";
  if (!leader) return sample ? "detached" : probe && failureOf(probe, nowMs) ? "down" : "unknown";
  if (isSilent) return sample ? "detached" : "down";
  const following = member.isVoter ? "follower" : "learner";
  if (sample?.hasLeader && !sample.isLeader) return following;
  // A sample from before the election says nothing about contact with the new leader.
  if (sample) return (probe?.timeMs ?? 0) > (leader.probe?.roleSinceMs ?? 0) + MARGIN_MS ? "detached" : "unknown";
  if (!leader.sample || !leader.probe) return "unknown";
  if (hasHeard(member, leader.probe, leader.sample.silenceSeconds.get(member.name))) return following;
  return probe?.sample && probe.error ? "down" : "unknown";
}

/**
 * @param {Probe[]} probes
 * @param {ListedMembers} listed
 * @param {import("./documents.js").OperatorStatus | undefined} status
 * @param {number} nowMs
 * @returns {Member[]} Sorted by name.
 */
export function assessMembers(probes, listed, status, nowMs) {
  const members = membership(probes, listed, status, nowMs).map(({ id, name, zone, isLearner }) => {
    const names = [name, ...(listed.find((member) => member.id === id)?.clientUrls ?? [])];
    const own = probes.filter(({ sample, endpoint }) =>
      sample ? sample.id === id : endpoint.memberId === id || names.includes(endpoint.id),
    );
    const probe = own.find((candidate) => currentSample(candidate, nowMs)) ?? own[0];
    /** @type {Member} */
    const member = {
      id,
      name,
      zone: status?.members?.find((reported) => reported.name === name)?.zone ?? zone,
      isVoter: !isLearner,
      state: "unknown",
      sample: probe && currentSample(probe, nowMs),
      probe,
    };
    return member;
  });
  const leader = findLeader(members);
  // If no member responds, the fault may be the console's own connection or permissions.
  const isAnyRead = members.some((member) => member.sample);
  for (const member of members) {
    member.isSilent = (leader?.sample?.silenceSeconds.get(member.name) ?? 0) > SILENCE_SECONDS_MAX;
    member.state = isAnyRead ? stateOf(member, leader, nowMs) : "unknown";
    member.lagBytes = leader?.sample?.lagBytes.get(member.name);
    member.lagSeconds = leader?.sample?.lagSeconds.get(member.name);
  }
  return members.sort((a, b) => a.name.localeCompare(b.name));
}
