// Fails three jobs for each way in which `fetch` or a socket can fail against a local server.
import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Server } from "node:net";
import { Queue, Worker } from "@anvilmq/client";

async function listen(server: Server): Promise<string> {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

async function main(): Promise<void> {
  const dropping = createServer((socket) => socket.once("data", () => socket.end()));
  const garbling = createServer((socket) => socket.once("data", () => socket.end("not HTTP\r\n")));
  const refusing = createServer();
  const [database, cache] = [createServer(), createServer()];
  const silent = () => createServer((socket) => socket.unref()).unref();
  const urls = {
    dropped: await listen(dropping),
    garbled: await listen(garbling),
    refused: await listen(refusing),
    "slow-mail": await listen(silent()),
    "slow-payments": await listen(silent()),
    "socket-cache": await listen(cache),
    "socket-database": await listen(database),
  };
  for (const server of [refusing, database, cache]) server.close();

  const queue = new Queue("fetch");
  const jobs = Object.entries(urls).flatMap(([name, url]) =>
    ["mug", "red-lamp", "desk7"].map((slug) => ({
      name,
      data: `${url}/products/${slug}`,
      opts: { attempts: 1 },
    })),
  );
  await queue.addBulk(jobs);
  const worker = new Worker<string>("fetch", async ({ name, data }) => {
    if (name.startsWith("socket"))
      await once(connect(Number(new URL(data).port), "127.0.0.1"), "connect");
    else await fetch(data, name.startsWith("slow") ? { signal: AbortSignal.timeout(20) } : {});
  });
  let failed = 0;
  await new Promise((resolve) =>
    worker.on("failed", () => ++failed === jobs.length && resolve(null)),
  );
  await Promise.all([worker.close(), queue.close()]);
  dropping.close();
  garbling.close();
}

void main();
