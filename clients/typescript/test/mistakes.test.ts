// The most likely mistakes with each part of the API. None of them may lose work silently.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { join } from "node:path";
import { after, test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { promisify } from "node:util";
import * as z4 from "../src/index.ts";
import { DevServer } from "../src/testing.ts";

const server = await DevServer.start();
const warnings: string[] = [];
const settings = {
  url: server.address,
  env: {},
  timeout: "1m",
  logger: { warn: warnings.push.bind(warnings) },
} as const;
const client = new z4.Client(settings);
after(() => client.close().then(() => server.close()));

let queues = 0;

/** Runs one attempt, and returns its result. Rejects with `TaskFailed` if the attempt fails. */
async function attempt(handler: z4.Handler, middleware?: z4.Middleware | z4.Middleware[]): Promise<unknown> {
  await using own = new z4.Client({ ...settings, middleware });
  const queue = own.queue(`attempt/${queues++}`);
  queue.consume(handler);
  return await queue.pushAndWait(0, { maxAttempts: 1 });
}

const succeedLater = () => nextTurn("result");
const failLater = () => nextTurn().then(() => Promise.reject(new Error("planned")));

const CARELESS: Record<string, z4.Middleware> = {
  "doesn't await next": (_, next) => Promise.resolve(void next()),
  "doesn't await next, and returns a value": (_, next) => (next(), Promise.resolve("early")),
  "doesn't return the result": async (_, next) => void await next(),
  "doesn't throw the error again": (_, next) => next().catch(() => "id of the report"),
};
for (const [name, middleware] of Object.entries(CARELESS)) {
  test(`middleware that ${name} changes no outcome`, async () => {
    assert.equal(await attempt(succeedLater, middleware), "result");
    await assert.rejects(attempt(failLater, middleware), /planned/);
  });

  test(`middleware that ${name} changes no outcome of another layer`, async () => {
    const passOn: z4.Middleware = (_, next) => nextTurn().then(next);
    for (const layers of [[middleware, passOn], [passOn, middleware]]) {
      assert.equal(await attempt(succeedLater, layers), "result");
      await assert.rejects(attempt(failLater, layers), /planned/);
    }
    await assert.rejects(attempt(succeedLater, [middleware, (_, next) => next().then(failLater)]), /planned/);
    await assert.rejects(attempt(succeedLater, [middleware, () => Promise.resolve()]), /without calling next/);
  });
}

test("the first middleware in an array is the outermost", async () => {
  const wrap = (name: string): z4.Middleware => async (_, next) => `${name}(${await next()})`;
  assert.equal(await attempt(succeedLater, [wrap("a"), wrap("b")]), "a(b(result))");
  assert.equal(await attempt(succeedLater, []), "result");
});

test("calling next while the handler runs starts it again only after that run", async () => {
  const events: string[] = [];
  const handler = async () => {
    events.push("begin");
    await nextTurn();
    events.push("end");
  };
  await attempt(handler, (_, next) => (next(), next()));
  assert.deepEqual(events, ["begin", "end", "begin", "end"]);
});

test("middleware can try again after a failure, which leaves no follow-ups", async () => {
  let runs = 0;
  const handler: z4.Handler = (task) => {
    task.followUp(client.queue("tried-again").prepare(++runs));
    return runs === 1 ? failLater() : runs;
  };
  assert.equal(await attempt(handler, (_, next) => next().catch(next)), 2);
  assert.equal((await client.queueStats("tried-again")).waiting, 1);
});

test("middleware can try again after a success, as when a commit has failed", async () => {
  const committed = client.queue("committed");
  let runs = 0;
  const handler: z4.Handler = (task) => (task.followUp(committed.prepare(++runs)), runs);
  const middleware: z4.Middleware = async (task, next) => {
    task.followUp(committed.prepare("before"));
    await next();
    task.followUp(committed.prepare("between"));
    await next();
    await next();
  };
  assert.equal(await attempt(handler, middleware), 3);

  const followUps = [];
  for await (const task of client.tasks("committed")) followUps.push(committed.dataOf(task));
  assert.deepEqual(followUps.sort(), [3, "before", "between"]);
});

test("`condition && next()` doesn't skip the handler silently", async () => {
  for (const condition of [false, 0, "", NaN, 0n]) {
    await assert.rejects(attempt(succeedLater, (_, next) => Promise.resolve(condition && next())), /without calling/);
  }
  assert.equal(await attempt(failLater, () => Promise.resolve(null)), null);
});

test("null or false means no middleware", async () => {
  for (const none of [null, false]) assert.equal(await attempt(succeedLater, none as never), "result");
});

test("middleware that calls next too late, or never, fails the attempt", async () => {
  let late!: () => Promise<unknown>;
  await assert.rejects(attempt(succeedLater, (_, next) => Promise.resolve(void (late = next))), /without calling next/);
  await assert.rejects(late(), /has already returned/);
  await assert.rejects(attempt(succeedLater, (_, next) => Promise.resolve(next)), /without calling next/);
});

test("middleware can still skip the handler, and replace its result or its error", async () => {
  assert.equal(await attempt(failLater, () => Promise.resolve("cached")), "cached");
  assert.deepEqual(await attempt(succeedLater, async (_, next) => [await next()]), ["result"]);
  const replace: z4.Middleware = (_, next) => next().catch(() => Promise.reject(new z4.Reject("replaced")));
  await assert.rejects(attempt(failLater, replace), /replaced/);
});

for (const runtime of ["node", "node --no-async-context-frame", "deno run -A --no-check", "bun"]) {
  test(`each task starts with a clean context in ${runtime}`, async () => {
    const [program, ...args] = runtime.split(" ");
    const script = join(import.meta.dirname!, "programs/context.ts");
    const { stdout } = await promisify(execFile)(program!, [...args, script, server.address]);
    assert.equal(stdout, "0 of 100 tasks saw another context\n");
  });
}

test("an error that is returned counts as thrown", async () => {
  await assert.rejects(attempt(() => new z4.Reject("no such user")), { lastError: "no such user" });
  await assert.rejects(attempt(() => new z4.Retry("busy")), { lastError: "busy" });
  await assert.rejects(attempt(() => new Error("broken")), { lastError: "Error: broken" });
  await assert.rejects(attempt(succeedLater, () => Promise.resolve(new z4.Reject("no"))), { lastError: "no" });
});

test("promises that nobody has awaited are not a result", async () => {
  await assert.rejects(attempt(() => [1, 2].map(succeedLater)), /result\[0\] is a promise/);
  await assert.rejects(attempt(() => ({ avg: NaN, sent: [1, 2].map(failLater) })), /result\.sent\[0\] is a promise/);
});

test("a promise is noticed if it has a toJSON, as Bluebird's do", async () => {
  class Thenable {
    then() {}
    toJSON = () => ({ isFulfilled: false });
  }
  await assert.rejects(attempt(() => [new Thenable()]), /result\[0\] is a promise/);
});

test("promises are noticed in a Map or a Set", async () => {
  await assert.rejects(attempt(() => new Map([["ann", failLater()]])), /is a promise/);
  await assert.rejects(attempt(() => ({ sent: new Set([failLater()]) })), /result\.sent\[0\] is a promise/);
});

test("a lazy iterator is not a result", async () => {
  const lazy = () => Reflect.apply(Reflect.get([].values(), "map"), [1].values(), [failLater]);
  await assert.rejects(attempt(lazy), /result is a lazy iterator/);
  await assert.rejects(attempt(() => ({ rows: (async function* () {})() })), /result\.rows is a lazy iterator/);
});

test("Retry takes an error as its cause", () => {
  const cause = new Error("refused");
  assert.equal(new z4.Retry("busy", cause).cause, cause);
});

test("Retry takes its delays from an error that has them", () => {
  const retry = new z4.Retry("busy", Object.assign(new Error("429"), { after: "1m", slowGroup: "1s", status: 429 }));
  assert.deepEqual([retry.afterMs, retry.slowGroupMs], [60_000, 1000]);
});

test("a queue with a type leaves other types to their own workers", async () => {
  const mail = client.queue("typed", { defaults: { type: "mail", keep: "1h" } });
  const refunds = client.queue("typed", { defaults: { type: "refund", keep: "1h" } });
  const refund = await refunds.push(0);
  mail.consume(() => "mailed");
  assert.equal(await mail.pushAndWait(0), "mailed");
  assert.equal(await client.queue("typed").pushAndWait(0), "mailed");

  refunds.consume(() => "refunded");
  assert.equal(await refunds.wait(refund), "refunded");
});

test("a queue warns once if it pushes a type that its own worker leaves waiting", async () => {
  const warningsAbout = (name: string) => warnings.filter((text) => text.includes(name) && /"sms".*mixedQ/.test(text));
  const [early, late] = ["consumes-early", "consumes-late"].map((name) => {
    return client.queue(name, { defaults: { type: "mail" } });
  });

  early!.consume(() => {});
  for (const type of [undefined, "", "mail", "sms", "sms"]) await early!.push(0, { type });
  assert.equal(warningsAbout("consumes-early").length, 1);

  await late!.pushMany([{ data: 0, type: "sms" }]);
  assert.equal(warningsAbout("consumes-late").length, 0);
  late!.consume(() => {});
  assert.equal(warningsAbout("consumes-late").length, 1);
});

test("a request id in the defaults is refused, because it would merge different tasks", () => {
  assert.throws(() => client.queue("merged", { defaults: { requestId: "r" } as never }), /requestId/);
});

test("a result that JSON would change is not stored, but its task is done", async () => {
  const settled = await Promise.allSettled([failLater()]);
  const results = [new Response("a"), { avg: NaN }, settled, { etag: Uint8Array.of(1) }, { tags: new Set() }, "\ud800"];
  const upload = new class Upload {
    ready = Promise.resolve();
  }();
  results.push({ id: 1n, avg: NaN } as never, { upload } as never);
  const queue = client.queue<number>("lossy", { defaults: { keep: "1h" } });
  queue.consume(({ data }) => results[data]);

  for (const at of results.keys()) {
    const result = await client.wait(await queue.push(at));
    assert.equal(result.bytes()[0], 0xff);
    const sentence = new TextDecoder().decode(result.bytes().subarray(1));
    assert.match(sentence, /result was not stored: result.* which JSON cannot express/);
    for (const read of [result.text, result.json]) assert.throws(read, (error) => String(error).includes(sentence));
  }
  assert.equal(warnings.filter((warning) => /lossy.*not stored/.test(warning)).length, 1);
});

test("a queue without a type warns once when it gets a task that has one", async () => {
  const queue = client.queue("untyped");
  queue.consume(() => {});
  for (const type of ["refund", "refund"]) await queue.pushAndWait(0, { type });
  assert.equal(warnings.filter((warning) => /untyped.*"refund"/.test(warning)).length, 1);
});

test("another value in place of the options is refused", async () => {
  const queue = client.queue("options");
  const wrong = 5000 as never;
  const calls = [
    () => queue.push(0, wrong),
    () => queue.push(0, new Date() as never),
    () => client.purgeQueue("options", [] as never),
    () => queue.pushMany([], wrong),
    () => queue.prepare(0, wrong),
    () => queue.schedule("s", "@daily", 0, wrong),
    () => queue.consume(() => {}, wrong),
    () => client.consume("options", () => {}, wrong),
    () => client.mixedQueue("options").consume({ a() {} }, wrong),
    () => client.wait("0".repeat(26), wrong),
    () => client.queue("options", wrong),
    () => new z4.Release("1m" as never),
    () => new z4.Retry("busy", "1m" as never),
  ];
  for (const call of calls) await assert.rejects(async () => await call(), /options must be an object/, String(call));
});

test("a Map or a Set in the options is not taken for an empty one", async () => {
  const map = new Map([["user", "u1"]]) as never;
  await assert.rejects(client.queue("maps").push(0, { metadata: map }), z4.FixRequest);
  await assert.rejects(client.queue("maps").push(0, { after: new Set(["a"]) as never }), z4.FixRequest);
  await assert.rejects(client.createQueue("maps/labels", { labels: map }), z4.FixRequest);
});

test("Retry and Release refuse a delay that they would ignore", () => {
  assert.throws(() => new z4.Retry({ after: "1m" } as never), z4.FixRequest);
  assert.throws(() => new z4.Retry("busy", { delay: "1m" } as never), z4.FixRequest);
  assert.throws(() => new z4.Release({ delay: "1m" } as never), z4.FixRequest);
});

test("a wrong codec or middleware is refused where it is given", async () => {
  assert.throws(() => client.queue("codec", { codec: z4.json as never }), /json\(\)/);
  assert.throws(() => client.consume("codec", () => {}, { codec: z4.json as never }), /json\(\)/);
  assert.throws(() => z4.json({ parse() {} } as never), /schema.parse/);
  assert.throws(() => new z4.Client({ middleware: [{}] as never }), /array of functions/);

  // These have no `length`, and would be stored as an empty payload.
  for (const payload of [Promise.resolve(Uint8Array.of(1)), new ArrayBuffer(1)]) {
    const codec = { encode: () => payload as never, decode() {} };
    await assert.rejects(client.queue("codec", { codec }).push(), /Uint8Array/);
  }
});

test("a follow-up's key is not changed to fit into UTF-8", async () => {
  const prepared = client.queue("keys").prepare(0, { key: "\ud800" });
  await assert.rejects(attempt((task) => task.followUp(prepared)), /Unicode/);
});

test("the classes of two copies of the package are interchangeable", async () => {
  const copy = (file: string) => import(`../src/${file}.ts?copy`);
  const [errors, outcome, task] = await Promise.all(["errors", "worker/outcome", "worker/task"].map(copy));
  await assert.rejects(client.get({ queue: "none", key: "k" }), (error) => error instanceof errors.NotFound);
  assert.ok(new errors.Denied("", "") instanceof z4.FixRequest);
  assert.ok(new task.Stopped("stopping") instanceof z4.Stopped);
  assert.ok(!(new errors.FixRequest("", "") instanceof z4.Denied));
  assert.ok(!(new z4.Reject() instanceof class extends z4.Reject {}));

  const queue = client.queue("copies");
  queue.consume(({ deliveries }) =>
    Promise.reject(deliveries === 1 ? new outcome.Release() : new outcome.Reject("no"))
  );
  const id = await queue.push(0, { maxAttempts: 3, retry: { initialDelay: "1ms" } });
  await assert.rejects(queue.wait(id), z4.TaskFailed);
  assert.equal((await client.get(id)).failures, 1);
});
