import { Queue, Worker } from "bullmq";

const options = { connection: { url: process.env.ANVILMQ_URL } };
const queue = new Queue(process.env.QUEUE, options);
const worker = new Worker(queue.name, async (job) => job.data * 2, options);
worker.on("completed", (_job, result) => {
  console.log(String(result));
  void Promise.all([worker.close(), queue.close()]);
});
void queue.add("double", 21);
