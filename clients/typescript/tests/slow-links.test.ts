// Transfers on links that are slow or stall.

import assert from "node:assert/strict";
import { describe, test } from "node:test";

import type { Client } from "@quorate/client";

import { connectTo, startCluster } from "./rig.js";
import { BYTES_PER_SECOND, startTunnel } from "./tunnel.js";

/** Needs ten seconds in the tunnel. */
const VALUE = "x".repeat(10 * BYTES_PER_SECOND);

const [member] = await startCluster(1);

const TRANSFERS: Record<string, (client: Client, key: string, revision: number) => Promise<unknown>> = {
  "an upload": (client, key) => client.put(key, VALUE),
  "a download": (client, key) => client.get(key),
  "an event": async (client, key, startRevision) => (await client.watch(key, { startRevision })).next(),
};

describe("a slow link", { concurrency: true }, () => {
  for (const [name, transfer] of Object.entries(TRANSFERS)) {
    for (const stalls of [false, true]) {
      test(`${name} ${stalls ? "leaves a connection that stalls" : "needs one connection"}`, async (t) => {
        const { revision } = await (await connectTo(t, [member])).put(t.name, VALUE);
        const tunnel = await startTunnel(t, member);
        tunnel.stallsFirstTransfer = stalls;
        await transfer(await connectTo(t, [tunnel], { timeoutMs: 60_000 }), t.name, revision);
        assert.equal(tunnel.transfers, stalls ? 2 : 1);
      });
    }
  }
});
