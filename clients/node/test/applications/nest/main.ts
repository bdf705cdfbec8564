// A NestJS application that is written for BullMQ 5. It runs one ordinary job and one repeatable
// job, and then exits.
import "reflect-metadata";
import { BullModule, getQueueToken, Processor, WorkerHost } from "@nestjs/bullmq";
import { Module } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import type { Job, Queue } from "bullmq";

const queueName = process.env.QUEUE as string;
const seen = new Set<string>();

@Processor(queueName)
class MailProcessor extends WorkerHost {
  async process(job: Job): Promise<void> {
    seen.add(job.name);
  }
}

@Module({
  imports: [
    BullModule.forRoot({ connection: { url: process.env.ANVILMQ_URL } }),
    BullModule.registerQueue({ name: queueName }),
  ],
  providers: [MailProcessor],
})
class AppModule {}

async function main(): Promise<void> {
  const app = await NestFactory.createApplicationContext(AppModule, { logger: ["error"] });
  const queue = app.get<Queue>(getQueueToken(queueName));
  await queue.add("welcome", {});
  await queue.add("digest", {}, { repeat: { every: 200 } });
  while (seen.size < 2) await new Promise((resolve) => setTimeout(resolve, 20));
  for (const { key } of await queue.getRepeatableJobs()) await queue.removeRepeatableByKey(key);
  await app.close();
  console.log([...seen].sort().join());
}

void main();
