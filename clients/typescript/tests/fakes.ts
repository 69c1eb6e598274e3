// Servers that misbehave in ways that a real member cannot be made to on demand.

import { once } from "node:events";
import { type AddressInfo, connect, createServer } from "node:net";
import type { TestContext } from "node:test";
import { promisify } from "node:util";

import * as grpc from "@grpc/grpc-js";

type Handler = (call: grpc.ServerDuplexStream<Buffer, Buffer>) => void;

/** Starts a gRPC server that answers health checks, and the methods with the given paths. Messages are bytes. */
export async function startFake(t: TestContext, handlers: Record<string, Handler>): Promise<{ url: string }> {
  const server = new grpc.Server();
  const unchanged = (data: Buffer) => data;
  for (const [path, handler] of Object.entries({ "/grpc.health.v1.Health/Check": respond(), ...handlers })) {
    server.register(path, handler, unchanged, unchanged, "bidi");
  }
  const port = await promisify(server.bindAsync).call(server, "127.0.0.1:0", grpc.ServerCredentials.createInsecure());
  t.after(() => server.forceShutdown());
  return { url: `127.0.0.1:${port}` };
}

/** Returns a handler that sends one message, given in hexadecimal, and the trailers. */
export function respond(hex = "", trailers: Record<string, string> = {}): Handler {
  return (call) => {
    call.write(Buffer.from(hex, "hex"));
    call.end(grpc.Metadata.fromHttp2Headers(trailers));
  };
}

/** Returns a handler that fails with the trailers of a member. */
export function refuse(reason: string, outcome: string): Handler {
  const metadata = grpc.Metadata.fromHttp2Headers({ "quorate-reason": reason, "quorate-outcome": outcome });
  return (call) => call.emit("error", { code: grpc.status.UNAVAILABLE, details: "refused", metadata });
}

/** Returns a handler that fails without trailers. */
export function fail(code: keyof typeof grpc.status, text: string): Handler {
  return (call) => call.emit("error", { code: grpc.status[code], details: text });
}

/** Forwards to a member. After `loseResponse`, it discards the response to the next request that contains "lossy". */
export async function startRelay(t: TestContext, member: { url: string }) {
  let meanwhile: (() => Promise<unknown>) | undefined;
  const relay = createServer((client) => {
    const server = connect(Number(new URL(member.url).port), "127.0.0.1");
    const disconnect = () => [client, server].forEach((socket) => socket.destroy());
    for (const socket of [client, server]) socket.on("error", disconnect).on("close", disconnect);
    client.pipe(server).pipe(client);
    client.on("data", (data) => {
      if (!meanwhile || !data.includes("lossy")) return;
      server.unpipe(client);
      void meanwhile().then(disconnect);
      meanwhile = undefined;
    });
  });
  await once(relay.listen(0, "127.0.0.1"), "listening");
  t.after(() => relay.close());
  return {
    url: `127.0.0.1:${(relay.address() as AddressInfo).port}`,
    /** The connection breaks when `action` has finished. */
    loseResponse: (action: () => Promise<unknown>) => (meanwhile = action),
  };
}
