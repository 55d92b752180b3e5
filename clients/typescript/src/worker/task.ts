// What a handler gets, and what it can say while it runs.

import { format } from "node:util";
import { registerClasses } from "../classes.ts";
import { invalid } from "../failures.ts";
import { BATCH_LABEL, batchCountsOf, deadLetterOf } from "../labels.ts";
import type { Timer } from "../net/time.ts";
import type { PreparedTask } from "../steps.ts";
import type { TaskInfo } from "../stored.ts";
import { writeFollowUp } from "./follow-ups.ts";
import { cutMiddle, LOG_LENGTH, TEXT_LENGTH } from "./texts.ts";
import type { Delivery } from "./wire.ts";

// A tight loop must not flood the stream's thread.
const PROGRESS_EVERY_MS = 10;
// The server's limits for one ack. We count all bytes that are sent, so that an outcome always fits into a message.
const FOLLOW_UPS_MAX = 1000;
const FOLLOW_UP_BYTES_MAX = 1 << 20;

/**
 * Does the work of a task. If it returns, the task is done, and the value is its result: up to 64 KiB of JSON or bytes.
 * If it throws, or returns an error, the task is tried again later; see also `Retry`, `Reject` and `Release`.
 */
export type Handler<T = unknown, R = unknown> = (task: Task<T>) => R | Promise<R>;

/**
 * Runs around a handler, which `next` calls. The task is not done before the handler has succeeded, and keeps the
 * handler's result unless you return another value. You can throw another error, or call `next` again, but catching
 * an error doesn't make the task succeed. To skip the handler, return `null` or a truthy result without calling `next`.
 */
export type Middleware = (task: Task, next: () => Promise<unknown>) => Promise<unknown>;

/** A task that is running. You can destructure it. */
export interface Task<T = unknown> extends TaskInfo {
  /** The decoded payload. */
  readonly data: T;
  /** Whether the task is dead if this attempt fails. */
  readonly isLastAttempt: boolean;
  /** Grows with each delivery of the queue, so other systems can use it as a fencing token. */
  readonly token: bigint;
  /** Is aborted with {@link Stopped} when the work has become useless. Pass it to all that you wait for. */
  readonly signal: AbortSignal;
  /**
   * Is aborted when the worker begins to close; `signal` follows only after its `drainTimeout`. All tasks of the worker
   * share it, so remove the listeners that you add.
   */
  readonly stopping: AbortSignal;
  /** Says how far the work has got. It does not wait, so call it as often as you like. */
  progress(text: string | number): void;
  /** Like `console.log`, but z4 stores the line with the attempt. Of more than 4 KiB, both ends are kept. */
  log(...values: unknown[]): void;
  /**
   * Adds a task that is created if, and only if, this attempt succeeds: `task.followUp(mail.prepare(data))`. An attempt
   * can have 1,000 follow-ups, with 1 MiB together.
   */
  followUp(task: PreparedTask): void;
}

/** Why a handler should stop. After `lease_lost`, a success still counts unless another worker has got the task. */
export type StopReason = "cancelled" | "expired" | "time_limit" | "lease_lost" | "stopping";

/** The reason of a task's signals. If a handler throws it, its task is given back without a further failure. */
export class Stopped extends Error {
  /** Libraries recognise an abort by this name. */
  override readonly name = "AbortError";
  /** What has happened. */
  readonly reason: StopReason;

  /** Creates the reason for a signal, for example in a test. */
  constructor(reason: StopReason) {
    super(`the task should stop: ${reason}`);
    this.reason = reason;
  }
}

registerClasses({ Stopped });

const ATTEMPT = Symbol("attempt");
// All tasks share this getter. V8 allocates a getter in an object literal among its old objects, where it would keep
// the whole task alive until a full garbage collection.
const SIGNAL_PROPERTY = {
  get(this: { [ATTEMPT]: Attempt }) {
    return this[ATTEMPT].signal;
  },
  enumerable: true,
  configurable: true,
};

/** @internal One run of a handler. */
export class Attempt {
  stopReason?: StopReason;
  logged = "";
  /** The tasks that go with the ack. */
  followUps: { prepared: PreparedTask; encoded: Uint8Array; depth: number }[] = [];
  /** Whether it is too late for more of them. */
  hasReturned = false;
  /** The position in the chain of middleware to which new follow-ups belong. */
  depth = 0;

  readonly #report: (progress: string) => void;
  /** It is made on demand, because that takes longer than all else that we do for a task. */
  #controller?: AbortController;
  #unsent?: string;
  #sentAt = -Infinity;
  #timer?: Timer;
  #followUpBytes = 0;

  constructor(report: (progress: string) => void) {
    this.#report = report;
  }

  get signal(): AbortSignal {
    return (this.#controller ??= new AbortController()).signal;
  }

  /** Whether it has reported any progress. */
  get hasReported(): boolean {
    return this.#sentAt > -Infinity;
  }

  /** Returns the task for the handler. */
  task(delivery: Delivery, data: unknown, stopping: AbortSignal): Task {
    const task: Omit<Task, "signal"> = {
      id: delivery.id,
      queue: delivery.queue,
      type: delivery.type,
      data,
      key: delivery.key,
      group: delivery.group,
      metadata: delivery.metadata,
      batch: delivery.metadata[BATCH_LABEL],
      batchCounts: batchCountsOf(delivery.metadata),
      deadLetter: deadLetterOf(delivery.metadata),
      priority: delivery.priority,
      createdAt: delivery.createdAt,
      deliverAt: delivery.deliverAt,
      deliveries: delivery.deliveries,
      failures: delivery.failures,
      isLastAttempt: delivery.isLastAttempt,
      token: delivery.token,
      stopping,
      progress: (text) => this.#progress(String(text)),
      log: (...values) => this.#log(format(...values)),
      followUp: (task) => this.#followUp(task, delivery.metadata[BATCH_LABEL]),
    };
    Object.defineProperty(task, ATTEMPT, { value: this });
    return Object.defineProperty(task, "signal", SIGNAL_PROPERTY) as Task;
  }

  stop(reason: StopReason): void {
    this.stopReason = reason;
    (this.#controller ??= new AbortController()).abort(new Stopped(reason));
  }

  /** Drops the follow-ups of the layer or handler at this depth. */
  dropFollowUps(depth: number): void {
    this.followUps = this.followUps.filter((followUp) => followUp.depth !== depth);
    this.#followUpBytes = this.followUps.reduce((bytes, { encoded }) => bytes + encoded.length, 0);
  }

  /** Reports the latest progress now. */
  flush(): void {
    if (this.#unsent === undefined) return;
    this.#report(this.#unsent);
    this.#sentAt = performance.now();
    clearTimeout(this.#timer);
    this.#unsent = this.#timer = undefined;
  }

  /** Looks at the clock itself, because no timer fires while a handler computes. */
  #progress(text: string): void {
    this.#unsent = text.slice(0, TEXT_LENGTH);
    if (performance.now() - this.#sentAt >= PROGRESS_EVERY_MS) this.flush();
    else this.#timer ??= setTimeout(() => this.flush(), PROGRESS_EVERY_MS);
  }

  #followUp(prepared: PreparedTask, ownBatch?: string): void {
    if (this.hasReturned) throw invalid("this follow-up would be lost; add it before the handler returns");
    const written = writeFollowUp(prepared);

    const batch = Object(prepared.task.metadata)[BATCH_LABEL];
    if (batch !== undefined && batch !== ownBatch) {
      throw invalid("a follow-up can join only the batch of its own task; for another batch, use push", "batch");
    }
    if (this.followUps.length >= FOLLOW_UPS_MAX || this.#followUpBytes + written.length > FOLLOW_UP_BYTES_MAX) {
      throw invalid("an attempt can have 1,000 follow-ups with 1 MiB together; for more, use pushMany");
    }

    this.#followUpBytes += written.length;
    this.followUps.push({ prepared, encoded: written, depth: this.depth });
  }

  #log(line: string): void {
    this.logged = cutMiddle(this.logged ? `${this.logged}\n${line}` : line, LOG_LENGTH);
  }
}
