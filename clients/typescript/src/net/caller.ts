// How a call is made: its deadline, its retries, and when to ask another host.

import { type Duration, toMillis } from "../duration.ts";
import { CheckFirst, TryAgain, type Z4Error } from "../errors.ts";
import { blamesHost, invalid, ours } from "../failures.ts";
import type { Hosts } from "./hosts.ts";
import { backoff, GRACE_MS, sleep, withTimeout } from "./time.ts";

const CREATE_TASK = "Tasks/CreateTask";
export const BATCH_CREATE_TASKS = "Tasks/BatchCreateTasks";
export const OPEN_BATCH = "Steps/OpenBatch";
// Long enough for a change of host and an election.
const DEFAULT_TIMEOUT = "10s";
// Limits the first attempt of a call that another host could repeat. One that is cut off would use up all the time.
// The next attempt gets all that is left, because the call may just be slow.
const FIRST_ATTEMPT_MS = 2500;
// The reads in which a host holds its answer back on purpose.
const LONG_POLLS = ["Tasks/WaitTask", "Events/ListEvents"];
// Safely below the ten minutes for which a server knows a request id.
const REPEAT_MAX_MS = 9 * 60_000;

export interface Call {
  method: string;
  body: string | (() => string);
  /** A call that "writes once" is repeated only if nothing was done, because its second answer could be another one. */
  effect: "reads" | "writes" | "writes once";
  requestId?: string;
  /** How long the server may hold its answer back. */
  waitMs?: number;
  signal?: AbortSignal;
}

/** When a call began. */
export interface CallStart {
  /** Its deadline, by `performance.now`. */
  until: number;
  /** The wall clock at its start. The other clock stands still while a machine is suspended. */
  began: number;
}

/** One task on its way to a queue. */
export interface EncodedPush {
  queue: string;
  /** Its JSON, which includes the request id. */
  task: string;
  requestId: string;
  signal: AbortSignal | undefined;
}

/** Returns the call that creates one task. */
export function createCall({ queue, task, requestId, signal }: EncodedPush): Call {
  const body = `{"queue":${JSON.stringify(queue)},"task":${task}}`;
  return { method: CREATE_TASK, body, effect: "writes", requestId, signal };
}

export class Caller {
  readonly #hosts: Hosts;
  readonly #timeoutMs: number;

  constructor(hosts: Hosts, timeout: Duration = DEFAULT_TIMEOUT) {
    this.#hosts = hosts;
    this.#timeoutMs = toMillis("timeout", timeout);
    if (!this.#timeoutMs) throw invalid(`timeout cannot be ${timeout}; give a positive time`, "timeout");
  }

  /** Starts the clock for a call. */
  start(waitMs = 0): CallStart {
    return { until: performance.now() + this.#timeoutMs + waitMs, began: Date.now() };
  }

  /**
   * Makes a call until it is answered, or cannot be answered, or its time is up.
   * @param firstError The error of its first attempt, if that was made with `firstAttempt`.
   */
  call<Reply>(call: Call, start = this.start(call.waitMs), firstError?: Z4Error): Promise<Reply> {
    call.signal?.throwIfAborted();
    const leftMs = start.until - performance.now();
    return withTimeout(leftMs, call.signal, (signal) => this.#repeat(call, start, signal, firstError));
  }

  /** Makes only the first attempt of a call. */
  firstAttempt<Reply>(call: Call, { until }: CallStart): Promise<Reply> {
    return withTimeout(until - performance.now(), call.signal, (signal) => this.#attempt(call, true, until, signal));
  }

  async #repeat<Reply>(call: Call, start: CallStart, signal: AbortSignal, firstError?: Z4Error): Promise<Reply> {
    let last: Z4Error | undefined;
    let doubt: Z4Error | undefined;

    for (let failures = 0;; failures++) {
      let error: Z4Error;
      try {
        if (failures === 0 && firstError) throw firstError;
        return await this.#attempt(call, failures === 0, start.until, signal);
      } catch (thrown) {
        error = ours(thrown);
      }

      // An attempt that the deadline has cut short says less than the one before it.
      if (!last || !signal.aborted) last = error;
      if (error instanceof CheckFirst) doubt = error;
      const mayRepeat = error === doubt ? call.effect !== "writes once" : error instanceof TryAgain;

      // If a host speaks only of itself, the next one need not wait as long as it says.
      const movesOn = this.#hosts.addresses.length > 1 && blamesHost(error);
      if (mayRepeat) await sleep(backoff(failures, movesOn ? 0 : error.retryAfterMs), signal);

      call.signal?.throwIfAborted();
      const isForgotten = call.requestId && Date.now() - start.began > REPEAT_MAX_MS;
      if (!mayRepeat || signal.aborted || isForgotten) throw givenUp(call, last, doubt);
    }
  }

  async #attempt<Reply>(call: Call, isFirst: boolean, until: number, signal: AbortSignal): Promise<Reply> {
    const hosts = this.#hosts;
    const link = await hosts.link(signal);
    const body = typeof call.body === "string" ? call.body : call.body();

    // A call outlives its deadline if the event loop was blocked. The host may have closed the connection meanwhile.
    const now = performance.now();
    const leftMs = now < until ? until - now : GRACE_MS;
    const canMoveOn = hosts.addresses.length > 1 && leftMs > FIRST_ATTEMPT_MS;
    const mayCutShort = call.effect !== "writes once" && !LONG_POLLS.includes(call.method);
    const isShort = isFirst && mayCutShort && canMoveOn;
    const send = (signal: AbortSignal) =>
      hosts.send<Reply>(link, call.method, body, isShort ? FIRST_ATTEMPT_MS : leftMs, signal);

    try {
      const reply = await (isShort ? withTimeout(FIRST_ATTEMPT_MS, signal, send) : send(signal));
      hosts.refresh(link);
      return reply;
    } catch (error) {
      // A caller that has given up says nothing about the host.
      if (blamesHost(ours(error)) && !call.signal?.aborted) hosts.leave(link);
      throw error;
    }
  }
}

/** Returns the error of a call that is given up. A doubt comes from an attempt that may have taken effect. */
function givenUp(call: Call, last: Z4Error, doubt?: Z4Error): Z4Error {
  const isAnswer = !blamesHost(last) && !(last instanceof TryAgain);
  if (!doubt || isAnswer) return last;

  const message = [...new Set([doubt.message, last.message])].join("; another attempt: ");
  if (call.effect === "reads") return new TryAgain(message, doubt.reason);
  const takesRequestId = call.method === CREATE_TASK || call.method === OPEN_BATCH;
  if (!takesRequestId || !call.requestId) return new CheckFirst(message, doubt.reason);

  const advice = `to create it only once, repeat the call with requestId: "${call.requestId}"`;
  return new CheckFirst(`${message}; ${advice}`, doubt.reason, { metadata: { requestId: call.requestId } });
}
