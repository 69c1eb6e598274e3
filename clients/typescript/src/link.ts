// A gRPC channel to one member.

import { isIP } from "node:net";
import { checkServerIdentity } from "node:tls";

import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import type { DescMessage, DescMethod, MessageInitShape, MessageShape } from "@bufbuild/protobuf";
import * as grpc from "@grpc/grpc-js";

import { classify, quorateValue } from "./classify.js";
import { addressOf, type Endpoint, type Settings } from "./config.js";
import { NEEDS_ANOTHER_MEMBER } from "./error-table.js";
import { expectQuorateError, hasReason, notApplied, withOutcome } from "./errors.js";
import { Cluster } from "./generated/etcd/etcdserverpb/cluster_pb.js";
import { Lease } from "./generated/etcd/etcdserverpb/lease_pb.js";
import { Health } from "./generated/grpc/health/v1/health_pb.js";
import { awaitUnlessSilent, CountingCredentials } from "./liveness.js";
import { Deadline, onAbort, sharedController } from "./time.js";

export type Headers = Readonly<Record<string, string>>;
export type Method<I extends DescMessage, O extends DescMessage> = DescMethod & { input: I; output: O };

export interface Reply<O extends DescMessage> {
  readonly response: MessageShape<O>;
  readonly trailers: grpc.Metadata;
}

export interface Stream<I extends DescMessage, O extends DescMessage> {
  send(request: MessageInitShape<I>): void;
  /** Returns the next response. Fails once the stream has ended, for whatever reason. */
  read(): Promise<MessageShape<O>>;
  /** The response headers, which are complete once a response has been read. */
  readonly headers: grpc.Metadata;
  cancel(): void;
}

const CHANNEL_OPTIONS: grpc.ChannelOptions = {
  // A shared pool would give the next link the same frozen socket.
  "grpc.use_local_subchannel_pool": 1,
  // gRPC's own retries would hide the outcome of an attempt.
  "grpc.enable_retries": 0,
  "grpc.enable_http_proxy": 0,
  "grpc.enable_channelz": 0,
  "grpc.max_receive_message_length": -1,
};

export class Link {
  readonly openedAt = performance.now();
  readonly #client: grpc.Client;
  readonly #credentials: CountingCredentials;
  readonly #closed = sharedController();
  #isQuorate = false;
  #openCalls = 0;

  constructor(
    readonly settings: Settings,
    readonly endpoint: Endpoint,
    ip: string,
  ) {
    const target = `ipv${isIP(ip)}:${addressOf({ host: ip, port: endpoint.port })}`;
    const name = settings.serverName || endpoint.host;
    this.#credentials = new CountingCredentials(credentialsFor(settings, endpoint, name));
    this.#client = new grpc.Client(target, this.#credentials, {
      ...CHANNEL_OPTIONS,
      "grpc.default_authority": addressOf(endpoint),
      // TLS does not allow an IP address as the requested name. The certificate is still checked against `name`.
      ...(endpoint.isSecure && { "grpc.ssl_target_name_override": isIP(name) ? "quorate.invalid" : name }),
    });
  }

  get closed(): AbortSignal {
    return this.#closed.signal;
  }

  get hasOpenCalls(): boolean {
    return this.#openCalls > 0;
  }

  /** Closes the channel, and cancels its calls and streams. */
  close(): void {
    this.#closed.abort();
    this.#client.close();
  }

  /** Makes one attempt of a call. Aborting `signal` cancels it. */
  async call<I extends DescMessage, O extends DescMessage>(
    method: Method<I, O>,
    request: MessageInitShape<I>,
    headers: Headers,
    deadline: Deadline,
    signal?: AbortSignal,
  ): Promise<Reply<O>> {
    this.#checkOpen();
    const { promise: result, resolve } = deferred<MessageShape<O> | grpc.ServiceError>();
    const options = { deadline: Math.ceil(Date.now() + deadline.leftMs) };
    const call = this.#client.makeUnaryRequest(
      ...wireFormat(method),
      request,
      toMetadata(headers),
      options,
      (error, response) => {
        resolve(error ?? (response as MessageShape<O>));
      },
    );
    const ended = this.#statusOf(call, signal);
    const response = await result;
    if (response instanceof Error) throw classify(response);
    const trailers = (await ended).metadata;
    this.#isQuorate ||= quorateValue(trailers, "session") !== undefined;
    return { response, trailers };
  }

  /** Opens a stream, which the caller must cancel. Aborting `signal` also cancels it. */
  stream<I extends DescMessage, O extends DescMessage>(
    method: Method<I, O>,
    headers: Headers,
    signal: AbortSignal,
  ): Stream<I, O> {
    this.#checkOpen();
    const call = this.#client.makeBidiStreamRequest(...wireFormat(method), toMetadata(headers));
    const received = new grpc.Metadata();
    call.on("metadata", (metadata: grpc.Metadata) => received.merge(metadata));
    call.on("error", () => undefined); // The status has the same information.
    const ended = this.#statusOf(call, signal);
    const responses: AsyncIterator<MessageShape<O>> = call[Symbol.asyncIterator]();
    return {
      headers: received,
      send: (request) => call.write(request),
      cancel: () => call.cancel(),
      async read() {
        const next = await responses.next().catch(() => undefined);
        if (next && !next.done) return next.value;
        call.cancel();
        const status = await ended;
        throw status.code === grpc.status.OK
          ? notApplied("UNAVAILABLE", "the member closed the stream")
          : classify(status);
      },
    };
  }

  /** Fails unless the server is Quorate. etcd would ignore the fence, the policy and the request ID of a write. */
  async requireQuorate(headers: Headers, deadline: Deadline): Promise<void> {
    if (this.#isQuorate) return;
    // This call needs no permission and changes nothing. Quorate adds a session token to the response.
    await this.call(Lease.method.leaseTimeToLive, {}, headers, deadline).catch((caught: unknown) => {
      throw withOutcome(expectQuorateError(caught), "NOT_APPLIED");
    });
    if (this.#isQuorate) return;
    const problem = `${addressOf(this.endpoint)} is not a Quorate member, and would ignore fences and policies`;
    throw notApplied("UNSUPPORTED", `${problem}: list only Quorate members in endpoints`);
  }

  /** Fails unless the member responds. A refusal is a response: a member without a leader still serves registers. */
  async ping(timeoutMs: number): Promise<void> {
    await this.call(Health.method.check, {}, {}, new Deadline(timeoutMs)).catch((caught: unknown) => {
      if (expectQuorateError(caught).reason === "UNAVAILABLE") throw caught;
    });
  }

  /** Like `ping`, but waits for as long as bytes arrive. After a failure, the caller must close the link. */
  async pingUntilSilent(): Promise<void> {
    // The ping has no deadline, because a proxy would answer it at the deadline on behalf of a frozen member.
    await awaitUnlessSilent(this.ping(Infinity), () => this.#credentials.receivedBytes);
  }

  /** Fails unless the member reaches a quorum, which it needs both to answer this call and to deny it. */
  async probeQuorum(headers: Headers, timeoutMs: number): Promise<void> {
    const deadline = new Deadline(timeoutMs);
    await this.call(Cluster.method.memberList, { linearizable: true }, headers, deadline).catch((caught: unknown) => {
      if (hasReason(expectQuorateError(caught), NEEDS_ANOTHER_MEMBER)) throw caught;
    });
  }

  #checkOpen(): void {
    if (this.closed.aborted) throw notApplied("UNAVAILABLE", "the connection was closed");
  }

  /** Returns the final status of a call, and cancels the call if the link is closed or `signal` is aborted first. */
  #statusOf(call: grpc.ClientUnaryCall, signal?: AbortSignal): Promise<grpc.StatusObject> {
    const status = new Promise<grpc.StatusObject>((resolve) => call.on("status", resolve));
    const removals = [this.closed, signal].map((one) => onAbort(one, () => call.cancel()));
    this.#openCalls++;
    return status.finally(() => {
      this.#openCalls--;
      removals.forEach((remove) => remove());
    });
  }
}

function credentialsFor({ ca, cert, key }: Settings, endpoint: Endpoint, name: string): grpc.ChannelCredentials {
  if (!endpoint.isSecure) return grpc.credentials.createInsecure();
  const optional = (pem: string) => (pem ? Buffer.from(pem) : null);
  return grpc.credentials.createSsl(optional(ca), optional(key), optional(cert), {
    checkServerIdentity: (_, certificate) => checkServerIdentity(name, certificate),
  });
}

/** Returns the path of a method, the encoder of its requests and the decoder of its responses. */
function wireFormat<I extends DescMessage, O extends DescMessage>(method: Method<I, O>) {
  const [input, output]: [I, O] = [method.input, method.output];
  return [
    `/${method.parent.typeName}/${method.name}`,
    (request: MessageInitShape<I>) => Buffer.from(toBinary(input, create(input, request))),
    (data: Buffer) => fromBinary(output, data),
  ] as const;
}

function toMetadata(headers: Headers): grpc.Metadata {
  const metadata = new grpc.Metadata();
  for (const [name, value] of Object.entries(headers)) metadata.set(name, value);
  return metadata;
}

function deferred<T>(): { promise: Promise<T>; resolve: (value: T) => void } {
  let resolve!: (value: T) => void;
  const promise = new Promise<T>((settle) => (resolve = settle));
  return { promise, resolve };
}
