// Follow-ups, predecessors, batches and dead letters. The tests share a server, and each has its own queues.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import * as z4 from "../src/index.ts";
import { DevServer } from "../src/testing.ts";
import { until } from "./helpers.ts";

const server = await DevServer.start();
const inject = (metadata: Record<string, string>) => metadata.traceparent = "trace";
const client = new z4.Client({ url: server.address, env: {}, timeout: "1m", logger: { warn() {} }, inject });
after(() => client.close().then(() => server.close()));

/** Waits for the first task of a queue. Returns it as the JSON API has it. */
async function first(queue: string): Promise<Record<string, unknown> & { id: string }> {
  let task;
  await until(async () => {
    const reply = await client.call("Tasks/ListTasks", { queue }).catch((error) =>
      assert(error instanceof z4.NotFound)
    );
    return task = Object(reply).tasks?.[0];
  });
  return task!;
}

test("only the attempt that succeeds has follow-ups, and they are like pushed tasks", async () => {
  const options = {
    type: "t",
    priority: 0,
    maxAttempts: 3,
    group: "g",
    metadata: { a: "ä" },
    requestId: "r",
    key: "k",
    keyPolicy: "debounce",
    keyWindow: "1m",
    keyMaxWait: "2h",
    deliverAt: new Date(Date.now() + 3_600_000),
    ttl: "1d",
    timeLimit: "1001ms",
    keep: "1w",
    retry: { initialDelay: "2s", maxDelay: "1m", multiplier: 1.1, jitter: 0 },
  } as const;
  const queue = client.queue("parent");
  queue.consume((task) => {
    task.followUp(client.queue("followed").prepare(task.deliveries, options));
    if (task.deliveries === 1) throw new z4.Retry("not yet", { after: "0s" });
  });
  await queue.push(0);
  await client.queue("pushed").push(2, options);

  const own = { id: 0, queue: 0, createdAt: 0, expireAt: 0, etag: 0 };
  assert.deepEqual({ ...await first("followed"), ...own }, { ...await first("pushed"), ...own });
});

test("follow-ups that cannot be sent are refused at once", async () => {
  const queue = client.queue("limits", { defaults: { maxAttempts: 1 } });
  const next = client.queue("limits/next");
  let late = () => {};
  queue.consume(({ followUp }) => {
    for (const options of [{ after: ["a"] }, { batch: "b" }, { key: 7 }, { priority: -1 }, { keyPolicy: "x" }]) {
      assert.throws(() => followUp(next.prepare(0, options as never)), z4.FixRequest);
    }
    late = () => followUp(next.prepare("a".repeat(600_000), { delay: "1h" }));
    late();
    assert.throws(late, /1 MiB/);
  });

  await queue.pushAndWait(0);
  assert.throws(late, /would be lost/);
  assert.equal((await first(next.name)).state, "TASK_STATE_SCHEDULED");
});

test("predecessors have their results, and a missing one does not look empty", async () => {
  const parts = client.queue<number>("parts");
  const ids = await parts.pushMany(Array.from({ length: 60 }, (_, data) => ({ data })));
  await client.call("Queues/CreateQueue", { queue: "unkept", settings: { retention: { age: "0s" } } });
  const others = await client.queue("unkept").pushMany([{ data: 0 }, { data: 0, keep: "1h" }, { data: 0 }]);
  const last = await client.queue("last").push(0, { after: [...others, ...ids], onFailure: "run" });
  parts.consume((task) => task.data);
  await Promise.all([...ids.map((id) => parts.wait(id)), client.cancel(others[0]!), client.cancel(others[1]!)]);

  const found = await client.predecessors(last);
  for (const error of [z4.NotFound, z4.TaskFailed, z4.ReadAgain]) assert.throws(found.shift()!.result.json, error);
  assert.deepEqual(found.map(({ result }) => result.json()), [...ids.keys()]);
});

test("a batch grows from a handler, and succeeds after a retry", async () => {
  const queue = client.queue<string>("batch");
  let isRepaired = false;
  queue.consume(({ data, batch, followUp }) => {
    if (data === "parent") followUp(queue.prepare("child", { batch }));
    if (data === "bad" && !isRepaired) throw new z4.Reject("broken");
  });
  const counts = (queue: string) => new Promise((resolve) => client.consume(queue, (it) => resolve(it.batchCounts)));

  const callbacks = { onEnd: client.queue("end").prepare(0), onSuccess: client.queue("ok").prepare(0) };
  const tasks = [{ data: "parent" }, { data: "bad" }];
  const id = await client.withBatch("batch", callbacks, (batch) => queue.pushMany(tasks, { batch }));
  assert.deepEqual(await counts("end"), { id, total: 3, succeeded: 2, dead: 1, cancelled: 0 });

  isRepaired = true;
  await client.retryBatch(id);
  assert.deepEqual(await counts("ok"), { id, total: 3, succeeded: 3, dead: 0, cancelled: 0 });
});

test("a batch stays open if filling it fails", async () => {
  const options = { requestId: "once", tasks: [client.queue("open").prepare(0)] };
  await assert.rejects(client.withBatch("open", options, () => Promise.reject(new RangeError())), RangeError);
  const id = await client.openBatch("open", options);
  assert.equal((await client.getBatch(id)).state, "open");

  await client.cancelBatch(id);
  await until(async () => (await client.getBatch(id)).cancelled === 1);
  await assert.rejects(client.queue("open").push(0, { batch: id }), { reason: "BATCH_FINISHED" });
});

test("a dead letter knows its origin, and can go back", async () => {
  await client.call("Queues/CreateQueue", { queue: "origin", settings: { deadLetterQueue: "dead" } });
  const id = await client.queue("origin").push(7);
  await assert.rejects(client.sendBack(id), z4.ReadAgain);
  const again = new Promise((resolve) => {
    client.consume("origin", (task) => task.id === id ? Promise.reject(new z4.Reject("broken")) : resolve(task.data));
  });

  const letter = await client.get((await first("dead")).id);
  assert.deepEqual(letter.deadLetter, { queue: "origin", id, error: "broken" });
  assert.equal(await client.sendBack(letter.id), "origin");
  assert.equal(await again, 7);
});
