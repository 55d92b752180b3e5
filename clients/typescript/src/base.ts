// The calls that all clients have, whether they talk through `fetch` or through connections of their own.

import type { Methods } from "./api.ts";
import { type Duration, toMillis, toSeconds } from "./duration.ts";
import { FixRequest, TaskFailed, TryAgain, WaitTimeout } from "./errors.ts";
import { checkOptions, fromItem, invalid, type ItemError, partlyDone, refuseUnknown } from "./failures.ts";
import { readConfig, readCounts, readStats, toTaskListRequest } from "./management.ts";
import type { ConfigJson, CountsJson, QueueConfig, QueueCounts, QueueStats } from "./management.ts";
import type { PurgeOptions, SetQueueOptions, TaskListOptions } from "./management.ts";
import { type Caller, OPEN_BATCH } from "./net/caller.ts";
import { type CallOptions, toEnum, type WaitOptions } from "./options.ts";
import { nextRequestId } from "./request-id.ts";
import type { Declared, Schedule } from "./schedules.ts";
import { maskOf, type QueueChanges, type QueueSettings, writeSettings } from "./settings.ts";
import { type Batch, type BatchOptions, type Predecessor, readBatch, readPredecessor } from "./steps.ts";
import { readExplanation, readResult, readTask, shortName } from "./stored.ts";
import type { Explanation, Json, Result, State, StoredTask, TaskRef, Waited } from "./stored.ts";

// How long the server waits for us in one call. Proxies often end calls that are silent for a minute.
const POLL_MS = 30_000;
// The most that the server puts on a page.
const PAGE_SIZE = 1000;
// These change nothing the second time, and give the same answer.
const REPEATABLE = ["Steps/CloseBatch", "Steps/CancelBatch"];

/** The settings that all clients have. */
export interface ProducerOptions {
  /**
   * A connection string, `z4://TOKEN@host1,host2?ca=HASH`, or addresses separated by commas. The default is `Z4_URL`,
   * `Z4_TARGET` or `localhost:6355`.
   */
  url?: string;
  /** The token of a user. It is never sent without TLS. The default is `Z4_TOKEN`. */
  token?: string;
  /** Where to read the variables. The default is `process.env`. */
  env?: Record<string, string | undefined>;
  /** How long a call may take with all its retries. The default is ten seconds. */
  timeout?: Duration;
  /**
   * Is called for each push, and writes the trace context into an empty object. That is added to the metadata of all
   * tasks that have room for it, and no `traceparent` of their own.
   */
  inject?: (metadata: Record<string, string>) => void;
}

/** What `Client` and `Producer` have in common. Calls repeat themselves as long as that is safe and there is time. */
export abstract class BaseClient {
  readonly #caller: Caller;

  /** @internal */
  constructor(caller: Caller) {
    this.#caller = caller;
  }

  /** Returns a task. Rejects with `NotFound` if it has ended and was not kept. */
  async get(task: TaskRef, options?: CallOptions): Promise<StoredTask> {
    const reply = await this.#call<{ task: Json<StoredTask> }>("Tasks/GetTask", which(task), options);
    return readTask(reply.task);
  }

  /** Says why a task is not running, and what would change that. */
  async explain(task: TaskRef, options?: CallOptions): Promise<Explanation> {
    const reply = await this.#call<{ explanation: Json<Explanation> }>("Tasks/ExplainTask", which(task), options);
    return readExplanation(reply.explanation);
  }

  /** Waits until a task is done. Rejects with `TaskFailed` if it is dead, was cancelled or has expired. */
  async wait(id: string, options: WaitOptions = {}): Promise<Result> {
    const { timeout, signal, ...rest } = checkOptions(options);
    refuseUnknown(rest);
    const until = performance.now() + (toMillis("timeout", timeout) ?? Infinity);

    for (let wasOpen = false;; wasOpen = true) {
      // Each attempt asks the server to wait only for the time that is left.
      const pollUntil = Math.min(until, performance.now() + POLL_MS);
      const left = () => Math.max(Math.ceil(pollUntil - performance.now()), 0);
      const body = () => JSON.stringify({ id, wasOpen, wait: toSeconds("wait", `${left()}ms`) });
      const poll = { method: "Tasks/WaitTask", body, effect: "reads", waitMs: left(), signal } as const;
      const reply = await this.#caller.call<Waited>(poll);

      const state = shortName<State>("TASK_STATE_", reply.state);
      if (state === "done") return readResult(id, reply);
      if (["dead", "cancelled", "expired"].includes(state)) throw new TaskFailed(id, state, reply.lastError);
      if (performance.now() >= until) {
        const message = `task ${id} is still ${state} after ${timeout}; wait again, or ask explain why`;
        throw new WaitTimeout(message, "WAIT_TIMEOUT", { metadata: { taskId: id, state } });
      }
    }
  }

  /** Cancels a task. If it is running, its signal is aborted. */
  cancel(task: TaskRef, options?: CallOptions): Promise<void> {
    return this.#change("Tasks/CancelTasks", task, options);
  }

  /** Makes a waiting task due now. */
  runNow(task: TaskRef, options?: CallOptions): Promise<void> {
    return this.#change("Tasks/RunTasks", task, options);
  }

  /** Tries a dead task again, with all its attempts. */
  redrive(task: TaskRef, options?: CallOptions): Promise<void> {
    return this.#change("Tasks/RedriveTasks", task, options);
  }

  /** Moves a dead letter back to the queue in which it first died, and returns that queue. It gets a new id. */
  async sendBack(id: string, options?: CallOptions): Promise<string> {
    type Reply = { results: [{ queue: string } | ItemError] };
    const { results: [sent] } = await this.#call<Reply>("Steps/SendBackTasks", { ids: [id] }, options);
    if ("failure" in sent) throw fromItem(sent);
    return sent.queue;
  }

  /** Returns the tasks in the `after` of a task, in that order, with their outcomes and results. */
  async predecessors(id: string, options?: CallOptions): Promise<Predecessor[]> {
    const all: Predecessor[] = [];
    for await (const page of this.#pages<{ predecessors?: Waited[] }>("Steps/ListPredecessors", { id }, options)) {
      all.push(...(page.predecessors ?? []).map(readPredecessor));
    }
    return all;
  }

  /**
   * Opens a batch, calls `fill` with its id, and closes it. Returns the id.
   *
   * If `fill` throws, the batch stays open, because its callbacks would take a part of the work for all of it. The
   * tasks that were added still run. Add the rest and call `closeBatch`, or call `cancelBatch`.
   */
  async withBatch(queue: string, options: BatchOptions, fill: (batch: string) => Promise<unknown>): Promise<string> {
    if (typeof fill !== "function") throw invalid("give a function that fills the batch, or use openBatch");
    const id = await this.openBatch(queue, { ...options, close: false });
    await fill(id);

    const advice = `batch ${id} was filled, so call closeBatch instead of filling another`;
    await this.closeBatch(id, { signal: options.signal }).catch(partlyDone(advice, { batchId: id }));
    return id;
  }

  /**
   * Opens a batch that is listed in `queue`, and returns its id. Tasks of any queue join it with the option `batch`.
   * With `tasks` and `close`, this one call makes a whole fan-out, or nothing.
   */
  async openBatch(queue: string, { signal, ...options }: BatchOptions & { close?: boolean } = {}): Promise<string> {
    const requestId = options.requestId || nextRequestId();
    const body = JSON.stringify({ ...options, queue, requestId });
    const open = { method: OPEN_BATCH, body, effect: "writes", requestId, signal } as const;
    return (await this.#caller.call<{ id: string }>(open)).id;
  }

  /** Says that all tasks were added, so that the callbacks can come. Its handlers can still add more. */
  async closeBatch(id: string, options?: CallOptions): Promise<void> {
    await this.#call("Steps/CloseBatch", { id }, options);
  }

  /** Returns a batch with its counts. */
  async getBatch(id: string, options?: CallOptions): Promise<Batch> {
    return readBatch(await this.#call("Steps/GetBatch", { id }, options));
  }

  /** Closes a batch, and cancels its open and dead tasks in the background. */
  async cancelBatch(id: string, options?: CallOptions): Promise<void> {
    await this.#call("Steps/CancelBatch", { id }, options);
  }

  /** Redrives the dead tasks of a batch in the background. */
  async retryBatch(id: string, options?: CallOptions): Promise<void> {
    await this.#call("Steps/RetryBatch", { id }, options);
  }

  /**
   * Makes these the only schedules of a set, which is usually named after the program. It creates the missing ones,
   * changes those that differ, and deletes the others. Each copy of a program can do so when it starts.
   */
  async declareSchedules(set: string, schedules: readonly Schedule[], { signal }: CallOptions = {}): Promise<Declared> {
    // A missing list would delete them all.
    if (!Array.isArray(schedules)) throw invalid("schedules must be an array; make each with queue.schedule");

    const body = JSON.stringify({ set, schedules });
    const declare = { method: "Schedules/DeclareSchedules", body, effect: "writes", signal } as const;
    const { created = [], updated = [], deleted = [] } = await this.#caller.call<Partial<Declared>>(declare);
    return { created, updated, deleted };
  }

  /** Lists the tasks of a queue, ordered by when they are due: `for await (const task of client.tasks("mail"))`. */
  async *tasks(queue: string, options: TaskListOptions = {}): AsyncIterableIterator<StoredTask> {
    type Page = { tasks?: Json<StoredTask>[]; sortedAmong?: number; isSample?: boolean };
    const request = { ...toTaskListRequest(queue, options), pageSize: PAGE_SIZE };

    for await (const page of this.#pages<Page>("Tasks/ListTasks", request, { signal: options.signal })) {
      const { tasks = [], sortedAmong = 0, isSample } = page;
      yield* tasks.map(readTask);

      if (isSample || sortedAmong > tasks.length) {
        const among = isSample ? `the newest ${sortedAmong}` : sortedAmong;
        const message = `this sort order returns only ${tasks.length} of ${among} tasks; use a narrower filter`;
        throw new FixRequest(message, "LIST_INCOMPLETE", { field: "orderBy" });
      }
    }
  }

  /** Creates a queue with settings, or rejects with `AlreadyExists`. Without settings, its first task creates it. */
  async createQueue(queue: string, settings: QueueSettings = {}, options?: CallOptions): Promise<QueueConfig> {
    const request = { queue, settings: writeSettings(settings) };
    return readConfig((await this.#call<{ config: ConfigJson }>("Queues/CreateQueue", request, options)).config);
  }

  /** Changes some settings of a queue, and leaves the others as they are. */
  async setQueue(queue: string, changes: QueueChanges, options: SetQueueOptions = {}): Promise<QueueConfig> {
    const { create, etag, signal, ...rest } = checkOptions(options);
    refuseUnknown(rest);
    const settings = writeSettings(changes);
    const body = JSON.stringify({ queue, settings, updateMask: maskOf(changes), allowMissing: create, etag });

    // A second attempt would find the etag changed by the first, or replace a secret that nobody has seen.
    const mayMakeSecret = [changes.webhook, changes.webhookHosts, changes.webhookSecret].some((it) => it !== undefined);
    const effect = etag || mayMakeSecret ? "writes once" : "writes";
    const update = { method: "Queues/UpdateQueue", body, effect, signal } as const;
    return readConfig((await this.#caller.call<{ config: ConfigJson }>(update)).config);
  }

  /** Returns the settings of a queue, and whether it is paused. */
  async getQueue(queue: string, options?: CallOptions): Promise<QueueConfig> {
    return readConfig((await this.#call<{ config: ConfigJson }>("Queues/GetQueueSettings", { queue }, options)).config);
  }

  /** Deletes a queue with its settings. Rejects with `ReadAgain` if it has tasks; purge it first. */
  async deleteQueue(queue: string, options: CallOptions & { etag?: string } = {}): Promise<void> {
    const { etag, ...rest } = checkOptions(options);
    await this.#call("Queues/DeleteQueue", { queue, etag }, rest);
  }

  /** Stops the deliveries of a queue. Tasks can still be pushed, and running tasks go on. */
  async pauseQueue(queue: string, options: CallOptions & { note?: string; author?: string } = {}): Promise<void> {
    const { note, author, ...rest } = checkOptions(options);
    await this.#call("Queues/PauseQueue", { queue, note, author }, rest);
  }

  /** Starts the deliveries of a paused queue again. */
  async resumeQueue(queue: string, options?: CallOptions): Promise<void> {
    await this.#call("Queues/ResumeQueue", { queue }, options);
  }

  /** Deletes the waiting tasks of a queue, or those in other `states`, and returns how many. */
  async purgeQueue(queue: string, options: PurgeOptions = {}): Promise<number> {
    const { states = ["waiting"], ...rest } = checkOptions(options);
    // The server would take an empty list for "waiting".
    if (!Array.isArray(states) || !states.length) throw invalid("states must list at least one state", "states");
    const request = { queue, states: states.map((state) => toEnum("PURGE_STATE_", state)) };

    let purged = 0;
    for await (const page of this.#pages<{ purged?: string }>("Queues/PurgeQueue", request, rest)) {
      purged += Number(page.purged ?? 0);
    }
    return purged;
  }

  /** Lists the queues by name, with their counts. `allQueueStats` says more about them. */
  async *queues(options: CallOptions & { prefix?: string } = {}): AsyncIterableIterator<QueueCounts> {
    const { prefix, ...rest } = checkOptions(options);
    const request = { prefix, pageSize: PAGE_SIZE };
    for await (const { queues = [] } of this.#pages<{ queues?: CountsJson[] }>("Tasks/ListQueues", request, rest)) {
      yield* queues.map((queue) => readCounts(queue.name!, queue));
    }
  }

  /** Returns the counts, totals and rates of a queue. This is cheap, however many tasks it has. */
  async queueStats(queue: string, options?: CallOptions): Promise<QueueStats> {
    const { stats } = await this.#call<{ stats?: CountsJson }>("Queues/GetQueueStats", { queue }, options);
    return readStats(queue, stats);
  }

  /** Lists the statistics of all queues by name. Throws `TryAgain` rather than leave some out. */
  async *allQueueStats(options?: CallOptions): AsyncIterableIterator<QueueStats> {
    type Page = { queues?: { queue: string; stats?: CountsJson }[]; shardsWithoutLeader?: number[] };
    for await (const page of this.#pages<Page>("Queues/ListQueueStats", { pageSize: PAGE_SIZE }, options)) {
      const [shard] = page.shardsWithoutLeader ?? [];
      if (shard !== undefined) {
        throw new TryAgain(`shard ${shard} has no leader now, so its queues are not known`, "NO_LEADER");
      }
      yield* (page.queues ?? []).map(({ queue, stats }) => readStats(queue, stats));
    }
  }

  /**
   * Makes any call of the JSON API, such as `Queues/SetGroup`. One that changes something is repeated only if it is
   * certain that nothing was done.
   */
  call<Method extends keyof Methods>(
    method: Method,
    request: Methods[Method]["request"],
    options?: CallOptions,
  ): Promise<Methods[Method]["reply"]> {
    return this.#call(method, request, options);
  }

  async #call<Reply>(method: string, request: object = {}, { signal, ...rest }: CallOptions = {}): Promise<Reply> {
    refuseUnknown(rest);
    const writes = REPEATABLE.includes(method) ? "writes" : "writes once";
    const effect = /\/(Get|List|Explain|Search|Wait)/.test(method) ? "reads" : writes;
    return await this.#caller.call<Reply>({ method, body: JSON.stringify(request), effect, signal });
  }

  async *#pages<Page>(method: string, request: object, options?: CallOptions): AsyncGenerator<Page> {
    let pageToken: string | undefined;
    do {
      const page = await this.#call<{ nextPageToken?: string }>(method, { ...request, pageToken }, options);
      yield page as Page;
      pageToken = page.nextPageToken;
    } while (pageToken);
  }

  async #change(method: string, task: TaskRef, options?: CallOptions): Promise<void> {
    const { id, queue, key } = which(task);
    const request = key ? { queue, keys: [key] } : { ids: [id] };
    const { errors: [error] = [] } = await this.#call<{ errors?: ItemError[] }>(method, request, options);
    if (error) throw fromItem(error);
  }
}

function which(task: TaskRef): { id?: string; queue?: string; key?: string } {
  if (typeof task === "string") return { id: task };
  if (task?.queue && task.key) return { queue: task.queue, key: task.key };
  throw invalid("name the task by its id, or by { queue, key }");
}
