// Sells items under a fenced lock, in three tasks, until none are left: node inventory.js SECRET_DIR SELLER.

import { setTimeout } from "node:timers/promises";

import { connect, op } from "@quorate/client";

const [secretDir, seller = ""] = process.argv.slice(2);
const client = await connect({ secretDir });

async function sell(): Promise<number> {
  const left = Number((await client.get("inventory/stock"))?.value ?? 0);
  if (left > 0) {
    console.log(`selling ${left}`);
    await setTimeout(20); // The payment.
    await client.txn({
      operations: [op.put("inventory/stock", `${left - 1}`), op.put(`inventory/sales/${left}`, seller)],
    });
  }
  return left;
}

async function sellAll(): Promise<void> {
  for (;;) {
    const item = await client.lock("inventory/lock", sell, { ttlSeconds: 2 }).catch(console.error);
    if (item === 0) return;
    if (item) console.log(`sold ${item}`);
  }
}

await Promise.all([sellAll(), sellAll(), sellAll()]);
await client.close();
