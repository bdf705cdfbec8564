import { status } from "@grpc/grpc-js";
import { AnvilError } from "../common/errors";
import type { Init } from "../common/payloads";
import type { Graph, JobPolicy, JobSpec, Schedule } from "../generated/api";

/** The features that older brokers lack, each with what it means to a user of this client. */
const FEATURES = {
  any_conditions: "a choice of conditions",
  approvals: "listing or rejecting approvals",
  calendars: "patterns, everyWeeks, excludeDates or businessDay",
  child_removal: "removing a child in a flow",
  custom_ids: "jobId",
  dead_letters: "a dead-letter setting",
  patches: "job.patched",
  done_steps: "marking a step as done",
  durable_handlers: "a durable handler",
  durable_outcomes: "a message, a step's options, a sleep until a date, or compensation",
  pinned_runs: "updatePolicy",
  graph_composition: "a clean-up step, a nested graph or template, a deadline or maxFailures",
  graphs: "a graph",
  graph_results: "setResult",
  compound_conditions: "greaterThan, lessThan or a list of conditions",
  compensated_retries: "skipCompensated",
  job_controls: "this call",
  list_ranges: "this call",
  match_key_only: "matchKeyOnly",
  parent_ids: "the parent option",
  priority_filters: "this call",
  ranges: "this call",
  redrive: "redrive",
  retention_counts: "a count or false in removeOnComplete or removeOnFail",
  retry_plans: "a dry run of a retry, or marking several steps as done",
  run_limits: "a template's concurrency",
  run_times: "a run's time or time zone",
  safe_retries: "giving results to several steps",
  strict_rate_limits: "a strict rate limit",
  worker_settings: "a worker's limiter, lockDuration or maxStalledCount",
};
export type Feature = keyof typeof FEATURES;

/** The header that lets retention remove a failed child although it blocks its parent. */
export const EXPENDABLE_HEADER = "anvilmq-expendable";

export function missingFeature(feature: Feature): AnvilError {
  const message = `${FEATURES[feature]} needs a broker with the ${feature} feature. Upgrade the broker.`;
  return new AnvilError({ code: status.UNIMPLEMENTED, message });
}

export function policyFeatures(policy: Init<JobPolicy> | null | undefined): Feature[] {
  if (!policy) return [];
  const hasCount = (policy.keepCompleted ?? policy.keepFailed) !== undefined;
  return hasCount || policy.retainCompletedMs === -1 || policy.retainFailedMs === -1
    ? ["retention_counts"]
    : [];
}

/**
 * Returns the features that are needed to add or store a graph. An older broker rejects newer
 * references by itself.
 */
export function graphFeatures({
  steps = [],
  finallySteps = [],
  timeoutMs,
  finallyTimeoutMs,
  matchKeyOnly,
  resultJson,
}: Init<Graph>): Feature[] {
  const isComposed =
    finallySteps.length ||
    timeoutMs ||
    finallyTimeoutMs ||
    steps.some((step) => step.template || step.maxFailures != null);
  const specs = [...steps, ...finallySteps].flatMap((step) => step.job ?? []);
  const features: Feature[] = [isComposed ? "graph_composition" : "graphs"];
  if (resultJson) features.push("graph_results");
  if (
    [...steps, ...finallySteps].some(
      ({ when }) => when?.all?.length || when?.greaterThanJson || when?.lessThanJson,
    )
  )
    features.push("compound_conditions");
  if ([...steps, ...finallySteps].some(({ when }) => when?.any?.length))
    features.push("any_conditions");
  return [...features, ...specFeatures([{ matchKeyOnly }, ...specs])];
}

/** Returns the features that are needed to store a schedule. */
export function scheduleFeatures(schedule: Init<Schedule> | null | undefined): Feature[] {
  const { extraCrons, everyWeeks, excludeDates, businessDay } = schedule ?? {};
  return extraCrons?.length || everyWeeks || excludeDates?.length || businessDay
    ? ["calendars"]
    : [];
}

/** Returns the features that are needed to add these jobs. */
export function specFeatures(specs: Init<JobSpec>[]): Feature[] {
  const features = new Set<Feature>();
  for (const { customId, matchKeyOnly, policy, headers } of specs) {
    if (customId) features.add("custom_ids");
    if (matchKeyOnly) features.add("match_key_only");
    if (policy) for (const feature of policyFeatures(policy)) features.add(feature);
    const isRemovedOnFail = (policy?.keepFailed ?? policy?.retainFailedMs ?? -1) >= 0;
    if (isRemovedOnFail && headers?.[EXPENDABLE_HEADER]) features.add("child_removal");
  }
  return [...features];
}
