// The latest slow requests of all members, with the stages of each write.

import { h } from "../ui/dom.js";
import { count, duration } from "../ui/format.js";
import { card, empty, keyText, muted, polled, table, time } from "../ui/widgets.js";

const ROWS_MAX = 100;

/** @param {import("./members.js").MemberState["slowRequests"][number]} request */
function cause({ queueUs, flushUs, replicationUs, applyUs, waitedFor, keysVisited }) {
  if (!waitedFor) return muted(keysVisited > 0 ? `${count(keysVisited, "key")} visited` : "–");
  const stages = Object.entries({ queue: queueUs, flush: flushUs, replication: replicationUs, apply: applyUs });
  const text = stages.map(([name, us]) => `${name} ${duration(us / 1e6)}`).join(", ");
  return [`Waited for ${waitedFor}`, h("p.muted", {}, text)];
}

/** @param {import("../app.js").PageContext} context */
export const slow = ({ monitor }) =>
  polled(monitor.diagnosis, ({ members }) => {
    const rows = members
      .flatMap(({ name, slowRequests }) => slowRequests.map((request) => ({ ...request, name })))
      .sort((a, b) => b.timeMs - a.timeMs)
      .slice(0, ROWS_MAX)
      .map((request) => [
        [time(request.timeMs), h("p.muted", {}, request.name)],
        [
          `${request.operation.split("/").at(-1)} `,
          keyText(request.key),
          h("p.muted", {}, request.user && [keyText(request.user), " "], request.address),
        ],
        duration(request.durationUs / 1e6),
        cause(request),
      ]);
    return card(
      "Slow requests",
      "",
      rows.length > 0
        ? table(["Time.tight.extra", "Request.prose", "Duration.number", "Cause.prose"], rows)
        : empty("None", "Each member keeps its last 100 slow requests. They are shown only to the root role."),
    );
  });
