// Runs handlers in unit tests. It makes up a delivery, and passes it through the same code as a worker does.

import { anyValue, bytes, checkCodec, type Codec, fromBase64, json } from "../codec.ts";
import { decodeNotStored, decodePayload, stringFormatOf } from "../codec.ts";
import { checkOptions, refuseUnknown } from "../failures.ts";
import { BATCH_LABEL, splitLabels } from "../labels.ts";
import type { PreparedTask } from "../steps.ts";
import { execute } from "./execute.ts";
import { checkHandler, checkMiddleware } from "./options.ts";
import { Attempt, type Handler, type Middleware, type Task } from "./task.ts";

/** The options of {@link runHandler}: what the handler sees in its task, and how its worker would be set up. */
export interface RunOptions<T> extends Partial<Omit<Task, "data" | "progress" | "log" | "followUp">> {
  /** The codec of the queue. */
  codec?: Codec<T>;
  /** The middleware of the client. */
  middleware?: Middleware | readonly Middleware[];
}

/** What a worker would have reported about an attempt. */
export interface HandlerRun<R> {
  /** What becomes of the task. A failure means `retry`, unless it is a `Reject` or the last attempt. */
  readonly outcome: "done" | "retry" | "dead" | "released";
  /** If the task is done: its result, as a producer would read it. */
  readonly result?: R;
  /** What the handler has thrown, or why its payload was refused or its result was not stored. */
  readonly error?: unknown;
  /** The tasks that z4 would create. There are none unless the task is done. */
  readonly followUps: FollowUp[];
  /** The last progress report, or empty. */
  readonly progress: string;
  /** The lines from `task.log`. */
  readonly log: string;
}

/** A task that a handler has passed to `task.followUp`. */
export interface FollowUp {
  /** The name of its queue. */
  readonly queue: string;
  /** Its data as the default codec reads it, or its bytes if that fails. */
  readonly data: unknown;
  /** The options that were set, as in the JSON API: `{ type: "receipt", delay: "3600.000s" }`. */
  readonly options: Record<string, unknown>;
}

/**
 * Runs a handler once, without a server. The data is encoded and decoded first, as on its way through a queue.
 *
 * ```ts
 * const { outcome, error } = await runHandler(sendMail, { to: "ann" }, { isLastAttempt: true });
 * ```
 */
export async function runHandler<T, R>(
  handler: Handler<T, R>,
  data: NoInfer<T>,
  options: RunOptions<T> = {},
): Promise<HandlerRun<R>> {
  const { codec = anyValue as Codec<T>, middleware, ...fields } = checkOptions(options);
  checkHandler(handler);
  checkCodec(codec);
  checkMiddleware(middleware);

  const defaults = makeTask(data);
  refuseUnknown(Object.fromEntries(Object.entries(fields).filter(([name]) => !(name in defaults))));
  const given = { ...defaults, ...fields };

  const payload = new Uint8Array(bytes.encode(codec.encode(data)));
  const metadata = given.batch ? { ...given.metadata, [BATCH_LABEL]: given.batch } : given.metadata;
  const stringFormat = stringFormatOf(codec, data, payload);
  const delivery = { ...given, metadata, payload, stringFormat, handler: 0, hasTimeLimit: false };

  let progress = "";
  const attempt = new TestAttempt((text) => progress = text, fields);
  const processor = { handler: handler as Handler, codec, middleware };
  const { verdict, value, error } = await execute(processor, attempt, delivery, given.stopping);
  attempt.flush();

  const run = { result: undefined, error, followUps: [], progress, log: attempt.logged };
  switch (verdict.verdict) {
    case "ack": {
      const followUps = attempt.followUps.map(({ prepared }) => readFollowUp(prepared));
      const notice = decodeNotStored(verdict.result);
      if (notice) return { ...run, outcome: "done", error: new Error(notice), followUps };

      const stored = verdict.result ?? new Uint8Array();
      const result = (ArrayBuffer.isView(value) ? new Uint8Array(stored) : json().decode(stored)) as R;
      return { ...run, outcome: "done", result, followUps };
    }
    case "nack": {
      const outcome = verdict.dead || given.isLastAttempt ? "dead" : "retry";
      return { ...run, outcome, error: error ?? new Error(verdict.reason) };
    }
    case "release":
      return { ...run, outcome: "released" };
  }
}

/** Returns a first delivery that no server knows, to call a handler with: `makeTask(mail, { isLastAttempt: true })`. */
export function makeTask<T>(data: T, fields: Partial<Task<T>> = {}): Task<T> {
  const now = new Date();
  const never = new AbortController().signal;
  const names = { id: "0".repeat(26), queue: "test", type: "", key: "", group: "", metadata: {} };
  const origin = { batch: undefined, batchCounts: undefined, deadLetter: undefined };
  const delivery = { priority: 128, createdAt: now, deliverAt: now, deliveries: 1, failures: 0, token: 1n };
  const attempt = { isLastAttempt: false, signal: never, stopping: never, progress() {}, log() {}, followUp() {} };
  return { data, ...names, ...origin, ...delivery, ...attempt, ...fields };
}

/** Lets a test set the fields that a worker derives, such as `signal` and `batchCounts`. */
class TestAttempt extends Attempt {
  readonly #fields: object;

  constructor(report: (progress: string) => void, fields: object) {
    super(report);
    this.#fields = fields;
  }

  override task(...args: Parameters<Attempt["task"]>): Task {
    return { ...super.task(...args), ...this.#fields };
  }
}

function readFollowUp({ queue, task }: PreparedTask): FollowUp {
  const { payload, metadata: labels, ...options } = { ...task };
  const { metadata, stringFormat } = splitLabels(labels as Record<string, string> | undefined);
  if (Object.keys(metadata).length) options.metadata = metadata;

  const encoded = fromBase64(payload as string);
  try {
    return { queue, data: decodePayload(anyValue, encoded, stringFormat), options };
  } catch {
    return { queue, data: encoded, options };
  }
}
