// Runs clients/scenarios.json, which the other libraries also run. An unknown verb or argument fails the scenario.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test, type TestContext } from "node:test";

import { type Client, type Keys, op, QuorateError, type UpdateAcross, type Watch } from "@quorate/client";

import { connectTo, eventually, hold, startParticipants } from "./rig.js";

type Values = Record<string, string | null>;
type Result = Record<string, unknown>;
type Cluster = "a" | "b";

/** The arguments of all verbs. Each verb uses some of them. */
interface Step {
  do: string;
  want?: Result;
  eventually?: boolean;
  key: string;
  value: string;
  prefix: string;
  name: string;
  as: string;
  handle: string;
  via?: string;
  on?: Cluster;
  if?: Values;
  put?: Values;
  delete?: string[];
  shares: { participant: string; if?: Values; put?: Values }[];
  mode?: string;
  permits?: number;
  wait_ms?: number;
  background?: boolean;
  add: Record<string, number> & Record<string, Record<string, number>>;
  workers?: number;
  interfere?: Record<string, string>;
  refuse?: boolean;
}

/** Scenarios of features that this library does not have: interceptors, idempotency keys, scans and caches. */
const OTHER_FEATURES = [
  "interceptors see unary and streaming calls",
  "an idempotency key applies one write",
  "an idempotency key that was used for other keys is refused",
  "an idempotency key applies one transaction across clusters",
  "a scan reads every page at one revision",
  "a cache never shows half a transaction",
  "compaction fails a scan and not a cache",
];
/** These steps only observe, so the rest of their scenario runs without them. */
const CACHE_VERBS = ["cache", "snapshot", "sync"];

const members = await startParticipants("a", "b");
const refusal = new Error("the function refuses");

const compares = (values: Values = {}) =>
  Object.entries(values).map(([key, value]) => (value === null ? op.absent(key) : op.value(key, "==", value)));
const puts = (values: Values = {}) => Object.entries(values).map(([key, value]) => op.put(key, value ?? ""));

async function verbsFor(t: TestContext): Promise<Record<string, (step: Step) => Promise<unknown>>> {
  const clients: Record<Cluster, Client> = { a: await connectTo(t, [members.a]), b: await connectTo(t, [members.b]) };
  const client = clients.a;
  const locks = new Map<string, ReturnType<typeof hold>>();
  const fenced = new Map<string, Keys>();
  const watches = new Map<string, Watch>();
  let restoreFlag = "";
  const lockOf = (name: string) => locks.get(name) ?? assert.fail(`there is no lock ${name}`);
  const keysOf = async ({ via }: Step) => (via ? (fenced.get(via) ?? (await lockOf(via)).lock) : client);

  const update = async (
    step: Step,
    deltas: [string, string, number][],
    run: (keys: Keys, body: (tx: UpdateAcross) => Promise<void>) => Promise<void>,
  ) => {
    const { workers = 1, interfere = {}, refuse } = step;
    const keys = await keysOf(step);
    let attempts = 0;
    const body = async (tx: UpdateAcross) => {
      const isFirst = ++attempts === 1;
      const values = await Promise.all(deltas.map(async ([name, key]) => Number((await tx.get(name, key)) ?? 0)));
      if (isFirst) for (const [key, value] of Object.entries(interfere)) await client.put(key, value);
      deltas.forEach(([name, key, delta], at) => tx.put(name, key, `${(values[at] ?? NaN) + delta}`));
      if (refuse) throw refusal;
    };
    try {
      await Promise.all(Array.from({ length: workers }, () => run(keys, body)));
      return { attempts };
    } catch (error) {
      if (error !== refusal) throw error;
      return { attempts, refused: true };
    }
  };

  return {
    put: async (step) => (await keysOf(step)).put(step.key, step.value),
    get: async ({ key, on = "a" }) => {
      const kv = await clients[on].get(key);
      return { value: kv?.value.toString() ?? null, version: kv?.version ?? 0 };
    },
    causal_get: async ({ key }) => ({
      value: (await client.get(key, { consistency: "causal" }))?.value.toString() ?? null,
    }),
    count: async ({ prefix }) => ({ count: (await client.getPrefix(prefix)).kvs.length }),
    advance: async ({ on = "a" }) => {
      const source = await connectTo(t, [members[on]]);
      await source.get("any");
      client.advanceSession(source.sessionToken);
    },
    txn: async (step) => {
      const operations = [...puts(step.put), ...(step.delete ?? []).map((key) => op.delete(key))];
      return (await keysOf(step)).txn({ when: compares(step.if), operations });
    },
    execute: async (step) => {
      const shares = step.shares.map((one) => ({
        participant: one.participant,
        when: compares(one.if),
        operations: puts(one.put),
      }));
      return (await keysOf(step)).execute(shares);
    },
    update: (step) =>
      update(
        step,
        Object.entries<number>(step.add).map(([key, delta]) => ["", key, delta]),
        (keys, body) =>
          keys.update((tx) =>
            body({
              get: (_, key) => tx.get(key),
              put: (_, key, value) => tx.put(key, value),
              delete: (_, key) => tx.delete(key),
            }),
          ),
      ),
    update_across: (step) => {
      const shares = Object.entries<Record<string, number>>(step.add);
      const deltas = shares.flatMap(([name, keys]) =>
        Object.entries(keys).map(([key, delta]): [string, string, number] => [name, key, delta]),
      );
      return update(step, deltas, (keys, body) => keys.updateAcross(body));
    },
    lock: async ({ name, as, mode, permits, wait_ms, background }) => {
      const held = hold(client, name, { shared: mode === "shared", permits, waitMs: wait_ms });
      locks.set(as, held);
      if (!background) await held;
    },
    join: ({ handle }) => lockOf(handle),
    release: async ({ handle }) => (await lockOf(handle)).release(),
    fence: async ({ handle, as }) =>
      fenced.set(as, (await connectTo(t, [members.a])).withFence((await lockOf(handle)).lock.fence)),
    watch: async ({ key, as }) => watches.set(as, await client.watch(key)),
    event: async ({ handle }) => {
      const kv = (await watches.get(handle)?.next())?.value?.kv;
      return { items: [`${kv?.key}=${kv?.value}`] };
    },
    backup: async () => (restoreFlag = await members.a.backUp()),
    restore: () => members.a.wipe(restoreFlag),
    wipe: () => members.a.wipe(),
    stop: () => members.a.kill(),
    start: () => members.a.start(),
  };
}

function resultOfError(error: unknown, want: Result): Result {
  if (!(error instanceof QuorateError)) throw error;
  const { blockingKey, abortCause } = error.details;
  return {
    error: error.reason,
    outcome: error.outcome,
    message: error.message,
    blocker: blockingKey?.toString().slice(0, String(want.blocker).length),
    participant: abortCause?.participant,
    cause: abortCause?.kind,
  };
}

async function play(t: TestContext, steps: Step[]): Promise<void> {
  const verbs = await verbsFor(t);
  for (const step of steps.filter((one) => !CACHE_VERBS.includes(one.do))) {
    const unread = new Set(Object.keys(step));
    const tracked = new Proxy(step, {
      get(target, name: keyof Step) {
        unread.delete(name);
        return target[name];
      },
    });
    const verb = verbs[tracked.do] ?? assert.fail(`unknown verb ${step.do}`);
    const want = tracked.want ?? {};
    const check = async () => {
      const result = (await verb(tracked).catch((error) => resultOfError(error, want))) as Result | undefined;
      const found = Object.fromEntries(["error", ...Object.keys(want)].map((name) => [name, result?.[name]]));
      const message = `${JSON.stringify(step)} gave ${JSON.stringify(found)} ${result?.message ?? ""}`;
      assert.deepEqual(found, { error: undefined, ...want }, message);
    };
    await (tracked.eventually ? eventually(check) : check());
    assert.deepEqual([...unread], [], `unknown arguments in ${JSON.stringify(step)}`);
  }
}

const file = readFileSync(new URL("../../scenarios.json", import.meta.url), "utf8");
const { scenarios } = JSON.parse(file) as { scenarios: { name: string; steps: Step[] }[] };
for (const { name, steps } of scenarios.filter((one) => !OTHER_FEATURES.includes(one.name))) {
  test(name, (t) => play(t, steps));
}

test("an unknown verb, an unknown argument and a wrong result fail a scenario", async (t) => {
  for (const [step, message] of [
    [{ do: "barrier" }, /unknown verb/],
    [{ do: "put", key: "k", value: "", color: "red" }, /unknown arguments/],
    [{ do: "get", key: "missing", want: { value: "1" } }, /gave/],
    [{ do: "put", key: "", value: "" }, /INVALID_ARGUMENT/],
  ] as const) {
    await assert.rejects(play(t, [step as unknown as Step]), message);
  }
});
