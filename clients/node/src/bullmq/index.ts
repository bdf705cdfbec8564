// BullMQ's API and defaults on top of the client. The migration guide lists the differences.
import type { JobsOptions } from "./job-options";

export {
  type Attributes,
  type AttributeValue,
  type ContextManager,
  type Exception,
  type Meter,
  type MetricOptions,
  type Span,
  SpanKind,
  type SpanOptions,
  type Telemetry,
  type Time,
  type Tracer,
} from "../common/telemetry";
export type { FinishedState as FinishedStatus, JobProgress, RetryOptions } from "../jobs/base";
export type { BackoffOptions, DeduplicationOptions } from "../producer/job-options";
export type { FlowQuery as NodeOpts } from "../queries/flows";
export type { Metrics } from "../queues/getters";
export type {
  ConnectionOptions,
  ConnectionOptions as RedisOptions,
  QueueBaseOptions,
} from "./client";
export type { DependenciesOpts } from "./dependencies";
export {
  DELAYED_ERROR,
  DelayedError,
  RATE_LIMIT_ERROR,
  RateLimitError,
  UNRECOVERABLE_ERROR,
  UnrecoverableError,
  WAITING_CHILDREN_ERROR,
  WAITING_ERROR,
  WaitingChildrenError,
  WaitingError,
} from "./errors";
export {
  type FlowJob,
  type FlowJob as FlowChildJob,
  type FlowJob as FlowJobNode,
  type FlowOpts,
  FlowProducer,
  type FlowProducerListener,
  type FlowProducerOptions,
  type JobNode,
} from "./flow-producer";
export { Job, type Job as MinimalJob, type JobJson, type JobState, type ParentKeys } from "./job";
export type { JobType } from "./job-lists";
export type { JobsOptions, KeepJobs, ParentOptions, RepeatOptions } from "./job-options";
export { Queue, type QueueListener, type QueueMeta, type QueueOptions } from "./queue";
export { QueueEvents, type QueueEventsListener, type QueueEventsOptions } from "./queue-events";
export type { RepeatableJob } from "./repeatables";
export type { SandboxedJob, SandboxedOptions } from "./sandbox";
export type { JobSchedulerJson, JobSchedulerTemplateOptions } from "./schedulers";
export {
  type BackoffStrategy,
  type Processor,
  Worker,
  type WorkerListener,
  type WorkerOptions,
} from "./worker";

export type BaseJobOptions = JobsOptions;
export type BulkJobOptions = JobsOptions;
export type DefaultJobOptions = JobsOptions;
export type RateLimiterOptions = { max: number; duration: number };
export type ObliterateOpts = { force?: boolean; count?: number };
/** The declarations of Bull Board and NestJS name this type, which has no values here. */
export type RedisClient = never;

export const PRIORITY_LIMIT = 2 ** 21 - 1;

/** Numbers of minutes, for a worker's `metrics` option and for `queue.getMetrics`. */
export enum MetricsTime {
  ONE_MINUTE = 1,
  FIVE_MINUTES = 5,
  FIFTEEN_MINUTES = 15,
  THIRTY_MINUTES = 30,
  ONE_HOUR = 60,
  ONE_WEEK = 7 * 24 * 60,
  TWO_WEEKS = 2 * ONE_WEEK,
  ONE_MONTH = 8 * ONE_WEEK,
}

export function delay(milliseconds: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, milliseconds));
}
