// Reads, writes, updates and transactions, and the refusal of mistaken arguments.

import assert from "node:assert/strict";
import { test } from "node:test";

import { op, type QuorateError, type Update } from "@quorate/client";

import { connectTo, eventually, run, scriptArguments, startParticipants, textOf } from "./rig.js";

const { a, b, c } = await startParticipants("a", "b", "c");

test("an update that forgets an await commits nothing", async (t) => {
  const client = await connectTo(t, [a]);
  const halfAwaited = async (tx: Update) => {
    const add = async (key: string, amount: number) => tx.put(key, `${Number((await tx.get(key)) ?? 0) + amount}`);
    await add("forgotten/from", -30);
    add("forgotten/to", 30).catch(() => undefined);
  };
  await assert.rejects(client.update(halfAwaited), { reason: "INVALID_ARGUMENT", outcome: "NOT_APPLIED" });
  assert.equal(await client.get("forgotten/from"), undefined);
});

test("prefixes and values may contain any bytes", async (t) => {
  const client = await connectTo(t, [a]);
  const value = Buffer.of(0, 0xff, 0x80);
  for (const key of [[1, 0xff], [1, 0xff, 0xff], [2]]) await client.put(Buffer.from(key), value);
  const found = await client.getPrefix(Buffer.of(1, 0xff), { limit: 1 });
  assert.deepEqual([found.kvs.map((kv) => kv.value), found.more], [[value], true]);
  assert.equal((await client.delete(Buffer.of(1, 0xff), { prefix: true })).deleted, 2);
  assert.deepEqual(
    (await client.getPrefix("")).kvs.map((kv) => kv.key),
    [Buffer.of(2)],
  );
});

test("a response may exceed gRPC's default limit", async (t) => {
  const client = await connectTo(t, [b]);
  for (const key of "12345") await client.put(`large/${key}`, Buffer.alloc(1 << 20));
  assert.equal((await client.getPrefix("large/")).kvs.length, 5);
});

test("more concurrent writes than a lease has request IDs are each applied once", async (t) => {
  const client = await connectTo(t, [a]);
  await Promise.all(Array.from({ length: 500 }, (_, at) => client.put("burst", `${at}`)));
  assert.equal((await client.get("burst"))?.version, 500);
});

test("writes continue after the lease of their request IDs has ended", async (t) => {
  const client = await connectTo(t, [c]);
  await client.put("session", "1");
  const leases = (await c.ctl("lease list", c.url)).match(/^[0-9a-f]{8,16}\b/gm) ?? assert.fail("there is no lease");
  for (const lease of leases) await c.ctl(`lease revoke ${lease}`, c.url);
  await client.put("session", "2");
  assert.equal((await client.get("session"))?.version, 2);
});

test("a replication policy is confirmed, reported as missed, or rolled back", async (t) => {
  const client = await connectTo(t, [a]);
  assert.match((await client.put("policy", "1", { replication: { policy: "ALL" } })).acked, /m0/);
  const missed = { policy: "ANY 1 (absent)", timeoutMs: 100 };
  await assert.rejects(client.put("policy", "2", { replication: missed }), {
    reason: "NOT_REPLICATED",
    outcome: "APPLIED",
  });
  const rolledBack = client.put("policy", "3", { replication: { ...missed, onTimeout: "rollback" } });
  await assert.rejects(rolledBack, { reason: "ROLLED_BACK", outcome: "NOT_APPLIED" });
  assert.equal((await client.get("policy", { consistency: "eventual" }))?.version, 2);

  const txn = { when: [op.absent("policy")], operations: [op.put("policy", "4")] };
  const nested = <T>(body: () => Promise<T>) =>
    client.lock("policy-1", () => client.lock("policy-2", body, { ttlSeconds: 600 }), { ttlSeconds: 600 });
  assert.equal((await nested(() => client.txn(txn, { replication: missed }))).succeeded, false);
  const otherwise = nested(() => client.txn({ ...txn, otherwise: [op.put("policy", "5")] }, { replication: missed }));
  await assert.rejects(
    otherwise,
    ({ outcome, details }: QuorateError) => outcome === "APPLIED" && details.succeeded === false,
  );
  assert.equal(await textOf(client, "policy"), "5");
});

test("an update keeps the lease of a key, whether or not it reads the key", async (t) => {
  const client = await connectTo(t, [a]);
  const lease = (await a.ctl("lease grant 10m", a.url)).trim();
  for (const key of ["leased/read", "leased/unread"]) await a.ctl(`put ${key} 1 --lease ${lease}`, a.url);
  await client.update(async (tx) => {
    tx.put("leased/read", `${Number(await tx.get("leased/read")) + 1}`);
    tx.put("leased/unread", "2");
    tx.put("leased/new", "2");
  });
  const listing = async () => (await client.getPrefix("leased/")).kvs.map(({ key, value }) => `${key}=${value}`);
  assert.deepEqual(await listing(), ["leased/new=2", "leased/read=2", "leased/unread=2"]);
  await a.ctl(`lease revoke ${lease}`, a.url);
  assert.deepEqual(await listing(), ["leased/new=2"]);
});

test("an update sees its own writes, ends with its function, and gives up on endless conflicts", async (t) => {
  const client = await connectTo(t, [a]);
  const escaped = await client.update(async (tx) => {
    tx.put("own", "1");
    assert.equal(String(await tx.get("own")), "1");
    tx.delete("own");
    assert.equal(await tx.get("own"), undefined);
    return tx;
  });
  assert.throws(() => escaped.put("own", "late"), /has ended/);
  const conflict = async (tx: Update) => {
    await tx.get("own");
    await client.put("own", "other");
    tx.put("own", "mine");
  };
  await eventually(() =>
    assert.rejects(client.update(conflict, { timeoutMs: 500 }), { reason: "CONFLICT", outcome: "NOT_APPLIED" }),
  );
  assert.equal(await textOf(client, "own"), "other");
});

test("a transaction returns its reads and tokens, and its client ID repeats the outcome", async (t) => {
  const client = await connectTo(t, [a]);
  const other = await connectTo(t, [b]);
  await other.put("tx", "before");
  const shares = ["a", "b", "c"].map((participant) => ({
    participant,
    operations: [op.get("tx"), op.put("tx", "after")],
  }));
  const { participants } = await client.execute(shares, { threePhase: true });
  assert.equal(String(participants.get("b")?.kvs[0]?.value), "before");
  other.advanceSession(participants.get("b")?.sessionToken ?? assert.fail());
  assert.equal(String((await other.get("tx", { consistency: "causal" }))?.value), "after");

  const refused = [{ participant: "b", when: [op.absent("tx")], operations: [op.put("tx", "again")] }];
  const abort: QuorateError = await client.execute(refused).then(
    () => assert.fail(),
    (error) => error,
  );
  assert.deepEqual([abort.reason, abort.details.abortCause?.key.toString()], ["ABORTED", "tx"]);
  await other.delete("tx");
  await assert.rejects(client.execute(refused, { clientId: abort.details.clientId }), {
    reason: "ABORTED",
    outcome: "NOT_APPLIED",
  });
  assert.equal(await other.get("tx"), undefined);
});

test("a mistaken argument is refused by name, and nothing is written", async (t) => {
  const client = await connectTo(t, [a]);
  const put = op.put("mistake", "1");
  const replication = { policy: "ALL" };
  const untyped = (value: unknown) => value as never;
  for (const [call, message] of [
    [() => client.put("mistake", "1", untyped({ ack: "ALL" })), /no option ack/],
    [() => client.put("mistake", "1", untyped({ fence: "a/b@1.1" })), /no option fence/],
    [() => client.put("mistake", "1", untyped({ replication: "ALL" })), /replication got string/],
    [() => client.put("mistake", "1", { replication: { policy: "" } }), /replication.policy is ''/],
    [() => client.put("mistake", "1", { replication: { policy: "SOME" } }), /quorate-ack/],
    [() => client.put("mistake", "1", { timeoutMs: NaN }), /timeoutMs is NaN/],
    [() => client.put("mistake", untyped(1)), /value has the type number/],
    [() => client.txn(untyped({ compare: [op.absent("x")], operations: [put] })), /no option compare/],
    [() => client.txn(untyped({ when: [{ key: "x" }], operations: [put] })), /when has the wrong type/],
    [
      () => client.execute([{ participant: "a", operations: [put] }, untyped({ participant: "b", success: [put] })]),
      /no option success/,
    ],
    [() => client.execute([untyped({ operations: [put] })]), /participant is undefined/],
    [
      () => client.execute([{ participant: "a", operations: [put] }], untyped({ replication })),
      /no option replication/,
    ],
    [() => client.updateAcross((tx) => tx.put("a", "mistake", "1"), untyped({ replication })), /no option replication/],
    [() => client.writeRegister("mistake", "1", untyped({ replication })), /no option replication/],
    [() => client.get("mistake", untyped({ replication })), /no option replication/],
    [() => client.lock("mistake", untyped(undefined)), /pass a function/],
    [() => client.lock("mistake", () => 1, { ttlSeconds: -1 }), /ttlSeconds is -1/],
    [() => client.lock("mistake", () => 1, { shared: true, permits: 2 }), /either shared or permits/],
    [async () => client.withFence(""), /fence is ''/],
    [async () => client.withFence(untyped(undefined)), /fence is undefined/],
    [async () => client.advanceSession("1"), /session token is '1'/],
  ] as const) {
    await assert.rejects(call, { reason: "INVALID_ARGUMENT", outcome: "NOT_APPLIED", message });
  }
  assert.deepEqual([(await client.getPrefix("mistake")).kvs, await client.readRegister("mistake")], [[], undefined]);
});

test("a process ends without warnings, even if it does not close its client", async () => {
  const script = scriptArguments(`
    const client = await connect({ endpoints: "${a.url}" });
    await Promise.all(Array.from({ length: 20 }, () => client.lock("exit/lock", () => client.put("exit/k", ""), { ttlSeconds: 600 })));
    console.log("done");
  `);
  assert.deepEqual({ ...(await run(process.execPath, script)) }, { stdout: "done\n", stderr: "" });
});
