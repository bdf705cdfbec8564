// Reads a BullMQ queue through BullMQ's own package. Nothing here writes to Redis.
import { createHash } from "node:crypto";
import type * as bullmq from "bullmq";
import type { Untyped } from "../common/payloads";

export type Package = typeof bullmq;

/** BullMQ's lists, in the order of copying. An active job has lost its worker, so it runs first. */
const LISTS = [
  "active",
  "paused",
  "waiting",
  "prioritized",
  "delayed",
  "waiting-children",
  "failed",
] as const;
export type List = (typeof LISTS)[number];

const IDS_PER_PAGE = 10_000;
/**
 * A delayed job's score is its due time, followed by 12 bits that order the jobs within one
 * millisecond.
 */
const SCORES_PER_MS = 4096;

/** Loads BullMQ from the current project, or else from beside this package. */
export function loadPackage(name: string): Package {
  const install =
    "Run npm install --no-save real-bullmq@npm:bullmq ioredis, and add --package real-bullmq.";
  let path: string;
  try {
    path = require.resolve(name, { paths: [process.cwd(), __dirname] });
  } catch {
    throw new Error(`the package ${name} was not found. ${install}`);
  }
  const loaded = require(path);
  if (!loaded.RedisConnection) throw new Error(`the package ${name} is not BullMQ. ${install}`);
  return loaded;
}

export class Source {
  private constructor(
    readonly queue: bullmq.Queue,
    private readonly redis: bullmq.RedisClient,
  ) {}

  static async open(
    { Queue }: Package,
    url: string,
    name: string,
    prefix: string,
  ): Promise<Source> {
    const connection = { url, retryStrategy: () => null };
    const queue: Untyped = new Queue(name, { connection, prefix, skipMetasUpdate: true });
    let firstError: Error | undefined;
    queue.on("error", (error: Error) => (firstError ??= error));
    try {
      // BullMQ 6 moved the client to a backend.
      const redis = await (queue.getBackend?.() ?? queue).client;
      return new Source(queue, redis);
    } catch (error) {
      await queue.close().catch(() => {});
      const { message, code } = (firstError ?? error) as NodeJS.ErrnoException;
      throw new Error(`cannot connect to Redis: ${message || code}`);
    }
  }

  async exists(): Promise<boolean> {
    return Object.keys(await this.readMeta()).length > 0;
  }

  /** Returns the queue's settings. Most releases of BullMQ 5 have no method for this. */
  readMeta(): Promise<Record<string, string>> {
    return this.redis.hgetall(this.queue.toKey("meta"));
  }

  /**
   * Returns the number of connected workers, or undefined if the server does not reveal its
   * clients.
   */
  async countWorkers(): Promise<number | undefined> {
    const clients = await this.queue.getWorkers().catch(() => undefined);
    return clients?.every((client) => client.addr) ? clients.length : undefined;
  }

  /** Lists the IDs of all jobs except completed ones, in the order in which they run. */
  async listJobs(): Promise<Map<string, List>> {
    const jobs = new Map<string, List>();
    for (const list of LISTS) {
      for (let start = 0; ; start += IDS_PER_PAGE) {
        const ids = await this.#readIds(list, start, start + IDS_PER_PAGE - 1);
        if (!ids.length) break;
        // Older versions keep markers in the same lists.
        for (const id of ids) if (!id.startsWith("0:")) jobs.set(id, list);
      }
    }
    return jobs;
  }

  /** Lists the keys of the schedulers and repeatable jobs, each with the time of its next run. */
  async listSchedules(): Promise<[key: string, next: number][]> {
    const key = this.queue.toKey("repeat");
    const keys = await this.redis.zrange(key, 0, -1);
    return Promise.all(
      keys.map(async (member) => [member, Number(await this.redis.zscore(key, member))]),
    );
  }

  /**
   * Returns the scheduler with this key, unless the key belongs to a job that was added with the
   * `repeat` option.
   */
  async readScheduler(key: string): Promise<bullmq.JobSchedulerJson | undefined> {
    const { ic: iterationCount } = await this.redis.hgetall(this.queue.toKey(`repeat:${key}`));
    return iterationCount ? this.queue.getJobScheduler(key) : undefined;
  }

  /** Returns the job that BullMQ has added for a schedule's next run. */
  async readUpcoming(key: string, next: number): Promise<bullmq.Job | undefined> {
    // The keys of older releases list the job's options, and the IDs of their jobs contain a hash
    // of the key.
    const [name, jobId = ""] = key.split(":");
    const md5 = (text: string) => createHash("md5").update(text).digest("hex");
    for (const middle of [key, md5(name + jobId + md5(key)), md5(name + md5(key))]) {
      const job = await this.queue.getJob(`repeat:${middle}:${next}`);
      if (job) return job;
    }
    return undefined;
  }

  /** A job's own fields do not give this time once it has been retried or its delay has changed. */
  async dueTime(id: string): Promise<number | undefined> {
    const score = await this.redis.zscore(this.queue.toKey("delayed"), id);
    return score ? Math.floor(Number(score) / SCORES_PER_MS) : undefined;
  }

  async #readIds(list: List, start: number, end: number): Promise<string[]> {
    if (list !== "paused") return this.queue.getRanges([list], start, end, true);
    // BullMQ 5 keeps a paused queue's jobs in this list, which BullMQ 6 has no method for. The
    // oldest is last.
    return (await this.redis.lrange(this.queue.toKey(list), -end - 1, -start - 1)).reverse();
  }
}
