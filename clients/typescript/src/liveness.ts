// Tells a slow connection from a dead one by whether bytes still arrive.

import type { Socket } from "node:net";

import * as grpc from "@grpc/grpc-js";

import { notApplied } from "./errors.js";
import { Deadline, resultBefore } from "./time.js";

export const PING_INTERVAL_MS = 1_000;
const SILENCE_LIMIT_MS = 4_000;
/** The unit in which silence is counted. A blocked event loop counts as one tick. */
const TICK_MS = 250;

/** Credentials that count the bytes received on their connection. gRPC shows its socket to nothing else. */
export class CountingCredentials extends grpc.ChannelCredentials {
  #socket?: Socket;

  constructor(private readonly inner: grpc.ChannelCredentials) {
    super();
  }

  get receivedBytes(): number {
    return this.#socket?.bytesRead ?? 0;
  }

  _isSecure(): boolean {
    return this.inner._isSecure();
  }

  _equals(other: grpc.ChannelCredentials): boolean {
    return other === this;
  }

  _createSecureConnector(
    ...args: Parameters<grpc.ChannelCredentials["_createSecureConnector"]>
  ): grpc.experimental.SecureConnector {
    const connector = this.inner._createSecureConnector(...args);
    const connect = connector.connect.bind(connector);
    connector.connect = (socket) => {
      this.#socket = socket;
      return connect(socket);
    };
    return connector;
  }
}

/**
 * Waits for the response to a ping, which on a slow link can be behind any amount of other data. Fails once nothing has
 * arrived for the silence limit, of which the interval before the ping is a part.
 */
export async function awaitUnlessSilent(ping: Promise<void>, receivedBytes: () => number): Promise<void> {
  const answered = ping.then(() => true);
  let counted = receivedBytes();
  let silenceMs = PING_INTERVAL_MS;
  while (!(await resultBefore(new Deadline(TICK_MS), answered))) {
    const received = receivedBytes();
    silenceMs = received === counted ? silenceMs + TICK_MS : 0;
    counted = received;
    if (silenceMs >= SILENCE_LIMIT_MS) throw notApplied("UNAVAILABLE", `nothing received for ${silenceMs} ms`);
  }
}
