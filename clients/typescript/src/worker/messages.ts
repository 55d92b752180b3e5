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
// A message also costs more than an empty handler, so plain acks go through an `AckRing` instead.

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
  acks: SharedArrayBuffer;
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
  | { kind: "acks" }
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

// If the stream's thread falls this far behind, further acks are sent as messages. It must be a power of two.
const RING_ACKS = 1 << 12;
// The words before the entries. The first two count acks, and wrap around.
const ADDED = 0;
const TAKEN = 1;
const IS_WAKING = 2;
const HEADER_WORDS = 4;
const HEADER_BYTES = HEADER_WORDS * Int32Array.BYTES_PER_ELEMENT;

/**
 * Passes acks that have only a serial and a run time from the main thread to the stream's thread, in shared memory. One
 * message wakes that thread for all of them. Unlike a batch of messages, this holds nothing back if a handler blocks.
 */
export class AckRing {
  readonly memory: SharedArrayBuffer;
  readonly #header: Int32Array;
  readonly #entries: Float64Array;

  constructor(memory = new SharedArrayBuffer(HEADER_BYTES + RING_ACKS * 2 * Float64Array.BYTES_PER_ELEMENT)) {
    this.memory = memory;
    this.#header = new Int32Array(memory, 0, HEADER_WORDS);
    this.#entries = new Float64Array(memory, HEADER_BYTES);
  }

  /** Adds an ack, and returns false if there is no room. */
  add(serial: number, runMicros: number): boolean {
    const added = Atomics.load(this.#header, ADDED);
    if ((added - Atomics.load(this.#header, TAKEN) | 0) === RING_ACKS) return false;

    const at = (added & RING_ACKS - 1) * 2;
    this.#entries[at] = serial;
    this.#entries[at + 1] = runMicros;
    Atomics.store(this.#header, ADDED, added + 1);
    return true;
  }

  /** Returns whether the caller must wake the other thread, because no earlier message will. Call it after `add`. */
  claimWakeUp(): boolean {
    return Atomics.exchange(this.#header, IS_WAKING, 1) === 0;
  }

  /** Removes all acks. */
  drain(onAck: (serial: number, runMicros: number) => void): void {
    // This comes first, so that an ack which we miss causes another wake-up.
    Atomics.store(this.#header, IS_WAKING, 0);

    const added = Atomics.load(this.#header, ADDED);
    for (let next = Atomics.load(this.#header, TAKEN); next !== added; next = next + 1 | 0) {
      const at = (next & RING_ACKS - 1) * 2;
      onAck(this.#entries[at]!, this.#entries[at + 1]!);
    }
    Atomics.store(this.#header, TAKEN, added);
  }
}
