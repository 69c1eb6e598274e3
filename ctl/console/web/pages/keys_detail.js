// One key: its revisions and lease, its value on request, and its latest changes.

import { latestChanges } from "../data/history.js";
import { changedLines, laidOut } from "../data/values.js";
import { h } from "../ui/dom.js";
import { count, integer, size } from "../ui/format.js";
import { card, code, empty, keyText, localReadNotice, muted, polled, storedText, table, time } from "../ui/widgets.js";

/** @typedef {import("../app.js").PageContext} PageContext */

const VALUE_BYTES_MAX = 32 << 10;
const DELETE_EVENT = 1;
/** By `RevisionChanges.Cause`. */
const CAUSES = ["", "", "the system", "lease revoked", "lease expired", "a transaction"];

/** @param {string} before @param {string} after */
const difference = (before, after) =>
  changedLines(before, after).map(({ mark, line }) =>
    h(
      "span",
      { class: mark === "-" ? "text-bad" : mark === "+" && "text-good" },
      `${mark} `,
      storedText(line, true),
      "\n",
    ),
  );

/** The value at one revision, which never changes, so it is read once. @param {PageContext} context @param {string} key @param {number} revision */
function valueAt({ monitor, poll, link, params }, key, revision) {
  const isCompared = Boolean(params.compare);
  const read = async () => {
    const [kv] = (await monitor.range({ key, revision })).kvs;
    if (!kv) return empty("No value", `The key did not exist at revision ${integer(revision)}.`);
    const { length } = kv.value;
    const { form, text } = laidOut(kv.value.slice(0, VALUE_BYTES_MAX));
    const [earlier] = isCompared && revision > 1 ? (await monitor.range({ key, revision: revision - 1 })).kvs : [];
    const before = laidOut(earlier?.value.slice(0, VALUE_BYTES_MAX) ?? "").text;
    return h(
      "div.stack",
      {},
      length > 0
        ? h("pre.value", { tabindex: 0, dir: "ltr" }, isCompared ? difference(before, text) : storedText(text, true))
        : muted("The value is empty."),
      length > VALUE_BYTES_MAX
        ? h(
            "p.muted",
            {},
            `The first ${size(VALUE_BYTES_MAX)} of ${size(length)}. `,
            code("quoratectl get"),
            " prints the whole value.",
          )
        : h("p.muted", {}, count(length, "byte"), form && `, shown as ${form}`),
    );
  };
  /** @type {import("../data/poll.js").Poll<import("../ui/dom.js").View>} */
  const value = poll(JSON.stringify(["value", key, revision, isCompared]), 2000, async (known) => known ?? read());
  return [
    h(
      "header.section",
      {},
      h("h3", {}, `Value at revision ${integer(revision)}`),
      h("a", { href: link({ compare: isCompared ? "" : "1" }) }, isCompared ? "Value only" : "Compare"),
      h("a", { href: link({ value: "", compare: "" }) }, "Hide"),
    ),
    polled(value, (view) => view),
  ];
}

/** @param {PageContext} context @param {Awaited<ReturnType<typeof latestChanges>>} history */
function changeTable({ link }, { changes, hasOlder, compactRevision }) {
  const rows = changes.map(({ revision, appliedUs, cause, user, events }) => [
    integer(revision),
    appliedUs > 0 ? time(appliedUs / 1000) : muted("–"),
    user ? keyText(user) : muted(CAUSES[cause] || "–"),
    events.at(-1)?.type === DELETE_EVENT
      ? h("span.text-bad", {}, "Deleted")
      : h(
          "a",
          { href: link({ value: String(revision) }), "aria-label": `Show value at revision ${revision}` },
          "Show value",
        ),
  ]);
  const compacted = compactRevision > 0 && `Changes up to revision ${integer(compactRevision)} were compacted.`;
  return [
    rows.length > 0
      ? table(["Revision.tight", "Time.tight", "By", "Change.number"], rows)
      : !hasOlder && muted("No changes are kept."),
    h("p.muted", {}, hasOlder ? ["For older changes, use ", code("quoratectl history"), "."] : compacted),
  ];
}

/** @param {PageContext} context @param {string} key */
export function keyCard(context, key) {
  const { monitor, poll, link, params } = context;
  const current = poll(JSON.stringify(["key", key]), 1000, () => monitor.range({ key, keysOnly: true }));
  const history = poll(JSON.stringify(["history", key]), 2000, async () => {
    await monitor.requireLeader();
    const { header, kvs } = await monitor.range({ key, keysOnly: true });
    return latestChanges(monitor, key, kvs[0]?.modRevision ?? header.revision);
  });
  const fact = (/** @type {string} */ label, /** @type {string} */ value) =>
    h("div", {}, h("dt", {}, label), h("dd", {}, value));
  const revision = Number(params.value);
  const isValueShown = Number.isSafeInteger(revision) && revision > 0;
  return card(
    "Key",
    h("a", { href: link({ key: "", value: "" }) }, "Close"),
    h("p.full-key", {}, keyText(key)),
    polled(current, ({ kvs: [kv], isLocal }) => [
      isLocal && localReadNotice(),
      kv
        ? h(
            "dl.facts",
            {},
            fact("Version", integer(kv.version)),
            fact("Create revision", integer(kv.createRevision)),
            fact("Mod revision", integer(kv.modRevision)),
            fact("Lease", kv.lease === "0" ? "None" : kv.lease),
          )
        : muted("This key does not exist now."),
      kv &&
        kv.modRevision !== revision &&
        h("a.button", { href: link({ value: String(kv.modRevision) }) }, "Show the current value"),
    ]),
    h("div.stack", {}, isValueShown && valueAt(context, key, revision)),
    h("header.section", {}, h("h3", {}, "History")),
    polled(history, (result) => changeTable(context, result)),
  );
}
