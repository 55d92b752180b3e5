// Turns whatever a handler returns or throws into a verdict that the server accepts.
//
// The exported functions never throw. They call code that we do not know, such as getters and `toJSON`.

import { inspect } from "node:util";
import { registerClasses } from "../classes.ts";
import { bytes, encodeNotStored, text } from "../codec.ts";
import { type Duration, toMillis } from "../duration.ts";
import { checkOptions, invalid, refuseUnknown } from "../failures.ts";
import { isError, isPlainObject, isThenable, kindOf, pathStep, writeJson } from "../json.ts";
import { Stopped } from "./task.ts";
import { cutMiddle, TEXT_LENGTH, TRACE_LENGTH } from "./texts.ts";
import type { Verdict } from "./wire.ts";

// The server's limits. Delays are often computed, as from a header Retry-After.
const RESULT_BYTES_MAX = 64 << 10;
const SLOW_GROUP_MAX_MS = 86_400_000;
const DELAY_MAX_MS = 3650 * 86_400_000;
// Causes can form a circle.
const CAUSES_MAX = 8;
// The signals that stop a worker, and the exit codes with which a shell reports them.
const TERMINATIONS = ["SIGTERM", "SIGINT", 143, 130];
// A handler that returns one of these has meant it as its result, or has not run at all.
const UNSTORABLE_KIND = /^(Map|Set|ArrayBuffer|Symbol|\w*Function)$/;
// These do their work only when somebody iterates over them.
const LAZY_KIND = /(Generator|Iterator Helper)$/;

/** The options of {@link Retry}. */
export interface RetryOptions {
  /** When to try again, whatever the retry policy says. */
  after?: Duration;
  /** Also holds back the other tasks of the same group, at most for a day. */
  slowGroup?: Duration;
  /** The error behind it, whose stack trace is stored too. */
  cause?: unknown;
}

/** Throw this in a handler: the attempt has failed, and you decide when the next one comes. */
export class Retry extends Error {
  /** Always `Retry`. */
  override readonly name = "Retry";
  /** When to try again. */
  readonly afterMs?: number;
  /** How long to hold back the group. */
  readonly slowGroupMs?: number;

  /**
   * Creates it: `new Retry("too many requests", { after: "1m" })`. An error in place of the options becomes the cause,
   * and its own `after` and `slowGroup` apply.
   */
  constructor(message: string, optionsOrCause: RetryOptions | Error = {}) {
    const options: RetryOptions = isError(optionsOrCause) ? retryOptionsOf(optionsOrCause) : optionsOrCause;
    super(message, options);
    const isOptions = typeof message === "object" && "after" in Object(message);
    if (isOptions) throw invalid(`the message comes first, as in new Retry("busy", { after: "1m" })`);
    const { after, slowGroup, cause: _, ...rest } = checkOptions(options);
    refuseUnknown(rest);

    this.afterMs = atMost(toMillis("after", after), DELAY_MAX_MS);
    this.slowGroupMs = atMost(toMillis("slowGroup", slowGroup), SLOW_GROUP_MAX_MS);
  }
}

function retryOptionsOf(error: Error & RetryOptions): RetryOptions {
  return { after: error.after, slowGroup: error.slowGroup, cause: error };
}

/** Throw this in a handler: the task would fail every time, so it is dead at once. */
export class Reject extends Error {
  /** Always `Reject`. */
  override readonly name = "Reject";
}

/** Throw this in a handler: give the task back to its queue. That is no failure. */
export class Release extends Error {
  /** Always `Release`. */
  override readonly name = "Release";
  /** When to deliver it again. */
  readonly afterMs?: number;

  /** Creates it: `new Release()`, or `new Release({ after: "1m" })`. */
  constructor(options: { after?: Duration } = {}) {
    super("the task was given back");
    const { after, ...rest } = checkOptions(options);
    refuseUnknown(rest);
    this.afterMs = atMost(toMillis("after", after), DELAY_MAX_MS);
  }
}

registerClasses({ Retry, Reject, Release });

/** @internal */
export function returned(value: unknown): Verdict {
  if (value === undefined) return { verdict: "ack" };
  try {
    const result = ArrayBuffer.isView(value) ? bytes.encode(value as Uint8Array) : encodeResult(value);
    checkResultSize(result);

    // A view would take all of its buffer to the other thread.
    return { verdict: "ack", result: result.slice() };
  } catch (error) {
    // The work is done, so the task must not run again. But somebody may be waiting for the result.
    const reason = `the handler succeeded, but its result cannot be stored: ${describe(error).slice(0, 300)}. ` +
      "Return nothing, or up to 64 KiB of JSON or bytes. Do not redrive this task unless it may run twice";
    return { verdict: "nack", reason, dead: true };
  }
}

/**
 * Returns a result's JSON, or a notice if JSON would lose a part of it. Short arrow functions often return such values
 * by accident, as `(task) => fetch(url)` does. Version 0.2.0 acknowledged their tasks, so we must too.
 */
function encodeResult(value: unknown): Uint8Array {
  try {
    return text.encode(writeJson(value, "result"));
  } catch (error) {
    // We must visit all promises, and not only the first.
    const [unfinished] = [...findUnfinishedWork(value, "result", new Set())];
    if (unfinished) throw unfinished;
    if (UNSTORABLE_KIND.test(kindOf(value))) throw error;

    // A cycle or an oversized result makes the task dead, whatever else is wrong with it.
    const lossyJson = JSON.stringify(value, (_, each) => typeof each === "bigint" ? String(each) : each);
    checkResultSize(text.encode(lossyJson ?? ""));
    return encodeNotStored(describe(error).replace(/^TypeError: /, ""));
  }
}

/**
 * Returns whether `returned` would refuse a value for its unfinished work, and marks its promises as handled.
 * @internal
 */
export function hasUnfinishedWork(value: unknown): boolean {
  try {
    // A `toJSON` may leave out what we have found.
    return [...findUnfinishedWork(value, "result", new Set())].length > 0 && returned(value).verdict !== "ack";
  } catch {
    // A getter has thrown, which matters only if this value is stored.
    return false;
  }
}

/**
 * Describes the promises and lazy iterators in a result, and keeps the promises' rejections from ending the process.
 * It looks only inside collections and plain objects, because a library's object may hold a promise for its own use.
 */
function* findUnfinishedWork(value: unknown, path: string, visited: Set<unknown>): Generator<string> {
  if (isThenable(value)) {
    // Other thenables, such as query builders, would start their work if we subscribed to them.
    if (kindOf(value) === "Promise") value.then(undefined, () => {});
    yield `${path} is a promise, so its work may be unfinished; await it first`;
  } else if (LAZY_KIND.test(kindOf(value))) {
    yield `${path} is a lazy iterator, so its work may not have run; iterate over it first`;
  } else if (typeof value === "object" && !visited.has(value)) {
    visited.add(value);
    for (const [key, member] of membersOf(value)) yield* findUnfinishedWork(member, path + pathStep(key), visited);
  }
}

/** A Map counts as a list of pairs. */
function membersOf(value: unknown): Iterable<[string | number, unknown]> {
  if (Array.isArray(value)) return value.entries();
  if (["Map", "Set"].includes(kindOf(value))) return Array.from(value as Iterable<unknown>).entries();
  return isPlainObject(value) ? Object.entries(value as object) : [];
}

function checkResultSize({ length }: Uint8Array): void {
  if (length > RESULT_BYTES_MAX) throw `it has ${length} bytes, and the limit is ${RESULT_BYTES_MAX}`;
}

/** @internal */
export function threw(error: unknown): Verdict {
  try {
    if (error instanceof Release) return { verdict: "release", delayMs: error.afterMs || undefined };

    const causes = causesOf(error);
    // Only stacks, since the other fields of an error often have a whole request with its secrets.
    const stacks = causes.map(stackOf).join("\nCaused by: ");
    const nack = { verdict: "nack", reason: describe(error), stackTrace: cutMiddle(stacks, TRACE_LENGTH) } as const;

    if (error instanceof Reject) return { ...nack, dead: true };
    if (error instanceof Retry) return { ...nack, delayMs: error.afterMs, slowGroupMs: error.slowGroupMs };

    // Node's functions wrap the reason of a signal in an error of their own.
    return causes.some((cause) => cause instanceof Stopped) ? { verdict: "release" } : nack;
  } catch {
    return { verdict: "nack", reason: describe(error) };
  }
}

/**
 * Returns whether an error says that SIGTERM or SIGINT has ended a child process. A terminal or a service manager sends
 * these to a worker and all its children at once. So if the worker is stopping too, the task is not at fault.
 * @internal
 */
export function isFromTerminatedChild(error: unknown): boolean {
  try {
    return causesOf(error).some((cause) => {
      // `exec` reports the exit code in `code`, `execSync` in `status`, and libraries such as execa in `exitCode`.
      const { signal, code, status, exitCode } = Object(cause);
      return [signal, code, status, exitCode].some((how) => TERMINATIONS.includes(how));
    });
  } catch {
    return false;
  }
}

/** Returns an error and its causes. */
function causesOf(error: unknown): unknown[] {
  const causes = [];
  for (let next = error; next && causes.length < CAUSES_MAX; next = Object(next).cause) causes.push(next);
  return causes;
}

/** A stack lacks the message if that was changed later, and sometimes in Bun. */
function stackOf(error: unknown): string {
  const { stack, message = "" } = Object(error);
  if (typeof stack !== "string") return describe(error);
  return stack.includes(message) ? stack : `${describe(error)}\n${stack}`;
}

function describe(error: unknown): string {
  try {
    if (error instanceof Reject || error instanceof Retry) return (error.message || error.name).slice(0, TEXT_LENGTH);
    const hasText = typeof error === "string" || Object(error).stack;
    return (hasText ? String(error) : inspect(error, { depth: 0 })).slice(0, TEXT_LENGTH);
  } catch {
    return "(the error cannot be shown)";
  }
}

function atMost(ms: number | undefined, most: number): number | undefined {
  return ms && Math.min(ms, most);
}
