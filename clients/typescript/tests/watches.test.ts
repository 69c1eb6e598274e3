// How watches resume, fail and end.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { op, type Watch } from "@quorate/client";

import { respond, startFake } from "./fakes.js";
import { connectTo, eventually, startCluster } from "./rig.js";

const [member] = await startCluster(1);

async function nextEvent(watch: Watch): Promise<string> {
  const { value: event } = await watch.next();
  return `${event?.type} ${event?.kv.key}=${event?.kv.value}`;
}

test("a watch resumes after a restart without gaps or repeats", async (t) => {
  const client = await connectTo(t, [member]);
  const { revision } = await client.put("resume/1", "a");
  const watch = await client.watch("resume/", { prefix: true, startRevision: revision });
  await client.txn({ operations: [op.put("resume/2", "b"), op.delete("resume/1")] });
  assert.deepEqual([await nextEvent(watch), await nextEvent(watch)], ["put resume/1=a", "put resume/2=b"]);
  await member.kill();
  await member.start();
  await client.put("resume/3", "c");
  assert.deepEqual([await nextEvent(watch), await nextEvent(watch)], ["delete resume/1=", "put resume/3=c"]);
});

test("a watch of compacted revisions fails", async (t) => {
  const client = await connectTo(t, [member]);
  const first = await client.put("compacted", "1");
  const { revision } = await client.put("compacted", "2");
  await member.ctl(`compact ${revision}`, member.url);
  const events = client.watch("compacted", { startRevision: first.revision }).then(nextEvent);
  await assert.rejects(events, { reason: "COMPACTED", details: { revision } });
});

test("a watch that cannot be resumed fails, and names the revision to continue at", async (t) => {
  const client = await connectTo(t, [member]);
  const { revision } = await client.put("stalled", "1");
  const watch = await eventually(() => client.watch("stalled", { timeoutMs: 1000 }));
  await member.kill();
  await assert.rejects(watch.next(), { reason: "UNAVAILABLE", message: new RegExp(`startRevision ${revision + 1}`) });
  await member.start();
});

test("a watch fails if its member accepts it again and again without progress", async (t) => {
  const created = "1801";
  const client = await connectTo(t, [await startFake(t, { "/etcdserverpb.Watch/Watch": respond(created) })]);
  const watch = await eventually(() => client.watch("k", { timeoutMs: 1000 }));
  await assert.rejects(watch.next(), { reason: "UNAVAILABLE", message: /no progress/ });
});

test("a watch that is up to date outlasts any number of short streams", async (t) => {
  const createdAtRevision1 = "0a0218011801";
  let streams = 0;
  const accept = respond(createdAtRevision1);
  const fake = await startFake(t, { "/etcdserverpb.Watch/Watch": (call) => (streams++, accept(call)) });
  const client = await connectTo(t, [fake]);
  const watch = await eventually(() => client.watch("k", { timeoutMs: 3000 }));
  const waiting = watch.next();
  await Promise.race([waiting, sleep(5000).then(() => eventually(() => assert.ok(streams > 5)))]);
  watch.close();
  assert.equal((await waiting).done, true);
});

test("closing a watch, aborting its signal or closing its client ends a waiting iteration", async (t) => {
  const client = await connectTo(t, [member]);
  const controller = new AbortController();
  for (const [watch, end] of [
    [await client.watch("idle"), (own: Watch) => own.close()],
    [await client.watch("idle"), (own: Watch) => own.return?.()],
    [await client.watch("idle", { signal: controller.signal }), () => controller.abort()],
    [await client.watch("idle"), () => client.close()],
  ] as const) {
    const waiting = watch.next();
    await end(watch);
    assert.equal((await waiting).done, true);
  }
  await assert.rejects(client.watch("idle"), { reason: "CONFIGURATION" });
});
