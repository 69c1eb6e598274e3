// The calls by which updates read and commit. Each call gets the full timeout, because a commit that is cut short has
// an unknown outcome.

import { toKeyValue } from "./bytes.js";
import { expectQuorateError } from "./errors.js";
import { KV } from "./generated/etcd/etcdserverpb/kv_pb.js";
import type { Headers } from "./link.js";
import * as op from "./op.js";
import { REQUIRE_LEADER } from "./retry.js";
import type { Session } from "./session.js";
import { type Share, toExecuteRequest } from "./transaction.js";
import { toTxnRequest } from "./txn.js";
import { staleReadsError, type UpdateTarget } from "./update.js";
import { Writer } from "./writer.js";

const LOCK_WAIT_MS = 2_000;

/** Reads all keys at the revision of the first read, and commits with a txn. */
export function clusterTarget(
  session: Session,
  writer: Writer,
  replication: Headers,
  timeoutMs?: number,
): UpdateTarget {
  const readAt = async (key: Buffer, revision?: bigint) => {
    const deadline = session.deadline(timeoutMs);
    const call = { method: KV.method.range, request: { key, revision }, headers: REQUIRE_LEADER, deadline };
    return (await session.send("readOnly", call)).response;
  };
  const runTxn = async (sender: Writer, [share]: Share[], headers: Headers) => {
    const request = toTxnRequest({ when: share?.when, operations: share?.operations });
    if (!(await sender.txn(request, headers, session.deadline(timeoutMs))).succeeded) throw staleReadsError();
  };
  let firstRead: ReturnType<typeof readAt> | undefined;
  return {
    hasLeases: true,
    async read(_, key) {
      const { kvs } = await (firstRead ? readAt(key, (await firstRead).header?.revision) : (firstRead = readAt(key)));
      return kvs.map(toKeyValue)[0];
    },
    commit: (shares) =>
      runTxn(writer, shares, replication).catch((caught: unknown) => {
        // The update needs nothing from the response of an applied commit.
        const { reason, outcome } = expectQuorateError(caught);
        if (reason !== "RESPONSE_LOST" || outcome !== "APPLIED") throw caught;
      }),
    validate: (shares) => runTxn(new Writer(session, []), shares, {}),
  };
}

/** Reads and commits with transactions across clusters, which refuse keys with leases. */
export function acrossTarget(session: Session, writer: Writer, timeoutMs?: number): UpdateTarget {
  const reader = new Writer(session, []);
  const execute = (sender: Writer, shares: Share[]) =>
    sender.execute(toExecuteRequest(shares, { lockWaitMs: LOCK_WAIT_MS }), session.deadline(timeoutMs));
  return {
    hasLeases: false,
    async read(participant, key) {
      const { participants } = await execute(reader, [{ participant, operations: [op.get(key)] }]);
      return [...participants.values()].flatMap(({ kvs }) => kvs)[0];
    },
    async commit(shares) {
      await execute(writer, shares);
    },
    async validate(shares) {
      await execute(reader, shares);
    },
  };
}
