// What a worker is for its user, and its options. We check them here, so that a mistake throws where it was made.

import { type Duration, toMillis } from "../duration.ts";
import { checkOptions, invalid, refuseUnknown } from "../failures.ts";
import type { HandlerSpec } from "./wire.ts";

// The server's limits.
const SLOTS_MAX = 10_000;
const TASK_TYPES_MAX = 1000;
const WEIGHT_MAX = 2 ** 32 - 1;
const LEASE_MIN_MS = 100;
const LEASE_MAX_MS = 12 * 3_600_000;

/** A handler at work. It keeps the process alive until it is closed. */
export interface Worker extends AsyncDisposable {
  /** Resolves when all its queues are open. If it ends before that, this does what `closed` does. */
  readonly ready: Promise<void>;
  /**
   * Resolves when it was closed. Rejects if trying again cannot help, as with a wrong token. Unless you catch that, or
   * wait in `client.run`, it ends the process like any unhandled rejection.
   */
  readonly closed: Promise<void>;
  /** Begins no more tasks, lets the running ones finish, and waits until their outcomes are stored. Never rejects. */
  close(): Promise<void>;
}

/** The settings of a worker. */
export interface WorkerOptions {
  /** How many tasks run at the same time. The default is 16. */
  concurrency?: number;
  /** How long running handlers may go on after `close`, before their tasks are given back. The default is 30 s. */
  drainTimeout?: Duration;
  /** How long the process may be frozen or cut off before it loses its tasks. The default is the queue's setting. */
  leaseDuration?: Duration;
  /** How many tasks may be leased for it. The default is four times `concurrency`, and at least 256. */
  hold?: number;
  /** The name that is shown with its tasks. The default names the machine and the process. */
  name?: string;
}

/**
 * Where the tasks of a worker come from. Each name can be a pattern such as `mail/*`.
 * - `["urgent", "bulk"]`: a task of `bulk` only if `urgent` has none.
 * - `{ paid: 3, free: 1 }`: three of `paid` for each of `free`, as long as both have tasks.
 */
export type Queues = string | readonly string[] | Readonly<Record<string, number>>;

/** Where warnings go. The console, pino and winston all fit. */
export interface Logger {
  /** Logs a warning. */
  warn(message: string): void;
}

/** @internal */
export interface Settings {
  spec: HandlerSpec;
  drainMs: number;
}

/** @internal */
export function toSettings(number: number, queues: Queues, options: WorkerOptions, types: string[] = []): Settings {
  const { concurrency = 16, drainTimeout = "30s", leaseDuration, hold, name = "", ...rest } = checkOptions(options);
  refuseUnknown(rest);
  checkCount("concurrency", concurrency, SLOTS_MAX);
  checkCount("hold", hold, SLOTS_MAX);

  const leaseMs = toMillis("leaseDuration", leaseDuration);
  const isLeaseValid = leaseMs === undefined || leaseMs >= LEASE_MIN_MS && leaseMs <= LEASE_MAX_MS;
  if (!isLeaseValid) throw invalid(`leaseDuration cannot be ${leaseDuration}; give 100ms to 12h`, "leaseDuration");

  const sources = toSources(queues);
  if (!sources.length || sources.some(({ queue }) => typeof queue !== "string")) {
    throw invalid("name at least one queue, and each by a string");
  }
  for (const { queue, weight } of sources) checkCount(`the weight of ${queue}`, weight, WEIGHT_MAX);

  // With more types than we can declare, we take all.
  const taskTypes = types.length <= TASK_TYPES_MAX ? types : [];
  const spec = { number, sources, concurrency, hold, name: String(name), leaseMs, taskTypes };
  return { spec, drainMs: toMillis("drainTimeout", drainTimeout) };
}

/** Refuses a handler whose body would not run. */
export function checkHandler(handler: unknown): void {
  if (typeof handler !== "function") throw invalid("the handler must be a function, and the options come after it");
  if (Object.prototype.toString.call(handler).includes("Generator")) {
    throw invalid("the handler is a generator, so calling it would not run it; remove the *");
  }
}

/** @internal Refuses middleware that would fail every task. */
export function checkMiddleware(middleware: unknown): void {
  if (!middleware || [middleware].flat().every((layer) => typeof layer === "function")) return;
  throw invalid("middleware must be a function or an array of functions");
}

function toSources(queues: Queues): HandlerSpec["sources"] {
  if (typeof queues === "string") return [{ queue: queues }];
  if (Array.isArray(queues)) return queues.map((queue, rank) => ({ queue, rank }));
  return Object.entries(queues ?? {}).map(([queue, weight]) => ({ queue, weight }));
}

function checkCount(name: string, count: number | undefined, most: number): void {
  const isValid = count === undefined || Number.isInteger(count) && count >= 1 && count <= most;
  if (!isValid) {
    throw invalid(`${name} cannot be ${JSON.stringify(count)}; give a whole number from 1 to ${most}`, name);
  }
}
