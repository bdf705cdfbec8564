/**
 * Runs the programs that tests/support/resumed generates, and prints what they do as lines of JSON.
 *
 * With the argument "worker", they run as jobs. With "plain", they are read from the standard
 * input, and run without AnvilMQ.
 */
import { createHash } from "node:crypto";
import { readFileSync, writeSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { type Job, Worker } from "@anvilmq/client";

/** A node has only the fields of its kind. */
interface Node {
  kind: string;
  id: string;
  fails: boolean;
  delay_ms: number;
  parts: Node[];
  keys: string[];
  source: string;
  naming: string;
  is_concurrent: boolean;
  method: string;
  body: Node;
  on_error: Node;
  cleanup: Node | null;
}

interface Program {
  body: Node;
  disturbance: "suspend" | "kill";
}

/** `name` has the index or the key of each loop's item, and `path` always has the key. */
interface Scope {
  name: string;
  path: string;
}

function enter(scope: Scope, name: string, path = name): Scope {
  return { name: `${scope.name}/${name}`, path: `${scope.path}/${path}` };
}

function mix(...parts: string[]): string {
  return createHash("sha256").update(parts.join(" ")).digest("hex").slice(0, 8);
}

function rethrowUnlessDeclined(error: unknown): void {
  if (!String(error).includes("declined")) throw error;
}

/** The language, which leaves steps, waits and the choice of a race's winner to a subclass. */
abstract class Interpreter {
  constructor(private readonly label: object) {}

  abstract step<Value>(name: string, work: () => Promise<Value>): Promise<Value>;
  abstract call(scope: Scope, value: string, fails: boolean): Promise<string>;
  abstract sleep(name: string): Promise<void>;
  abstract signal(name: string): Promise<string>;
  abstract receive(name: string, topic: string): Promise<string>;
  abstract race(node: Node, scope: Scope, value: string): Promise<string>;

  emit(event: string, fields: object = {}): void {
    writeSync(1, `${JSON.stringify({ event, ...this.label, ...fields })}\n`);
  }

  async main(program: Program): Promise<string> {
    try {
      return await this.run(program.body, { name: "", path: "" }, "start");
    } catch (error) {
      rethrowUnlessDeclined(error);
      return "failed";
    }
  }

  async run(node: Node, outer: Scope, value: string): Promise<string> {
    const scope = enter(outer, node.id);
    switch (node.kind) {
      case "step":
        return this.step(scope.name, async () => {
          await sleep(node.delay_ms);
          this.emit("effect", { ...scope, value });
          if (node.fails) throw new Error("declined");
          return mix(scope.path, value);
        });
      case "call":
        return this.call(scope, value, node.fails);
      case "sleep":
        await this.sleep(scope.name);
        return value;
      case "signal":
        return mix(value, await this.signal(scope.name));
      case "ask":
        return mix(value, await this.#ask(scope.name));
      case "sequence":
        return this.#sequence(node, scope, value);
      case "loop":
        return this.#abandoningOnError(scope, this.#loop(node, scope, value));
      case "unstable":
        return value; // No collection in JavaScript changes its order between processes.
      case "join":
        return this.#abandoningOnError(scope, this.#join(node, scope, value));
      case "race":
        return this.race(node, scope, value);
      default:
        return this.#try(node, scope, value);
    }
  }

  /** Waits for an answer, sends a reminder when it is late, and waits again. */
  async #ask(topic: string): Promise<string> {
    const early = this.receive(`${topic}/early`, topic);
    const answer = await Promise.race([early, this.sleep(`${topic}/reminder`)]);
    return answer ?? this.receive(`${topic}/late`, topic);
  }

  async #sequence(node: Node, scope: Scope, value: string): Promise<string> {
    let result = value;
    for (const part of node.parts) result = await this.run(part, scope, result);
    return result;
  }

  async #keys(node: Node, scope: Scope): Promise<string[]> {
    if (node.source !== "finished tasks") return this.step(scope.name, async () => node.keys);
    const finished: string[] = [];
    const lookUp = async (key: string) =>
      finished.push(await this.step(`${scope.name}/find-${key}`, async () => key));
    await Promise.all(node.keys.map(lookUp));
    return finished;
  }

  async #loop(node: Node, scope: Scope, value: string): Promise<string> {
    const results: string[] = [];
    const visit = async (key: string, index: number) => {
      const item = enter(scope, node.naming === "key" ? key : String(index), key);
      results.push(`${key} ${await this.run(node.body, item, mix(value, key))}`);
    };
    const keys = await this.#keys(node, scope);
    if (node.is_concurrent) await Promise.all(keys.map(visit));
    else for (const [index, key] of keys.entries()) await visit(key, index);
    return mix(...results.sort());
  }

  async #join(node: Node, scope: Scope, value: string): Promise<string> {
    const branches = node.parts.map((part) => this.run(part, scope, value));
    if (node.method !== "settled") return mix(...(await Promise.all(branches)));
    const results = await Promise.allSettled(branches);
    return mix(...results.map((result) => ("value" in result ? result.value : "failed")));
  }

  async #try(node: Node, scope: Scope, value: string): Promise<string> {
    try {
      return await this.run(node.body, scope, value);
    } catch (error) {
      rethrowUnlessDeclined(error);
      return await this.run(node.on_error, scope, value);
    } finally {
      if (node.cleanup) await this.run(node.cleanup, scope, value);
    }
  }

  /** Notes that the job may end before the other parts of a failed block do. */
  async #abandoningOnError({ path }: Scope, block: Promise<string>): Promise<string> {
    try {
      return await block;
    } catch (error) {
      this.emit("optional", { path });
      throw error;
    }
  }
}

/** Runs a program once. Each race has the winner that it had in the job. */
class Plain extends Interpreter {
  constructor(
    job: string,
    private readonly winners: Record<string, number>,
  ) {
    super({ job });
  }

  step<Value>(_name: string, work: () => Promise<Value>): Promise<Value> {
    return work();
  }

  async call(scope: Scope, value: string, fails: boolean): Promise<string> {
    this.emit("effect", { ...scope, value });
    if (fails) throw new Error("declined");
    return mix(scope.path, value);
  }

  async sleep(): Promise<void> {}

  async signal(): Promise<string> {
    return "sent";
  }

  async receive(): Promise<string> {
    return "sent";
  }

  race(node: Node, scope: Scope, value: string): Promise<string> {
    const winner = node.parts[this.winners[scope.path] ?? 0] as Node;
    for (const part of node.parts)
      if (part !== winner) this.emit("optional", { path: enter(scope, part.id).path });
    return this.run(winner, scope, value);
  }
}

/** Runs a program as a job, until it has saved one more step. */
class Durable extends Interpreter {
  #isFrozen = false;

  constructor(private readonly job: Job<Program>) {
    super({ job: job.id, token: job.token });
  }

  /** Does nothing more until the process is killed. */
  freeze(): Promise<never> {
    this.#isFrozen = true;
    this.emit("frozen");
    return new Promise(() => {});
  }

  async #unlessFrozen<Value>(operation: () => Promise<Value>): Promise<Value> {
    if (this.#isFrozen) await this.freeze();
    try {
      return await operation();
    } finally {
      if (this.#isFrozen) await this.freeze();
    }
  }

  async step<Value>(name: string, work: () => Promise<Value>): Promise<Value> {
    let hasRun = false;
    const tracked = () => {
      hasRun = true;
      return work();
    };
    try {
      return (await this.#unlessFrozen(() => this.job.step(name, tracked))) as Value;
    } finally {
      if (this.job.data.disturbance === "suspend") await this.sleep(`${name}/pause`);
      else if (hasRun) await this.#freezeInStep(`${name}/frozen`);
    }
  }

  /** The worker cannot see a frozen branch, and only a running step keeps it from suspending. */
  #freezeInStep(name: string): Promise<never> {
    this.#isFrozen = true;
    return this.job.step(name, () => this.freeze());
  }

  call({ name, path }: Scope, value: string, fails: boolean): Promise<string> {
    const data = { job: this.job.id, path, value, fails };
    const child = { name: "child", queueName: "children", data };
    return this.#unlessFrozen(() => this.job.call<string>(name, child));
  }

  sleep(name: string): Promise<void> {
    return this.#unlessFrozen(() => this.job.sleep(name, 1));
  }

  signal(name: string): Promise<string> {
    return this.#unlessFrozen(async () => `${await this.job.waitForSignal(name)}`);
  }

  receive(name: string, topic: string): Promise<string> {
    return this.#unlessFrozen(async () => `${await this.job.receive(name, topic)}`);
  }

  async race(node: Node, scope: Scope, value: string): Promise<string> {
    const branches = node.parts.map((part) => this.run(part, scope, value));
    const ends = branches.map((branch, index) => Promise.allSettled([branch]).then(() => index));
    const index = await Promise.race(ends);
    this.emit("winner", { path: scope.path, index });
    return branches[index] as Promise<string>;
  }
}

function work(): void {
  const started = new Set<string>();
  const processor = async (job: Job<Program>) => {
    const interpreter = new Durable(job);
    if (started.has(job.id)) await interpreter.freeze();
    started.add(job.id);
    return interpreter.main(job.data);
  };
  new Worker("programs", processor, { concurrency: 200 });
}

async function runPlain(): Promise<void> {
  for (const { job, program, winners } of JSON.parse(readFileSync(0, "utf8"))) {
    const interpreter = new Plain(job, winners);
    interpreter.emit("result", { value: await interpreter.main(program) });
  }
}

if (process.argv[2] === "worker") work();
else runPlain();
