// The outcomes of calls whose attempts fail.

import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";

import { type Client, op, type QuorateError } from "@quorate/client";

import { refuse, respond, startFake, startRelay } from "./fakes.js";
import { connectTo, eventually, hold, startParticipants, textOf } from "./rig.js";

const { a } = await startParticipants("a");
const SESSION = { "quorate-session": "1.1.1" };
/** A LeaseGrantResponse with the ID 1 and a TTL of 3,600 seconds. */
const GRANT = "100118901c";
const SHARES = [{ participant: "a", operations: [op.put("k", "1")] }];

/** Connects to a server that handles the attempts of writes with `handlers`, one after another. */
async function connectToSequence(t: TestContext, handlers: ReturnType<typeof respond>[]): Promise<Client> {
  const next: ReturnType<typeof respond> = (call) => (handlers.shift() ?? respond())(call);
  const fake = await startFake(t, {
    "/etcdserverpb.Lease/LeaseGrant": respond(GRANT, SESSION),
    "/etcdserverpb.Lease/LeaseKeepAlive": respond(GRANT),
    "/etcdserverpb.Lease/LeaseTimeToLive": respond("", SESSION),
    "/etcdserverpb.KV/Txn": next,
    "/quorate.v1.Register/Write": next,
    "/quorate.v1.Transactions/Execute": next,
  });
  return connectTo(t, [fake]);
}

test("the outcome of a call considers all of its attempts", async (t) => {
  const put = (client: Client) => client.put("k", "1");
  const register = (client: Client) => client.writeRegister("k", "1");
  const execute = (client: Client) => client.execute(SHARES);
  const repeat = (client: Client) => client.execute(SHARES, { clientId: "earlier" });
  for (const [call, attempts, expected] of [
    [put, "NO_LEADER NOT_APPLIED, PERMISSION_DENIED NOT_APPLIED", "PERMISSION_DENIED NOT_APPLIED"],
    [put, "UNAVAILABLE UNKNOWN, NO_LEADER NOT_APPLIED, PERMISSION_DENIED NOT_APPLIED", "PERMISSION_DENIED UNKNOWN"],
    [put, "UNAVAILABLE UNKNOWN, SESSION_EXPIRED NOT_APPLIED", "SESSION_EXPIRED UNKNOWN"],
    [put, "UNAVAILABLE UNKNOWN, NO_SPACE NOT_APPLIED", "NO_SPACE UNKNOWN"],
    [put, "UNAVAILABLE UNKNOWN, LOCK_LOST NOT_APPLIED", "LOCK_LOST NOT_APPLIED"],
    [put, "UNAVAILABLE UNKNOWN, NOT_REPLICATED APPLIED", "NOT_REPLICATED APPLIED"],
    [put, "SESSION_EXPIRED NOT_APPLIED, RATE_LIMITED NOT_APPLIED", "RATE_LIMITED NOT_APPLIED"],
    [put, "NO_SPACE NOT_APPLIED, UNAVAILABLE UNKNOWN", "UNAVAILABLE UNKNOWN"],
    [put, "NEW_REASON NEW_OUTCOME", "OTHER UNKNOWN"],
    [register, "NO_QUORUM NOT_APPLIED, NO_QUORUM UNKNOWN", "NO_QUORUM UNKNOWN"],
    [execute, "UNSUPPORTED NOT_APPLIED", "UNSUPPORTED NOT_APPLIED"],
    [execute, "UNAVAILABLE UNKNOWN, LOCK_LOST NOT_APPLIED", "LOCK_LOST UNKNOWN"],
    [repeat, "UNSUPPORTED NOT_APPLIED", "UNSUPPORTED UNKNOWN"],
  ] as const) {
    const handlers = attempts.split(", ").map((attempt) => refuse(...(attempt.split(" ") as [string, string])));
    const client = await connectToSequence(t, handlers);
    const found = await call(client).then(
      () => "success",
      (error: QuorateError) => `${error.reason} ${error.outcome}`,
    );
    assert.deepEqual([found, handlers.length], [expected, 0], attempts);
    await client.close();
  }
});

test("only a decided commit is a success", async (t) => {
  const [preparing, aborting, committing, commitDecided] = ["1002", "1006", "1004", "3801"];
  const client = await connectToSequence(t, [
    respond(preparing),
    respond(aborting),
    respond(committing + commitDecided),
  ]);
  await assert.rejects(client.execute(SHARES), { outcome: "UNKNOWN" });
  await assert.rejects(client.execute(SHARES), { reason: "ABORTED", outcome: "NOT_APPLIED" });
  assert.equal((await client.execute(SHARES)).allApplied, false);
});

test("a server that would ignore fences and policies gets no write", async (t) => {
  const etcd = await startFake(t, {
    "/etcdserverpb.Lease/LeaseGrant": respond(GRANT),
    "/etcdserverpb.Lease/LeaseKeepAlive": respond(GRANT),
    "/etcdserverpb.Lease/LeaseTimeToLive": respond(),
    "/etcdserverpb.KV/Txn": respond(),
    "/v3lockpb.Lock/Lock": respond(),
  });
  const client = await connectTo(t, [etcd]);
  const unsupported = { reason: "UNSUPPORTED", outcome: "NOT_APPLIED" };
  await assert.rejects(client.withFence("lock/1@1.1").put("k", "1"), unsupported);
  await assert.rejects(client.put("k", "1", { replication: { policy: "ALL" } }), unsupported);
  await assert.rejects(
    client.lock("lock", () => assert.fail()),
    unsupported,
  );
});

test("a call leaves a member that answers pings but reaches no quorum", async (t) => {
  const silent = () => undefined;
  const isolated = await startFake(t, { "/etcdserverpb.KV/Range": silent, "/etcdserverpb.Cluster/MemberList": silent });
  await (await connectTo(t, [a])).put("isolated", "1");
  assert.equal(await textOf(await connectTo(t, [isolated, a]), "isolated"), "1");
});

test("a write whose response is lost is applied once", async (t) => {
  const relay = await startRelay(t, a);
  const client = await connectTo(t, [relay]);
  const direct = await connectTo(t, [a]);
  const loseResponseFor = (key: string, then?: () => Promise<unknown>) =>
    relay.loseResponse(() => eventually(async () => assert.ok(await direct.get(key))).then(then));

  loseResponseFor("lossy/txn");
  assert.ok((await client.txn({ when: [op.absent("lossy/txn")], operations: [op.put("lossy/txn", "")] })).succeeded);
  loseResponseFor("lossy/execute");
  await client.execute([{ participant: "a", operations: [op.put("lossy/execute", "")] }]);

  // The retry arrives after the lock is lost, and must not report the applied write as refused.
  const { lock } = await hold(client, "lock");
  loseResponseFor("lossy/fenced", () => direct.delete(lock.key));
  await lock.put("lossy/fenced", "");
  assert.deepEqual(
    (await direct.getPrefix("lossy/")).kvs.map(({ version }) => version),
    [1, 1, 1],
  );
});
