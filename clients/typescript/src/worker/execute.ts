// Runs a handler inside its middleware, and turns what happens into a verdict. Workers and `runHandler` share this.
//
// The compiler can't tell whether middleware awaits `next`, returns its result or throws its error again. So these
// invariants hold for each attempt, whatever the layers do:
//
// 1. The handler and each layer run at most once at a time. A `next()` that reaches a running call waits for it, and
//    then makes a new call: the earlier one may belong to a transaction that was rolled back.
// 2. The outcome waits for all calls, unless a layer throws: a timeout must be able to give up on a handler that hangs.
//    No call begins after the outcome.
// 3. A task is acknowledged only if the last call at each depth has succeeded, and has returned no unfinished work.
// 4. Only the follow-ups of these last calls are created.
// 5. No promise that we make, or find in a result, becomes an unhandled rejection.

import { type Codec, decodePayload } from "../codec.ts";
import { invalid } from "../failures.ts";
import { isError, isThenable } from "../json.ts";
import { hasUnfinishedWork, returned, threw } from "./outcome.ts";
import type { Attempt, Handler, Middleware, Task } from "./task.ts";
import type { Delivery, Verdict } from "./wire.ts";

/** The user's code for the tasks of one worker. */
export interface Processor {
  handler: Handler;
  codec: Codec<unknown>;
  middleware?: Middleware | readonly Middleware[];
}

/** How an attempt has ended, with the value that was returned or thrown. */
export interface Execution {
  verdict: Verdict;
  value?: unknown;
  error?: unknown;
}

/** Runs one attempt. It never rejects. */
export async function execute(
  { handler, codec, middleware }: Processor,
  attempt: Attempt,
  delivery: Delivery,
  stopping: AbortSignal,
): Promise<Execution> {
  try {
    const decoded = decodePayload(codec, delivery.payload, delivery.stringFormat);
    const task = attempt.task(delivery, isThenable(decoded) ? await decoded : decoded, stopping);
    const chain = middleware && new Chain([middleware].flat(), handler, task, attempt);
    const value = throwIfError(await (chain ? chain.run() : handler(task)));

    const verdict = returned(value);
    if (verdict.verdict === "ack" && attempt.followUps.length) {
      verdict.followUps = attempt.followUps.map(({ encoded }) => encoded);
    }
    return { verdict, value };
  } catch (error) {
    return { verdict: threw(error), error };
  } finally {
    attempt.hasReturned = true;
  }
}

/** One call of a layer or of the handler. */
interface Call {
  promise: Promise<unknown>;
  state: "running" | "succeeded" | "failed";
  hasUnfinishedWork: boolean;
}

/** The layers and the handler of one attempt. The outermost layer has depth 0, and the handler is the deepest. */
class Chain {
  readonly #layers: Middleware[];
  readonly #handler: Handler;
  readonly #task: Task;
  readonly #attempt: Attempt;
  /** The last call at each depth that has been reached. */
  readonly #calls: Call[] = [];

  constructor(layers: Middleware[], handler: Handler, task: Task, attempt: Attempt) {
    this.#layers = layers;
    this.#handler = handler;
    this.#task = task;
    this.#attempt = attempt;
  }

  /** Returns the result of the attempt, or throws its error. */
  async run(): Promise<unknown> {
    let result = await this.#call(0).promise;

    // A layer that skips the second time has not looked at the calls inside it. Only a running layer can start the
    // next depth, so each call is final by the time that we reach it.
    for (const call of this.#calls) {
      const value = await call.promise;
      // Such a value makes the task dead, as it would without middleware.
      if (call.hasUnfinishedWork) result = value;
    }
    return result;
  }

  #call(depth: number): Call {
    const previous = this.#calls[depth];
    const call = this.#calls[depth] = { state: "running", hasUnfinishedWork: false } as Call;
    call.promise = markHandled(this.#track(call, depth, previous));
    return call;
  }

  async #track(call: Call, depth: number, previous: Call | undefined): Promise<unknown> {
    const layer = this.#layers[depth];
    const handler = this.#handler;
    this.#updateDepth();
    try {
      if (previous?.state === "running") {
        await previous.promise.catch(() => {});
        const isStillWanted = this.#calls[depth] === call && !this.#attempt.hasReturned;
        if (!isStillWanted) throw invalid("next() was given up while it waited for an earlier run of the handler");
      }

      // Even a success may have to be repeated, as when the middleware's transaction has failed to commit.
      if (previous) this.#attempt.dropFollowUps(depth);
      const value = throwIfError(await (layer ? this.#runLayer(layer, depth) : handler(this.#task)));
      call.hasUnfinishedWork = hasUnfinishedWork(value);
      call.state = "succeeded";
      return value;
    } catch (error) {
      call.state = "failed";
      throw error;
    } finally {
      this.#updateDepth();
    }
  }

  async #runLayer(layer: Middleware, depth: number): Promise<unknown> {
    let inner = undefined as Call | undefined;
    let hasReturned = false;

    const next = () => {
      if (hasReturned || this.#attempt.hasReturned) {
        return markHandled(Promise.reject(invalid("next() was called, but the middleware has already returned")));
      }
      inner = this.#call(depth + 1);
      return inner.promise;
    };

    let value;
    try {
      value = throwIfError(await layer(this.#task, next));
    } finally {
      hasReturned = true;
    }

    // Only middleware that has seen the handler succeed can replace its result.
    if (inner) return inner.state === "succeeded" && value !== undefined ? value : await inner.promise;

    // `condition && next()` gives a falsy value, and `return next` a function.
    const isSkippedOnPurpose = value === null || Boolean(value) && typeof value !== "function";
    if (isSkippedOnPurpose) return value;
    throw invalid("the middleware returned without calling next(); to skip the handler, return a result such as null");
  }

  /** All calls share one task object, so a follow-up counts for the deepest call that is running. */
  #updateDepth(): void {
    this.#attempt.depth = this.#calls.findLastIndex(({ state }) => state === "running");
  }
}

/** `return new Retry(…)` can only have meant `throw`. */
function throwIfError(value: unknown): unknown {
  if (isError(value)) throw value;
  return value;
}

/** Keeps a rejection that the middleware ignores from ending the process. The attempt reports it instead. */
function markHandled<T>(promise: Promise<T>): Promise<T> {
  promise.catch(() => {});
  return promise;
}
