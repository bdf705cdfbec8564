export type { BackoffStrategy } from "./attempts/attempt";
export {
  AnvilError,
  DelayedError,
  type ErrorReason,
  RateLimitError,
  UnrecoverableError,
  WaitingChildrenError,
  WaitingError,
} from "./common/errors";
export type { Telemetry } from "./common/telemetry";
export type { StepOptions } from "./durable/steps";
export type { Received, ReceiveOptions, SignalWaitOptions } from "./durable/waits";
export { FlowProducer, type FlowProducerOptions, type JobNode } from "./flow-producer";
export type { Approval, Decision } from "./graphs/approvals";
export {
  Graph,
  type GraphOptions,
  type SignalOptions,
  type Step,
  type StepJob,
  type StepTemplate,
} from "./graphs/graph";
export { chain, type Pipeline, type PipelineJob, parallel } from "./graphs/pipelines";
export {
  type Condition,
  flowOutcome,
  item,
  param,
  type Reference,
  templateRun,
} from "./graphs/references";
export type { GraphRetryOptions, PlannedStep } from "./graphs/retries";
export type { GraphRun } from "./graphs/run";
export type { TemplateConcurrency, TemplateOptions } from "./graphs/templates";
export type { JobProgress, RetryOptions } from "./jobs/base";
export { Job, type JobState, type JobTick } from "./jobs/job";
export type { FlowJob, FlowJobOptions, TemplateCall } from "./producer/flow-nodes";
export type {
  BackoffOptions,
  DeduplicationOptions,
  JobsOptions,
  KeepJobs,
} from "./producer/job-options";
export type { JobScheduler, JobTemplate, RepeatOptions } from "./producer/schedulers";
export type { FlowQuery } from "./queries/flows";
export type { WaitOptions } from "./queries/wait";
export { type JobType, Queue, type QueueOptions } from "./queue";
export { type QueueEventMap, QueueEvents, type QueueEventsOptions } from "./queue-events";
export type { QueueSettings, RetryJobsOptions } from "./queues/base";
export type { Metrics } from "./queues/getters";
export type { BaseOptions, ConnectionOptions } from "./transport/settings";
export type { WorkerOptions } from "./worker/options";
export { type Processor, Worker, type WorkerEvents } from "./worker/worker";
