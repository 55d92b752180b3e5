// What both `z4db` and `z4db/fetch` export. Nothing that is reached from here may import a module of Node.

export type { Methods } from "./api.ts";
export { bytes, type Codec, json, text } from "./codec.ts";
export type { Duration } from "./duration.ts";
export * from "./errors.ts";
export type { CallOptions, NewTask, PushOptions, RetryPolicy, TaskOptions, WaitOptions } from "./options.ts";
export { BaseClient, type ProducerOptions } from "./base.ts";
export { ProducerQueue, type QueueOptions } from "./queue.ts";
export type { Declared, Schedule, ScheduleName, ScheduleOptions } from "./schedules.ts";
export type { Attempt, Explanation, Result, State, StoredTask, TaskInfo, TaskRef } from "./stored.ts";
export type { BatchCounts, DeadLetter, StringFormat } from "./labels.ts";
export type { PurgeOptions, QueueConfig, QueueCounts, QueuePause, QueueStats } from "./management.ts";
export type { SetQueueOptions, TaskListOptions } from "./management.ts";
export type { GroupSettings, QueueChanges, QueueSettings, Rate } from "./settings.ts";
export type { Transaction } from "./outbox.ts";
export type { Batch, BatchOptions, Predecessor, PreparedTask } from "./steps.ts";
