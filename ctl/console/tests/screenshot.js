// Takes the README's screenshot: the overview of a cluster in local mode, under load and after its leader was killed.

import { readFileSync, readdirSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

import { base64, cleanUp, gateway, open, put, startBrowser, startLocalMode, verdict } from "./rig.js";

/** The charts show one minute. */
const [BEFORE_FAILOVER_MS, AFTER_FAILOVER_MS] = [40_000, 20_000];

/** Reads and writes at a varying rate until `signal` is aborted. @param {string} url @param {AbortSignal} signal */
async function generateLoad(url, signal) {
  for (let number = 0; !signal.aborted; number += 1) {
    const read = () => gateway(url, "kv/range", { key: base64(`orders/${number % 500}`) });
    // Requests fail during the failover.
    await Promise.allSettled([put(url, `orders/${number % 500}`, "x".repeat(2000)), read(), read()]);
    await sleep(45 + 20 * Math.sin(Date.now() / 5000));
  }
}

/** The process of a member that the operator started in `dataDir`. @param {string} dataDir @param {string | null} name */
function processOf(dataDir, name) {
  const isMember = (/** @type {string} */ id) => {
    try {
      const command = readFileSync(`/proc/${id}/cmdline`, "utf8");
      return command.includes(dataDir) && command.includes(`--name=${name}\0`);
    } catch {
      return false;
    }
  };
  return Number(readdirSync("/proc").find(isMember));
}

const browser = await startBrowser();
const load = new AbortController();
try {
  const { operator, dataDir } = startLocalMode(3);
  const { page } = await open(browser, await operator.link(), { viewport: { width: 1240, height: 876 } });
  await page.getByText("3 of 3 voters available").waitFor();
  await verdict(page, "Healthy");
  for (const endpoint of readFileSync(join(dataDir, "endpoints"), "utf8").trim().split(",")) {
    void generateLoad(`http://${endpoint}`, load.signal);
  }
  await sleep(BEFORE_FAILOVER_MS);
  process.kill(processOf(dataDir, await page.locator('[data-state="leader"]').getAttribute("data-member")), "SIGKILL");
  await sleep(AFTER_FAILOVER_MS);
  await verdict(page, "Healthy");
  await page.screenshot({ path: process.argv[2] });
} finally {
  load.abort();
  await Promise.all([browser.close(), cleanUp()]);
}
