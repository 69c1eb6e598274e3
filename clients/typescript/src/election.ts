// Finds and follows the leader of an election.

import { type Data, keyRange, type KeyValue, toBytes, toKeyValue } from "./bytes.js";
import { expectQuorateError, hasReason } from "./errors.js";
import { KV, RangeRequest_SortOrder, RangeRequest_SortTarget } from "./generated/etcd/etcdserverpb/kv_pb.js";
import { REQUIRE_LEADER } from "./retry.js";
import type { Session } from "./session.js";
import { openWatch } from "./watch.js";

function queuePrefix(name: Data): Buffer {
  return Buffer.concat([toBytes(name, "name"), Buffer.from("/")]);
}

/** Returns the oldest key in the queue of an election, and the revision at which it was read. */
export async function readLeader(
  session: Session,
  name: Data,
  timeoutMs?: number,
): Promise<{ leader?: KeyValue; revision: number }> {
  const request = {
    ...keyRange(queuePrefix(name), true),
    limit: 1n,
    sortTarget: RangeRequest_SortTarget.CREATE,
    sortOrder: RangeRequest_SortOrder.ASCEND,
  };
  const call = { method: KV.method.range, request, headers: REQUIRE_LEADER, deadline: session.deadline(timeoutMs) };
  const { response } = await session.send("readOnly", call);
  return { leader: response.kvs.map(toKeyValue)[0], revision: Number(response.header?.revision) };
}

export async function* observeLeader(
  session: Session,
  name: Data,
  signal?: AbortSignal,
): AsyncGenerator<KeyValue | undefined, undefined> {
  const isClosed = () => signal?.aborted || session.connection.closed.aborted;
  let reported: string | undefined;
  while (!isClosed()) {
    try {
      const { leader, revision } = await readLeader(session, name);
      const identity = leader ? `${leader.key.toString("hex")} ${leader.modRevision}` : "";
      if (identity !== reported) {
        reported = identity;
        yield leader;
        continue;
      }
      const changes = await openWatch(session, queuePrefix(name), {
        prefix: true,
        startRevision: revision + 1,
        signal,
      });
      await changes.next();
      changes.close();
    } catch (caught) {
      if (!hasReason(expectQuorateError(caught), ["COMPACTED", "RESTORED"]) && !isClosed()) throw caught;
    }
  }
}
