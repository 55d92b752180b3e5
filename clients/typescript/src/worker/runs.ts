// The handlers and runs of a process, as the stream's thread knows them. This does no I/O.
//
// A run is offered to the main thread, which may begin it. It gets an outcome, and is kept until a host has confirmed
// that. If the main thread does not begin it in time, we give it back, and ask for no more until that thread answers.

import type { Failure } from "../failures.ts";
import type { Claims, ToMain } from "./messages.ts";
import { type Begin, type HandlerSpec, type Open, type Outcome, type Reply, Request, STOP } from "./wire.ts";

// How long a run may wait before another worker should get it (workers.proto).
const OFFER_MS = 200;
// How long a closing handler waits for the next confirmation. That outlasts an election, or a proxy that needs
// ten seconds to restart.
const CONFIRM_MS = 15_000;
// A message of this size is full. It is small, because its host sees none of it until all of it has arrived.
const REQUEST_BYTES = 64 << 10;
/** The host is silent until it has the first message, which must therefore pass a slow link within seconds. */
const GREETING_BYTES_MAX = 32 << 10;

const UNSTARTED: Outcome = { verdict: "release", unstarted: true };

interface Run {
  readonly number: number;
  readonly serial: number;
  readonly handler: number;
  readonly id: string;
  readonly ticket: Uint8Array;
  readonly offeredAt: number;
  stopped: number;
  /** Only for a run with a time limit. */
  hasBegun: boolean;
  progress: string;
  outcome: Outcome | undefined;
  // What the present host knows.
  isBegunSent: boolean;
  sentProgress: string;
}

interface Handler {
  spec: HandlerSpec;
  readonly runs: Set<Run>;
  /** Set when it is draining and all its runs have outcomes. */
  giveUpAt?: number;
}

export class Runs {
  /** `WorkReply.spread`. */
  spreadMs = 0;

  readonly #claims: Claims;
  readonly #tell: (message: ToMain) => void;
  readonly #handlers = new Map<number, Handler>();
  readonly #draining = new Set<Handler>();
  readonly #byNumber = new Map<number, Run>();
  readonly #bySerial = new Map<number, Run>();
  /** Runs that may not have begun, oldest first. */
  readonly #offered = new Set<Run>();
  // What the host must hear about.
  readonly #changed = new Set<Handler>();
  readonly #unsent = new Set<Run>();
  #lastSerial = 0;
  #isBlocked = false;

  constructor(claims: Claims, tell: (message: ToMain) => void) {
    this.#claims = claims;
    this.#tell = tell;
  }

  get isEmpty(): boolean {
    return !this.#byNumber.size;
  }

  /** Whether all handlers are stopping. */
  get isDraining(): boolean {
    return this.#draining.size > 0 && this.#draining.size === this.#handlers.size;
  }

  get hasNews(): boolean {
    return this.#changed.size + this.#unsent.size > 0;
  }

  get needsTick(): boolean {
    return this.#offered.size + this.#draining.size > 0;
  }

  /** Adds a handler, or lets one drain. */
  setHandler(spec: HandlerSpec): void {
    const handler = spec.draining ? this.#handlers.get(spec.number) : { spec, runs: new Set<Run>() };
    if (!handler) return;
    handler.spec = spec;
    this.#handlers.set(spec.number, handler);
    this.#changed.add(handler);

    if (spec.draining) {
      this.#draining.add(handler);
      for (const run of handler.runs) this.#takeBack(run);
    }
  }

  /** Records what the main thread says about a run, unless that was abandoned. */
  update(serial: number, change: Partial<Pick<Run, "hasBegun" | "progress" | "outcome">>): void {
    const run = this.#bySerial.get(serial);
    if (!run || run.outcome) return;
    Object.assign(run, change);
    this.#offered.delete(run);
    this.#unsent.add(run);
  }

  /** While the main thread is blocked, all handlers have no slots. */
  setBlocked(isBlocked: boolean): void {
    if (isBlocked === this.#isBlocked) return;
    this.#isBlocked = isBlocked;
    for (const handler of this.#handlers.values()) this.#changed.add(handler);
  }

  /** Does what is due. Returns whether the main thread has failed to begin a run in time. */
  tick(now: number): boolean {
    let wasLate = false;
    for (const run of this.#offered) {
      if (now - run.offeredAt < OFFER_MS) break;
      if (this.#takeBack(run)) wasLate = true;
    }

    for (const handler of this.#draining) {
      if ([...handler.runs].some((run) => !run.outcome)) continue;
      handler.giveUpAt ??= now + CONFIRM_MS;
      if (!handler.runs.size || now >= handler.giveUpAt) this.#end(handler);
    }
    return wasLate;
  }

  /** Does what a host says. */
  obey(reply: Reply, now: number): void {
    for (const handler of reply.ready) this.#tell({ kind: "ready", handler });

    // The main thread hears of a run only after the stops, because one of them may be for it.
    const firstSerial = this.#lastSerial + 1;
    for (const begin of reply.begin) this.#accept(begin, now);
    for (const { run, reason } of reply.stop) this.#stop(this.#byNumber.get(run), reason);
    if (reply.begin.length) this.#tell({ kind: "offers", reply: reply.data, firstSerial });

    for (const number of reply.confirmed) this.#forget(this.#byNumber.get(number));
    for (const number of reply.lost) {
      const run = this.#byNumber.get(number);
      const isSurprise = run && !run.stopped && run.outcome !== UNSTARTED;
      if (isSurprise) this.#warn(`the outcome of task ${run.id} was not accepted, because its lease had ended`);
      this.#forget(run);
    }

    for (const { handler, failure } of reply.ended) this.#end(this.#handlers.get(handler), failure);
    for (const text of reply.warnings) this.#warn(text);
    this.spreadMs = reply.spreadMs ?? this.spreadMs;
  }

  /** Returns the first message of a stream, and queues all that the last host may have missed. */
  greeting(worker: Omit<Open, "runs">): Request {
    for (const run of this.#byNumber.values()) {
      run.isBegunSent = false;
      run.sentProgress = "";

      // The new host gives back the tasks that we do not name. An ack can still count after its handler has ended.
      if (this.#handlers.has(run.handler) || run.outcome?.verdict === "ack") this.#unsent.add(run);
      else this.#forget(run);
    }

    this.#changed.clear();
    for (const handler of this.#handlers.values()) this.#changed.add(handler);

    const request = new Request();
    request.open({ ...worker, runs: this.#byNumber.values() });
    return this.news(request, GREETING_BYTES_MAX);
  }

  /** Returns what has happened since the last message, as far as it fits. */
  news(request = new Request(), bytesMax = Infinity): Request {
    for (const { spec } of this.#changed) request.handler(this.#isBlocked ? { ...spec, concurrency: 0 } : spec);
    this.#changed.clear();

    for (const run of this.#unsent) {
      if (request.length >= REQUEST_BYTES || request.length + ackBytes(run.outcome) > bytesMax) break;
      if (run.hasBegun && !run.isBegunSent) request.begun(run.number);
      if (run.progress !== run.sentProgress) request.progress(run.number, run.progress);
      if (run.outcome) request.finished(run.number, run.outcome);

      run.isBegunSent = run.hasBegun;
      run.sentProgress = run.progress;
      this.#unsent.delete(run);
    }
    return request;
  }

  #accept({ run: number, handler, id, ticket }: Begin, now: number): void {
    const serial = ++this.#lastSerial;
    const run: Run = {
      number,
      serial,
      handler,
      id,
      ticket,
      offeredAt: now,
      stopped: 0,
      hasBegun: false,
      progress: "",
      outcome: undefined,
      isBegunSent: false,
      sentProgress: "",
    };
    const owner = this.#handlers.get(handler);
    owner?.runs.add(run);
    this.#byNumber.set(number, run);
    this.#bySerial.set(serial, run);

    const isWanted = owner && !owner.spec.draining;
    if (isWanted && this.#claims.offer(serial)) this.#offered.add(run);
    else this.update(serial, { outcome: UNSTARTED });
  }

  /** Gives a run back unless it has begun, and returns whether that has worked. */
  #takeBack(run: Run): boolean {
    const isOurs = this.#offered.delete(run) && this.#claims.take(run.serial);
    if (isOurs) this.update(run.serial, { outcome: UNSTARTED });
    return isOurs;
  }

  #stop(run: Run | undefined, reason: number): void {
    if (!run) return;
    this.#takeBack(run);

    if (!run.outcome && reason !== STOP.paused) {
      run.stopped = reason;
      this.#tell({ kind: "stop", handler: run.handler, serial: run.serial, reason });
    }
    if (reason === STOP.abandoned) this.#forget(run);
  }

  #forget(run: Run | undefined): void {
    if (!run) return;
    this.#byNumber.delete(run.number);
    this.#bySerial.delete(run.serial);
    this.#unsent.delete(run);

    const handler = this.#handlers.get(run.handler);
    if (handler?.runs.delete(run)) handler.giveUpAt = undefined;
  }

  #end(handler: Handler | undefined, failure?: Failure): void {
    if (!handler) return;
    this.#handlers.delete(handler.spec.number);
    this.#draining.delete(handler);
    if (failure) this.#changed.delete(handler);

    const unconfirmed = handler.runs.size;
    if (unconfirmed) this.#warn(`no host has confirmed ${unconfirmed} of the outcomes, so their tasks may run again`);
    this.#tell({ kind: "ended", handler: handler.spec.number, failure });
  }

  #warn(text: string): void {
    this.#tell({ kind: "warning", text });
  }
}

/** Returns the size of an outcome's result and follow-ups. Its other parts are small. */
function ackBytes(outcome: Outcome | undefined): number {
  if (outcome?.verdict !== "ack") return 0;
  return (outcome.followUps ?? []).reduce((sum, followUp) => sum + followUp.length, outcome.result?.length ?? 0);
}
