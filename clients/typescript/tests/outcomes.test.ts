// The outcomes of calls whose attempts fail.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import type { status } from "@grpc/grpc-js";
import { type Client, op, type QuorateError } from "@quorate/client";

import { fail, refuse, respond, startFake, startRelay } from "./fakes.js";
import { connectTo, eventually, hold, startParticipants, textOf } from "./rig.js";

const { a } = await startParticipants("a");
const SESSION = { "quorate-session": "1.1.1" };
/** A LeaseGrantResponse with the ID 1 and a TTL of 3,600 seconds. */
const GRANT = "100118901c";
/** A Transaction in the state COMMITTED. */
const COMMITTED = "1005";
const SHARES = [{ participant: "a", operations: [op.put("k", "1")] }];

/** Connects to a server that handles the attempts of calls with `handlers`, one after another. */
async function connectToSequence(t: TestContext, handlers: ReturnType<typeof respond>[]): Promise<Client> {
  const next: ReturnType<typeof respond> = (call) => (handlers.shift() ?? respond())(call);
  const fake = await startFake(t, {
    "/etcdserverpb.Lease/LeaseGrant": respond(GRANT, SESSION),
    "/etcdserverpb.Lease/LeaseKeepAlive": respond(GRANT),
    "/etcdserverpb.Lease/LeaseTimeToLive": respond("", SESSION),
    "/etcdserverpb.KV/Range": next,
    "/etcdserverpb.KV/Txn": next,
    "/quorate.v1.Register/Write": next,
    "/quorate.v1.Transactions/Execute": next,
  });
  return connectTo(t, [fake]);
}

interface RetryCase {
  name: string;
  call: string;
  errors: ({ reason: string; outcome: string } | { code: keyof typeof status; text: string })[];
  want: { reason?: string; outcome?: string; attempts: number };
}

const CASES: { retries: RetryCase[]; session_tokens: { text: string; want: string | null }[] } = JSON.parse(
  readFileSync(new URL("../../retry-cases.json", import.meta.url), "utf8"),
);
const CALLS: Record<string, (client: Client) => Promise<unknown>> = {
  read: (client) => client.get("k"),
  write: (client) => client.put("k", "1"),
  register_write: (client) => client.writeRegister("k", "1"),
  transaction: (client) => client.execute(SHARES),
  repeated_transaction: (client) => client.execute(SHARES, { clientId: "earlier" }),
};

for (const { name, call, errors, want } of CASES.retries.filter((one) => one.call !== "keyed_write")) {
  test(name, async (t) => {
    const run = CALLS[call] ?? assert.fail(`unknown call ${call}`);
    const handlers = errors.map((one) => ("code" in one ? fail(one.code, one.text) : refuse(one.reason, one.outcome)));
    handlers.push(respond(call === "transaction" ? COMMITTED : ""));
    const found = await run(await connectToSequence(t, handlers)).then(
      () => ({}),
      ({ reason, outcome }: QuorateError) => ({ reason, outcome }),
    );
    assert.deepEqual({ ...found, attempts: errors.length + 1 - handlers.length }, want);
  });
}

for (const { text, want } of CASES.session_tokens) {
  test(`the session token ${JSON.stringify(text)} is read as in the other libraries`, async (t) => {
    const client = await connectToSequence(t, []);
    if (want === null) assert.throws(() => client.advanceSession(text), { reason: "INVALID_ARGUMENT" });
    else client.advanceSession(text);
    assert.equal(client.sessionToken, want ?? "");
  });
}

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

test("the delay after an aborted update grows with the duration of its attempt", async (t) => {
  const aborting = "1006";
  const client = await connectToSequence(t, [respond(aborting), respond(COMMITTED)]);
  t.mock.method(Math, "random", () => 0.999);
  const starts: number[] = [];
  await client.updateAcross(async (update) => {
    starts.push(performance.now());
    await sleep(100);
    update.put("a", "k", "1");
  });
  const [first = 0, second = 0] = starts;
  assert.ok(second - first > 450);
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
