import { status } from "@grpc/grpc-js";
import { AnvilError } from "../common/errors";
import { type Init, rejectLosses, toJson } from "../common/payloads";
import { anyObject, anything, boolean, shape, text, texts } from "../common/validation";
import * as api from "../generated/api";
import type { Connection } from "../transport/connection";

export interface GraphRetryOptions {
  /** The paths of the failed steps or items to record as completed, such as "load" or "each.2". */
  done?: string | readonly string[];
  /** The result of a single `done` step. */
  result?: unknown;
  /** The results of several steps, by their paths. Each of these steps is recorded as completed. */
  results?: Readonly<Record<string, unknown>>;
  /** Retry although a durable processor ran steps after its failure. */
  force?: boolean;
}

/** A step that a retry would run, if its dependencies and its condition let it. */
export interface PlannedStep {
  /** The step's path, such as "load" or "each.2". */
  path: string;
  jobId: string;
  /** Whether the step has completed, so that the retry would repeat finished work. */
  hasCompleted: boolean;
}

/** Validates the options of a retry. */
export function retryRequest(
  flowId: string,
  options: GraphRetryOptions,
): Init<api.RetryFlowRequest> {
  shape({ done: stepNames, result: anything, results: anyObject, force: boolean })(
    options,
    "options",
  );
  const results = Object.entries(options.results ?? {});
  const steps = [...new Set([...[options.done ?? []].flat(), ...results.map(([path]) => path)])];
  const doneResultJson =
    options.result === undefined ? "" : toJson(options.result, "options.result", rejectLosses);
  const encoded = results.map(([path, value]) => [
    path,
    toJson(value, `options.results.${path}`, rejectLosses),
  ]);
  return {
    flowId,
    force: options.force,
    doneSteps: steps,
    doneResultJson,
    doneResultsJson: Object.fromEntries(encoded),
  };
}

function stepNames(value: unknown, path: string): void {
  if (Array.isArray(value)) texts(value, path);
  else text(value, path);
}

export async function planRetry(
  connection: Connection,
  flow: Init<api.RetryFlowRequest>,
): Promise<PlannedStep[]> {
  const { steps, truncated } = await connection.call("PlanRetry", { flow });
  if (truncated) {
    const problem = `the retry resets more than ${steps.length} jobs, which is the most that a plan lists`;
    const remedy =
      "use `anvilmq flow retry --dry-run` to read the first ones, or call retry without a plan";
    throw new AnvilError({ code: status.OUT_OF_RANGE, message: `${problem}; ${remedy}` });
  }
  // A graph or a loop is left out if the plan lists the steps inside it.
  const containers = new Set(steps.map(({ path }) => path.split(".").slice(0, -1).join(".")));
  return steps
    .filter(({ done, jobless, path }) => !done && !(jobless && containers.has(path)))
    .map(({ path, jobId, state }) => ({
      path,
      jobId,
      hasCompleted: state === api.JobState.COMPLETED,
    }));
}
