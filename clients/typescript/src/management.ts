// The options and replies of the calls that manage queues and list their tasks.

import { checkOptions, refuseUnknown } from "./failures.ts";
import { type CallOptions, toEnum, toTime } from "./options.ts";
import { type QueueSettings, readSettings } from "./settings.ts";
import { readTime, type State } from "./stored.ts";

/** The options of `setQueue`. */
export interface SetQueueOptions extends CallOptions {
  /** Creates the queue if it is missing, so that a program can call `setQueue` whenever it starts. */
  create?: boolean;
  /** From `getQueue`. The call rejects with `ReadAgain` if the settings have changed since. */
  etag?: string;
}

/** The options of `purgeQueue`. */
export interface PurgeOptions extends CallOptions {
  /** Which tasks to delete. The default is `["waiting"]`. */
  states?: readonly ("waiting" | "leased" | "dead" | "finished")[];
}

/** The options of `tasks`. */
export interface TaskListOptions extends CallOptions {
  /** By default, all tasks that have not ended. `all` adds the finished tasks that are kept. */
  state?: State | "all";
  /** An expression such as `metadata.user = "u1" AND failures > 2`. */
  filter?: string;
  /** Only tasks whose `deliverAt` is this time or later. */
  since?: Date;
  /** Only tasks whose `deliverAt` is earlier than this time. */
  before?: Date;
  /**
   * `deliver_at desc` lists the newest tasks first. You can also sort by `created_at`, `started_at`, `ended_at`,
   * `next_try`, `run_time`, `priority`, `failures` or `type`. Those orders give at most 1,000 tasks, and then throw
   * `FixRequest` if there are more.
   */
  orderBy?: string;
  /** Accepts an outdated list without results, which comes even if no majority of the hosts can be reached. */
  stale?: boolean;
}

/** The settings of a queue, and whether it is paused. */
export interface QueueConfig {
  /** The name of the queue. */
  readonly name: string;
  /** The settings that were made for this queue. */
  readonly settings: QueueSettings;
  /** The settings that apply: its own, else those of policies, else the defaults. */
  readonly effective: QueueSettings;
  /** For each setting that is not a default, where it comes from: `queue`, or the pattern of a policy. */
  readonly sources: Record<string, string>;
  /** Changes whenever the settings do. */
  readonly etag: string;
  /** Set while the queue is paused. */
  readonly pause?: QueuePause;
}

/** Why a queue is paused. */
export interface QueuePause {
  /** The reason that was given. */
  readonly note: string;
  /** Who paused it. */
  readonly author: string;
  /** When it was paused. */
  readonly at?: Date;
  /** If its breaker paused it: when a delivery is tried again. */
  readonly until?: Date;
}

/** How many tasks a queue has. */
export interface QueueCounts {
  /** The name of the queue. */
  readonly name: string;
  /** Tasks that are scheduled or due. */
  readonly waiting: number;
  /** Tasks that a worker holds. */
  readonly leased: number;
  /** Tasks that have failed for the last time. */
  readonly dead: number;
  /** Tasks that have ended and are kept. */
  readonly finished: number;
}

/** The statistics of a queue. Totals are counted since its creation, and rates over the last minute. */
export interface QueueStats extends QueueCounts {
  /** How many of the waiting tasks are due. */
  readonly due: number;
  /** Tasks that wait for other tasks. */
  readonly blocked: number;
  /** Since when the oldest due task has been due. */
  readonly oldestDueAt?: Date;
  /** Tasks that come due within a minute. Those that are already due don't count. */
  readonly dueIn1m: number;
  /** Tasks that come due within five minutes. */
  readonly dueIn5m: number;
  /** Tasks that come due within an hour. */
  readonly dueIn60m: number;
  /** Tasks that were created. */
  readonly createdTotal: number;
  /** Deliveries, including repeated ones. */
  readonly deliveriesTotal: number;
  /** Deliveries of tasks that had been delivered before. */
  readonly redeliveredTotal: number;
  /** Tasks that are done. */
  readonly ackedTotal: number;
  /** Failures that workers have reported. */
  readonly failedTotal: number;
  /** Failures because a lease ran out, a time limit was reached, or a worker was lost. */
  readonly leaseExpiredTotal: number;
  /** Tasks that have expired. */
  readonly expiredTotal: number;
  /** Tasks that were cancelled or purged. */
  readonly cancelledTotal: number;
  /** New tasks per second. */
  readonly createdPerSecond: number;
  /** Deliveries per second. */
  readonly deliveredPerSecond: number;
  /** Successful attempts per second. */
  readonly ackedPerSecond: number;
}

/** @internal A `z4.v1.QueueConfig`. */
export interface ConfigJson {
  queue: string;
  settings?: object;
  effective?: object;
  sources?: Record<string, string>;
  etag?: string;
  pause?: Partial<Record<keyof QueuePause, string>>;
}

/** @internal Counts come as strings, like all numbers of 64 bits, and are left out if they are zero. */
export type CountsJson = Record<string, string | undefined>;

/** @internal */
export function readConfig({ queue, settings, effective, sources = {}, etag = "", pause }: ConfigJson): QueueConfig {
  const toCamelCase = (name: string) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
  return {
    name: queue,
    settings: readSettings(settings),
    effective: readSettings(effective),
    sources: Object.fromEntries(Object.entries(sources).map(([name, source]) => [toCamelCase(name), source])),
    etag,
    pause: pause &&
      { note: pause.note ?? "", author: pause.author ?? "", at: readTime(pause.at), until: readTime(pause.until) },
  };
}

/** @internal */
export function readCounts(name: string, { waiting, leased, dead, finished }: CountsJson): QueueCounts {
  return { name, waiting: count(waiting), leased: count(leased), dead: count(dead), finished: count(finished) };
}

/** @internal */
export function readStats(name: string, stats: CountsJson = {}): QueueStats {
  return {
    ...readCounts(name, stats),
    due: count(stats.due),
    blocked: count(stats.blocked),
    oldestDueAt: readTime(stats.oldestDueAt),
    dueIn1m: count(stats.dueIn1m),
    dueIn5m: count(stats.dueIn5m),
    dueIn60m: count(stats.dueIn60m),
    createdTotal: count(stats.createdTotal),
    deliveriesTotal: count(stats.deliveriesTotal),
    redeliveredTotal: count(stats.redeliveredTotal),
    ackedTotal: count(stats.ackedTotal),
    failedTotal: count(stats.failedTotal),
    leaseExpiredTotal: count(stats.leaseExpiredTotal),
    expiredTotal: count(stats.expiredTotal),
    cancelledTotal: count(stats.cancelledTotal),
    createdPerSecond: count(stats.createdPerSecond),
    deliveredPerSecond: count(stats.deliveredPerSecond),
    ackedPerSecond: count(stats.ackedPerSecond),
  };
}

/** @internal Returns a `z4.v1.ListTasksRequest` without its paging. */
export function toTaskListRequest(queue: string, options: TaskListOptions): object {
  const { state, filter, since, before, orderBy, stale, signal: _, ...rest } = checkOptions(options);
  refuseUnknown(rest);
  return {
    queue,
    state: state === "all" ? undefined : toEnum("TASK_STATE_", state),
    includeFinished: state === "all",
    includeResults: !stale,
    filter,
    from: toTime("since", since),
    to: toTime("before", before),
    orderBy,
    stale,
  };
}

function count(json?: string): number {
  return Number(json ?? 0);
}
