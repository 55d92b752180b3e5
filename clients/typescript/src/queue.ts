// Typed queues, and how tasks are pushed. Each request has an id, so that repeating it creates no second task.

import type { BaseClient, ProducerOptions } from "./base.ts";
import { anyValue, bytes, checkCodec, type Codec, decodePayload, stringFormatOf, toBase64 } from "./codec.ts";
import { toMillis } from "./duration.ts";
import { Denied, FixRequest, SomeFailed, TryAgain, type Z4Error } from "./errors.ts";
import { brief, checkOptions, fromItem, invalid, type ItemError, ours, partlyDone, refuseUnknown } from "./failures.ts";
import { isThenable } from "./json.ts";
import { BATCH_LABEL } from "./labels.ts";
import type { PushBatcher } from "./net/batching.ts";
import { BATCH_CREATE_TASKS, type Caller, createCall } from "./net/caller.ts";
import { toFields, withStringLabel, withTrace } from "./options.ts";
import type { CallOptions, NewTask, PushOptions, TaskOptions, WaitOptions } from "./options.ts";
import { insert, type Transaction } from "./outbox.ts";
import { nextRequestId } from "./request-id.ts";
import { type Schedule, type ScheduleOptions, toSchedule } from "./schedules.ts";
import type { PreparedTask } from "./steps.ts";
import type { StoredTask } from "./stored.ts";

const PAYLOAD_BYTES_MAX = 1 << 20;
// A batch is sent when it has reached one of these. Larger batches could time out on a slow link.
const BATCH_TASKS = 2000;
const BATCH_LENGTH = 256 << 10;
// Larger tasks gain little from sharing a request with concurrent pushes, and would hold up the others.
const BATCHED_TASK_LENGTH_MAX = 16 << 10;
// As long as a repeated push finds the same task.
const KEEP_FOR_WAITING = "10m";

/** The settings of a queue in this program. */
export interface QueueOptions<T> {
  /** How data becomes a payload. By default, it is written as JSON, and read as JSON or as a plain string. */
  codec?: Codec<T>;
  /** Options for all its pushes and schedules. With a `type`, its workers leave tasks of other types to others. */
  defaults?: Omit<TaskOptions, "requestId">;
}

/** @internal */
export interface Owner extends Pick<ProducerOptions, "inject"> {
  client: BaseClient;
  caller: Caller;
  /** Without it, each push has a request of its own. */
  batcher?: PushBatcher;
}

/** The JSON of some tasks, by their indexes in the caller's list. */
type Batch = Map<number, string>;

/** A queue whose tasks have data of the type `T` and results of the type `R`. The first task creates it in z4. */
export class ProducerQueue<T = unknown, R = unknown> {
  /** The name of the queue. */
  readonly name: string;
  /** How data becomes a payload. */
  readonly codec: Codec<T>;
  readonly #owner: Owner;
  readonly #defaults: Record<string, unknown>;

  /** @internal */
  constructor(owner: Owner, name: string, options: QueueOptions<T> = {}) {
    const { codec = anyValue as Codec<T>, defaults = {}, ...rest } = checkOptions(options);
    refuseUnknown(rest);
    this.name = name;
    this.codec = checkCodec(codec);
    this.#owner = owner;
    this.#defaults = toFields(defaults);
    if (this.#defaults.requestId) {
      throw invalid("requestId cannot be a default, because different tasks would count as one", "requestId");
    }
  }

  /**
   * Creates a task and returns its id. Then the task is on the disks of a majority of the hosts.
   *
   * Concurrent pushes of a `Client` to one queue share requests. A lone push is sent at once.
   */
  async push(data: T, options: PushOptions = {}): Promise<string> {
    const { signal, ...ofTask } = checkOptions(options);
    const fields = this.#task(data, ofTask, this.#trace());
    const requestId = fields.requestId = options.requestId || nextRequestId();
    const push = { queue: this.name, task: JSON.stringify(fields), requestId, signal };

    const { batcher, caller } = this.#owner;
    if (batcher && mayBatch(fields, push.task)) return await batcher.push(push);
    return (await caller.call<{ id: string }>(createCall(push))).id;
  }

  /**
   * Creates any number of tasks, much faster than `push`, and returns their ids in the same order. It is not atomic:
   * `SomeFailed` says which tasks were created. With the option `batch`, they all join the batch with this id.
   */
  async pushMany(tasks: Iterable<NewTask<T>>, options: CallOptions & { batch?: string } = {}): Promise<string[]> {
    const { signal, batch: batchId, ...rest } = checkOptions(options);
    refuseUnknown(rest);
    const all = [...tasks].map((task) => batchId === undefined ? task : { ...task, batch: batchId });
    const ids = all.map((): string | undefined => undefined);
    const errors = new Map<number, Z4Error>();

    let notSent: Z4Error | undefined;
    for (const batch of this.#batches(all, errors)) {
      const indexes = [...batch.keys()];
      try {
        // After a whole batch has failed, each further one would take as long to fail.
        if (notSent) throw notSent;
        const reply = await this.#send(batch, signal);
        for (const [position, index] of indexes.entries()) ids[index] = reply.ids[position] || undefined;
        for (const item of reply.errors ?? []) errors.set(indexes[item.index ?? 0]!, fromItem(item));
      } catch (error) {
        for (const index of indexes) errors.set(index, ours(error));
        notSent ??= new TryAgain("an earlier batch has failed", "NOT_SENT");
      }
    }

    if (errors.size) throw new SomeFailed(ids, errors);
    return ids as string[];
  }

  /**
   * Pushes in your own PostgreSQL transaction: the task exists if, and only if, you commit. This only inserts a row
   * into the table `z4_outbox`, and returns the id of the row. The task gets that as its label `z4.outbox.id`.
   */
  async pushInTransaction(
    transaction: Transaction,
    data: T,
    options?: Omit<TaskOptions, "after" | "onFailure" | "batch">,
  ): Promise<string> {
    return await insert(transaction, this.prepare(data, options));
  }

  /** Describes a task of this queue. It has no effect until you pass it to `task.followUp`, or to a new batch. */
  prepare(data: T, options: Omit<TaskOptions, "after" | "onFailure"> = {}): PreparedTask {
    const task = this.#task(data, options, this.#trace());
    if (task.after || task.onFailure) {
      throw invalid("a follow-up or an outbox task cannot have after or onFailure; push such a task directly", "after");
    }
    if (task.delay && task.deliverAt) throw invalid("give either delay or deliverAt, not both", "delay");
    return { queue: this.name, task };
  }

  /** Returns the data of a task from `client.get` or `client.tasks`, as a handler would get it. */
  dataOf(task: StoredTask): T {
    if (task.payloadHidden) {
      throw new Denied("reading a payload needs the read-payloads permission", "PERMISSION_DENIED");
    }
    const data = decodePayload(this.codec, task.payload, task.stringFormat);
    if (!isThenable(data)) return data;

    // Nobody will await it, and its rejection would end the process.
    data.then(undefined, () => {});
    throw invalid("the codec has returned a promise, which dataOf cannot await; use a synchronous codec", "codec");
  }

  /** Waits as `client.wait` does, and reads the result as JSON. */
  async wait(id: string, options?: WaitOptions): Promise<R> {
    return (await this.#owner.client.wait(id, options)).json<R>();
  }

  /** Creates a task and waits for its result. So that this cannot be missed, `keep` is ten minutes by default. */
  async pushAndWait(data: T, options: PushOptions & WaitOptions = {}): Promise<R> {
    const { timeout, ...ofPush } = checkOptions(options);
    // A wrong timeout must be refused before there is a task.
    toMillis("timeout", timeout);
    if (!this.#defaults.keep) ofPush.keep ??= KEEP_FOR_WAITING;

    const id = await this.push(data, ofPush);
    const advice = `task ${id} was created, so wait for it instead of pushing again`;
    return await this.wait(id, { timeout, signal: options.signal }).catch(partlyDone(advice, { taskId: id }));
  }

  /**
   * Describes a periodic task of this queue. It has no effect until you pass it to `client.declareSchedules`.
   * @param cron An expression such as `0 9 * * mon-fri`, or a period such as `"@every 90s"`.
   */
  schedule(name: string, cron: string, data: T, options: ScheduleOptions = {}): Schedule {
    return { queue: this.name, name, schedule: toSchedule(cron, options, (ofTask) => this.#task(data, ofTask)) };
  }

  /** @internal Is called for each new task that has a type. */
  protected noteType(_type: string): void {}

  #task(data: T, options: TaskOptions, trace?: Record<string, string>): Record<string, unknown> {
    let payload;
    try {
      // A custom codec may return a promise or an ArrayBuffer, which would be stored as an empty payload.
      payload = bytes.encode(this.codec.encode(data));
    } catch (error) {
      throw invalid(`the data cannot be encoded: ${brief(error)}`, "data");
    }
    if (payload.length > PAYLOAD_BYTES_MAX) {
      const message = `the payload has ${payload.length} bytes, and the limit is 1 MiB; push a reference to it`;
      throw new FixRequest(message, "PAYLOAD_TOO_LARGE", { field: "data" });
    }

    const { batch, ...fields } = { ...this.#defaults, ...toFields(options) };
    fields.payload = toBase64(payload);
    if (fields.type) this.noteType(fields.type as string);

    const stringFormat = stringFormatOf(this.codec, data, payload);
    if (stringFormat) fields.metadata = withStringLabel(fields.metadata as TaskOptions["metadata"], stringFormat);
    if (trace) fields.metadata = withTrace(fields.metadata as TaskOptions["metadata"], trace);
    if (batch !== undefined) fields.metadata = { ...fields.metadata as object, [BATCH_LABEL]: batch };
    return fields;
  }

  #trace(): Record<string, string> | undefined {
    if (!this.#owner.inject) return undefined;
    const trace = {};
    this.#owner.inject(trace);
    return trace;
  }

  /** Wrong tasks go to `errors`, because earlier batches may have been sent, and the caller needs their ids. */
  *#batches(tasks: NewTask<T>[], errors: Map<number, Z4Error>): Generator<Batch> {
    const trace = this.#trace();
    let batch: Batch = new Map();
    let length = 0;

    for (const [index, task] of tasks.entries()) {
      try {
        if (!("data" in Object(task))) throw invalid("each task must be like { data, ...options }");
        const { data, ...options } = task;
        const written = JSON.stringify(this.#task(data, options, trace));
        batch.set(index, written);
        length += written.length;
      } catch (error) {
        errors.set(index, error instanceof FixRequest ? error : invalid(brief(error)));
      }

      if (batch.size >= BATCH_TASKS || length >= BATCH_LENGTH) {
        yield batch;
        batch = new Map();
        length = 0;
      }
    }
    if (batch.size) yield batch;
  }

  #send(batch: Batch, signal?: AbortSignal): Promise<{ ids: string[]; errors?: ItemError[] }> {
    const requestId = nextRequestId();
    const body = `{"queue":${JSON.stringify(this.name)},"requestId":"${requestId}","tasks":[${[...batch.values()]}]}`;
    return this.#owner.caller.call({ method: BATCH_CREATE_TASKS, body, effect: "writes", requestId, signal });
  }
}

/** A host checks predecessors and workflow batches for the whole request, so they could fail or delay other tasks. */
function mayBatch({ after, metadata }: TaskOptions, json: string): boolean {
  const joinsBatch = metadata?.[BATCH_LABEL] !== undefined;
  return !joinsBatch && !after?.length && json.length <= BATCHED_TASK_LENGTH_MAX;
}
