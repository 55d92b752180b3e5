// All workers of a client. They share one thread, which starts with the first of them and ends with the last.

import { hostname } from "node:os";
import process from "node:process";
import type { Worker as NodeThread } from "node:worker_threads";
import { checkCodec, type Codec } from "../codec.ts";
import { ReportBug } from "../errors.ts";
import { brief, clientClosed, fromFailure } from "../failures.ts";
import type { Hosts } from "../net/hosts.ts";
import type { Target } from "../net/target.ts";
import { Consumer, deferred, type Port } from "./consumer.ts";
import { AckRing, Claims, type Setup, type ToMain, type ToThread } from "./messages.ts";
import { checkHandler, type Logger, type Queues, toSettings, type Worker, type WorkerOptions } from "./options.ts";
import { spawnThread } from "./spawn.ts";
import type { Attempt, Handler, Middleware } from "./task.ts";
import { readDeliveries } from "./wire.ts";

// Some builds of Bun 1.3 crash when any thread ends. So there, a thread waits for the next worker instead.
const spareThreads: NodeThread[] = [];

interface Context {
  target: Target;
  hosts: Hosts;
  logger: Logger;
  middleware?: Middleware | readonly Middleware[];
}

export class Workers {
  isClosed = false;

  readonly #context: Context;
  readonly #open = new Set<Worker>();
  readonly #abandoned = new Set<Attempt>();
  /** Set while somebody waits for all workers. */
  #ended?: ReturnType<typeof deferred>;
  #thread?: Thread;
  #lastNumber = 0;

  constructor(context: Context) {
    this.#context = context;
  }

  get isEmpty(): boolean {
    return !this.#open.size;
  }

  /** Whether a handler still runs although its task was given back at a drain timeout. */
  get hasAbandoned(): boolean {
    return this.#abandoned.size > 0;
  }

  /** Starts a worker. Without `types`, it takes tasks of every type. */
  start(queues: Queues, handler: Handler, codec: Codec<unknown>, options: WorkerOptions, types?: string[]): Worker {
    if (this.isClosed) throw clientClosed();
    checkHandler(handler);
    checkCodec(codec);
    const settings = toSettings(++this.#lastNumber, queues, options, types);
    const { middleware } = this.#context;

    if (!this.#thread?.isOpen) this.#thread = new Thread(this.#context, this.#abandoned);
    const consumer = new Consumer(this.#thread, { ...settings, handler, codec, middleware }, (error) => {
      this.#remove(consumer, error);
    });
    this.#thread.add(consumer);
    this.#open.add(consumer);
    return consumer;
  }

  warn(text: string): void {
    this.#context.logger.warn(`z4: ${text}`);
  }

  /** Waits until all workers have ended, or one has failed. */
  ended(): Promise<void> {
    return (this.#ended ??= deferred()).promise;
  }

  async closeAll(): Promise<void> {
    await Promise.all([...this.#open].map((worker) => worker.close()));
  }

  #remove(worker: Worker, error?: Error): void {
    this.#open.delete(worker);
    if (!this.#ended) return;

    // `run` reports the error, so it is not unhandled.
    worker.closed.catch(() => {});
    if (error) this.#ended.reject(error);
    if (this.isEmpty) {
      this.#ended.resolve();
      this.#ended = undefined;
    }
  }
}

/** The main thread's end of the stream's thread. */
class Thread implements Port {
  readonly claims = new Claims();
  readonly abandoned: Set<Attempt>;
  /** Whether it takes more consumers. */
  isOpen = true;

  readonly #context: Context;
  readonly #thread: NodeThread;
  readonly #consumers = new Map<number, Consumer>();
  readonly #gone = deferred();
  readonly #acks = new AckRing();

  constructor(context: Context, abandoned: Set<Attempt>) {
    this.abandoned = abandoned;
    const { target, hosts } = this.#context = context;
    const { addresses, cluster } = hosts;
    const claims = this.claims.memory;
    const acks = this.#acks.memory;
    const setup: Setup = { target, addresses, cluster, claims, acks, machine: machineName(), pid: process.pid };

    this.#thread = spareThreads.pop() ?? spawnThread();
    this.#thread.ref();
    this.#thread.on("message", (message) => this.#hear(message));
    this.#thread.on("error", (error) => this.#died(error)).on("exit", (code) => this.#died(`exit code ${code}`));

    this.post({ kind: "setup", setup });
    hosts.onCluster = () => this.post({ kind: "cluster", cluster: hosts.cluster });
  }

  add(consumer: Consumer): void {
    this.#consumers.set(consumer.spec.number, consumer);
    this.post({ kind: "handler", spec: consumer.spec });
  }

  post(message: ToThread): void {
    if (this.isOpen) this.#thread.postMessage(message);
  }

  postAck(serial: number, runMicros: number): void {
    const wasAdded = this.#acks.add(serial, runMicros);
    if (!wasAdded) this.post({ kind: "finished", serial, outcome: { verdict: "ack", runMicros } });
    else if (this.#acks.claimWakeUp()) this.post({ kind: "acks" });
  }

  warn(text: string): void {
    this.#context.logger.warn(`z4: ${text}`);
  }

  async remove(consumer: Consumer): Promise<void> {
    this.#consumers.delete(consumer.spec.number);
    if (this.#consumers.size) return;

    this.post({ kind: "goodbye" });
    this.isOpen = false;
    await this.#gone.promise;
  }

  #hear(message: ToMain): void {
    switch (message.kind) {
      case "offers":
        for (const [index, task] of readDeliveries(message.reply).entries()) {
          this.#consumers.get(task.handler)?.offer({ serial: message.firstSerial + index, task });
        }
        return;
      case "stop":
        return this.#consumers.get(message.handler)?.stop(message.serial, message.reason);
      case "ready":
        return this.#consumers.get(message.handler)?.opened();
      case "ended":
        return this.#consumers.get(message.handler)?.ended(message.failure && fromFailure(message.failure));
      case "failed":
        return this.#fail(fromFailure(message.failure));
      case "warning":
        return this.warn(message.text);
      case "cluster":
        return this.#context.hosts.met(message.cluster);
      case "ping":
        return this.post({ kind: "pong" });
      case "gone":
        return this.#retire();
    }
  }

  #retire(): void {
    for (const event of ["message", "exit"]) this.#thread.removeAllListeners(event);
    if (process.versions.bun) {
      this.#thread.removeAllListeners("error").unref();
      spareThreads.push(this.#thread);
    } else {
      void this.#thread.terminate();
    }
    this.#gone.resolve();
  }

  #died(why: unknown): void {
    this.#gone.resolve();
    this.#fail(new ReportBug(`the thread of the worker's stream has died: ${brief(why)}`, "INTERNAL"));
  }

  #fail(error: Error): void {
    this.isOpen = false;
    for (const consumer of this.#consumers.values()) consumer.ended(error);
  }
}

function machineName(): string {
  try {
    return hostname();
  } catch {
    // Deno needs a permission for it, and it is only for show.
    return "";
  }
}
