// Concurrent pushes. The host holds the first one, so that the next ones share a batch.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { on, once } from "node:events";
import http2 from "node:http2";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import * as z4 from "../src/index.ts";
import { nextRequestId } from "../src/request-id.ts";

type SentTask = { requestId: string; metadata: Record<string, string> };
type HeldRequest = { task?: SentTask; tasks?: SentTask[]; answer(reply: object): void };

/** Returns a client that has not connected yet. A push has its name as its request id and as its trace context. */
async function startIdle(t: TestContext, timeout: z4.Duration = "1m") {
  const server = http2.createServer(async (request, response) => {
    const answer = (reply: object) => response.writeHead("code" in reply ? 400 : 200).end(JSON.stringify(reply));
    if (request.url.includes("CreateTask")) server.emit("held", { ...JSON.parse(await text(request)), answer });
    else answer({});
  });
  server.on("session", (session) => t.after(() => session.destroy()));
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  const requests = on(server, "held");
  const next = async (): Promise<HeldRequest> => (await requests.next()).value![0];

  const trace = new AsyncLocalStorage<string>();
  const inject = (labels: Record<string, string>) => labels.traceparent = trace.getStore()!;
  const url = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  const client = new z4.Client({ url, env: {}, timeout, inject });
  t.after(() => client.close());

  // The result is the id or the error.
  const push = (name: string, options?: z4.PushOptions) =>
    trace.run(name, () => client.queue("q").push(1, { requestId: name, ...options })).catch((error) => error);
  return { client, push, next };
}

/** Returns a client with one push in flight. */
async function startBusy(t: TestContext, timeout?: z4.Duration) {
  const started = await startIdle(t, timeout);
  started.push("first");
  const first = await started.next();
  assert.equal(first.task?.requestId, "first");
  return { ...started, first };
}

test("a batched push keeps its trace and its answer, and does not wait for a request that hangs", async (t) => {
  const { push, next } = await startBusy(t);
  const [created, taken] = [push("a"), push("b")];

  const { tasks, answer } = await next();
  assert.deepEqual(tasks?.map((task) => task.requestId + task.metadata.traceparent), ["aa", "bb"]);
  answer({ ids: ["1", ""], errors: [{ index: 1, failure: { code: 6, metadata: { taskId: "9" } } }] });
  assert.equal(await created, "1");
  assert.ok(await taken instanceof z4.AlreadyExists);
  assert.equal((await taken).metadata.taskId, "9");
});

test("an aborted push does not harm the others", async (t) => {
  const { push, next } = await startBusy(t);
  const [early, late] = [new AbortController(), new AbortController()];
  const pushes = [push("a", { signal: early.signal }), push("b", { signal: late.signal }), push("c")];

  early.abort("early");
  const { tasks, answer } = await next();
  assert.deepEqual(tasks?.map((task) => task.requestId), ["b", "c"]);
  late.abort("late");
  assert.equal(await pushes[1], "late");

  answer({ ids: ["2", "3"] });
  assert.deepEqual(await Promise.all(pushes), ["early", "late", "3"]);
});

test("a push that is aborted while its batch waits for a connection is not sent", async (t) => {
  const { push, next } = await startIdle(t);
  const controller = new AbortController();
  push("first");
  const aborted = push("aborted", { signal: controller.signal });
  // These fill the batch, so it is closed at once.
  const pushes = Array.from({ length: 255 }, (_, index) => push(String(index)));
  controller.abort("aborted");

  const requests = [await next(), await next()];
  for (const { task, tasks, answer } of requests) {
    answer(tasks ? { ids: tasks.map((task) => task.requestId) } : { id: task?.requestId });
  }
  assert.equal(requests.find(({ tasks }) => tasks)?.tasks?.length, 255);
  assert.equal(await aborted, "aborted");
  assert.deepEqual(await Promise.all(pushes), pushes.map((_, index) => String(index)));
});

test("a batch is cancelled with its last push, so that close does not wait for it", async (t) => {
  const { client, push, next, first } = await startBusy(t, "1h");
  const controllers = [new AbortController(), new AbortController()];
  for (const { signal } of controllers) push("a", { signal });

  await next();
  first.answer({ id: "first" });
  for (const controller of controllers) controller.abort();
  await client.close();
});

const FAILURES = [
  { code: "invalid_argument", reason: "FIELD_INVALID" },
  { code: "resource_exhausted", reason: "QUOTA_EXCEEDED" },
  { code: "deadline_exceeded", reason: "OUTCOME_UNKNOWN" },
];
for (const failure of FAILURES) {
  test(`after ${failure.reason}, the tasks of a batch are repeated with their request ids`, async (t) => {
    const { push, next } = await startBusy(t);
    const pushes = [push("a"), push("b")];

    (await next()).answer(failure);
    for (const { task, answer } of [await next(), await next()]) answer({ id: task?.requestId });
    assert.deepEqual(await Promise.all(pushes), ["a", "b"]);
  });
}

test("if a batch is never answered, each push names its own request id", async (t) => {
  const { push } = await startBusy(t, "2s");
  const errors = await Promise.all([push("a"), push("b")]);
  assert.ok(errors.every((error) => error instanceof z4.CheckFirst));
  assert.deepEqual(errors.map((error) => error.metadata.requestId), ["a", "b"]);
});

test("close lets batched pushes finish", async (t) => {
  const { client, push, next } = await startBusy(t);
  const pushes = [push("a"), push("b")];
  const closed = client.close();

  (await next()).answer(FAILURES[0]!);
  await closed;
  for (const { task, answer } of [await next(), await next()]) answer({ id: task?.requestId });
  assert.deepEqual(await Promise.all(pushes), ["a", "b"]);
});

test("tasks that could harm a batch are sent alone, and a batch has at most 256", async (t) => {
  const { push, next } = await startBusy(t);
  for (const options of [{ after: ["1"] }, { batch: "1" }, { key: "x".repeat(16 << 10) }]) {
    const pushes = [push("a", options), push("a", options)];
    for (const { task, answer } of [await next(), await next()]) answer({ id: task?.requestId });
    assert.deepEqual(await Promise.all(pushes), ["a", "a"]);
  }

  for (let count = 0; count < 258; count++) push("a");
  const batches = [await next(), await next()];
  assert.deepEqual(new Set(batches.map(({ tasks }) => tasks?.length)), new Set([256, 2]));
  for (const { answer } of batches) answer({ code: "not_found", reason: "QUEUE_NOT_FOUND" });
});

test("request ids ascend, and get new random parts each second", (t) => {
  t.mock.timers.enable({ apis: ["Date"], now: 7000 });
  const [first, second] = [nextRequestId(), nextRequestId()];
  assert.match(first, /^[0-9a-f]{32}$/);
  assert.equal(BigInt(`0x${second}`), BigInt(`0x${first}`) + 1n);

  t.mock.timers.tick(1000);
  const later = nextRequestId();
  assert.ok(later > second && later.slice(8, 24) !== second.slice(8, 24));
});
