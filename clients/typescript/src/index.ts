/**
 * The client for z4, the distributed database for tasks. It runs on Node, Deno and Bun, and has no dependencies.
 *
 * ```ts
 * const client = new Client(); // reads Z4_URL
 * const mail = client.queue<Mail>("mail");
 *
 * await mail.push({ to: "ann@example.com" }, { delay: "1h" });
 *
 * mail.consume((task) => send(task.data, { signal: task.signal }), { concurrency: 8 });
 * await client.run();
 * ```
 *
 * `z4db/fetch` has a producer for platforms that have only `fetch`, and `z4db/testing` has helpers for tests.
 * @module
 */

export * from "./common.ts";
export { Client, type ClientOptions, type Handlers, MixedQueue, Queue } from "./client.ts";
export { Reject, Release, Retry, type RetryOptions } from "./worker/outcome.ts";
export { type Handler, type Middleware, Stopped, type StopReason, type Task } from "./worker/task.ts";
export type { Logger, Queues, Worker, WorkerOptions } from "./worker/options.ts";
