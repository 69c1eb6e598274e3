// Reads the latest changes of one key.

/** @typedef {import("./messages.js").ResponseOf<"changes">["revisions"]} Revisions */

const CHANGES_MAX = 20;
const CALLS_MAX = 30;

/**
 * A member returns changes oldest first, and a busy key can have millions. This therefore reads ever wider windows of revisions, going
 * back from `revision`, until it has enough.
 * @param {Pick<import("./monitor.js").Monitor, "call">} monitor
 * @param {string} key
 * @param {number} revision
 * @returns {Promise<{ changes: Revisions, hasOlder: boolean, compactRevision: number }>} The changes are newest first.
 */
export async function latestChanges(monitor, key, revision) {
  /** @type {Revisions} */
  let changes = [];
  let [end, compactRevision, calls] = [revision, 0, 0];
  for (let width = 256; end > compactRevision && changes.length <= CHANGES_MAX; width *= 8) {
    const start = Math.max(end - width, 0) + 1;
    /** @type {Revisions} */
    let window = [];
    for (let next = start; next <= end; calls += 1) {
      if (calls === CALLS_MAX) return { changes, hasOlder: true, compactRevision };
      const page = await monitor.call("changes", { key, startRevision: next, endRevision: end });
      window = window.concat(page.revisions).slice(-CHANGES_MAX - 1);
      [next, compactRevision] = [page.nextRevision, Math.max(page.compactRevision, 0)];
    }
    changes = changes.concat(window.reverse());
    end = start - 1;
  }
  return { changes: changes.slice(0, CHANGES_MAX), hasOlder: changes.length > CHANGES_MAX, compactRevision };
}
