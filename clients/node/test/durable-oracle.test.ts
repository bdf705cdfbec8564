// A durable processor does what it would do if it ran once, in one process that never crashed. Each
// generated processor runs as plain JavaScript, and again as a job that is suspended and crashed at
// random points. Every second job also lives through a deployment and a rollback, and some of those
// are cancelled.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { type Job, UnrecoverableError, type Worker } from "@anvilmq/client";
import { HTTP_ERRORS } from "./http-errors";
import { heldReason, range, setup, until } from "./support";

/** It takes 16 runs to cancel a job in each kind of join. */
const RUNS = Number(process.env.ANVILMQ_ORACLE_RUNS ?? 16);
const MAX_TRIES = 3;

type Methods = Pick<Job, "step" | "sleep" | "waitForSignal" | "receive" | "call" | "patched">;
type Node = (context: Context, scope: string) => Promise<unknown>;
interface Context {
  job: Methods;
  queueName: string;
  world: World;
  version: number;
  /** The paths of the durable run, from which a plain run takes the winners of races. */
  winners?: World["paths"];
  disturb(point: string, canSuspend: boolean): Promise<void>;
}

class Declined extends Error {}

/** The side effects of one job, and every path that one of its runs took. */
class World {
  readonly tries = new Map<string, number>();
  readonly interrupted = new Map<string, number>();
  readonly unfinished = new Set<string>();
  readonly paths = new Map<string, Set<string>>();

  took(name: string, path: string): string {
    this.paths.set(name, (this.paths.get(name) ?? new Set()).add(path));
    return path;
  }
}

function increment(counts: Map<string, number>, name: string): number {
  counts.set(name, (counts.get(name) ?? 0) + 1);
  return counts.get(name) as number;
}

/** Returns a function that picks a whole number below its argument. */
function seeded(seed: number): (limit: number) => number {
  let state = Math.imul(seed + 1, 0x9e3779b1);
  return (limit) => {
    state = Math.imul(state, 1_664_525) + 1_013_904_223;
    return (state >>> 16) % limit;
  };
}

function generate(seed: number): { program: Node; signals: string[]; topics: Set<string> } {
  const pick = seeded(seed);
  const signals: string[] = [];
  const topics = new Set<string>();
  let count = 0;

  function step(failures: number, name = `n${count++}`, delayMs = 0): Node {
    return ({ job, world, disturb }, scope) => {
      const key = scope + name;
      world.unfinished.add(key);
      const effect = async () => {
        const tries = increment(world.tries, key);
        await disturb(key, false);
        await sleep(delayMs);
        if (tries <= failures) throw new Declined(key);
        return key;
      };
      return job.step(key, effect).finally(() => world.unfinished.delete(key));
    };
  }

  function block(depth: number, topic: string): Node {
    const nodes = range(1 + pick(3)).map(() => [`before n${count++}`, node(depth, topic)] as const);
    return async (context, scope) => {
      const values = [];
      for (const [point, run] of nodes) {
        await context.disturb(scope + point, true);
        values.push((await run(context, scope)) ?? null);
      }
      return values;
    };
  }

  function node(depth: number, topic: string): Node {
    const name = `n${count++}`;
    const inner = (ownTopic = topic) => block(depth - 1, ownTopic);
    switch (pick(depth ? 14 + 8 * (seed % 2) : 7)) {
      case 14:
      case 15: {
        const [{ fail, read }, handler] = [
          Object.values(HTTP_ERRORS)[pick(3)] ?? HTTP_ERRORS.axios,
          inner(),
        ];
        return (context, scope) =>
          context.job
            .step(scope + name, (): unknown => fail())
            .catch(async (error) => [
              context.world.took(scope + name, read(error)),
              await handler(context, scope),
            ]);
      }
      case 16:
      case 17:
      case 18:
      case 19:
      case 20: {
        const [changed, old] = [inner(), pick(2) ? inner() : async () => null];
        return async (context, scope) => {
          const isNew =
            context.version === 2 &&
            context.world.took("patch", `${await context.job.patched("change")}`) === "true";
          return (isNew ? changed : old)(context, scope);
        };
      }
      case 0:
        return ({ job }, scope) => job.sleep(scope + name, 1);
      case 1: {
        const data = pick(3) === 0;
        return ({ job, queueName }, scope) =>
          job.call(scope + name, { name: "child", queueName, data });
      }
      case 2:
        signals.push(name);
        return ({ job }, scope) => job.waitForSignal(name, { name: scope + name });
      case 3:
        topics.add(topic);
        return ({ job }, scope) => job.receive(scope + name, topic);
      case 7:
      case 8:
      case 9: {
        const [body, handler, last] = [inner(), inner(), inner()];
        return async (context, scope) => {
          try {
            const values = await body(context, scope);
            return [context.world.took(scope + name, "no error"), values];
          } catch (error) {
            return [
              context.world.took(scope + name, describe(error)),
              await handler(context, scope),
            ];
          } finally {
            await last(context, scope);
          }
        };
      }
      case 10: {
        const body = inner();
        return async (context, scope) => [
          await body(context, `${scope}${name}.0.`),
          await body(context, `${scope}${name}.1.`),
        ];
      }
      case 11: {
        const branches = [inner(`${name}-0`), inner(`${name}-1`)];
        return (context, scope) =>
          Promise.all(branches.map((run) => run(context, scope).catch(describe)));
      }
      case 12: {
        const steps = [
          step(0, undefined, 5),
          step([0, 1, 2, 99][pick(4)] as number),
          step(1, undefined, 5),
        ];
        return (context, scope) => Promise.all(steps.map((run) => run(context, scope)));
      }
      case 13: {
        const racers = [step(0, undefined, pick(10)), step(pick(2), undefined, pick(10))];
        return async (context, scope) => {
          const results = racers.map((run, index) => run(context, scope).then(() => `${index}`));
          const [winner = "0"] = context.winners?.get(scope + name) ?? [];
          return context.world.took(
            scope + name,
            (await (context.winners ? results[Number(winner)] : Promise.race(results))) as string,
          );
        };
      }
      default:
        return step([0, 0, 0, 1, 2, 99][pick(6)] as number);
    }
  }

  return { program: block(2, "inbox"), signals, topics };
}

function describe(error: unknown): string {
  return error instanceof Declined ? `declined ${error.message}` : "the call failed";
}

/** Does what a durable job promises to do, in one process and with no broker. */
function plainJob(steps: Promise<unknown>[]): Methods {
  const received = new Map<string, number>();
  const methods = {
    step(_name: string, run: () => Promise<unknown>) {
      const result = range(MAX_TRIES - 1).reduce((tried) => tried.catch(run), run());
      steps.push(result);
      return result;
    },
    sleep: async () => {},
    patched: async () => true,
    waitForSignal: async (signal: string) => signal,
    receive: async (_name: string, topic: string) => increment(received, topic),
    call: async (_name: string, { data }: { data: boolean }) =>
      data ? Promise.reject(new Error()) : "child",
  };
  return methods as unknown as Methods;
}

test("generated processors agree with plain JavaScript", { concurrency: 8 }, async (t) => {
  const check = (seed: number) =>
    t.test(`seed ${seed}`, async (t) => {
      const { program, signals, topics } = generate(seed);
      const { queue, queueName, work } = setup(t);
      const world = new World();
      const pick = seeded(seed + 1000);
      let crashes = 0;
      const versions =
        seed % 2 ? [...range(pick(3)).map(() => 1), 2, 1 + pick(2), 1, 1, 2, 1 + pick(2)] : [];
      const join =
        seed % 4 === 3
          ? (["all", "allSettled", "race", "any"] as const)[(seed >> 2) % 4]
          : undefined;
      const unfit = new World();
      const afterCancel = new Set<string>();
      let isHeld = false;
      let beforeCancel: unknown;

      function startWorker(): void {
        let isDead = false;
        const worker: Worker = work(
          async (job) => {
            if (job.name === "child")
              return job.data ? Promise.reject(new UnrecoverableError("no")) : "child";
            async function disturb(point: string, canSuspend: boolean): Promise<void> {
              if (!isDead && crashes < 2 && pick(25) === 0) {
                crashes++;
                isDead = true;
                for (const name of world.unfinished) increment(world.interrupted, name);
                worker.close(true).then(startWorker);
              }
              if (isDead) await new Promise(() => {});
              if (canSuspend && Number(point.replace(/\D/g, "")) % 5 === seed % 5)
                await job.sleep(point, 1);
            }
            const version = versions.shift() ?? 2;
            // A run that lacks the job's patch can take any path, but must have no side effect.
            isHeld = version === 1 && world.paths.get("patch")?.has("true") === true;
            const own = isHeld ? unfit : world;
            await job.compensateOnCancel();
            const value = await program({ job, queueName, world: own, version, disturb }, "").catch(
              describe,
            );
            if (!join) return value;
            try {
              // These runs let the losers of races finish their tries first.
              await job.sleep("settle", 200);
              await job.sleep("settle again", 200);
              await job.sleep("settled", 200);
              if (own === world) beforeCancel = value;
              await Promise[join as "all"]([
                job.waitForSignal("never"),
                job.sleep("forever", 3_600_000),
              ]);
              return await job.step("publish", () => void afterCancel.add("publish"));
            } finally {
              await job.compensate(() => job.step("undo", () => void afterCancel.add("undo")));
            }
          },
          { strict: seed % 4 > 1 },
        );
      }

      const job = await queue.add(
        "job",
        {},
        { attempts: MAX_TRIES, backoff: 1, lockDuration: 8000, maxStalledCount: 100 },
      );
      startWorker();
      const sent = new Map<string, number>();
      await until(async () => {
        const sending = [
          ...signals.filter(() => pick(2)).map((signal) => job.sendSignal(signal, signal)),
          ...[...topics]
            .filter((topic) => (sent.get(topic) ?? 0) < 12)
            .map((topic) => job.sendMessage(topic, increment(sent, topic))),
        ];
        await Promise.allSettled([
          ...sending,
          isHeld && job.promote(),
          beforeCancel && job.cancel(),
        ]);
        assert.doesNotMatch(await heldReason(queue, job.id), /has not reached/);
        return (await job.getState()) === (join ? "cancelled" : "completed");
      });
      const result = join ? beforeCancel : await job.waitUntilFinished();
      assert.deepEqual([...unfit.tries, ...afterCancel], join ? ["undo"] : []);
      const [decision, ...otherDecisions] = world.paths.get("patch") ?? [];
      assert.deepEqual(otherDecisions, []);

      const expected = new World();
      const steps: Promise<unknown>[] = [];
      const context = {
        job: plainJob(steps),
        queueName,
        world: expected,
        version: decision === "true" ? 2 : 1,
        winners: world.paths,
        disturb: async () => {},
      };
      assert.deepEqual(result, await program(context, "").catch(describe));
      await Promise.allSettled(steps);
      // The old code may have gone past a true patch without saving anything.
      world.paths.delete("patch");
      if (decision !== "true") assert.deepEqual(world.paths, expected.paths);
      for (const name of new Set([...world.tries.keys(), ...expected.tries.keys()])) {
        const repeats = (world.tries.get(name) ?? 0) - (expected.tries.get(name) ?? 0);
        assert.ok(
          repeats >= 0 && repeats <= (world.interrupted.get(name) ?? 0),
          `${name} ran ${repeats} more times`,
        );
      }
    });
  await Promise.all(range(RUNS).map(check));
});
