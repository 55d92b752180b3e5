// What only this client does, against a real server. What all clients must do is in testing/conformance.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { spawn } from "node:child_process";
import { once } from "node:events";
import process from "node:process";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Producer } from "../src/fetch.ts";
import * as z4 from "../src/index.ts";
import { DevServer } from "../src/testing.ts";
import { block, until } from "./helpers.ts";

function withServer(name: string, body: (client: z4.Client, server: DevServer) => Promise<void>): void {
  test(name, async () => {
    await using server = await DevServer.start();
    await using client = new z4.Client({ url: server.address, env: {}, timeout: "1m", logger: { warn() {} } });
    await body(client, server);
  });
}

withServer("the server takes all options", async (client) => {
  const queue = client.queue("all", { defaults: { type: "a", priority: 0 } });
  const retry = { initialDelay: "2s", maxDelay: "1m", multiplier: 1.1, jitter: 0 } as const;
  const first = await queue.push(1, { key: "k", keyPolicy: "debounce", keyWindow: "1m", keyMaxWait: "1h", retry });
  const times = { deliverAt: new Date(), ttl: "1d", timeLimit: "1m", keep: "1w" } as const;
  const second = await queue.push(2, { ...times, after: [first], onFailure: "run", group: "g", type: undefined });

  const { state, priority, type, group } = await client.get(second);
  assert.deepEqual({ state, priority, type, group }, { state: "blocked", priority: 0, type: "a", group: "g" });

  const span = { startAt: new Date(), endAt: new Date(Date.now() + 1e10) };
  const daily = queue.schedule("s", "@daily", 3, { ...span, overlap: "buffer_one", jitter: "1m", catchUpWindow: "2h" });
  assert.deepEqual((await client.declareSchedules("set", [daily])).created, [{ queue: "all", name: "s" }]);
});

withServer("a lingering handler does not end the process while another client drains", async (client, server) => {
  const program = `
    import { setTimeout as sleep } from "node:timers/promises";
    import { Client } from "${import.meta.resolve("../src/index.ts")}";
    const [stuck, slow] = [0, 1].map(() => new Client("${server.address}"));
    const signal = new Promise((resolve) => process.once("SIGTERM", resolve));
    // A wrapper such as npm forwards the signal once more.
    signal.then(() => setImmediate(() => process.kill(process.pid, "SIGTERM")));
    stuck.queue("stuck").consume((task) => (task.progress("begun"), sleep(600_000)), { drainTimeout: "1ms" });
    slow.queue("slow").consume(async (task) => {
      task.progress("begun");
      await signal.then(() => sleep(3_000));
    });
    await Promise.all([stuck.run(), slow.run()]);`;
  const ids = await Promise.all(["stuck", "slow"].map((name) => client.queue(name).push(1, { keep: "1h" })));
  const worker = spawn(process.execPath, ["--input-type=module", "--eval", program], { stdio: "ignore" });
  for (const id of ids) await until(async () => (await client.get(id)).progress);

  worker.kill("SIGTERM");
  await once(worker, "exit");
  assert.equal((await client.get(ids[1]!)).state, "done");
});

withServer("mistakes are refused", async (client) => {
  const queue = client.queue("wrong");
  for (const options of [{ dealy: "1h" }, { delay: 5 }, { deliverAt: new Date("") }, { priority: NaN }, { retry: 3 }]) {
    await assert.rejects(queue.push(1, options as never), z4.FixRequest);
  }
  for (const data of [NaN, Promise.resolve(), new Map(), new Uint8Array(), "a".repeat(1 << 20)]) {
    await assert.rejects(queue.push(data), z4.FixRequest);
  }

  assert.throws(() => queue.consume(() => {}, { concurrency: 0 }), z4.FixRequest);
  assert.throws(() => queue.consume(function* () {}), z4.FixRequest);
  await assert.rejects(DevServer.start("no-such-z4"), /Z4_BINARY/);
});

withServer("pushMany says which tasks have failed, across batches", async (client) => {
  const tasks = Array.from({ length: 2100 }, (_, at) => ({ data: at || NaN, priority: at % 2000 === 1 ? 999 : 1 }));
  const error = await client.queue("many").pushMany(tasks).catch((error) => error);

  assert.deepEqual([...error.errors.keys()], [0, 1, 2001]);
  assert.equal(z4.text.decode((await client.get(error.ids[2099])).payload), "2099");
});

withServer("a wait ends with its timeout or its signal", async (client) => {
  const id = await client.queue("idle").push(1);
  await assert.rejects(client.wait(id, { timeout: "50ms" }), z4.WaitTimeout);
  await assert.rejects(client.wait(id, { signal: AbortSignal.timeout(50) }), { name: "TimeoutError" });

  await client.cancel(id);
  await assert.rejects(client.wait(id), { name: "TaskFailed", state: "cancelled" });
});

withServer("whatever a handler returns, it runs once", async (client) => {
  const results = [{ messageId: 1 }, new Set(), "a".repeat(9 << 20), () => {}];
  const queue = client.queue<number>("results");
  let runs = 0;
  queue.consume(() => results[runs++]);

  assert.deepEqual(await queue.pushAndWait(0), { messageId: 1 });
  for (const at of [1, 2, 3]) await assert.rejects(queue.pushAndWait(at), /its result cannot be stored/);
  assert.equal(runs, results.length);
});

withServer("whatever a handler throws is stored", async (client) => {
  const { proxy, revoke } = Proxy.revocable({}, {});
  revoke();
  const thrown = [new Error("outer", { cause: new Error("inner") }), undefined, "\ud800".repeat(9 << 20), proxy];
  const queue = client.queue<number>("errors", { defaults: { maxAttempts: 1 } });
  queue.consume(({ data, log, isLastAttempt }) => {
    log("last:", isLastAttempt);
    throw thrown[data];
  });

  const ids = await queue.pushMany(thrown.map((_, data) => ({ data })));
  for (const id of ids) await assert.rejects(queue.wait(id), { state: "dead" });
  const [attempt] = (await client.get(ids[0]!)).attempts;
  assert.match(attempt!.stackTrace, /outer.*client\.test\.ts.*Caused by: Error: inner/s);
  assert.equal(attempt!.log, "last: true");
});

withServer("Retry and Release say when the task comes again", async (client, server) => {
  const queue = client.queue("later");
  queue.consume(({ deliveries, failures }) => {
    if (deliveries === 1) throw new z4.Retry("busy", { after: "1d", slowGroup: "9d" });
    if (deliveries === 2) throw new z4.Release({ after: "1d" });
    return failures;
  });

  const id = await queue.push(1);
  for (const count of [1, 2]) {
    await until(() => client.get(id).then((task) => task.deliveries === count && task.state === "scheduled"));
    assert.ok(+(await client.get(id)).nextTry! - +await server.now() > 80_000_000);
    await server.advance("1d");
  }
  assert.equal(await queue.wait(id), 1);
});

withServer("an unknown type and an unreadable payload fail their attempts", async (client) => {
  // With more types than it can declare, a worker gets them all, as it does from a host of 0.2.0.
  const many = Object.fromEntries(Array.from({ length: 1000 }, (_, number) => [number, () => {}]));
  client.mixedQueue<Record<string, number>>("mixed").consume({ ...many, known() {} });
  const raw = client.queue("mixed", { codec: z4.bytes, defaults: { maxAttempts: 1 } });

  await assert.rejects(raw.pushAndWait(z4.text.encode("1"), { type: "constructor" }), /no handler for the type/);
  await assert.rejects(raw.pushAndWait(z4.text.encode("{"), { type: "known" }), /SyntaxError/);
});

withServer("a worker that cannot work ends alone, and run reports it", async (client) => {
  const good = client.queue("good");
  good.consume(() => 1);
  await assert.rejects(client.consume("a\nb", () => {}).closed, z4.FixRequest);
  assert.equal(await good.pushAndWait(0), 1);

  client.consume("a\nb", () => {});
  await assert.rejects(client.run(), z4.FixRequest);
});

withServer("closing blames no task, and another worker can follow", async (client) => {
  const queue = client.queue("closing");
  const id = await queue.push(1);

  for (const which of ["signal", "stopping"] as const) {
    let hasBegun = false;
    await using _ = queue.consume((task) => {
      hasBegun = true;
      return sleep(1e6, 0, { signal: task[which] });
    }, { drainTimeout: "50ms" });
    await until(() => hasBegun);
  }

  queue.consume((task) => task.failures);
  assert.equal(await queue.wait(id), 0);
});

withServer("tasks behind one that blocks the event loop run once, later", async (client) => {
  const queue = client.queue<number>("blocking");
  const ids = await queue.pushMany([400, 400, 0, 0].map((data) => ({ data })));
  queue.consume(({ data, deliveries }) => {
    block(data);
    return deliveries;
  });

  for (const id of ids) assert.equal(await queue.wait(id), 1);
});

withServer("the trace context reaches the handler, and never costs a task", async (_, server) => {
  const trace = new AsyncLocalStorage<string | undefined>();
  await using client = new z4.Client({
    url: server.address,
    inject: (metadata) => metadata.traceparent = "injected",
    middleware: (task, next) => trace.run(task.metadata.traceparent, next),
  });
  const queue = client.queue("traced");
  queue.consume(() => trace.getStore());

  const full = Object.fromEntries(Array.from({ length: 64 }, (_, at) => [at, "x"]));
  assert.equal(await queue.pushAndWait(1), "injected");
  assert.equal(await queue.pushAndWait(1, { metadata: { traceparent: "own" } }), "own");
  assert.equal(await queue.pushAndWait(1, { metadata: full }), undefined);
});

withServer("with fetch, a dead address and a lost answer make one task", async (client, server) => {
  let pushes = 0;
  const producer = new Producer({
    url: `127.0.0.1:1,${server.address}`,
    async fetch(url, request) {
      const response = await fetch(url, request);
      if (!String(url).endsWith("CreateTask") || ++pushes > 1) return response;
      await response.text();
      return new Response("bad gateway", { status: 502 });
    },
  });

  await producer.queue("edge").push(1);
  assert.equal(Object((await client.call("Tasks/GetQueue", { queue: "edge" })).queue).waiting, "1");
  assert.throws(() => new Producer(`z4://a?ca=${"0".repeat(64)}`), z4.FixRequest);
});
