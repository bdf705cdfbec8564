import { randomUUID } from "node:crypto";
import { UnrecoverableError } from "../common/errors";
import type { Job } from "../jobs/job";
import type { WorkerOptions } from "../worker/options";
import { Worker } from "../worker/worker";

/** The jobs that were taken with `queue.reserve` and have not been finished. */
export class Reservations<T> {
  readonly #worker: Worker<T>;
  readonly #token = randomUUID();
  readonly #jobs = new Map<string, Job<T>>();
  readonly #delays = new WeakMap<Job<T>, number>();

  constructor(namespace: string, options: WorkerOptions) {
    const backoffStrategy = (_attempt: number, _type: string, _error: Error, job: Job<T>) =>
      this.#delays.get(job) ?? 0;
    this.#worker = new Worker<T>(namespace, null, { ...options, settings: { backoffStrategy } });
  }

  has(id: string): boolean {
    return this.#jobs.has(id);
  }

  async take(): Promise<Job<T> | undefined> {
    const job = await this.#worker.getNextJob(this.#token, { block: false });
    if (job) this.#jobs.set(job.id, job);
    return job;
  }

  /** Returns 1 if the lease was renewed, and 0 if it is lost. */
  async renew(id: string): Promise<number> {
    const renewed = (await this.#jobs.get(id)?.extendLock(this.#token)) ?? 0;
    if (!renewed) this.#jobs.delete(id);
    return renewed;
  }

  complete(id: string, result: unknown): Promise<void> {
    return this.#remove(id).moveToCompleted(result);
  }

  /** Fails the attempt. Returns the number of attempts, or -1 if the job had none left. */
  async retry(id: string, delay: number): Promise<number> {
    const job = this.#remove(id);
    this.#delays.set(job, delay);
    await job.moveToFailed(new Error("the job was returned with queue.retry"));
    return job.finishedOn ? -1 : job.attemptsMade;
  }

  fail(id: string): Promise<void> {
    return this.#remove(id).moveToFailed(
      new UnrecoverableError("the job was failed with queue.deadLetter"),
    );
  }

  close(): Promise<void> {
    return this.#worker.close();
  }

  #remove(id: string): Job<T> {
    const job = this.#jobs.get(id);
    if (!job) throw new Error(`Job ${id} is not reserved. Use the Queue object that reserved it.`);
    this.#jobs.delete(id);
    return job;
  }
}
