// The full client: it has connections of its own, and can run workers.

import process from "node:process";
import { BaseClient, type ProducerOptions } from "./base.ts";
import { anyValue, type Codec } from "./codec.ts";
import { checkOptions, invalid, refuseUnknown } from "./failures.ts";
import { PushBatcher } from "./net/batching.ts";
import { Caller } from "./net/caller.ts";
import { checkFiles } from "./net/files.ts";
import type { Hosts } from "./net/hosts.ts";
import { http2Hosts } from "./net/http2.ts";
import { resolveTarget } from "./net/target.ts";
import type { PushOptions } from "./options.ts";
import { type Owner, ProducerQueue, type QueueOptions } from "./queue.ts";
import {
  checkHandler,
  checkMiddleware,
  type Logger,
  type Queues,
  type Worker,
  type WorkerOptions,
} from "./worker/options.ts";
import type { Handler, Middleware } from "./worker/task.ts";
import { Workers } from "./worker/workers.ts";

const SIGNALS = ["SIGTERM", "SIGINT"] as const;
// Wrappers such as npm forward signals, so one signal can reach us twice. We ignore repeats for this long.
const SIGNAL_ECHO_MS = 500;
// How long a program can clean up after `run` while a handler runs on without its task.
const EXIT_AFTER_MS = 1000;

// The clients of this process that are inside `run`, and those that a signal has stopped. One client must not end the
// process while another is still draining.
let runningClients = 0;
const signalled = new Set<Workers>();

function exitIfHandlersLinger(): void {
  if (!runningClients && [...signalled].some((workers) => workers.hasAbandoned)) process.exit();
}

/** The settings of a {@link Client}. */
export interface ClientOptions extends ProducerOptions {
  /** A file with the token, which is read again while the program runs. The default is `Z4_TOKEN_FILE`. */
  tokenFile?: string;
  /** The CA to trust, in place of a hash or the CAs of the runtime. The default is `Z4_CA_FILE`. */
  caFile?: string;
  /** A certificate to log in with. The default is `Z4_CERT_FILE`. */
  certFile?: string;
  /** The key of that certificate. The default is `Z4_KEY_FILE`. */
  keyFile?: string;
  /** Gets the warnings of workers. The default is `console`. */
  logger?: Logger;
  /** Runs around each handler, for example to continue a trace. In an array, the first is the outermost. */
  middleware?: Middleware | readonly Middleware[];
}

/**
 * Talks to one cluster. It connects when it is first used, and does not keep an idle process alive.
 *
 * Use one client for the whole process. Its workers share a stream, so z4 can tell which task has caused a crash.
 */
export class Client extends BaseClient implements AsyncDisposable {
  readonly #owner: Owner;
  readonly #hosts: Hosts;
  readonly #workers: Workers;

  /** Checks the settings and creates a client. A string stands for `url`. */
  constructor(options: string | ClientOptions = {}) {
    const settings: ClientOptions = typeof options === "string" ? { url: options } : options;
    const { timeout, inject, logger = console, middleware, ...login } = settings;
    checkMiddleware(middleware);
    const target = checkFiles(resolveTarget(login));
    const hosts = http2Hosts(target);
    const caller = new Caller(hosts, timeout);

    super(caller);
    this.#owner = { client: this, caller, batcher: new PushBatcher(caller), inject };
    this.#hosts = hosts;
    this.#workers = new Workers({ target, hosts, logger, middleware });
  }

  /** Returns a queue whose tasks have data of the type `T` and results of the type `R`. */
  queue<T = unknown, R = unknown>(name: string, options?: QueueOptions<T>): Queue<T, R> {
    return new Queue(this.#owner, this.#workers, name, options);
  }

  /** Returns a queue with several types of tasks. `Types` has the data of each: `{ charge: Charge; ship: Ship }`. */
  mixedQueue<Types extends object>(name: string, options?: QueueOptions<unknown>): MixedQueue<Types> {
    return new MixedQueue(this, this.#workers, name, options);
  }

  /** Starts a worker whose slots are shared by several queues. */
  consume<T = unknown>(
    queues: Queues,
    handler: Handler<T>,
    options: WorkerOptions & { codec?: Codec<T> } = {},
  ): Worker {
    const { codec = anyValue, ...rest } = checkOptions(options);
    return this.#workers.start(queues, handler as Handler, codec, rest);
  }

  /**
   * Waits for SIGTERM or Ctrl-C, and then closes all workers in good order. A second signal ends the process at once.
   * If you give a `signal`, it waits for that instead.
   *
   * A handler that outlasts its `drainTimeout` and ignores its signal would run beside the task's next attempt. So if
   * SIGTERM or Ctrl-C has stopped the workers, and such a handler still runs a second after the last `run` of the
   * process, the process exits.
   *
   * It also returns when all workers were closed. If one of them cannot work, it closes the others and rejects.
   */
  async run({ signal, ...rest }: { signal?: AbortSignal } = {}): Promise<void> {
    refuseUnknown(rest);
    if (this.#workers.isEmpty) throw invalid("there is no worker to run; call consume first");

    let hasOsSignal = false;
    let echoTimer: ReturnType<typeof setTimeout> | undefined;
    const stop = () => {
      hasOsSignal = !signal;
      echoTimer ??= setTimeout(unlisten, SIGNAL_ECHO_MS);
      this.#workers.closeAll();
    };
    const unlisten = () => {
      clearTimeout(echoTimer);
      signal?.removeEventListener("abort", stop);
      for (const name of SIGNALS) process.off(name, stop);
    };

    if (signal?.aborted) stop();
    else if (signal) signal.addEventListener("abort", stop);
    else for (const name of SIGNALS) process.on(name, stop);

    runningClients++;
    try {
      await this.#workers.ended();
    } finally {
      unlisten();
      await this.#workers.closeAll().finally(() => runningClients--);
      if (hasOsSignal && this.#workers.hasAbandoned) signalled.add(this.#workers);
      if (signalled.size && !runningClients) setTimeout(exitIfHandlersLinger, EXIT_AFTER_MS);
    }
  }

  /** Closes all workers in good order, and then the connection. */
  async close(): Promise<void> {
    this.#workers.isClosed = true;
    await this.#workers.closeAll();
    await this.#owner.batcher?.flush();
    this.#hosts.close();
  }

  /** Calls `close`, for `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}

/** A queue for both sides: it pushes tasks, and runs workers for them. Get it from {@link Client.queue}. */
export class Queue<T = unknown, R = unknown> extends ProducerQueue<T, R> {
  readonly #workers: Workers;
  readonly #type?: string;
  #hasTypedWorker = false;
  /** The first type other than `#type` that was pushed through this object. */
  #otherType?: string;

  /** @internal */
  constructor(owner: Owner, workers: Workers, name: string, options?: QueueOptions<T>) {
    super(owner, name, options);
    this.#workers = workers;
    this.#type = options?.defaults?.type;
  }

  /**
   * Starts a worker, which calls `handler` for each task. It outlasts changes of leader and outages of any length.
   *
   * If the queue's `defaults` have a `type`, the worker takes only tasks of that type, and tasks without a type.
   */
  consume(handler: Handler<T, R>, options: WorkerOptions = {}): Worker {
    checkHandler(handler);
    if (!this.#type) {
      return this.#workers.start(this.name, this.#warnAboutTypes(handler as Handler), this.codec, options);
    }

    const byType = new Map([this.#type, ""].map((type) => [type, handler as Handler]));
    const worker = this.#workers.start(this.name, dispatchByType(byType), this.codec, options, [...byType.keys()]);
    if (this.#otherType && !this.#hasTypedWorker) this.#warnAboutOtherType();
    this.#hasTypedWorker = true;
    return worker;
  }

  /** @internal */
  protected override noteType(type: string): void {
    if (type === this.#type || this.#otherType) return;
    this.#otherType = type;
    if (this.#hasTypedWorker) this.#warnAboutOtherType();
  }

  #warnAboutOtherType(): void {
    this.#workers.warn(
      `queue ${this.name} pushes tasks of the type "${this.#otherType}", but its worker takes only the default type ` +
        `"${this.#type}", so they wait for another worker. To run them here, use mixedQueue or client.consume`,
    );
  }

  /** A task with a type may not have a `T`. But many programs use types only for statistics, so we can't refuse it. */
  #warnAboutTypes(handler: Handler): Handler {
    let hasWarned = false;
    return (task) => {
      if (task.type && !hasWarned) {
        hasWarned = true;
        this.#workers.warn(
          `the handler of queue ${this.name} runs tasks of every type, and has got one of the type "${task.type}". ` +
            "Name its types with defaults.type or mixedQueue, or use client.consume if it can handle them all",
        );
      }
      return handler(task);
    };
  }
}

/** A handler for each type of task. */
export type Handlers<Types> = { [Type in keyof Types]: Handler<Types[Type]> };

/** A queue with several types of tasks. Get it from {@link Client.mixedQueue}. */
export class MixedQueue<Types extends object> {
  /** The name of the queue. */
  readonly name: string;
  readonly #client: Client;
  readonly #workers: Workers;
  readonly #options: QueueOptions<unknown>;

  /** @internal */
  constructor(client: Client, workers: Workers, name: string, options: QueueOptions<unknown> = {}) {
    this.name = name;
    this.#client = client;
    this.#workers = workers;
    this.#options = options;
  }

  /** Creates a task of one type, and returns its id. */
  push<Type extends keyof Types & string>(type: Type, data: Types[Type], options?: PushOptions): Promise<string> {
    return this.type(type).push(data, options);
  }

  /** Returns the queue as the producers of one type see it, with `pushMany`, `prepare`, `schedule` and more. */
  type<Type extends keyof Types & string>(type: Type): ProducerQueue<Types[Type]> {
    const options = { ...this.#options, defaults: { ...this.#options.defaults, type } };
    return this.#client.queue(this.name, options as QueueOptions<Types[Type]>);
  }

  /** Starts a worker for the types in `handlers`. A task of another type waits for a worker that handles it. */
  consume(handlers: Handlers<Types>, options: WorkerOptions = {}): Worker {
    const byType = new Map(Object.entries(handlers as Record<string, Handler>));
    if (!byType.size) throw invalid("give a plain object with a handler for each type");
    for (const handler of byType.values()) checkHandler(handler);

    const { codec } = this.#client.queue(this.name, this.#options);
    return this.#workers.start(this.name, dispatchByType(byType, handlers), codec, options, [...byType.keys()]);
  }
}

/** Returns a handler that calls the one for each task's type, as a method of `receiver`. */
function dispatchByType(byType: Map<string, Handler>, receiver?: object): Handler {
  return (task) => {
    // Hosts of z4 0.2.0 send every type.
    const handler = byType.get(task.type);
    if (!handler) throw new Error(`this worker has no handler for the type "${task.type}"`);
    return handler.call(receiver, task);
  };
}
