// Usage: npm start -- http://127.0.0.1:2379,...

import assert from "node:assert/strict";

import { Etcd3 } from "etcd3";

import { Quorate } from "./quorate.js";

const WRITES = 200;

const client = new Etcd3({ hosts: process.argv[2].split(",") });
const quorate = new Quorate(client);
const key = `typescript/${Date.now()}`;
const version = async (): Promise<number> => Number((await client.get(key).exec()).kvs[0].version);

// Each write is applied once, even if its member fails, and the next read sees it.
const lock = await quorate.lock("jobs/typescript");
for (let count = 1; count <= WRITES; count++) {
  await quorate.put(key, `${count}`, { lock });
  assert.equal(await quorate.get(key), `${count}`);
  console.log(`wrote ${count}`);
}
assert.equal(await version(), WRITES);

// A former holder cannot write, and a missing lock is an error.
await lock.release();
await assert.rejects(quorate.put(key, "late", { lock }), { reason: "LOCK_LOST", outcome: "NOT_APPLIED" });
await assert.rejects(quorate.put(key, "unfenced", { lock: undefined }), { reason: "INVALID_ARGUMENT" });

// A write that misses its replication policy is committed, and is not repeated.
const missed = quorate.put(key, "committed", { ack: "ANY 1 (absent)" });
await assert.rejects(missed, { reason: "NOT_REPLICATED", outcome: "APPLIED" });
assert.equal(await version(), WRITES + 1);

await quorate.close();
client.close();
