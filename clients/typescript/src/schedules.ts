// Periodic tasks. A program declares all of its schedules at once, so that one which has left the code stops.

import { type Duration, toSeconds } from "./duration.ts";
import { checkOptions } from "./failures.ts";
import { type TaskOptions, toEnum, toTime } from "./options.ts";

/** The options of a schedule, and of its tasks. */
export interface ScheduleOptions extends Omit<TaskOptions, "delay" | "deliverAt" | "requestId"> {
  /** A name such as `Europe/Berlin`. The default is UTC. */
  timeZone?: string;
  /** No task is created before this time. */
  startAt?: Date;
  /** No task is created after this time. */
  endAt?: Date;
  /** What to do if the last task is still open. By default, the next one is skipped. */
  overlap?: "skip" | "allow" | "buffer_one" | "cancel_previous";
  /** How late a task may still be created after an outage. The default is an hour. */
  catchUpWindow?: Duration;
  /** Delays each task by a random time up to this long. */
  jitter?: Duration;
}

/** Names a schedule. */
export interface ScheduleName {
  /** The name of its queue. */
  readonly queue: string;
  /** Its name within the queue. */
  readonly name: string;
}

/** Describes a periodic task. Make it with `queue.schedule`. */
export interface Schedule extends ScheduleName {
  /** Its times and its task, as the JSON API has them. */
  readonly schedule: object;
}

/** What `declareSchedules` has changed. */
export type Declared = Record<"created" | "updated" | "deleted", ScheduleName[]>;

/** Returns a `z4.v1.Schedule`. */
export function toSchedule(cron: string, options: ScheduleOptions, toTask: (options: TaskOptions) => object): object {
  const { timeZone, startAt, endAt, overlap, catchUpWindow, jitter, ...ofTask } = checkOptions(options);
  return {
    cron,
    timeZone,
    startAt: toTime("startAt", startAt),
    endAt: toTime("endAt", endAt),
    overlap: toEnum("OVERLAP_POLICY_", overlap),
    catchUpWindow: toSeconds("catchUpWindow", catchUpWindow),
    jitter: toSeconds("jitter", jitter),
    task: toTask(ofTask),
  };
}
