// How a call is made: its deadline, its retries, and when to ask another host.

import { type Duration, toMillis } from "../duration.ts";
import { CheckFirst, TryAgain, type Z4Error } from "../errors.ts";
import { blamesHost, invalid, ours } from "../failures.ts";
import type { Hosts } from "./hosts.ts";
import { backoff, GRACE_MS, sleep, withTimeout } from "./time.ts";

export const CREATE_TASK = "Tasks/CreateTask";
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

export class Caller {
  readonly #hosts: Hosts;
  readonly #timeoutMs: number;

  constructor(hosts: Hosts, timeout: Duration = DEFAULT_TIMEOUT) {
    this.#hosts = hosts;
    this.#timeoutMs = toMillis("timeout", timeout);
    if (!this.#timeoutMs) throw invalid(`timeout cannot be ${timeout}; give a positive time`, "timeout");
  }

  /** Makes a call until it is answered, or cannot be answered, or its time is up. */
  call<Reply>(call: Call): Promise<Reply> {
    call.signal?.throwIfAborted();
    const timeoutMs = this.#timeoutMs + (call.waitMs ?? 0);
    const until = performance.now() + timeoutMs;
    return withTimeout(timeoutMs, call.signal, (signal) => this.#repeat(call, until, signal));
  }

  async #repeat<Reply>(call: Call, until: number, signal: AbortSignal): Promise<Reply> {
    const began = Date.now();
    let last: Z4Error | undefined;
    let doubt: Z4Error | undefined;

    for (let failures = 0;; failures++) {
      let error: Z4Error;
      try {
        return await this.#attempt(call, failures === 0, until, signal);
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
      // This uses the wall clock, because the other one stands still while a machine is suspended.
      const isForgotten = call.requestId && Date.now() - began > REPEAT_MAX_MS;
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
