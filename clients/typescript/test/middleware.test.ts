// Checks the invariants of worker/execute.ts for every stack of up to three layers, around several kinds of handlers.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import * as z4 from "../src/index.ts";
import { runHandler } from "../src/testing.ts";

const receipts = new z4.Client({ env: {} }).queue<string>("receipts");

/** One attempt. Its gates stand for time: a timeout waits for one, and so does a slow handler. */
class Scenario {
  readonly timeouts: (() => void)[] = [];
  readonly gates: (() => void)[] = [];
  readonly runs: ("running" | "succeeded" | "failed" | "unfinished")[] = [];
  layersInProgress = 0;
  hasOverlapped = false;
  hasSkipped = false;
  hasTimedOut = false;
  hasCommittedNothing = false;

  gate(): Promise<void> {
    return new Promise((open) => this.gates.push(open));
  }

  async timeout(): Promise<never> {
    await new Promise<void>((fire) => this.timeouts.push(fire));
    this.hasTimedOut = true;
    throw new Error("timeout");
  }

  skip(): Promise<null> {
    this.hasSkipped = true;
    return Promise.resolve(null);
  }
}

type Layer = (next: () => Promise<unknown>, scenario: Scenario, call: number) => Promise<unknown>;
type Work = (scenario: Scenario, run: number) => unknown;

const fail = () => Promise.reject(new Error("planned"));

const LAYERS: Record<string, Layer> = {
  "forward": (next) => next(),
  "forget await": (next) => Promise.resolve(void next()),
  "forget return": async (next) => void await next(),
  "swallow": (next) => next().catch(() => "reported"),
  "retry": (next) => next().catch(next),
  "timeout": (next, scenario) => Promise.race([next(), scenario.timeout()]),
  "skip": (_, scenario) => scenario.skip(),
  "skip the second time": (next, scenario, call) => call === 1 ? next() : scenario.skip(),
  "throw after": (next) => next().then(fail),
  "replace": (next) => next().then(() => "replaced"),
  // The writes of a run that began earlier were rolled back with an earlier transaction.
  "transaction": async (next, scenario) => {
    const earlierRuns = scenario.runs.length;
    await next();
    scenario.hasCommittedNothing = scenario.runs.length === earlierRuns && !scenario.hasSkipped;
  },
};

const HANDLERS: Record<string, Work> = {
  "succeeds": () => "result",
  "fails": fail,
  "fails once": (_, run) => run === 1 ? fail() : "result",
  "is slow": (scenario) => scenario.gate(),
  "is slow once": (scenario, run) => run === 1 ? scenario.gate() : "result",
  "is slow, and fails once": (scenario, run) => scenario.gate().then(run === 1 ? fail : undefined),
  "returns promises": (scenario) => [scenario.gate().then(fail)],
};

function makeHandler(work: Work, scenario: Scenario): z4.Handler {
  return async (task) => {
    scenario.hasOverlapped ||= scenario.runs.includes("running");
    const run = scenario.runs.push("running");
    try {
      const result = await work(scenario, run);
      scenario.runs[run - 1] = Array.isArray(result) ? "unfinished" : "succeeded";
      return result;
    } catch (error) {
      scenario.runs[run - 1] = "failed";
      throw error;
    } finally {
      task.followUp(receipts.prepare(`run ${run}`));
    }
  };
}

function makeLayer(name: string, depth: number, scenario: Scenario): z4.Middleware {
  let calls = 0;
  return async (task, next) => {
    if (!depth) task.followUp(receipts.prepare("own"));
    scenario.layersInProgress++;
    try {
      return await LAYERS[name]!(next, scenario, ++calls);
    } finally {
      scenario.layersInProgress--;
    }
  };
}

async function checkInvariants(stack: string[], work: Work): Promise<void> {
  const scenario = new Scenario();
  const middleware = stack.map((name, depth) => makeLayer(name, depth, scenario));
  const ended = runHandler(makeHandler(work, scenario), 0, { middleware }).then((run) => {
    const isBusy = scenario.layersInProgress > 0 || scenario.runs.includes("running");
    return { ...run, isBusy, runs: [...scenario.runs] };
  });

  // The first timeout fires before a slow handler ends, and the others after it.
  await nextTurn();
  scenario.timeouts.pop()?.();
  do {
    await nextTurn();
    scenario.gates.shift()?.();
    await nextTurn();
  } while (scenario.gates.length);
  const { outcome, followUps, isBusy, runs } = await ended;

  assert.ok(!scenario.hasOverlapped, "two runs were in progress");
  assert.equal(scenario.runs.length, runs.length, "a run began after the outcome");
  assert.ok(!isBusy || scenario.hasTimedOut && outcome !== "done", "the outcome came too early");

  const mayAck = runs.length ? runs.at(-1) === "succeeded" : scenario.hasSkipped;
  if (outcome === "done") {
    assert.ok(mayAck, "the task was acknowledged without its work");
    assert.ok(!scenario.hasCommittedNothing, "the task was acknowledged although its transaction was empty");
    assert.deepEqual(followUps.map(({ data }) => data), runs.length ? ["own", `run ${runs.length}`] : ["own"]);
  } else {
    assert.ok(!mayAck || scenario.hasTimedOut || stack.includes("throw after"), "the attempt failed without a reason");
  }
}

function stacksUpTo(size: number): string[][] {
  if (!size) return [];
  return Object.keys(LAYERS).flatMap((name) => [[name], ...stacksUpTo(size - 1).map((inner) => [name, ...inner])]);
}

// The test runner itself fails on an unhandled rejection.
for (const [name, work] of Object.entries(HANDLERS)) {
  test(`no middleware breaks an invariant around a handler that ${name}`, async () => {
    const broken: string[] = [];
    for (const stack of stacksUpTo(3)) {
      await checkInvariants(stack, work).catch((error) => broken.push(`[${stack.join(", ")}]: ${error.message}`));
    }
    assert.deepEqual(broken.slice(0, 3), []);
  });
}

test("a skip doesn't hide that an inner layer has failed", async () => {
  const scenario = new Scenario();
  const stack = ["retry", "skip the second time", "throw after"];
  const middleware = stack.map((name, depth) => makeLayer(name, depth, scenario));
  assert.equal((await runHandler(() => {}, 0, { middleware })).outcome, "retry");
});

test("a replaced result doesn't hide a generator", async () => {
  async function* work() {}
  const run = await runHandler(() => work(), 0, { middleware: (_, next) => next().then(() => "replaced") });
  assert.match(String(run.error), /result is a lazy iterator/);
});
