import { AsyncLocalStorage } from "node:async_hooks";
import { setImmediate as nextIteration } from "node:timers/promises";
import { status } from "@grpc/grpc-js";
import { Operations } from "../common/async";
import { AnvilError, describeReason, hasReason, UnrecoverableError } from "../common/errors";
import type { Init } from "../common/payloads";
import { decodePayload, encodePayload } from "../common/payloads";
import { callable, check, delayMs, shape } from "../common/validation";
import * as api from "../generated/api";
import { Batcher } from "../producer/batcher";
import { type FlowJob, type FlowNode, toNode } from "../producer/flow-nodes";
import { toDelay } from "../producer/job-options";
import { readChildren } from "../queries/lookup";
import type { Connection } from "../transport/connection";
import { specFeatures } from "../transport/features";
import type { Attempt } from "./attempt";

export interface SignalWaitOptions {
  /** Milliseconds after which the wait returns null. Without it, the job waits indefinitely. */
  timeout?: number;
  /** A name that is unique within the job. It defaults to the signal's name, so set it to wait again after a timeout. */
  name?: string;
}

const { STEP, SLEEP, SIGNAL, SIGNAL_WAIT, CALL } = api.CheckpointKind;
const MAX_NAME_BYTES = 128;
const MAX_VALUE_BYTES = 256 << 10;
const MAX_BATCH_STEPS = 1000;
const STEP_OVERHEAD_BYTES = 256;

export const checkCheckpointName = check(
  `printable text of 1 to ${MAX_NAME_BYTES} bytes`,
  (value) =>
    typeof value === "string" && /^[^\p{Cc}\p{Cs}]+$/u.test(value) && Buffer.byteLength(value) <= MAX_NAME_BYTES,
);
const checkWaitOptions = shape<SignalWaitOptions>({ timeout: delayMs, name: checkCheckpointName });

const currentStep = new AsyncLocalStorage<{ replay: Replay; name: string }>();
const savers = new WeakMap<Connection, Batcher<Init<api.StepResult>, void>>();

/** The checkpoints, running steps and waits of one run of a durable processor. */
export class Replay {
  readonly #stored: Map<string, api.Checkpoint>;
  readonly #names = new Set<string>();
  readonly #running = new Operations();
  readonly #waits: Init<api.Wait>[] = [];
  #children: Promise<api.ChildValue[]> | undefined;
  #suspended = false;

  constructor(
    private readonly connection: Connection,
    private readonly attempt: Attempt,
  ) {
    this.#stored = new Map(attempt.delivery.checkpoints.map((stored) => [`${stored.kind} ${stored.name}`, stored]));
  }

  async step(name: string, run: (...args: unknown[]) => unknown, args: unknown[]): Promise<unknown> {
    permanently(() => callable(run, `the second argument of step "${name}"`));
    const stored = this.#reserve(STEP, name);
    if (stored) return decodePayload(stored.value, stored.contentType);
    try {
      return await this.#holdSuspension(async () => {
        await this.connection.require("durable_handlers");
        return this.#save(name, await currentStep.run({ replay: this, name }, run, ...args));
      });
    } catch (error) {
      this.#names.delete(name);
      throw error;
    }
  }

  async sleep(name: string, duration: number): Promise<void> {
    permanently(() => delayMs(duration, "duration"));
    if (!hasEnded(this.#beginWait(SLEEP, name)))
      await this.#suspend({ kind: SLEEP, name, durationMs: toDelay(duration) });
  }

  async waitForSignal(signal: string, options: SignalWaitOptions): Promise<unknown> {
    permanently(() => {
      checkCheckpointName(signal, "signal");
      checkWaitOptions(options, "options");
    });
    const name = options.name ?? signal;
    if (this.#beginWait(SIGNAL_WAIT, name)?.status === api.CheckpointStatus.TIMED_OUT) return null;
    const received = this.#stored.get(`${SIGNAL} ${signal}`);
    if (received) return decodePayload(received.value, received.contentType);
    const durationMs = typeof options.timeout === "number" ? toDelay(options.timeout) : undefined;
    return this.#suspend({ kind: SIGNAL_WAIT, name, signal, durationMs });
  }

  async call(name: string, flow: FlowJob): Promise<unknown> {
    const node = { ...permanently(() => toNode(flow, "job")), key: name };
    const stored = this.#beginWait(CALL, name);
    if (!stored) await this.#holdSuspension(() => this.#addCall(node));
    if (hasEnded(stored)) {
      const child = await this.#holdSuspension(() => this.#findChild(name));
      if (child.state === api.JobState.COMPLETED) return decodePayload(child.value, child.valueContentType);
      // A child without a finish reason has been retried since this run began.
      if (child.finishReason) {
        const message = `call "${name}": ${child.error?.message ?? describeReason(child.finishReason)}`;
        const reason = `JOB_${api.JobState[child.state]}`;
        throw new AnvilError({ code: status.ABORTED, reason, message, metadata: { job_id: child.jobId } });
      }
    }
    return this.#suspend({ kind: CALL, name });
  }

  /** Records that this run uses the name, and returns what an earlier run stored under it. */
  #reserve(kind: api.CheckpointKind, name: string): api.Checkpoint | undefined {
    permanently(() => checkCheckpointName(name, "name"));
    if (this.#names.has(name)) {
      throw new UnrecoverableError(`name: "${name}" has already been used in this run. In a loop, add the index.`);
    }
    this.#names.add(name);
    return this.#stored.get(`${kind} ${name}`);
  }

  #beginWait(kind: api.CheckpointKind, name: string): api.Checkpoint | undefined {
    const step = currentStep.getStore();
    if (step?.replay === this) {
      throw new UnrecoverableError(
        `"${name}" cannot suspend the job inside step "${step.name}". Move it before or after that step.`,
      );
    }
    return this.#reserve(kind, name);
  }

  /** Runs an operation that the suspension must wait for. Nothing starts once the job has been suspended. */
  #holdSuspension<T>(operation: () => Promise<T>): Promise<T> {
    if (this.#suspended) return never();
    if (this.attempt.interruption) return Promise.reject(this.attempt.interruption);
    return this.#running.track(operation());
  }

  /** The promise never settles, because a `catch` block would mistake an exception for a failure of the wait. */
  async #suspend(wait: Init<api.Wait>): Promise<never> {
    this.#waits.push(wait);
    await this.connection.require("durable_handlers");
    do {
      await this.#running.wait();
      // The processor's other branches can start their next steps in the meantime.
      await nextIteration();
    } while (this.#running.size);
    this.#suspended = true;
    this.attempt.onSuspend?.(this.#waits);
    return never();
  }

  async #save(name: string, result: unknown): Promise<unknown> {
    const value = permanently(() => encodePayload(result, `the result of step "${name}"`));
    if (value.length > MAX_VALUE_BYTES) {
      throw new UnrecoverableError(
        `the result of step "${name}" is ${value.length} bytes, but the limit is ${MAX_VALUE_BYTES}. ` +
          "Store it elsewhere and return a reference.",
      );
    }
    const { jobId, leaseToken } = this.attempt;
    await getSaver(this.connection)
      .submit({ jobId, leaseToken, name, value }, value.length + STEP_OVERHEAD_BYTES)
      .catch(rethrowRejection);
    return decodePayload(value);
  }

  async #addCall(node: FlowNode): Promise<void> {
    await this.connection.require("durable_handlers", ...specFeatures(flatten(node).map(({ job }) => job)));
    const { jobId, leaseToken } = this.attempt;
    const request = { lease: { jobId, leaseToken }, children: [node], call: true };
    await this.connection.call("AddFlowMerge", request).catch(rethrowRejection);
  }

  async #findChild(name: string): Promise<api.ChildValue> {
    this.#children ??= readChildren(this.connection, this.attempt.jobId);
    const child = (await this.#children).find(({ key }) => key === name);
    if (child) return child;
    throw new UnrecoverableError(
      `the job that call "${name}" added was deleted. Run \`anvilmq job retry --restart\` to start this job afresh.`,
    );
  }
}

/** Returns the batcher in which the steps of all of a worker's jobs share requests. */
function getSaver(connection: Connection): Batcher<Init<api.StepResult>, void> {
  let saver = savers.get(connection);
  if (saver) return saver;
  saver = new Batcher(MAX_BATCH_STEPS, connection.deadline() - Date.now(), async (batch, deadline) => {
    const { errors } = await connection.call("SaveSteps", { steps: batch.map(({ item }) => item) }, deadline);
    for (const error of errors) batch[error.index]?.reject(new AnvilError(error));
    for (const entry of batch) entry.resolve();
  });
  savers.set(connection, saver);
  return saver;
}

/** Runs a check whose failure another attempt would only repeat. */
function permanently<T>(run: () => T): T {
  try {
    return run();
  } catch (error) {
    throw new UnrecoverableError((error as Error).message, { cause: error });
  }
}

function rethrowRejection(error: AnvilError): never {
  const isPermanent =
    error.code === status.INVALID_ARGUMENT || hasReason(error, "CHECKPOINT_LIMIT", "FLOW_TOO_DEEP", "FLOW_TOO_LARGE");
  throw isPermanent ? new UnrecoverableError(error.message, { cause: error }) : error;
}

function flatten(node: FlowNode): FlowNode[] {
  return [node, ...node.children.flatMap(flatten)];
}

function hasEnded(checkpoint: api.Checkpoint | undefined): boolean {
  return checkpoint !== undefined && checkpoint.status !== api.CheckpointStatus.PENDING;
}

/** Each caller gets its own promise, so that the suspended processor can be garbage collected. */
function never(): Promise<never> {
  return new Promise(() => {});
}
