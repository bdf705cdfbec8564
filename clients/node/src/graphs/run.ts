import { status } from "@grpc/grpc-js";
import { AnvilError } from "../common/errors";
import {
  decodePayload,
  encodeWithoutLosses,
  rejectLosses,
  toJson,
  type Untyped,
} from "../common/payloads";
import { boolean, shape, text } from "../common/validation";
import type { Job } from "../jobs/job";
import { readChildren } from "../queries/lookup";
import type { WaitOptions } from "../queries/wait";
import type { Connection } from "../transport/connection";
import { type Decision, decide } from "./approvals";
import { mapShape, type Shape } from "./pipelines";
import { type GraphRetryOptions, type PlannedStep, planRetry, retryRequest } from "./retries";

/** A graph that has been added. */
export class GraphRun<Result = Untyped> {
  readonly #connection: Connection;
  readonly #shape: Shape | undefined;

  /** @internal */
  constructor(
    connection: Connection,
    /** The flow ID. */
    readonly id: string,
    /** The flow's root, which the broker completes when every step has finished. */
    readonly job: Job,
    shape?: Shape,
  ) {
    this.#connection = connection;
    this.#shape = shape;
  }

  /** Resolves to the flow's result, or rejects if the flow fails or is cancelled. */
  async waitUntilFinished(options?: WaitOptions): Promise<Result> {
    const result = await this.job.waitUntilFinished(options);
    if (!this.#shape) return result;
    const results = new Map(Object.entries(result));
    let isComplete = true;
    mapShape(this.#shape, (step) => {
      isComplete &&= results.has(step.name);
    });
    if (!isComplete) {
      // The root omits results that are too large or are not JSON.
      const steps = await readChildren(this.#connection, this.id);
      for (const { key, value, valueContentType } of steps)
        results.set(key, decodePayload(value, valueContentType));
    }
    return mapShape(this.#shape, ({ name }) => {
      if (results.has(name)) return results.get(name);
      const message = `step ${name} of flow ${this.id} has been removed, along with its result`;
      throw new AnvilError({ code: status.NOT_FOUND, reason: "JOB_NOT_FOUND", message });
    }) as Result;
  }

  /**
   * Completes a signal step, with `value` as its result. The signal is kept if the step has not
   * started yet. Name a nested step by its path, such as "regions.2.approve".
   */
  async approve(step: string, value: unknown = true): Promise<void> {
    text(step, "step");
    if (step.includes("."))
      await decide(this.#connection, {
        jobId: this.id,
        step,
        approveJson: toJson(value, "value", rejectLosses),
      });
    else
      await this.#connection.call("SignalJob", {
        jobId: this.id,
        name: step,
        value: encodeWithoutLosses(value, "value"),
      });
  }

  /**
   * Cancels a signal step. Unless it is optional, the steps that need it are skipped and the flow
   * fails.
   */
  async reject(step: string, reason = ""): Promise<Decision> {
    text(step, "step");
    return decide(this.#connection, { jobId: this.id, step, rejectReason: reason });
  }

  /**
   * Resets the failed steps and every step after them. Other steps keep their results.
   *
   * `done` names one or more failed steps or items to record as completed without running them. If
   * they are all done already, nothing is retried. A single step can have a `result`, and `results`
   * gives one to each of several steps. Without one, a step that refers to its result fails.
   */
  async retry(options: GraphRetryOptions = {}): Promise<void> {
    const request = retryRequest(this.id, options);
    const { warnings } = await this.#connection.callOnce("RetryFlow", request);
    for (const warning of warnings) process.emitWarning(`flow ${this.id}: ${warning}`);
  }

  /**
   * Resolves to the steps that `retry` would run with these options, or rejects as it would. It
   * changes nothing. It also rejects, with the reason OUT_OF_RANGE, if the retry resets more than
   * 10,000 jobs.
   */
  async planRetry(options: GraphRetryOptions = {}): Promise<PlannedStep[]> {
    return planRetry(this.#connection, retryRequest(this.id, options));
  }

  /**
   * Cancels every unfinished step, and then runs the clean-up steps. `force` skips or stops those
   * too.
   */
  async cancel(reason = "", options: { force?: boolean } = {}): Promise<void> {
    shape({ force: boolean })(options, "options");
    await this.#connection.call("CancelFlow", { flowId: this.id, reason, force: options.force });
  }
}
