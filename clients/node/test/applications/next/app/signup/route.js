import { Queue } from "bullmq";

export async function POST() {
  const queue = new Queue(process.env.QUEUE, { connection: { url: process.env.ANVILMQ_URL } });
  const job = await queue.add("welcome", {});
  return Response.json({ state: await job.getState().finally(() => queue.close()) });
}
