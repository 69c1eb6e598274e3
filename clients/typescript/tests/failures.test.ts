// Members that are killed or frozen, and holders that are paused.

import assert from "node:assert/strict";
import { test } from "node:test";

import {
  connectTo,
  eventually,
  hold,
  leaderOf,
  QUORATECTL,
  scriptArguments,
  start,
  startCluster,
  textOf,
} from "./rig.js";

const members = await startCluster(3);
const endpoints = members.map(({ url }) => url).join(",");

/** Returns a seller that reads the stock under the lock, and waits for a line of input before it writes. */
function pausableSeller(name: string, write: string): string[] {
  return scriptArguments(`
    const client = await connect({ endpoints: "${endpoints}" });
    const sale = client.lock("${name}/lock", async () => {
      const left = Number((await client.get("${name}/stock")).value);
      console.log("read");
      await new Promise((resolve) => process.stdin.once("data", resolve));
      await ${write};
    }, { ttlSeconds: 3 });
    console.log(await sale.then(() => "sold", (error) => error.reason));
    await client.close();
  `);
}

for (const [name, write, stock] of [
  ["fenced", 'client.put("fenced/stock", `${left - 1}`)', "8"],
  ["control", 'withoutFence(() => client.put("control/stock", `${left - 1}`))', "9"],
] as const) {
  test(`a holder that is paused beyond its TTL overwrites later sales only without its fence: ${name}`, async (t) => {
    const client = await connectTo(t, members);
    await client.put(`${name}/stock`, "10");
    const seller = start(t, process.execPath, pausableSeller(name, write));
    assert.equal(await seller.nextLine(), "read");
    seller.child.kill("SIGSTOP");
    await client.lock(`${name}/lock`, () => client.put(`${name}/stock`, "8"), { ttlSeconds: 600 });
    seller.child.stdin.end("\n");
    seller.child.kill("SIGCONT");
    assert.equal(await seller.nextLine(), "LOCK_LOST");
    assert.equal(await seller.exitCode, 0);
    assert.equal(await textOf(client, `${name}/stock`), stock);
  });
}

test("sellers in TypeScript and the shell lose no sale while leaders are killed", async (t) => {
  const client = await connectTo(t, members);
  await client.put("shop/stock", "100");
  const changes = await client.watch("shop/stock");
  const sell = async () => {
    for (let count = 0; count < 10; count++) {
      const sale = async () => client.put("shop/stock", `${Number(await textOf(client, "shop/stock")) - 1}`);
      await client.lock("shop/lock", sale, { ttlSeconds: 600 });
    }
  };
  const sale = '"$0" put shop/stock $(($("$0" get shop/stock --print-value-only) - 1)) > /dev/null';
  const loop =
    'for _ in 1 2 3 4 5 6 7 8 9 10; do "$0" --endpoints "$1" lock shop/lock --ttl=600s -- sh -c "$2" "$0" || exit; done';
  const shells = [1, 2].map(() => start(t, "sh", ["-c", loop, QUORATECTL, endpoints, sale]).exitCode);
  const followAndKill = async () => {
    let expected = 99;
    for await (const { kv } of changes) {
      assert.equal(Number(kv.value), expected);
      if (expected === 90 || expected === 40) {
        const leader = await leaderOf(members);
        await leader.kill();
        await leader.start();
      }
      if (expected-- === 0) break;
    }
  };
  const exitedWell = async (exitCode: Promise<number>) => assert.equal(await exitCode, 0);
  await Promise.all([followAndKill(), ...shells.map(exitedWell), ...Array.from({ length: 8 }, sell)]);
  assert.equal(await textOf(client, "shop/stock"), "0");
});

test("calls, watches and lock waits move away from a frozen member", async (t) => {
  const client = await connectTo(t, members);
  const other = await connectTo(t, members.slice(1));
  const first = await hold(other, "frozen/lock");
  const watch = await client.watch("frozen/k");
  const waiter = client.lock("frozen/lock", () => client.put("frozen/k", "1"), { ttlSeconds: 600 });
  await eventually(async () => assert.equal((await other.getPrefix("frozen/lock/")).kvs.length, 2));
  members[0].signal("SIGSTOP");
  t.after(() => members[0].signal("SIGCONT"));
  await Promise.all([client.put("frozen/other", "1"), first.release(), waiter]);
  assert.equal(String((await watch.next()).value?.kv.value), "1");
  assert.equal((await client.get("frozen/other"))?.version, 1);
});

test("every call ends if the only member is frozen, and a holder learns of its loss", async (t) => {
  const [member] = await startCluster(1);
  const client = await eventually(() => connectTo(t, [member], { timeoutMs: 2000 }));
  const { lock, release } = await eventually(() => hold(client, "held", { ttlSeconds: 3 }));
  member.signal("SIGSTOP");
  const calls = [
    client.get("k"),
    client.put("k", "1"),
    client.update((tx) => tx.put("k", "1")),
    client.execute([{ participant: "a" }]),
    client.readRegister("k"),
    client.writeRegister("k", "1"),
    client.lock("lock", () => assert.fail()),
    client.campaign("election", "me", () => assert.fail()),
    client.observe("election").next(),
    client.watch("k"),
  ];
  await Promise.all(calls.map((call) => assert.rejects(call, { reason: "UNAVAILABLE" })));
  await eventually(() => assert.ok(lock.signal.aborted));
  await assert.rejects(release(), { reason: "LOCK_LOST" });
});
