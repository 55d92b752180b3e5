// The messages of workers.proto. The numbers of the fields are those of that file, and never change.

import { Buffer } from "node:buffer";
import type { Failure } from "../failures.ts";
import { splitLabels } from "../labels.ts";
import { Message, Writer } from "../net/protobuf.ts";

// gRPC puts a flag for compression and a size in front of each message.
const HEADER_BYTES = 5;
// Twice what a host sends. A larger size means that something else is talking to us.
const REPLY_BYTES_MAX = 8 << 20;

/** `z4.v1.StopReason`. */
export const STOP = { cancelled: 1, expired: 2, timeLimit: 3, leaseLost: 4, paused: 5, abandoned: 6 } as const;

export interface Open {
  id: string;
  epoch: number;
  machine: string;
  pid: number;
  runs: Iterable<{ number: number; ticket: Uint8Array; stopped: number }>;
}

export interface HandlerSpec {
  number: number;
  sources: { queue: string; rank?: number; weight?: number }[];
  concurrency: number;
  hold?: number;
  name?: string;
  leaseMs?: number;
  draining?: boolean;
  taskTypes?: string[];
}

export type Verdict =
  | { verdict: "ack"; result?: Uint8Array; followUps?: Uint8Array[] }
  | { verdict: "nack"; reason: string; stackTrace?: string; dead?: boolean; delayMs?: number; slowGroupMs?: number }
  | { verdict: "release"; delayMs?: number; unstarted?: boolean };

export type Outcome = Verdict & { runMicros?: number; log?: string };
export type Reply = ReturnType<typeof readReply>;
export type Begin = ReturnType<typeof readBegin>;
export type Delivery = ReturnType<typeof readDelivery>;

/** A `WorkRequest`. Protobuf allows fields in any order, so it simply grows. An empty one is a sign of life. */
export class Request {
  readonly #out = new Writer();

  get length(): number {
    return this.#out.length;
  }

  open({ id, epoch, machine, pid, runs }: Open): void {
    const out = this.#out;
    out.message(1, () => {
      out.string(1, id).uint(2, epoch).string(3, machine).uint(4, pid).uint(6, 1); // allows_quiet
      for (const run of runs) out.message(5, () => out.uint(1, run.number).bytes(2, run.ticket).uint(3, run.stopped));
    });
  }

  /** All our handlers are buffered. */
  handler(spec: HandlerSpec): void {
    const out = this.#out;
    out.message(2, () => {
      out.uint(1, spec.number);
      for (const { queue, rank, weight } of spec.sources) {
        out.message(2, () => out.string(1, queue).uint(2, rank).uint(3, weight));
      }
      out.uint(3, spec.concurrency).uint(4, spec.hold).string(5, spec.name).duration(6, spec.leaseMs);
      out.uint(8, spec.draining).uint(9, true).strings(11, spec.taskTypes ?? []);
    });
  }

  begun(run: number): void {
    this.#out.element(3, run);
  }

  progress(run: number, text: string): void {
    this.#out.message(4, () => this.#out.uint(1, run).string(2, text));
  }

  finished(run: number, outcome: Outcome): void {
    const out = this.#out;
    out.message(5, () => {
      out.uint(1, run).uint(7, outcome.runMicros).string(8, outcome.log);
      if (outcome.verdict === "ack") {
        out.message(3, () => {
          out.bytes(1, outcome.result);
          for (const followUp of outcome.followUps ?? []) out.bytes(2, followUp);
        });
      } else if (outcome.verdict === "nack") {
        out.message(4, () => {
          out.duration(1, outcome.delayMs).string(2, outcome.reason).uint(3, outcome.dead);
          out.duration(4, outcome.slowGroupMs).string(5, outcome.stackTrace);
        });
      } else {
        out.message(5, () => out.duration(1, outcome.delayMs).uint(2, outcome.unstarted));
      }
    });
  }

  goodbye(): void {
    this.#out.uint(6, true);
  }

  frame(): Uint8Array {
    const header = Buffer.alloc(HEADER_BYTES);
    header.writeUInt32BE(this.length, 1);
    return Buffer.concat([header, this.#out.finish()]);
  }
}

/** Puts the replies of a stream together from pieces of any size. */
export class Replies {
  #pieces: Uint8Array[] = [];
  #length = 0;
  /** Joining the pieces before there are so many bytes would copy a large message again and again. */
  #needed = HEADER_BYTES;

  /** Returns the replies that are complete now. Throws if they are not valid. */
  add(piece: Uint8Array): Reply[] {
    this.#pieces.push(piece);
    this.#length += piece.length;
    if (this.#length < this.#needed) return [];

    const replies = [];
    let data = Buffer.concat(this.#pieces);
    while (data.length >= (this.#needed = frameSize(data))) {
      replies.push(readReply(new Uint8Array(data.subarray(HEADER_BYTES, this.#needed))));
      data = data.subarray(this.#needed);
    }

    this.#pieces = [data];
    this.#length = data.length;
    return replies;
  }
}

/** Reads the tasks of a reply. The main thread does this, which is faster than to copy objects between threads. */
export function readDeliveries(reply: Uint8Array): Delivery[] {
  return new Message(reply).messages(2).map(readDelivery);
}

function frameSize(data: Buffer): number {
  if (data.length < HEADER_BYTES) return HEADER_BYTES;
  const size = data.readUInt32BE(1);
  if (data[0] !== 0 || size > REPLY_BYTES_MAX) throw new Error("its answer is not gRPC");
  return HEADER_BYTES + size;
}

function readReply(data: Uint8Array) {
  const reply = new Message(data);
  return {
    data,
    ready: reply.uints(1),
    begin: reply.messages(2).map(readBegin),
    stop: reply.messages(3).map((stop) => ({ run: stop.uint(1), reason: stop.uint(2) })),
    confirmed: reply.uints(4),
    lost: reply.uints(5),
    ended: reply.messages(6).map((ended) => ({
      handler: ended.uint(1),
      failure: ended.has(2) ? readFailure(ended.message(2)) : undefined,
    })),
    warnings: reply.strings(7),
    spreadMs: reply.has(8) ? reply.millis(8) : undefined,
    quietMs: reply.uint(11) * 1000,
  };
}

/** Bytes are copied, so that a long task does not hold on to the whole reply. */
function readBegin(begin: Message) {
  const id = begin.message(4).string(1);
  return { run: begin.uint(1), handler: begin.uint(2), id, ticket: begin.bytes(5).slice() };
}

function readDelivery(begin: Message) {
  const task = begin.message(4);
  const labels = Object.fromEntries(task.messages(4).map((entry) => [entry.string(1), entry.string(2)]));
  const { metadata, stringFormat } = splitLabels(labels);
  return {
    handler: begin.uint(2),
    queue: begin.string(3),
    id: task.string(1),
    token: task.bigint(2),
    payload: task.bytes(3).slice(),
    metadata,
    stringFormat,
    priority: task.uint(5),
    deliverAt: new Date(task.millis(6)),
    createdAt: new Date(task.millis(7)),
    deliveries: task.uint(9),
    failures: task.uint(10),
    key: task.string(11),
    group: task.string(12),
    hasTimeLimit: task.uint(15) !== 0,
    type: task.string(16),
    isLastAttempt: task.uint(17) !== 0,
  };
}

function readFailure(failure: Message): Failure {
  return { code: failure.uint(1), reason: failure.string(2), message: failure.string(3), field: failure.string(5) };
}
