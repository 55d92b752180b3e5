// What the two threads of a worker process tell each other.
//
// Handlers run on the main thread, and may block it for longer than a lease. So the stream lives on a thread of its
// own, with all that must survive a change of host. The host decides what to begin and what to stop (ADR-0054).
//
//     main thread                                stream's thread
//     workers.ts  all workers of a client  <-->  thread.ts  its entry
//     consumer.ts one handler's slots           runs.ts    the runs, until they are confirmed
//     task.ts     what a handler sees            stream.ts  the connection                      <-->  a host
//
// A blocked main thread reads no messages, so a message cannot take a run back from it. `Claims` does that.

import type { Failure } from "../failures.ts";
import type { Target } from "../net/target.ts";
import type { Delivery, HandlerSpec, Outcome } from "./wire.ts";

/** What the stream's thread gets when it starts. */
export interface Setup {
  target: Target;
  addresses: string[];
  cluster: string;
  machine: string;
  pid: number;
  claims: SharedArrayBuffer;
}

/** A run for the main thread. A host may use the number of a run again, so the threads name it by a serial. */
export interface Offer {
  serial: number;
  task: Delivery;
}

export type ToThread =
  | { kind: "setup"; setup: Setup }
  | { kind: "handler"; spec: HandlerSpec }
  | { kind: "begun"; serial: number }
  | { kind: "progress"; serial: number; text: string }
  | { kind: "finished"; serial: number; outcome: Outcome }
  | { kind: "cluster"; cluster: string }
  | { kind: "pong" }
  | { kind: "goodbye" };

export type ToMain =
  | { kind: "offers"; reply: Uint8Array; firstSerial: number }
  | { kind: "stop"; handler: number; serial: number; reason: number }
  | { kind: "ready"; handler: number }
  | { kind: "ended"; handler: number; failure?: Failure }
  | { kind: "failed"; failure: Failure }
  | { kind: "warning"; text: string }
  | { kind: "cluster"; cluster: string }
  | { kind: "ping" }
  | { kind: "gone" };

// More runs than this are never offered within the 200 ms that one may wait.
const SLOTS = 1 << 16;

/**
 * Decides in shared memory who gets a run that has not begun: the main thread, to begin it, or the stream's thread, to
 * give it back. So a task that was cancelled while the event loop was blocked does not begin afterwards.
 */
export class Claims {
  readonly memory: SharedArrayBuffer;
  readonly #slots: Int32Array;

  constructor(memory = new SharedArrayBuffer(SLOTS * Int32Array.BYTES_PER_ELEMENT)) {
    this.memory = memory;
    this.#slots = new Int32Array(memory);
  }

  /** Makes a run available. Returns false if its slot is still in use. */
  offer(serial: number): boolean {
    return Atomics.compareExchange(this.#slots, serial % SLOTS, 0, round(serial)) === 0;
  }

  /** Returns true for only one caller. */
  take(serial: number): boolean {
    return Atomics.compareExchange(this.#slots, serial % SLOTS, round(serial), 0) === round(serial);
  }
}

/** Tells the runs apart that use the same slot. It is never zero. */
function round(serial: number): number {
  return Math.floor(serial / SLOTS) + 1;
}
