// `runHandler`, which needs no server.

import assert from "node:assert/strict";
import { test } from "node:test";
import * as z4 from "../src/index.ts";
import { runHandler } from "../src/testing.ts";

const receipts = new z4.Client({ env: {} }).queue<string>("receipts");

test("a run that is done has all that the worker would report", async () => {
  const run = await runHandler(
    ({ data, batch, followUp, progress, log }: z4.Task<{ at: unknown }>) => {
      for (const step of [1, 2, 3]) progress(step);
      log("%d cents", 7);
      followUp(receipts.prepare("ann", { key: "k" }));
      followUp(receipts.prepare("ben", { batch }));
      return [typeof data.at, new Date(0)];
    },
    { at: new Date() },
    { batch: "b" },
  );

  assert.deepEqual(run, {
    outcome: "done",
    result: ["string", "1970-01-01T00:00:00.000Z"],
    error: undefined,
    followUps: [
      { queue: "receipts", data: "ann", options: { key: "k" } },
      { queue: "receipts", data: "ben", options: { metadata: { "z4.batch": "b" } } },
    ],
    progress: "3",
    log: "7 cents",
  });
});

test("other outcomes have their error, and no follow-ups", async () => {
  const cases = [
    { error: new Error(), outcome: "retry" },
    { error: new Error(), outcome: "dead", isLastAttempt: true },
    { error: new z4.Retry("busy"), outcome: "retry" },
    { error: new z4.Reject(), outcome: "dead" },
    { error: new z4.Release(), outcome: "released", isLastAttempt: true },
  ];
  for (const { error, outcome, ...options } of cases) {
    const run = await runHandler((task) => (task.followUp(receipts.prepare("")), Promise.reject(error)), 0, options);
    assert.deepEqual([run.outcome, run.error, run.followUps], [outcome, error, []]);
  }
});

test("a result that cannot be stored has the same outcome as in a worker", async () => {
  const run = await runHandler((task) => (task.followUp(receipts.prepare("")), { tags: new Set() }), 0);
  assert.deepEqual([run.outcome, run.result, run.followUps.length], ["done", undefined, 1]);
  assert.match(String(run.error), /not stored: result\.tags/);

  const cycle: unknown[] = [NaN];
  cycle.push(cycle);
  for (const result of [new Map(), () => {}, cycle, [NaN, "a".repeat(64 << 10)]]) {
    assert.equal((await runHandler(() => result, 0)).outcome, "dead");
  }
});

test("the codec, the middleware and the signal apply", async () => {
  const codec = z4.json(() => assert.fail("invalid"));
  assert.match(String((await runHandler(() => {}, 0, { codec: codec as z4.Codec<unknown> })).error), /invalid/);
  assert.equal((await runHandler(() => 1, 0, { middleware: () => Promise.resolve(2) })).result, 2);

  const signal = AbortSignal.abort(new z4.Stopped("cancelled"));
  assert.equal((await runHandler((task) => task.signal.throwIfAborted(), 0, { signal })).outcome, "released");

  await assert.rejects(runHandler(() => {}, 0, { lastAttempt: true } as never), z4.FixRequest);
});
