// Keeps a link to a responsive member, and a login with the current credentials.

import { type Config, loadSettings, type Settings } from "./config.js";
import { dial } from "./dial.js";
import { NEEDS_ANOTHER_MEMBER } from "./error-table.js";
import { closedError, expectQuorateError, hasReason, notApplied, type QuorateError, withOutcome } from "./errors.js";
import { Auth } from "./generated/etcd/etcdserverpb/auth_pb.js";
import type { Headers, Link } from "./link.js";
import { PING_INTERVAL_MS } from "./liveness.js";
import { Deadline, onAbort, resultBefore, sharedController, sleep } from "./time.js";

const DIAL_TIMEOUT_MS = 5_000;
const LOGIN_TIMEOUT_MS = 30_000;
const PROBE_TIMEOUT_MS = 3_000;
/** How long a member may take to reach a quorum before other members are tried. */
const QUORUM_TIMEOUT_MS = 1_000;
/** The least time for which calls may continue on a link that was replaced. */
const DRAIN_MS = 3_000;
/** Limits the rate of new connections during an election. */
const MIN_LINK_AGE_MS = 100;

interface Login {
  readonly settings: Settings;
  readonly headers: Headers;
}

/** The link and the login for one attempt. */
export interface Route {
  readonly link: Link;
  readonly login: Login;
}

export class Connection {
  readonly #config: Config;
  readonly #closed = sharedController();
  #settings: Settings;
  #link?: Link;
  #hasLeftLink = false;
  #login?: Login;
  #repair?: Promise<Route>;

  constructor(
    config: Config,
    readonly timeoutMs: number,
  ) {
    this.#config = config;
    this.#settings = loadSettings(config);
  }

  get closed(): AbortSignal {
    return this.#closed.signal;
  }

  get hasConnected(): boolean {
    return this.#link !== undefined;
  }

  close(): void {
    this.#closed.abort();
  }

  /** Returns the current route. If there is none, concurrent callers share one attempt to connect and log in. */
  async route(deadline: Deadline): Promise<Route> {
    if (this.closed.aborted) throw closedError();
    const link = this.#usableLink();
    if (link && this.#login?.settings === link.settings) return { link, login: this.#login };
    this.#repair ??= this.#connectAndLogIn().finally(() => (this.#repair = undefined));
    const route = await resultBefore(deadline, this.#repair);
    if (!route) throw notApplied("UNAVAILABLE", "no member has responded yet");
    return route;
  }

  /** Handles a failed attempt. Returns whether the next attempt will have different credentials. */
  reportFailure({ link, login }: Route, error: QuorateError): boolean {
    this.#leaveIfNeeded(link, error);
    if (!hasReason(error, ["UNAUTHENTICATED", "PERMISSION_DENIED"])) return false;
    this.#reloadSettings();
    // If authentication was enabled after the login, the member takes the certificate's name for the user.
    if (link.settings.username && (error.reason === "UNAUTHENTICATED" || !login.headers.token)) {
      if (this.#login === login) this.#login = undefined;
      return true;
    }
    return this.#settings !== link.settings;
  }

  #usableLink(): Link | undefined {
    const link = this.#link;
    return link && !this.#hasLeftLink && !link.closed.aborted && link.settings === this.#settings ? link : undefined;
  }

  #leaveIfNeeded(link: Link, error: QuorateError): void {
    const isOldEnough = performance.now() - link.openedAt >= MIN_LINK_AGE_MS;
    if (link === this.#link && isOldEnough && hasReason(error, NEEDS_ANOTHER_MEMBER)) this.#hasLeftLink = true;
  }

  #reloadSettings(): void {
    try {
      this.#settings = loadSettings(this.#config, this.#settings);
    } catch {
      // Keep the previous settings, because the files are invalid halfway through a manual update.
    }
  }

  async #connectAndLogIn(): Promise<Route> {
    this.#reloadSettings();
    let link = this.#usableLink();
    if (!link) {
      link = await dial(this.#settings, this.#link, (candidate) => candidate.ping(DIAL_TIMEOUT_MS), this.closed);
      this.#adopt(link);
    }
    if (this.#login?.settings !== link.settings) {
      this.#login = { settings: link.settings, headers: await this.#authenticate(link) };
    }
    return { link, login: this.#login };
  }

  async #authenticate(link: Link): Promise<Headers> {
    const { username: name, password } = link.settings;
    if (!name) return {};
    try {
      const reply = await link.call(Auth.method.authenticate, { name, password }, {}, new Deadline(LOGIN_TIMEOUT_MS));
      return { token: reply.response.token };
    } catch (caught) {
      const error = expectQuorateError(caught);
      if (error.reason === "OTHER" && error.outcome === "NOT_APPLIED") return {}; // Authentication is not enabled.
      this.#leaveIfNeeded(link, error);
      throw withOutcome(error, "NOT_APPLIED");
    }
  }

  #adopt(link: Link): void {
    this.#link = link;
    this.#hasLeftLink = false;
    const removeListener = onAbort(this.closed, () => link.close());
    onAbort(link.closed, removeListener);
    void this.#monitor(link);
  }

  /** Closes the link once it is replaced, unresponsive or isolated, which moves its calls and streams to the next. */
  async #monitor(link: Link): Promise<void> {
    try {
      while (this.#usableLink() === link) {
        await sleep(PING_INTERVAL_MS, link.closed, { isBackground: true });
        this.#reloadSettings();
        await link.pingUntilSilent();
        if (link.hasOpenCalls && (await this.#replaceIfIsolated(link))) return;
      }
      await drain(link);
    } catch {
      // The link is silent or broken.
    } finally {
      link.close();
    }
  }

  /**
   * Replaces a link whose member reaches no quorum while another member does, and returns whether it did. Such a member
   * may not detect its isolation: if only its outgoing traffic is lost, it still receives the leader's messages.
   */
  async #replaceIfIsolated(link: Link): Promise<boolean> {
    const headers = this.#login?.headers ?? {};
    if (!(await seemsIsolated(link, headers))) return false;
    const check = (candidate: Link) => candidate.probeQuorum(headers, PROBE_TIMEOUT_MS);
    const other = await dial(this.#settings, link, check, this.closed).catch(() => undefined);
    if (!other) return false;
    // Ask again, because all members recover at about the same time after an election.
    const isStillIsolated = await seemsIsolated(link, headers).catch(() => true);
    if (!isStillIsolated || this.#link !== link) {
      other.close();
      return false;
    }
    this.#adopt(other);
    return true;
  }
}

/** Returns whether the member fails a quorum probe for another reason than a slow link. Fails if the link is silent. */
async function seemsIsolated(link: Link, headers: Headers): Promise<boolean> {
  const deadline = new Deadline(PROBE_TIMEOUT_MS);
  const probe = link.probeQuorum(headers, PROBE_TIMEOUT_MS).then(
    () => true,
    () => false,
  );
  const hasPassed = await resultBefore(new Deadline(QUORUM_TIMEOUT_MS), probe);
  if (hasPassed !== undefined) return !hasPassed;
  // The probe may be queued behind a large transfer, which a failover would only restart. A ping sent now is queued
  // behind both, so wait for its response first. Flow control can hold back the probe's response for longer than the
  // ping's, so then wait twice as long again.
  const pingMs = await measurePingMs(link);
  return !(await resultBefore(new Deadline(2 * pingMs), probe)) && !deadline.hasPassed;
}

/**
 * Waits until the calls on a replaced link have had time to finish. The wait continues while pings are slow, because a
 * transfer is then in progress, which would only start again on the next link.
 */
async function drain(link: Link): Promise<void> {
  await sleep(DRAIN_MS, link.closed, { isBackground: true });
  while (link.hasOpenCalls) {
    if ((await measurePingMs(link)) < PING_INTERVAL_MS) return;
  }
}

async function measurePingMs(link: Link): Promise<number> {
  const sentAt = performance.now();
  await link.pingUntilSilent();
  return performance.now() - sentAt;
}
