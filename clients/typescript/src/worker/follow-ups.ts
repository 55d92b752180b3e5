// Writes follow-ups as protobuf, for the stream. They come in the form of the JSON API, as all new tasks do.
//
// For a push, the server checks the types of the values. Here we must, because protobuf would hide a wrong one.

import { fromBase64 } from "../codec.ts";
import { millisOf } from "../duration.ts";
import { invalid } from "../failures.ts";
import { Writer } from "../net/protobuf.ts";
import type { TaskOptions } from "../options.ts";
import type { PreparedTask } from "../steps.ts";

type Write = (out: Writer, field: number, value: unknown, name: string) => void;
type Fields<Name extends string = string> = Record<Name, [number, Write]>;

// In the order of their numbers.
const KEY_POLICIES = ["UNSPECIFIED", "FAIL", "KEEP", "REPLACE", "DEBOUNCE", "COALESCE"];

const bytes: Write = (out, field, value) => out.bytes(field, fromBase64(value as string));
const duration: Write = (out, field, value) => out.duration(field, Math.round(millisOf(value as string)!));
const time: Write = (out, field, value) => out.duration(field, Math.max(Date.parse(value as string), 0));

const string: Write = (out, field, value, name) => {
  if (typeof value !== "string") throw invalid(`${name} cannot be ${value}; give a string`, name);
  if (!value.isWellFormed()) throw invalid(`${name} is not valid Unicode`, name);
  out.string(field, value);
};

const uint: Write = (out, field, value, name) => {
  if (value !== Number(value) >>> 0) throw invalid(`${name} cannot be ${value}; give a whole number from 0`, name);
  out.optional(field, value);
};

const labels: Write = (out, field, value, name) => {
  if (typeof value !== "object") throw invalid(`${name} must be like { user: "u1" }`, name);
  for (const [key, text] of Object.entries(value!)) {
    if (text !== undefined) out.message(field, () => string(out.string(1, key), 2, text, `${name}.${key}`));
  }
};

const keyPolicy: Write = (out, field, value, name) => {
  const number = KEY_POLICIES.findIndex((policy) => value === `KEY_POLICY_${policy}`);
  if (number < 0) throw invalid(`${name} can be fail, keep, replace, debounce or coalesce`, name);
  out.uint(field, number);
};

const message = (fields: Fields): Write => (out, field, value) => {
  out.message(field, () => {
    for (const [name, [number, write]] of Object.entries(fields)) {
      const inner = Object(value)[name];
      if (inner !== undefined && inner !== null) write(out, number, inner, name);
    }
  });
};

const RETRY: Fields = {
  initialDelay: [1, duration],
  maxDelay: [2, duration],
  multiplierPercent: [3, uint],
  jitterPercent: [4, uint],
};

const NEW_TASK: Fields<"payload" | Exclude<keyof TaskOptions, "after" | "onFailure" | "batch">> = {
  payload: [1, bytes],
  metadata: [2, labels],
  deliverAt: [3, time],
  delay: [4, duration],
  priority: [5, uint],
  maxAttempts: [6, uint],
  retry: [7, message(RETRY)],
  ttl: [8, duration],
  requestId: [9, string],
  key: [10, string],
  keyPolicy: [11, keyPolicy],
  group: [12, string],
  keyWindow: [13, duration],
  timeLimit: [17, duration],
  keep: [18, duration],
  keyMaxWait: [19, duration],
  type: [20, string],
};

/** Returns a `z4.v1.FollowUp`. */
export function writeFollowUp(prepared: PreparedTask): Uint8Array {
  if (!prepared?.task) throw invalid("make the follow-up with queue.prepare(data)");

  const out = new Writer();
  string(out, 1, prepared.queue, "queue");
  message(NEW_TASK)(out, 2, prepared.task, "task");
  // A view would take all of its buffer to the other thread.
  return out.finish().slice();
}
