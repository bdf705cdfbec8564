// Short random sequences of operations on two queues must run the same jobs with the same results
// of their children.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import type * as Bull from "bullmq";
import { eventually } from "../peer";
import { HOUR, type Side, seeded, seeds, sides } from "./support";

interface Node {
  id: string;
  queue: 0 | 1;
  parent?: Node;
  children: Node[];
  fails: boolean;
  opts: Bull.JobsOptions;
}

type Operation =
  | { kind: "add" | "remove" | "retry" | "promote" | "removeUnprocessedChildren"; node: Node }
  | { kind: "work" | "drain" | "obliterate"; queue: 0 | 1; flag: boolean }
  | {
      kind: "clean";
      queue: 0 | 1;
      type: "completed" | "failed" | "wait" | "delayed" | "prioritized";
    };

const STEPS = 10;
const flatten = (node: Node): Node[] => [node, ...node.children.flatMap(flatten)];

function generate(seed: number): Operation[] {
  const pick = seeded(seed);
  const nodes: Node[] = [];
  function newNode(depth: number, parent?: Node): Node {
    const opts = pick<Bull.JobsOptions>(
      ...[
        {},
        {},
        {},
        { delay: HOUR },
        { priority: 2 },
        { removeOnFail: true },
        { removeOnComplete: true },
      ],
      ...[
        { ignoreDependencyOnFailure: true },
        { removeDependencyOnFailure: true },
        { attempts: 2 },
      ],
    );
    const node: Node = {
      id: `j${nodes.length}`,
      queue: pick(0, 0, 1),
      parent,
      children: [],
      fails: false,
      opts,
    };
    nodes.push(node);
    node.children = Array.from({ length: depth ? pick(depth - 1, 1, 2) : 0 }, () =>
      newNode(pick(0, depth - 1), node),
    );
    node.fails = pick(false, false, true);
    // When the removal of a child releases a parent, BullMQ overlooks the parent's delay and
    // priority.
    if (node.children.length && (opts.delay || opts.priority)) node.opts = {};
    return node;
  }
  const operations: Operation[] = [{ kind: "add", node: newNode(2) }];
  while (operations.length < STEPS) {
    const [queue, node, flag] = [pick<0 | 1>(0, 0, 1), pick(...nodes), pick(true, false, false)];
    const kind = pick(
      ...([
        "add",
        "work",
        "work",
        "work",
        "work",
        "clean",
        "clean",
        "clean",
        "remove",
        "remove",
        "drain",
      ] as const),
      ...(["retry", "promote", "removeUnprocessedChildren", "obliterate"] as const),
    );
    const type = pick(
      "failed",
      "failed",
      "completed",
      "completed",
      "wait",
      "delayed",
      "prioritized" as const,
    );
    if (kind === "add") operations.push({ kind, node: newNode(pick(0, 1, 2)) });
    else if (kind === "clean") operations.push({ kind, queue, type });
    else if (kind === "work" || kind === "drain" || kind === "obliterate")
      operations.push({ kind, queue, flag });
    else operations.push({ kind, node });
  }
  return [
    ...operations,
    ...([0, 1, 0] as const).map((queue) => ({ kind: "work" as const, queue, flag: false })),
  ];
}

/** Applies operations to one side. */
class Run {
  readonly #nodes: Node[] = [];
  readonly #queues: [Bull.Queue, Bull.Queue];
  readonly #runs: string[] = [];
  #existing = new Set<string>();

  constructor(
    private readonly side: Side,
    name: string,
  ) {
    this.#queues = [side.queue(`${name}-0`), side.queue(`${name}-1`)];
  }

  async apply(operation: Operation): Promise<void> {
    if ("node" in operation) await this.#applyToNode(operation.kind, operation.node);
    else if (operation.kind === "clean")
      await this.#queues[operation.queue].clean(0, 0, operation.type);
    else if (operation.kind === "drain") await this.#queues[operation.queue].drain(operation.flag);
    else if (operation.kind === "work")
      await this.#work(this.#queues[operation.queue], operation.flag);
    else await this.#obliterate(this.#queues[operation.queue]);
    // The guide says that the layer always removes a parent together with its children.
    if (this.side.isLayer || operation.kind === "work") return;
    for (const node of this.#nodes) {
      if (node.parent && this.#existing.has(node.parent.id) && !(await this.#job(node.parent))) {
        await (await this.#job(node))?.remove();
      }
    }
  }

  /**
   * Returns the runs so far, and the state of each job. A finished child is left out, because it is
   * kept for its parent.
   */
  async observe(): Promise<object> {
    const states = await Promise.all(
      this.#nodes.map((node) => this.#queues[node.queue].getJobState(node.id)),
    );
    this.#existing = new Set(
      this.#nodes.filter((_, index) => states[index] !== "unknown").map(({ id }) => id),
    );
    const describe = ({ id, parent }: Node, index: number) =>
      `${id} ${parent && ["completed", "failed", "unknown"].includes(states[index] as string) ? "ended" : states[index]}`;
    return { runs: this.#runs.toSorted(), states: this.#nodes.map(describe) };
  }

  #job(node: Node): Promise<Bull.Job | undefined> {
    return this.#queues[node.queue].getJob(node.id);
  }

  async #applyToNode(kind: string, node: Node): Promise<void> {
    const toFlow = ({ id, queue, fails, opts, children }: Node): Bull.FlowJob => ({
      ...{
        name: id,
        queueName: this.#queues[queue].name,
        data: { fails },
        opts: { ...opts, jobId: id },
      },
      children: children.map(toFlow),
    });
    if (kind === "add") {
      this.#nodes.push(...flatten(node));
      await this.side.flows.add(toFlow(node));
      return;
    }
    const job = await this.#job(node);
    if (kind === "remove") await job?.remove();
    if (kind === "removeUnprocessedChildren") await job?.removeUnprocessedChildren();
    if (kind === "promote" && (await job?.isDelayed())) await job?.promote();
    // Other failed children may exist only in the layer, which keeps them for their parents.
    const isComparable =
      !node.parent ||
      ((await (await this.#job(node.parent))?.getDependencies())?.unprocessed ?? []).some((key) =>
        key.endsWith(`:${node.id}`),
      );
    if (kind === "retry" && isComparable && (await job?.isFailed())) {
      await job?.updateData({ fails: false });
      await job?.retry();
    }
  }

  async #obliterate(queue: Bull.Queue): Promise<void> {
    // BullMQ leaves these jobs behind, as the guide says.
    for (const job of this.side.isLayer ? [] : await queue.getWaitingChildren()) await job.remove();
    await queue.obliterate();
  }

  async #work(queue: Bull.Queue, removesFailed: boolean): Promise<void> {
    const processor = async (job: Bull.Job) => {
      const { length: ignored } = Object.keys(await job.getIgnoredChildrenFailures());
      this.#runs.push(
        `${job.id} with [${Object.values(await job.getChildrenValues()).sort()}] and ${ignored} ignored`,
      );
      if (job.data.fails) throw new Error("broken");
      return job.id;
    };
    const worker = this.side.worker(
      queue.name,
      processor,
      removesFailed ? { removeOnFail: { count: 0 } } : {},
    );
    await worker.waitUntilReady();
    // The broker applies retention just after a job has finished, which can release a parent.
    for (let idleChecks = 0; idleChecks < 3; await sleep(2)) {
      idleChecks = (await queue.getJobCountByTypes("waiting", "prioritized", "active"))
        ? 0
        : idleChecks + 1;
    }
    await worker.close();
  }
}

for (const seed of seeds(6)) {
  test(`sequence ${seed}`, async (t) => {
    const name = randomUUID();
    const [real, layer] = sides(t).map((side) => new Run(side, name)) as [Run, Run];
    const operations = generate(seed);
    for (const [index, operation] of operations.entries()) {
      await Promise.all([real.apply(operation), layer.apply(operation)]);
      const expected = await real.observe();
      await eventually(() => layer.observe(), expected).catch((error) => {
        const steps = JSON.stringify(operations.slice(0, index + 1), (key, value) =>
          key === "parent" ? undefined : value,
        );
        assert.fail(`${error.message}\nafter ${steps}`);
      });
    }
  });
}
