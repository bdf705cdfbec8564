// Fails three jobs for each way in which `fetch` can fail against a local server.
import { once } from "node:events";
import { type AddressInfo, createServer, type Server } from "node:net";
import { Queue, Worker } from "@anvilmq/client";

async function listen(server: Server): Promise<string> {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

async function main(): Promise<void> {
  const dropping = createServer((socket) => socket.once("data", () => socket.end()));
  const garbling = createServer((socket) => socket.once("data", () => socket.end("not HTTP\r\n")));
  const refusing = createServer();
  const urls = { dropped: await listen(dropping), garbled: await listen(garbling), refused: await listen(refusing) };
  refusing.close();

  const queue = new Queue("fetch");
  const jobs = Object.entries(urls).flatMap(([name, url]) =>
    ["mug", "red-lamp", "desk7"].map((slug) => ({ name, data: `${url}/products/${slug}`, opts: { attempts: 1 } })),
  );
  await queue.addBulk(jobs);
  const worker = new Worker<string>("fetch", async (job) => (await fetch(job.data)).status);
  let failed = 0;
  await new Promise((resolve) => worker.on("failed", () => ++failed === jobs.length && resolve(null)));
  await Promise.all([worker.close(), queue.close()]);
  dropping.close();
  garbling.close();
}

void main();
