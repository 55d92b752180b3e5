// The parts that need no server: settings, the wire, and the races between the two threads.

import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";
import { toMillis } from "../src/duration.ts";
import { Producer } from "../src/fetch.ts";
import { Client, FixRequest } from "../src/index.ts";
import { Message, Writer } from "../src/net/protobuf.ts";
import { race } from "../src/net/race.ts";
import { resolveTarget } from "../src/net/target.ts";
import { AckRing, Claims } from "../src/worker/messages.ts";
import { Runs } from "../src/worker/runs.ts";
import { Replies, type Request, STOP } from "../src/worker/wire.ts";
import { block } from "./helpers.ts";

const HASH = "ab".repeat(32);

test("durations need a unit", () => {
  assert.equal(toMillis("delay", "1h30m1.5s2ms"), 5_401_502);
  assert.equal(toMillis("delay", `${-5}s`), 0);
  for (const wrong of [5, "5", "", "5 min", "NaNs", null]) {
    assert.throws(() => toMillis("d", wrong as never), FixRequest);
  }
});

test("the code counts before variables, and the token of Z4_URL stays with its cluster", () => {
  const env = { Z4_URL: `z4://one@a,[::1]:7?ca=${HASH}` };
  assert.deepEqual(resolveTarget({ env }).addresses, ["a:6355", "[::1]:7"]);
  assert.equal(resolveTarget({ env, url: "b" }).token, "");
  assert.equal(resolveTarget({ env: { ...env, Z4_TOKEN: "two" } }).token, "two");
  assert.equal(resolveTarget({ env: { Z4_TOKEN: "two" }, url: "z4://three@b" }).token, "three");
  assert.ok(resolveTarget({ env: {}, token: "four" }).isSecured);
});

test("neither a client nor a mistake shows the token", () => {
  const token = "z4token_private";
  const urls = [`z4:/${token}@a`, `z4://${token}`, `z4://a?token=${token}`, `z4://${token} x@a`];
  for (const options of [...urls, { tokenFile: token }]) {
    assert.throws(() => new Client(options), (error) => error instanceof FixRequest && !inspect(error).includes(token));
  }
  assert.ok(!inspect(new Client({ token }).queue("mail"), { depth: 9, showHidden: true }).includes(token));
});

test("an address gets another turn while one is silent", async () => {
  let turns = 0;
  await race(["silent", "late"], (address, signal) => {
    if (address === "silent") return new Promise<never>((_, reject) => signal.onabort = reject);
    return ++turns > 1 ? Promise.resolve({ close() {} }) : Promise.reject("refused");
  });
  assert.equal(turns, 2);
});

test("a call whose time was used up by a blocked event loop gets another attempt", async () => {
  let attempts = 0;
  const answer = Response.json({ id: "pushed" });
  const fetch = () => ++attempts > 1 ? Promise.resolve(answer) : Promise.reject(block(500));
  assert.equal(await new Producer({ env: {}, timeout: "100ms", fetch }).queue("mail").push(1), "pushed");
});

test("a host that is cut off cannot use up the time of a call that may be repeated", async () => {
  const expected = {
    "Tasks/GetTask": ["short", "long"],
    "Steps/CloseBatch": ["short", "long"],
    "Tasks/CancelTasks": ["long", "long"],
    "Tasks/WaitTask": ["long", "long"],
    "Events/ListEvents": ["long", "long"],
  };
  for (const [method, timeouts] of Object.entries(expected)) {
    const seen: string[] = [];
    const fetch: typeof globalThis.fetch = (url, init) => {
      const { headers } = init as { headers: Record<string, string> };
      if (!String(url).endsWith(method)) return Promise.resolve(Response.json({}));
      seen.push(Number(headers["connect-timeout-ms"]) <= 2500 ? "short" : "long");
      const refusal = Response.json({ code: "unavailable", reason: "NO_LEADER" }, { status: 503 });
      return Promise.resolve(seen.length === 1 ? refusal : Response.json({}));
    };
    await new Producer({ env: {}, url: "a,b", timeout: "1h", fetch }).call(method as keyof typeof expected, {});
    assert.deepEqual(seen, timeouts, method);
  }
});

test("replies may come byte by byte, with large numbers and unknown fields", () => {
  const data = frame((out) => out.string(900, "new").uint(4, 2 ** 53 - 1).element(4, 0).string(7, "ü".repeat(99)));
  const replies = new Replies();
  const read = [...data, ...frame(() => {})].flatMap((byte) => replies.add(Uint8Array.of(byte)));

  assert.deepEqual(read.map((reply) => reply.confirmed), [[2 ** 53 - 1, 0], []]);
  assert.equal(new Message(Uint8Array.of(8, ...Array(9).fill(255), 1)).bigint(1), 2n ** 64n - 1n);
  assert.throws(() => new Message(data.subarray(5, -1)));
});

test("a run that is stopped while the event loop is blocked cannot begin afterwards", () => {
  const { runs, claims, hear } = withRuns(2);
  assert.ok(claims.take(1));
  for (const run of [1, 2]) hear((out) => out.message(3, () => out.uint(1, run).uint(2, STOP.cancelled)));

  assert.ok(!claims.take(2));
  assert.deepEqual(finished(runs.news()), [2]);
});

test("a run that has not begun after 200 ms is given back", () => {
  const { runs, claims } = withRuns(2);
  claims.take(1);

  assert.ok(!runs.tick(199));
  assert.ok(runs.tick(200));
  assert.deepEqual(finished(runs.news()), [2]);
});

test("outcomes are repeated until they are confirmed, in messages of a limited size", () => {
  const { runs, hear } = withRuns(200);
  const outcome = { verdict: "ack", result: new Uint8Array(64 << 10) } as const;
  for (let serial = 1; serial <= 200; serial++) runs.update(serial, { outcome });
  while (runs.hasNews) runs.news();
  hear((out) => out.element(4, 1));

  const requests = [runs.greeting({ id: "a", epoch: 2, machine: "", pid: 0 })];
  while (runs.hasNews) requests.push(runs.news());
  assert.equal(requests.flatMap(finished).length, 199);
  assert.ok(requests.every(({ length }) => length < 2 << 20));
});

test("acks pass through a full ring in order, with one wake-up for each drain", () => {
  const writer = new AckRing();
  const reader = new AckRing(writer.memory);
  // Both counters are about to wrap around.
  new Int32Array(writer.memory).fill(2 ** 31 - 5, 0, 2);

  let added = 2 ** 40;
  let taken = added;
  for (let round = 0; round < 2; round++) {
    let wakeUps = 0;
    for (; writer.add(added, added + 1); added++) wakeUps += Number(writer.claimWakeUp());
    reader.drain((serial, runMicros) => assert.deepEqual([serial, runMicros], [taken, ++taken]));
    assert.deepEqual([wakeUps, taken], [1, added]);
  }
});

/** Returns a worker that was told to begin some runs at the time 0. Their numbers are also their serials. */
function withRuns(count: number) {
  const claims = new Claims();
  const runs = new Runs(claims, () => {});
  const hear = (write: (out: Writer) => void) => runs.obey(new Replies().add(frame(write))[0]!, 0);

  runs.setHandler({ number: 1, sources: [], concurrency: count });
  for (let run = 1; run <= count; run++) hear((out) => out.message(2, () => out.uint(1, run).uint(2, 1)));
  return { runs, claims, hear };
}

function frame(write: (out: Writer) => void): Uint8Array {
  const out = new Writer();
  write(out);
  return Uint8Array.of(0, 0, 0, out.length >> 8, out.length, ...out.finish());
}

function finished(request: Request): number[] {
  return new Message(request.frame(), 5).messages(5).map((each) => each.uint(1));
}
