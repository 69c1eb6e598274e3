// Watches that continue across failovers.

import { checkInteger, checkNames } from "./arguments.js";
import { type Data, keyRange, type KeyValue, toKeyValue } from "./bytes.js";
import { quorateValue, reasonOfWatchCancellation } from "./classify.js";
import type { Connection, Route } from "./connection.js";
import { closedError, expectQuorateError, notApplied, type QuorateError, withOutcome } from "./errors.js";
import * as pb from "./generated/etcd/etcdserverpb/watch_pb.js";
import { Event_EventType } from "./generated/etcd/mvccpb/kv_pb.js";
import type { Stream } from "./link.js";
import { Backoff, REQUIRE_LEADER } from "./retry.js";
import type { Session } from "./session.js";
import { Deadline, onAbort, resultBefore } from "./time.js";

export interface WatchOptions {
  /** Watches all keys that begin with the key. */
  prefix?: boolean;
  /** The first revision to report. By default, the watch begins with the next change. */
  startRevision?: number;
  /** Closes the watch. */
  signal?: AbortSignal;
  /** How long the watch may be interrupted before it fails. The default is the client's timeout. */
  timeoutMs?: number;
}

/** A change. For a delete, `kv` has only the key and `modRevision`. */
export interface WatchEvent {
  readonly type: "put" | "delete";
  readonly kv: KeyValue;
}

/**
 * Events in order, without gaps or repeats. The iteration fails with COMPACTED or RESTORED if events were lost, and
 * with the last error if the watch cannot be resumed in time. It ends when the watch or its client is closed.
 */
export interface Watch extends AsyncIterableIterator<WatchEvent, undefined> {
  /** Ends the iteration, even while it waits for an event. Leaving a `for await` loop has the same effect. */
  close(): void;
}

/** The responses of one watch, across any number of streams. */
class Feed {
  readonly #closed = new AbortController();
  #current?: { route: Route; stream: Stream<typeof pb.WatchRequestSchema, typeof pb.WatchResponseSchema> };
  /** The ID of the cluster whose history the watch follows. */
  #origin?: bigint;
  /** With this ID, a member refuses to resume the watch if the cluster was re-created. */
  #founding?: string;

  constructor(
    private readonly connection: Connection,
    private readonly range: ReturnType<typeof keyRange>,
    /** Where to resume. It is 0 until a member has chosen the first revision. */
    private nextRevision: bigint,
    private readonly timeoutMs: number,
  ) {}

  get closed(): AbortSignal {
    return this.#closed.signal;
  }

  close(): void {
    this.#closed.abort();
  }

  /** Returns the next response, or undefined once the feed is closed. Fails after `timeoutMs` without progress. */
  async receive(): Promise<pb.WatchResponse | undefined> {
    let deadline = new Deadline(this.timeoutMs);
    let backoff = new Backoff(this.connection);
    let isInterrupted = false;
    while (!this.closed.aborted) {
      const startedAt = performance.now();
      const wasOpen = this.#current !== undefined;
      try {
        if (this.#current) return this.#accept(await this.#current.stream.read());
        const isResumed = this.#origin !== undefined;
        const created = await this.#openStream(deadline);
        // A watch that is not behind gets no further response until the next write, so its interruption ends here.
        const isCaughtUp = (created.header?.revision ?? 0n) < this.nextRevision;
        if (!isResumed || isCaughtUp || created.events.length > 0) return created;
      } catch (caught) {
        const error = withOutcome(expectQuorateError(caught), "NOT_APPLIED");
        const route = this.#dropStream();
        if (this.closed.aborted) break;
        // A resumed stream that fails again before any response is part of the same interruption, unless it lasted.
        if (wasOpen && (!isInterrupted || performance.now() - startedAt > this.timeoutMs)) {
          deadline = new Deadline(this.timeoutMs);
          backoff = new Backoff(this.connection);
        }
        isInterrupted = true;
        if (!backoff.reportFailure(route, error)) throw error;
        await backoff.wait(deadline, this.closed);
        if (deadline.hasPassed) throw this.#stalledError(error);
      }
    }
    return undefined;
  }

  /** Opens a stream at the next revision, and returns the response with which the member accepts the watch. */
  async #openStream(deadline: Deadline): Promise<pb.WatchResponse> {
    const route = await this.connection.route(deadline);
    const headers = {
      ...route.login.headers,
      ...REQUIRE_LEADER,
      ...(this.#founding && { "resume-founding": this.#founding }),
    };
    const stream = route.link.stream(pb.Watch.method.watch, headers, this.closed);
    this.#current = { route, stream };
    // Progress notifications keep the resume point of an idle watch ahead of compaction.
    const request = { ...this.range, startRevision: this.nextRevision, progressNotify: true };
    stream.send({ requestUnion: { case: "createRequest", value: request } });
    const created = await resultBefore(deadline, stream.read());
    if (!created) throw notApplied("UNAVAILABLE", "the member has not accepted the watch");
    if (created.canceled) throw cancellationError(created);
    // A replica, and a cluster that a switchover has promoted, continue the history of the cluster in this header.
    const named = quorateValue(stream.headers, "origin");
    const origin = named ? BigInt(`0x${named}`) : (created.header?.clusterId ?? 0n);
    if (this.#origin !== undefined) {
      if (origin !== this.#origin)
        throw notApplied("RESTORED", "the cluster was replaced: read the keys and watch again");
      // The response shows that the watch has caught up, even if its keys do not change.
      stream.send({ requestUnion: { case: "progressRequest", value: {} } });
    }
    this.#origin = origin;
    this.#founding = quorateValue(stream.headers, "founding") ?? this.#founding;
    return this.#accept(created);
  }

  /** Moves the resume point past a response, and returns the response. */
  #accept(response: pb.WatchResponse): pb.WatchResponse {
    if (response.canceled) throw cancellationError(response);
    // The header of the first response has the current revision, although earlier events may follow.
    const isHeaderCovered = !response.created || this.nextRevision === 0n;
    const covered =
      response.events.at(-1)?.kv?.modRevision ?? (isHeaderCovered ? response.header?.revision : undefined);
    if (covered !== undefined && covered >= this.nextRevision) this.nextRevision = covered + 1n;
    return response;
  }

  /** Cancels the current stream, and returns its route. */
  #dropStream(): Route | undefined {
    const current = this.#current;
    this.#current = undefined;
    current?.stream.cancel();
    return current?.route;
  }

  #stalledError(last: QuorateError): QuorateError {
    const remedy = this.nextRevision > 0n ? `watch again with startRevision ${this.nextRevision}` : "watch again";
    return notApplied(
      last.reason,
      `the watch made no progress for ${this.timeoutMs} ms (${last.description}): ${remedy}`,
    );
  }
}

/** Returns once a member has accepted the watch, so that it reports every later change. */
export async function openWatch(session: Session, key: Data, options: WatchOptions): Promise<Watch> {
  checkNames("watch", options, ["prefix", "startRevision", "signal", "timeoutMs"]);
  const { connection } = session;
  const startRevision = BigInt(checkInteger("startRevision", options.startRevision ?? 0, 0));
  const timeoutMs = checkInteger("timeoutMs", options.timeoutMs ?? connection.timeoutMs, 1);
  if (connection.closed.aborted) throw closedError();
  const feed = new Feed(connection, keyRange(key, options.prefix), startRevision, timeoutMs);
  for (const signal of [connection.closed, options.signal])
    onAbort(
      feed.closed,
      onAbort(signal, () => feed.close()),
    );
  const created = await feed.receive().catch((error: unknown) => {
    feed.close();
    throw error;
  });
  const events = eventsOf(feed, created);
  const watch: Watch = {
    [Symbol.asyncIterator]: () => watch,
    next: () => events.next(),
    close: () => feed.close(),
    return: () => {
      feed.close();
      return events.return(undefined);
    },
  };
  return watch;
}

async function* eventsOf(feed: Feed, first: pb.WatchResponse | undefined): AsyncGenerator<WatchEvent, undefined> {
  try {
    for (let response = first; response; response = await feed.receive()) {
      for (const { type, kv } of response.events) {
        if (feed.closed.aborted) return;
        if (kv) yield { type: type === Event_EventType.DELETE ? "delete" : "put", kv: toKeyValue(kv) };
      }
    }
  } finally {
    feed.close();
  }
}

function cancellationError({ compactRevision, cancelReason }: pb.WatchResponse): QuorateError {
  if (compactRevision === 0n)
    return notApplied(reasonOfWatchCancellation(cancelReason), `the watch was cancelled: ${cancelReason}`);
  const description = `events before revision ${compactRevision} have been compacted: read the keys and watch again`;
  return notApplied("COMPACTED", description, { revision: Number(compactRevision) });
}
