import { once } from "node:events";
import {
  connect,
  constants,
  createServer,
  type ServerHttp2Session,
  type ServerHttp2Stream,
} from "node:http2";
import type { AddressInfo } from "node:net";
import type { TestContext } from "node:test";

/**
 * Starts a proxy that terminates HTTP/2 in front of the test broker. Its fields select the faults
 * of new calls.
 */
export async function startHttp2Proxy(t: TestContext) {
  const broker = connect(`http://${process.env.ANVILMQ_URL}`);
  const sessions = new Set<ServerHttp2Session>();
  const streams = new Set<ServerHttp2Stream>();
  const server = createServer().on("session", (session) => sessions.add(session));
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => {
    for (const session of [broker, ...sessions]) session.destroy();
    server.close();
  });

  const proxy = {
    url: `127.0.0.1:${(server.address() as AddressInfo).port}`,
    /** The method of each call so far. */
    calls: [] as string[],
    maxStreamBytes: Infinity,
    /**
     * Returns an HTTP status to send instead of forwarding the call. A promise that never resolves
     * silences it.
     */
    intercept: (_method: string): Promise<number | undefined> | number | undefined => undefined,
    /** Drops what the clients send on the current streams. */
    silenceStreams() {
      for (const stream of streams) stream.removeAllListeners("data");
    },
    resetStreams() {
      for (const stream of streams) reset(stream);
    },
  };

  server.on("stream", async (client: ServerHttp2Stream, headers) => {
    const method = headers[":path"]?.split("/").at(-1) ?? "";
    proxy.calls.push(method);
    streams.add(client);
    client.on("error", () => {}).on("close", () => streams.delete(client));
    const status = await proxy.intercept(method);
    if (client.destroyed) return;
    if (status) return client.resume().respond({ ":status": status }, { endStream: true });

    const upstream = broker.request(headers).on("error", () => {});
    let receivedBytes = 0;
    client.on("data", (chunk: Buffer) => {
      receivedBytes += chunk.length;
      if (receivedBytes > proxy.maxStreamBytes) reset(client);
      else upstream.write(chunk);
    });
    client.on("end", () => upstream.end());
    client.on("close", () => upstream.close(constants.NGHTTP2_CANCEL));
    const trailers = new Promise<object>((resolve) => upstream.on("trailers", resolve));
    client.on("wantTrailers", async () => {
      const received = await trailers;
      if (!client.destroyed) client.sendTrailers({ ...received });
    });
    upstream.on("response", (response) => {
      if (client.destroyed) return;
      const hasBody = !("grpc-status" in response);
      client.respond(response, { endStream: !hasBody, waitForTrailers: hasBody });
      if (hasBody) upstream.pipe(client);
    });
  });
  return proxy;
}

function reset(stream: ServerHttp2Stream): void {
  stream.destroy(new Error("reset by the proxy"));
}
