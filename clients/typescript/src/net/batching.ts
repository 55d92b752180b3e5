// Sends the tasks of concurrent pushes in one request (ADR-0086).
//
// A request costs far more than a task in it. So while a push to a queue is in flight, the next ones collect in a
// batch. A push that finds nothing in flight is sent at once. Only the first attempt is shared: each push keeps its
// request id, its signal, its deadline and its retries (caller.ts).
//
// Invariants:
// - A task whose signal is aborted before the batch is sent is not sent.
// - A batch is cancelled when all its pushes have been aborted.
// - A caller gets the answer of a separate push. If the batch cannot tell what that is, the task is sent alone.

import { setImmediate } from "node:timers";
import { FixRequest, type Z4Error } from "../errors.ts";
import { fromFailure, fromItem, type ItemError, ours, toFailure } from "../failures.ts";
import { BATCH_CREATE_TASKS, type Call, type Caller, type CallStart, createCall, type EncodedPush } from "./caller.ts";
import { onAbort, type Timer } from "./time.ts";

// Limits the wait for an earlier request, so that a slow host doesn't double the time of a push.
const WAIT_MAX_MS = 2;
// At this size, a batch no longer waits for a single request before it. The client and the host then work at the same
// time.
const TASKS_ENOUGH = 8;
const TASKS_MAX = 256;

interface BatchMember {
  push: EncodedPush;
  start: CallStart;
  resolve(id: string | Promise<string>): void;
  reject(error: unknown): void;
}

interface PushBatch {
  members: BatchMember[];
  timer?: Timer;
  isReleased: boolean;
}

interface QueuePushes {
  readonly name: string;
  /** How many requests are in flight. */
  requests: number;
  /** The batch that takes more tasks. */
  open?: PushBatch;
}

export class PushBatcher {
  readonly #caller: Caller;
  /** Has only the queues with a request in flight, or an open batch. */
  readonly #queues = new Map<string, QueuePushes>();
  readonly #sharedRequests = new Set<Promise<void>>();

  constructor(caller: Caller) {
    this.#caller = caller;
  }

  /** Creates a task, and returns its id. */
  push(push: EncodedPush): Promise<string> {
    push.signal?.throwIfAborted();
    const start = this.#caller.start();
    const answer = new Promise<string>((resolve, reject) => this.#add({ push, start, resolve, reject }));
    return push.signal ? rejectOnAbort(answer, push.signal) : answer;
  }

  /** Sends all open batches, and waits for the shared requests. Some of their tasks may need the connection again. */
  async flush(): Promise<void> {
    for (const queue of this.#queues.values()) this.#sendOpen(queue);
    await Promise.all(this.#sharedRequests);
  }

  #add(member: BatchMember): void {
    const name = member.push.queue;
    let queue = this.#queues.get(name);
    if (!queue) {
      this.#queues.set(name, queue = { name, requests: 0 });
      return this.#send(queue, [member]);
    }

    const batch = queue.open ??= { members: [], isReleased: false };
    const size = batch.members.push(member);
    if (size === TASKS_MAX) this.#sendOpen(queue);
    else if (size >= TASKS_ENOUGH && queue.requests <= 1) this.#release(queue);
    else batch.timer ??= setTimeout(() => this.#sendOpen(queue), WAIT_MAX_MS);
  }

  /** Sends the open batch after the callers that were just answered have had time to add their next tasks. */
  #release(queue: QueuePushes): void {
    const batch = queue.open;
    if (!batch || batch.isReleased) return;
    batch.isReleased = true;
    setImmediate(() => queue.open === batch && this.#sendOpen(queue));
  }

  #sendOpen(queue: QueuePushes): void {
    const batch = queue.open;
    if (!batch) return;
    queue.open = undefined;
    clearTimeout(batch.timer);

    const members = batch.members.filter(isWaiting);
    if (members.length) this.#send(queue, members);
    else if (!queue.requests) this.#queues.delete(queue.name);
  }

  #send(queue: QueuePushes, members: BatchMember[]): void {
    queue.requests++;
    const request = this.#attempt(queue, members)
      .catch((error) => members.forEach(({ reject }) => reject(error)))
      .finally(() => this.#sharedRequests.delete(request));
    if (members.length > 1) this.#sharedRequests.add(request);
  }

  /** Makes the first attempt for some pushes, and leaves the rest of their calls to the caller. */
  async #attempt(queue: QueuePushes, members: BatchMember[]): Promise<void> {
    // All pushes have the same timeout, so the first one has the earliest deadline.
    const { push, start } = members[0]!;
    const isShared = members.length > 1;
    const abandoned = new AbortController();
    const unlisten = isShared ? onAllAborted(members, () => abandoned.abort()) : undefined;

    // The body is written when there is a connection. More pushes may have been aborted by then.
    const body = () => batchBody(queue.name, members = members.filter(isWaiting));
    const call: Call = isShared
      ? { method: BATCH_CREATE_TASKS, body, effect: "writes", signal: abandoned.signal }
      : createCall(push);

    let reply: { id?: string; ids?: string[]; errors?: ItemError[] };
    try {
      reply = await this.#caller.firstAttempt(call, start);
    } catch (error) {
      for (const member of members) this.#continueAlone(member, isShared ? forOneTask(ours(error)) : ours(error));
      return;
    } finally {
      unlisten?.();
      this.#finish(queue, isShared);
    }

    const ids = reply.ids ?? [reply.id];
    const errors = new Map(reply.errors?.map((item) => [item.index ?? 0, forOneTask(fromItem(item))]));
    for (const [index, member] of members.entries()) {
      const id = ids[index];
      if (id) member.resolve(id);
      else this.#continueAlone(member, errors.get(index));
    }
  }

  /** Without an error, the task gets a first attempt of its own. */
  #continueAlone({ push, start, resolve }: BatchMember, error: Z4Error | undefined): void {
    if (push.signal?.aborted) return;
    resolve(this.#caller.call<{ id: string }>(createCall(push), start, error).then(({ id }) => id));
  }

  #finish(queue: QueuePushes, isShared: boolean): void {
    queue.requests--;

    // Its callers often push again at once. Without an open batch, the first of them would take a request for itself.
    if (isShared) queue.open ??= { members: [], isReleased: false };
    if (queue.open) this.#release(queue);
    else if (!queue.requests) this.#queues.delete(queue.name);
  }
}

function isWaiting({ push }: BatchMember): boolean {
  return !push.signal?.aborted;
}

function batchBody(queue: string, members: BatchMember[]): string {
  return `{"queue":${JSON.stringify(queue)},"tasks":[${members.map(({ push }) => push.task)}]}`;
}

/** Calls `listener` when the last of some pushes is aborted. Returns the function that undoes this. */
function onAllAborted(members: BatchMember[], listener: () => void): (() => void) | undefined {
  if (members.some(({ push }) => !push.signal)) return undefined;

  const signals = [...new Set(members.map(({ push }) => push.signal))];
  let remaining = signals.length;
  const unlisteners = signals.map((signal) => onAbort(signal, () => --remaining === 0 && listener()));
  return () => unlisteners.forEach((unlisten) => unlisten());
}

/**
 * Returns a task's own copy of an error from its batch, unless it may get another answer alone. A quota can have room
 * for some of the tasks, and an invalid field either fails the whole request or is named by its position in it.
 */
function forOneTask(error: Z4Error): Z4Error | undefined {
  if (error instanceof FixRequest || error.reason === "QUOTA_EXCEEDED") return undefined;
  return fromFailure({ ...toFailure(error), metadata: error.metadata && { ...error.metadata } });
}

function rejectOnAbort<T>(promise: Promise<T>, signal: AbortSignal): Promise<T> {
  return new Promise((resolve, reject) => {
    const unlisten = onAbort(signal, () => reject(signal.reason));
    promise.then(resolve, reject).finally(unlisten);
  });
}
