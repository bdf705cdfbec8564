// The differences from BullMQ that the random programs tolerate. A test checks that the manual
// states each of them.
import type { Execution, Observation } from "./execution";
import { type Call, flatten, type NewJob, SCHEDULER_IDS } from "./program";

export interface Difference {
  /** A sentence from the table of differences in docs/reference/bullmq.md. */
  statement: string;
  /**
   * Removes the difference from what either side observed. `jobs` has the roots of everything that
   * was added.
   */
  normalize?(observed: Observation, jobs: NewJob[]): void;
  /**
   * Returns whether both sides leave out a call, because they would no longer be comparable after
   * it.
   */
  skips?(
    call: Call,
    bullmq: Execution,
    jobs: NewJob[],
    earlier: Call[],
  ): boolean | Promise<boolean>;
}

const nameOf = (run: string) => run.split(" ")[0] as string;
const isRetry = (run: string) => !run.includes("#1");

/**
 * Removes the runs of some jobs from the order, or only their retries. They are still compared as a
 * set.
 */
function ignoreOrder(
  observed: Observation,
  names: string[],
  selects: (run: string) => boolean = () => true,
): void {
  observed.order = observed.order.filter((run) => !(names.includes(nameOf(run)) && selects(run)));
}

function namesWhere(jobs: NewJob[], selects: (job: NewJob) => unknown): string[] {
  return jobs.flatMap(flatten).flatMap((job) => (selects(job) ? [job.name] : []));
}

function ignoreEvents(observed: Observation, name: string, pattern: RegExp): void {
  const kept = observed.events[name]?.filter((event) => !pattern.test(event));
  if (kept?.length) observed.events[name] = kept;
  else delete observed.events[name];
}

export const DIFFERENCES: Difference[] = [
  {
    statement: "It has no `deduplicatedJobId`, and can be emitted after later events.",
    normalize(observed) {
      for (const events of Object.values(observed.events)) {
        events.sort(
          (first, second) => Number(first === "deduplicated") - Number(second === "deduplicated"),
        );
      }
    },
  },
  {
    statement: "A delayed job is listed as waiting once it is due",
    normalize(observed) {
      const { counts, overdue } = observed;
      counts.waiting += overdue.length;
      counts.delayed -= overdue.length;
      observed.waiting = [...observed.waiting, ...overdue].sort();
      observed.overdue = [];
    },
  },
  {
    statement:
      "A delayed job or a scheduler's run joins the queue when it is due, and not when a worker next asks for a job.",
    normalize(observed, jobs) {
      ignoreOrder(observed, SCHEDULER_IDS);
      ignoreOrder(
        observed,
        namesWhere(jobs, ({ opts }) => opts.backoff),
        isRetry,
      );
    },
  },
  {
    statement:
      "A parent whose children have finished joins the back of the queue, and so does a `lifo` job after a failed attempt.",
    normalize(observed, jobs) {
      ignoreOrder(
        observed,
        namesWhere(jobs, ({ children }) => children),
      );
      ignoreOrder(
        observed,
        namesWhere(jobs, ({ opts }) => opts.lifo),
        isRetry,
      );
    },
  },
  {
    statement: "The jobs of one flow can start in another order.",
    normalize(observed, jobs) {
      for (const flow of jobs.filter(({ children }) => children)) {
        const names = flatten(flow).map(({ name }) => name);
        observed.order = observed.order.map((run) =>
          names.includes(nameOf(run)) ? `in ${flow.name}` : run,
        );
      }
    },
  },
  {
    statement: "Until a scheduler's run is due, it causes no events.",
    normalize(observed) {
      for (const id of SCHEDULER_IDS)
        ignoreEvents(observed, id, /^(added|waiting|delayed|removed)/);
    },
  },
  {
    statement: "While a run is waiting, `next` is the time of the following one.",
    normalize(observed) {
      for (const id of observed.waiting) delete observed.schedulers[id]?.next;
    },
  },
  {
    statement:
      "In a paused queue, they also replace or remove a due run, which BullMQ can leave behind.",
    async skips(call, bullmq) {
      if (call.kind !== "upsert" && call.kind !== "removeScheduler") return false;
      const { waiting, overdue } = await bullmq.observe();
      return [...waiting, ...overdue].includes(call.id) && (await bullmq.queue.isPaused());
    },
  },
  {
    statement: "If a scheduler runs at most once a day, new times do not repeat a date.",
    async skips(call, bullmq, _jobs, earlier) {
      if (call.kind !== "upsert" || !("every" in call.repeat)) return false;
      const before = await bullmq.queue.getJobScheduler(call.id);
      if (!before || Number(before.every) === call.repeat.every) return false;
      // Every interval is at least a day, and only an upsert that starts soon has a tick today.
      return [...earlier, call].some(
        (one) => one.kind === "upsert" && one.id === call.id && one.start === "soon",
      );
    },
  },
  {
    statement:
      "The parent fails at once, even if it has a `delay`, and it has no `waiting` or `active` event.",
    skips(call) {
      const isAffected = ({ opts, children }: NewJob) =>
        opts.delay && children?.some((child) => child.opts.failParentOnFailure);
      return call.kind === "addFlow" && flatten(call.job).some(isAffected);
    },
    normalize(observed) {
      for (const [name, events] of Object.entries(observed.events)) {
        const text = events
          .join()
          .replace(/waiting,active,failed child KEY failed/g, "failed a child job failed");
        observed.events[name] = text.split(",");
      }
    },
  },
  {
    statement: "If you retry the parent alone, its `attemptsMade` is one lower than in BullMQ.",
    async skips(call, bullmq) {
      if (call.kind !== "retry") return false;
      const job = (await bullmq.queue.getFailed()).find(({ name }) => name === call.name);
      return /^child .* failed$/.test(job?.failedReason ?? "");
    },
  },
  {
    statement:
      "It is not emitted after an `UnrecoverableError` or the failure of a child, even in the last attempt.",
    normalize(observed) {
      for (const [name, events] of Object.entries(observed.events)) {
        const text = events
          .join()
          .replace(/(hopeless|a child job failed),retries-exhausted \d+/g, "$1");
        observed.events[name] = text.split(",");
      }
    },
  },
  {
    statement: "A parent keeps its `priority` and `delay` when its last child is removed.",
    skips(call, _bullmq, jobs) {
      if (call.kind !== "remove") return false;
      const parent = jobs
        .flatMap(flatten)
        .find(({ children }) => children?.some(({ name }) => name === call.name));
      return Boolean(parent?.opts.priority || parent?.opts.delay);
    },
  },
  {
    statement: "They are emitted only if the call changed the queue's state.",
    normalize({ events }) {
      const changes = events.queue?.filter(
        (event, index, all) => event !== (all[index - 1] ?? "resumed"),
      );
      events.queue = changes ?? [];
    },
  },
];
