// Runs a program on one side, and reports what an application could observe.
import type { EventEmitter } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import type * as Bull from "bullmq";
import { eventually } from "../peer";
import type { Call, NewJob, Script, Upsert } from "./program";
import { HOUR, type Side } from "./support";

export interface Observation {
  /** The job name, number and children's results of each attempt, sorted. */
  runs: string[];
  /** The same attempts in the order in which they started. */
  order: string[];
  /** The events of `QueueEvents`, by job name. Those of the queue itself are under "queue". */
  events: Record<string, string[]>;
  workerEvents: Record<string, string[]>;
  counts: { waiting: number; delayed: number };
  /** The names of the waiting jobs that have no priority, sorted. */
  waiting: string[];
  /** The names of the delayed jobs whose time has come. */
  overdue: string[];
  /** `next` is in hours from the start of the program. */
  schedulers: Record<string, { every: unknown; pattern: unknown; next?: number }>;
  /** What the calls returned. */
  results: unknown[];
}

/**
 * Is thrown if a start date passed before the upsert had stored it, which changes the meaning of
 * the program.
 */
export class TooSlow extends Error {}

const STATES = [
  "waiting",
  "prioritized",
  "delayed",
  "active",
  "waiting-children",
  "completed",
  "failed",
] as const;
const EVENTS =
  `added waiting delayed waiting-children active progress completed failed retries-exhausted removed
  duplicated deduplicated stalled paused resumed`.split(/\s+/);

export class Execution {
  readonly queue: Bull.Queue;
  /** Resolves once the first call can be applied. */
  readonly ready: Promise<unknown>;
  readonly #runs: Observation["runs"] = [];
  readonly #events: Observation["events"] = {};
  readonly #workerEvents: Observation["events"] = {};
  readonly #results: unknown[] = [];
  readonly #namesById = new Map<string, string>();
  #worker: Bull.Worker | undefined;
  #unblock: (() => void) | undefined;
  #blocked: Promise<void> | undefined;
  #blockers = 0;
  #isPaused = false;

  /** @param leadMs How far ahead a start date is if it is "soon". */
  constructor(
    readonly side: Side,
    queueName: string,
    private readonly startedAt: number,
    private readonly leadMs: number,
  ) {
    this.queue = side.queue(queueName);
    const events = side.events(queueName);
    this.ready = events.waitUntilReady();
    for (const name of EVENTS)
      (events as EventEmitter).on(name, (event) => this.#onEvent(name, event));
  }

  async apply(call: Call): Promise<void> {
    const { queue } = this;
    switch (call.kind) {
      case "add":
        return void (await queue.add(call.job.name, call.job.data, call.job.opts));
      case "addBulk":
        return this.#addBulk(call.jobs);
      case "addFlow":
        return void (await this.side.flows.add(this.#toFlow(call.job)));
      case "upsert":
        return this.#upsert(call);
      case "removeScheduler":
        return void this.#results.push(await queue.removeJobScheduler(call.id));
      case "retry":
      case "promote":
      case "remove":
        return this.#manage(call.kind, call.name);
      case "pause":
        this.#isPaused = true;
        return queue.pause();
      case "resume":
        this.#isPaused = false;
        return queue.resume();
      case "startWorker":
        await this.#stopWorker();
        return this.#startWorker();
      case "stopWorker":
        return this.#stopWorker();
      case "pauseWorker":
        if (!this.#blocked) await this.#worker?.pause();
        return;
      case "resumeWorker":
        return this.#worker?.resume();
      case "block":
        return this.#block();
      case "release":
        return this.#release();
    }
  }

  /** Waits until nothing will happen without another call. */
  async settle(): Promise<void> {
    await eventually(async () => {
      const before = await this.queue.getJobCounts(...STATES);
      if (!this.#isTakingJobs()) return before.active === (this.#blocked ? 1 : 0);
      const distant = (await this.queue.getDelayed()).filter((job) => job && job.delay > HOUR / 2);
      const after = await this.queue.getJobCounts(...STATES);
      const isIdle = (counts: typeof before) =>
        !counts.waiting && !counts.prioritized && !counts.active;
      return (
        isIdle(before) &&
        isIdle(after) &&
        before.delayed === distant.length &&
        after.delayed === distant.length
      );
    });
  }

  async observe(): Promise<Observation> {
    const [{ paused = 0, ...counts }, waiting, delayed, schedulers] = await Promise.all([
      this.queue.getJobCounts(...STATES),
      this.queue.getWaiting(),
      this.queue.getDelayed(),
      this.queue.getJobSchedulers(),
    ]);
    const describe = ({ key, every, pattern, next = 0 }: Bull.JobSchedulerJson) => [
      key,
      { every, pattern, next: Math.round((next - this.startedAt) / HOUR) },
    ];
    return {
      ...this.recorded(),
      // BullMQ 5 counts the waiting jobs of a paused queue separately.
      counts: { ...counts, waiting: (counts.waiting ?? 0) + paused, delayed: counts.delayed ?? 0 },
      waiting: waiting.map((job) => job?.name).sort(),
      overdue: delayed.filter((job) => job && job.delay < HOUR / 2).map(({ name }) => name),
      schedulers: Object.fromEntries(schedulers.filter(Boolean).map(describe)),
    };
  }

  /**
   * Returns the part of an observation that needs no request. The rest describes an empty queue.
   */
  recorded(): Observation {
    return structuredClone({
      runs: this.#runs.toSorted(),
      order: this.#runs,
      events: this.#events,
      workerEvents: this.#workerEvents,
      results: this.#results,
      counts: { waiting: 0, delayed: 0 },
      waiting: [],
      overdue: [],
      schedulers: {},
    });
  }

  async close(): Promise<void> {
    this.#unblock?.();
    await this.#worker?.close();
  }

  #isTakingJobs(): boolean {
    return (
      this.#worker !== undefined && !this.#worker.isPaused() && !this.#isPaused && !this.#blocked
    );
  }

  #toFlow({ children, ...job }: NewJob): Bull.FlowJob {
    return {
      ...job,
      queueName: this.queue.name,
      children: children?.map((child) => this.#toFlow(child)),
    };
  }

  /**
   * BullMQ adds the jobs one by one, so a running worker would make their order a matter of timing.
   */
  async #addBulk(jobs: NewJob[]): Promise<void> {
    const worker = this.#isTakingJobs() ? this.#worker : undefined;
    await worker?.pause();
    await this.queue.addBulk(jobs);
    await worker?.resume();
  }

  async #upsert({ id, repeat, start, data }: Upsert): Promise<void> {
    const soon = Date.now() + this.leadMs;
    const startDate = start === "soon" ? soon : start && this.startedAt + start * HOUR;
    await this.queue.upsertJobScheduler(id, { ...repeat, startDate }, { data });
    if (start !== "soon") return;
    if (Date.now() >= soon) throw new TooSlow();
    await sleep(soon - Date.now() + 2);
  }

  async #manage(action: "retry" | "promote" | "remove", name: string): Promise<void> {
    const state = ({ retry: "failed", promote: "delayed", remove: "waiting" } as const)[action];
    const job = (await this.queue.getJobs([state])).find((job) => job.name === name);
    await job?.[action]();
    this.#results.push(job !== undefined);
  }

  async #startWorker(): Promise<void> {
    const worker = this.side.worker(this.queue.name, (job) => this.#process(job));
    const record = (job: Bull.Job | undefined, event: string) =>
      append(this.#workerEvents, String(job?.name), event);
    worker.on("progress", (job, value) => record(job, `progress ${value}`));
    worker.on("completed", (job, result) => record(job, `completed ${result}`));
    worker.on("failed", (job, error) => record(job, `failed ${withoutKeys(error.message)}`));
    this.#worker = worker;
    await worker.waitUntilReady();
  }

  async #stopWorker(): Promise<void> {
    // The worker must be closing before its job ends, or it might take another one.
    const closed = this.#worker?.close();
    this.#release();
    await closed;
    this.#worker = undefined;
  }

  async #block(): Promise<void> {
    if (!this.#isTakingJobs()) return;
    this.#blocked = new Promise((resolve) => (this.#unblock = resolve));
    const name = `blocker${this.#blockers++}`;
    await this.queue.add(name, { blocks: true });
    await eventually(() => this.#runs.at(-1), `${name} #1`);
  }

  #release(): void {
    this.#unblock?.();
    this.#blocked = undefined;
  }

  async #process(job: Bull.Job<Script>): Promise<string> {
    const { failures = 0, isUnrecoverable, progress, blocks } = job.data;
    const children = Object.values(await job.getChildrenValues()).sort();
    this.#runs.push([job.name, `#${job.attemptsMade + 1}`, ...children].join(" "));
    if (blocks) await this.#blocked;
    const reports: Promise<void>[] = [];
    for (const value of progress ? [1, 2, 3] : []) {
      reports.push(job.updateProgress(value));
      if (progress === "sequential") await reports.at(-1);
    }
    if (progress === "concurrent") await Promise.all(reports);
    if (job.attemptsMade >= failures) return `${job.name}-result`;
    throw isUnrecoverable
      ? new this.side.bullmq.UnrecoverableError("hopeless")
      : new Error("broken");
  }

  #onEvent(name: string, event: Record<string, string | undefined>): void {
    const { jobId, data, returnvalue, failedReason, attemptsMade } = event;
    if (jobId && event.name) this.#namesById.set(jobId, event.name);
    const detail =
      data ?? returnvalue ?? (failedReason && withoutKeys(failedReason)) ?? attemptsMade;
    const subject = jobId ? String(this.#namesById.get(jobId)) : "queue";
    append(this.#events, subject, detail === undefined ? name : `${name} ${detail}`);
  }
}

/** The failure of a parent names its child's key, which contains a generated ID. */
function withoutKeys(message: string): string {
  return message.replace(/bull:\S+/, "KEY");
}

function append(lists: Record<string, string[]>, key: string, item: string): void {
  lists[key] = [...(lists[key] ?? []), item];
}
