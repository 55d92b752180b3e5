// Runs a handler inside its middleware, and turns what happens into a verdict. Workers and `runHandler` share this.
//
// The compiler can't tell whether middleware awaits `next`, returns its result or throws its error again. So we keep
// track of the handler ourselves: a task is acknowledged only if its handler has succeeded or was skipped.

import { type Codec, decodePayload } from "../codec.ts";
import { invalid } from "../failures.ts";
import { isError, isThenable } from "../json.ts";
import { returned, threw } from "./outcome.ts";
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
    const value = throwIfError(await (middleware ? wrapHandler(handler, [middleware].flat(), attempt) : handler)(task));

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

/** Each layer treats the layers inside it as its handler, so none can hide the failure of another. */
function wrapHandler(handler: Handler, layers: Middleware[], attempt: Attempt): Handler {
  return layers.reduceRight<Handler>((inner, layer) => (task) => runMiddleware(layer, inner, task, attempt), handler);
}

async function runMiddleware(middleware: Middleware, handler: Handler, task: Task, attempt: Attempt): Promise<unknown> {
  let call: Promise<unknown> | undefined;
  let state = "not called" as "not called" | "running" | "succeeded" | "failed";
  let isTooLate = false;
  // The positions of the follow-ups that the last call has added. The others are the middleware's own.
  let followUpsStart = 0;
  let followUpsEnd = 0;

  async function callHandler(): Promise<unknown> {
    attempt.dropFollowUps(followUpsStart, followUpsEnd);
    followUpsStart = attempt.followUps.length;
    state = "running";
    try {
      const result = throwIfError(await handler(task));
      state = "succeeded";
      return result;
    } catch (error) {
      state = "failed";
      throw error;
    } finally {
      followUpsEnd = attempt.followUps.length;
    }
  }

  function next(): Promise<unknown> {
    if (isTooLate) {
      return markHandled(Promise.reject(invalid("next() was called, but the middleware has already returned")));
    }

    // Even a success may have to be repeated, as when the middleware's transaction has failed to commit.
    if (!call || state !== "running") call = markHandled(callHandler());
    return call;
  }

  let value;
  try {
    value = throwIfError(await middleware(task, next));
  } finally {
    isTooLate = true;
  }

  if (!call) {
    // `condition && next()` gives a falsy value, and `return next` a function.
    const isSkippedOnPurpose = value === null || Boolean(value) && typeof value !== "function";
    if (isSkippedOnPurpose) return value;
    throw invalid("the middleware returned without calling next(); to skip the handler, return a result such as null");
  }

  // Only middleware that has seen the handler succeed can replace its result.
  return state === "succeeded" && value !== undefined ? value : await call;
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
