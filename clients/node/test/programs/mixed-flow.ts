// Adds a flow whose middle level runs in Python, and prints the result of its root.
import { FlowProducer, Worker } from "@anvilmq/client";

async function main(): Promise<void> {
  const flows = new FlowProducer();
  const worker = new Worker("node", (job) =>
    job.name === "square" ? job.data ** 2 : job.getChildrenValues(),
  );
  const squares = [3, 4].map((data) => ({ queueName: "node", name: "square", data }));
  const total = { queueName: "python", name: "total", key: "total", data: "Σ", children: squares };
  const { job } = await flows.add({ queueName: "node", name: "report", children: [total] });
  console.log(JSON.stringify(await job.waitUntilFinished()));
  await Promise.all([worker.close(), flows.close()]);
}

void main();
