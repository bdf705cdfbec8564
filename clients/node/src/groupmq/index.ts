// GroupMQ's API, implemented with the client's `Queue` and `Worker`.
export { BullBoardGroupMQAdapter, type GroupMQBullBoardAdapterOptions } from "./bull-board";
export { Job, type ReservedJob } from "./job";
export type { AddOptions, BackoffStrategy, QueueOptions, RepeatOptions, WorkerOptions } from "./options";
export { Queue, waitForQueueToEmpty } from "./queue";
export { getWorkersStatus, Worker, type WorkerEvents } from "./worker";
