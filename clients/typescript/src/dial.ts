// Finds a member that responds.

import { lookup } from "node:dns/promises";

import { addressOf, type Endpoint, type Settings } from "./config.js";
import { notApplied, QuorateError } from "./errors.js";
import { Link } from "./link.js";
import { Deadline, onAbort, resultBefore, sharedController } from "./time.js";

/** How long to wait for an endpoint or address before the next is tried in parallel. */
const STAGGER_MS = 250;
/** A resolver needs five seconds to turn from a silent name server to the next. */
const LOOKUP_TIMEOUT_MS = 10_000;

/** Returns a link to the first member that passes `check`. The endpoint of `previous` is tried last. */
export async function dial(
  settings: Settings,
  previous: Link | undefined,
  check: (link: Link) => Promise<void>,
  closed: AbortSignal,
): Promise<Link> {
  const first = settings.endpoints.findIndex((endpoint) => endpoint === previous?.endpoint) + 1;
  const endpoints = [...settings.endpoints.slice(first), ...settings.endpoints.slice(0, first)];
  const causes = new Set<string>();
  const finished = sharedController();
  let chosen: Link | undefined;

  const tryAddress = async (endpoint: Endpoint, ip: string): Promise<void> => {
    const link = new Link(settings, endpoint, ip);
    onAbort(finished.signal, () => link === chosen || link.close());
    try {
      await check(link);
      chosen ??= link;
      finished.abort();
    } catch (error) {
      const hint = endpoint.isSecure ? "check the scheme, the CA and the client certificate" : "use https:// for TLS";
      const cause = error instanceof QuorateError ? error.description : String(error);
      const advice = cause.includes("ECONNREFUSED")
        ? "check the port, and that the member is running"
        : `if this is a client port, ${hint}`;
      causes.add(`${addressOf(endpoint)}: ${cause.replace(/\.? Resolution note: *$/, "")} (${advice})`);
    }
  };
  const tryEndpoint = async (endpoint: Endpoint): Promise<void> => {
    try {
      await runStaggered(await addressesOf(endpoint.host), (ip) => tryAddress(endpoint, ip), finished.signal);
    } catch (error) {
      causes.add(`${addressOf(endpoint)}: ${String(error)}`);
    }
  };

  const removeListener = onAbort(closed, () => finished.abort());
  const aborted = new Promise<void>((resolve) => onAbort(finished.signal, resolve));
  await Promise.race([runStaggered(endpoints, tryEndpoint, finished.signal), aborted]);
  finished.abort();
  removeListener();
  if (chosen) return chosen;
  throw notApplied("UNAVAILABLE", `cannot connect: ${[...causes].join("; ")}`);
}

/** Lists every address in random order, because a headless Service resolves to all members, including frozen ones. */
async function addressesOf(host: string): Promise<string[]> {
  const found = await resultBefore(new Deadline(LOOKUP_TIMEOUT_MS), lookup(host, { all: true }));
  if (!found) throw new Error("no response from DNS");
  const ranked = found.map(({ address }) => ({ address, rank: Math.random() }));
  return ranked.sort((a, b) => a.rank - b.rank).map(({ address }) => address);
}

/** Starts `run` for each item when the previous run has ended or is slow, and waits for all runs. */
async function runStaggered<T>(items: T[], run: (item: T) => Promise<void>, stop: AbortSignal): Promise<void> {
  const runs = [];
  for (const item of items) {
    if (stop.aborted) break;
    const started = run(item);
    runs.push(started);
    await resultBefore(new Deadline(STAGGER_MS), started);
  }
  await Promise.all(runs);
}
