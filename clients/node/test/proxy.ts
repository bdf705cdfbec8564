import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";

/** Starts a TCP proxy in front of a test server. */
export async function startProxy(
  t: { after(cleanup: () => unknown): void },
  address = process.env.ANVILMQ_URL,
) {
  const { hostname, port } = new URL(`tcp://${address}`);
  const sockets: Socket[] = [];
  let dropping = false;
  let refusing = false;
  let receivedBytes = 0;
  let connectionCount = 0;
  const server = createServer((client) => {
    connectionCount++;
    if (refusing) return void client.destroy();
    if (proxy.ignoredConnections > 0) {
      proxy.ignoredConnections--;
      return void sockets.push(client.on("error", () => {}));
    }
    const broker = connect(Number(port), hostname);
    setTimeout(() => {
      client.pipe(broker).on("end", () => dropping || client.end());
      broker.on("data", (data) => {
        receivedBytes += data.length;
        if (!dropping) client.write(data);
      });
    }, proxy.handshakeMs);
    for (const socket of [client, broker]) sockets.push(socket.on("error", () => {}));
  });
  t.after(() => server.close());
  await once(server.listen(0, "127.0.0.1"), "listening");
  const proxy = {
    /** How long each new connection is held up. */
    handshakeMs: 0,
    /** How many of the next connections are accepted, but never get a response. */
    ignoredConnections: 0,
    port: (server.address() as AddressInfo).port,
    url: `127.0.0.1:${(server.address() as AddressInfo).port}`,
    connectionCount: () => connectionCount,
    /** Returns the number of bytes that the broker has sent. */
    receivedBytes: () => receivedBytes,
    /** Breaks the current connections, and also each new one. */
    refuse() {
      proxy.reset();
      refusing = true;
    },
    dropResponses() {
      dropping = true;
    },
    /** Breaks the current connections, and lets new ones work normally. */
    reset() {
      for (const socket of sockets.splice(0)) socket.destroy();
      dropping = refusing = false;
    },
  };
  t.after(proxy.reset);
  return proxy;
}
