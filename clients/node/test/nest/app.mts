// A NestJS application that is written for BullMQ. The tests run it unchanged on Redis and on the
// broker.
import { BullMQAdapter } from "@bull-board/api/bullMQAdapter";
import { ExpressAdapter } from "@bull-board/express";
import { BullBoardModule } from "@bull-board/nestjs";
import {
  BullModule,
  InjectFlowProducer,
  InjectQueue,
  OnQueueEvent,
  OnWorkerEvent,
  Processor,
  QueueEventsHost,
  QueueEventsListener,
  WorkerHost,
} from "@nestjs/bullmq";
import { Body, Controller, Get, Module, type OnModuleInit, Post } from "@nestjs/common";
import { type FlowProducer, type Job, type Queue, UnrecoverableError } from "bullmq";

interface Mail {
  to: string;
}

const history: string[] = [];

@Processor("mail", { concurrency: 2, limiter: { max: 100, duration: 1000 }, lockDuration: 60_000 })
class MailProcessor extends WorkerHost {
  async process(job: Job<Mail, string>): Promise<string> {
    await job.log(`running ${job.name}`);
    if (job.name === "digest") return Object.values(await job.getChildrenValues<string>()).join();
    if (!job.data.to.includes("@")) throw new UnrecoverableError("invalid address");
    await job.updateProgress(100);
    return `sent to ${job.data.to}`;
  }

  @OnWorkerEvent("failed")
  onFailed(job: Job<Mail> | undefined, error: Error): void {
    history.push(`${job?.id} failed: ${error.message}`);
  }
}

@QueueEventsListener("mail", { lastEventId: "0" })
class MailEvents extends QueueEventsHost {
  @OnQueueEvent("completed")
  onCompleted({ jobId, returnvalue }: { jobId: string; returnvalue: string }): void {
    history.push(`${jobId} completed: ${returnvalue}`);
  }
}

@Controller()
class MailController implements OnModuleInit {
  constructor(
    @InjectQueue("mail") private readonly queue: Queue<Mail>,
    @InjectFlowProducer("digests") private readonly flows: FlowProducer,
  ) {}

  async onModuleInit(): Promise<void> {
    await this.queue.upsertJobScheduler(
      "yearly",
      { pattern: "0 0 1 1 *" },
      { data: { to: "all@example.com" } },
    );
  }

  @Post("mail")
  async send(@Body() mail: Mail): Promise<{ id?: string }> {
    return { id: (await this.queue.add("send", mail, { jobId: `mail-${mail.to}` })).id };
  }

  @Post("digest")
  async digest(@Body() data: Mail): Promise<void> {
    const children = [{ name: "send", queueName: "mail", data, opts: { jobId: "part" } }];
    await this.flows.add({
      name: "digest",
      queueName: "mail",
      opts: { jobId: "digest" },
      children,
    });
  }

  @Get("history")
  history(): string[] {
    return history;
  }
}

@Module({
  imports: [
    BullModule.forRoot({
      connection: JSON.parse(process.env.CONNECTION as string),
      prefix: "{shop}",
    }),
    BullModule.registerQueue({
      name: "mail",
      defaultJobOptions: { attempts: 3, removeOnComplete: 100, removeOnFail: false },
    }),
    BullModule.registerFlowProducer({ name: "digests" }),
    BullBoardModule.forRoot({ route: "/board", adapter: ExpressAdapter }),
    BullBoardModule.forFeature({ name: "mail", adapter: BullMQAdapter }),
  ],
  controllers: [MailController],
  providers: [MailProcessor, MailEvents],
})
export class AppModule {}
