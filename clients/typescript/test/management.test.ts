// The typed calls for queues, task lists and statistics.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, test } from "node:test";
import { Producer } from "../src/fetch.ts";
import * as z4 from "../src/index.ts";
import { readSettings } from "../src/settings.ts";
import { DevServer } from "../src/testing.ts";

const server = await DevServer.start();
const client = new z4.Client({ url: server.address, env: {}, timeout: "1m", logger: { warn() {} } });
after(() => client.close().then(() => server.close()));

test("settings are read as they were written", async () => {
  const settings: z4.QueueSettings = {
    leaseDuration: "5s",
    retry: { initialDelay: "2s", maxDelay: "60s", multiplier: 1.5, jitter: 0 },
    nonRetryableReasons: [],
    retention: { age: "9s", count: 7 },
    defaultPriority: 0,
    maxBacklog: 1e12,
    rate: { perSecond: 0.5, burst: 2 },
    groups: { concurrency: 2, serial: false },
    breaker: { minDeliveries: 5, failurePercent: 50, window: "10s", coolDown: "20s" },
    labels: { team: "shop" },
  };
  const created = await client.createQueue("settings", settings);
  assert.deepEqual(created.settings, settings);
  assert.equal(created.effective.maxAttempts, 20);
  assert.equal(created.sources.maxBacklog, "queue");
  assert.deepEqual(await client.getQueue("settings"), created);
  await assert.rejects(client.createQueue("settings"), z4.AlreadyExists);
});

test("the client knows every setting of the API", () => {
  const api = JSON.parse(readFileSync(new URL("../../../docs/openapi.json", import.meta.url), "utf8"));
  const names = Object.keys(api.components.schemas.QueueSettings.properties);
  assert.deepEqual(Object.keys(readSettings(Object.fromEntries(names.map((name) => [name, {}])))).sort(), names.sort());
});

test("setQueue changes only what is named, and null removes a setting", async () => {
  const first = { maxAttempts: 3, timeLimit: "1m", groups: { weight: 2, concurrency: 1 } } as const;
  await assert.rejects(client.setQueue("changes", first), z4.NotFound);
  const { etag } = await client.setQueue("changes", first, { create: true });

  const changes = { maxAttempts: null, timeLimit: undefined, groups: { concurrency: null, serial: true } };
  const { settings } = await client.setQueue("changes", changes, { etag });
  assert.deepEqual(settings, { timeLimit: "60s", groups: { weight: 2, serial: true } });
  assert.deepEqual((await client.setQueue("changes", {})).settings, settings);
  await assert.rejects(client.setQueue("changes", { maxAttempts: 1 }, { etag }), z4.ReadAgain);

  for (const wrong of [{ maxAtempts: 1 }, { timeLimit: 5 }, { concurrency: NaN }, { rate: 5 }, { groups: { a: 1 } }]) {
    await assert.rejects(client.setQueue("changes", wrong as never), z4.FixRequest);
  }
});

test("a queue is paused, counted, purged and deleted", async () => {
  await client.queue("life/a").pushMany([{ data: 1 }, { data: 2, delay: "30m" }]);
  await client.pauseQueue("life/a", { note: "provider down" });
  const { pause } = await client.getQueue("life/a");
  assert.equal(pause?.note, "provider down");
  assert.ok(pause.at instanceof Date);
  await client.resumeQueue("life/a");
  assert.equal((await client.getQueue("life/a")).pause, undefined);

  const counts = { name: "life/a", waiting: 2, leased: 0, dead: 0, finished: 0 };
  assert.deepEqual(await Array.fromAsync(client.queues({ prefix: "life/" })), [counts]);
  const { createdTotal, ackedTotal, oldestDueAt } = await client.queueStats("life/a");
  assert.deepEqual([createdTotal, ackedTotal, oldestDueAt instanceof Date], [2, 0, true]);
  assert.equal((await Array.fromAsync(client.allQueueStats())).find(({ name }) => name === "life/a")?.waiting, 2);

  await assert.rejects(client.deleteQueue("life/a"), z4.ReadAgain);
  await assert.rejects(client.purgeQueue("life/a", { states: [] }), z4.FixRequest);
  await assert.rejects(client.purgeQueue("life/a", ["dead"] as never), z4.FixRequest);
  assert.equal(await client.purgeQueue("life/a", { states: ["dead"] }), 0);
  assert.equal(await client.purgeQueue("life/a"), 2);
  await client.deleteQueue("life/a");
  await assert.rejects(client.getQueue("life/a"), z4.NotFound);
});

test("a task list goes through all pages, and says if it is incomplete", async () => {
  const queue = client.queue<number>("list");
  const numbers = Array.from({ length: 1001 }, (_, at) => at);
  await queue.pushMany(numbers.map((data) => ({ data, priority: data % 2 })));
  const list = (options?: z4.TaskListOptions) =>
    Array.fromAsync(client.tasks("list", options), (it) => queue.dataOf(it));

  assert.deepEqual(await list(), numbers);
  assert.equal((await list({ state: "due", filter: "priority = 1", since: new Date(0), stale: true })).length, 500);
  assert.deepEqual(await list({ state: "all", before: new Date(1) }), []);
  await assert.rejects(list({ orderBy: "priority" }), /only 1000 of 1001/);
  await assert.rejects(list("dead" as never), z4.FixRequest);
});

test("statistics are never silently incomplete, and a purge goes on until it is done", async () => {
  const replies = [{ shardsWithoutLeader: [3] }, { purged: "5", nextPageToken: "more" }, { purged: "2" }];
  const producer = new Producer({ env: {}, fetch: () => Promise.resolve(Response.json(replies.shift())) });
  await assert.rejects(Array.fromAsync(producer.allQueueStats()), z4.TryAgain);
  assert.equal(await producer.purgeQueue("large"), 7);
});

test("a job that has created something never says to try again", async () => {
  const outage = { code: "unavailable", reason: "NO_LEADER" };
  const fetch: typeof globalThis.fetch = (url) => {
    const isFirstCall = /CreateTask|OpenBatch/.test(String(url));
    return Promise.resolve(isFirstCall ? Response.json({ id: "first" }) : Response.json(outage, { status: 503 }));
  };
  const producer = new Producer({ env: {}, timeout: "1s", fetch });

  const waiting = producer.queue("q").pushAndWait("a", { timeout: "1ms" });
  await assert.rejects(waiting, { name: "CheckFirst", metadata: { taskId: "first" } });
  const filling = producer.withBatch("q", {}, () => Promise.resolve());
  await assert.rejects(filling, { name: "CheckFirst", metadata: { batchId: "first" } });
});

test("a change that may make a webhook secret is not repeated", async (t) => {
  let calls = 0;
  t.mock.method(globalThis, "fetch", () => {
    if (++calls === 1) return Promise.reject(new TypeError("the response was lost"));
    return Promise.resolve(Response.json({ config: { queue: "hooks", settings: {}, effective: {} } }));
  });
  const producer = new Producer({ url: server.address, env: {} });
  await producer.setQueue("hooks", { maxAttempts: 3 });

  const webhook = "https://shop.example";
  for (const changes of [{ webhook }, { webhookHosts: "a" }, { webhookSecret: "new" }, { webhookSecret: null }]) {
    calls = 0;
    await assert.rejects(producer.setQueue("hooks", changes), z4.CheckFirst);
  }
});
