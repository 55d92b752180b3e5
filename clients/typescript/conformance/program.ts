// Lets the conformance suite drive the TypeScript client. testing/conformance/README.md has the protocol.

import { Buffer } from "node:buffer";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { writeSync } from "node:fs";
import process from "node:process";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect, promisify } from "node:util";
import { bytes, Client, type Duration, type NewTask, Reject, Release, type Task, text } from "../src/index.ts";
import { buildValue, type DescribedValue, describeValue } from "./values.ts";

interface OrderedTask {
  payload: string;
  type?: string;
  key?: string;
  delay_ms?: number;
  max_attempts?: number;
  time_limit_ms?: number;
  metadata?: Record<string, string>;
}

/** The fields of all orders. */
interface Order {
  order: string;
  queue: string;
  id: string;
  task: OrderedTask;
  tasks: OrderedTask[];
  set: string;
  schedules: { queue: string; name: string; cron: string; payload: string }[];
  handlers: { queues: string[]; concurrency: number; lease_ms?: number; types?: string[]; as?: Reader }[];
  drain_ms: number;
  quiet?: boolean;
  broken?: boolean;
  value: DescribedValue;
  metadata?: Record<string, string>;
  max_attempts?: number;
  as: Reader;
}

type Reader = keyof typeof CODECS;

const CODECS = { string: text, bytes, any: undefined };

const client = new Client({ timeout: millis(Number(process.env.Z4_CONFORMANCE_TIMEOUT_MS)) });
const queue = (name: string) => client.queue(name, { codec: bytes });
const decode = (base64: string) => Buffer.from(base64, "base64");
const encode = (data: Uint8Array) => Buffer.from(data).toString("base64");

let openGate: () => void;
const gate = new Promise<void>((resolve) => openGate = resolve);

const orders = createInterface({ input: process.stdin }).on("close", () => process.exit(0)).on("line", (line) => {
  obey(JSON.parse(line)).then((ok = {}) => say({ ok }), (error) => say({ error: describe(error) }));
});
say({ event: "started" });

async function obey(order: Order): Promise<object | void> {
  switch (order.order) {
    case "push": {
      const { data, ...options } = newTask(order.task);
      return { id: await queue(order.queue).push(data, options) };
    }
    case "push_concurrently": {
      const push = (task: OrderedTask) =>
        obey({ ...order, order: "push", task }).catch((e) => ({ error: describe(e) }));
      return { answers: await Promise.all(order.tasks.map(push)) };
    }
    case "push_many":
      return { ids: await queue(order.queue).pushMany(order.tasks.map(newTask)) };
    case "get": {
      const { state, payload } = await client.get(order.id);
      return { state, payload: encode(payload) };
    }
    case "wait":
      return { result: encode((await client.wait(order.id, { timeout: "1m" })).bytes()) };
    case "push_value": {
      const codec = order.value.t === "bytes" ? bytes : undefined;
      const options = { metadata: order.metadata ?? undefined, maxAttempts: order.max_attempts ?? undefined };
      return { id: await client.queue<unknown>(order.queue, { codec }).push(buildValue(order.value), options) };
    }
    case "wait_value": {
      const result = await client.wait(order.id, { timeout: "1m" });
      const read = { string: result.text, bytes: result.bytes, any: result.json }[order.as];
      return { value: describeValue(read()) };
    }
    case "cancel":
      return client.cancel(order.id);
    case "explain": {
      const { because, remedy } = await client.explain(order.id);
      return { text: `${because}\n${remedy}` };
    }
    case "declare": {
      const all = order.schedules.map((each) => queue(each.queue).schedule(each.name, each.cron, decode(each.payload)));
      const { created, updated, deleted } = await client.declareSchedules(order.set, all);
      return { created: created.length, updated: updated.length, deleted: deleted.length };
    }
    case "work":
      return work(order);
    case "open_gate":
      return openGate();
  }
  throw new Error(`unknown order ${order.order}`);
}

function newTask({ payload, delay_ms, max_attempts, time_limit_ms, ...rest }: OrderedTask): NewTask<Uint8Array> {
  const times = { delay: millis(delay_ms), timeLimit: millis(time_limit_ms) };
  return { data: decode(payload), maxAttempts: max_attempts, ...times, ...rest };
}

function work({ handlers, drain_ms, quiet, broken }: Order): void {
  const handler = (task: Task<Uint8Array>) => {
    if (!quiet) say({ event: "begin", id: task.id, queue: task.queue, type: task.type, token: String(task.token) });
    if (broken) throw new Error("planned failure");
    return handle(task);
  };

  for (const { queues, concurrency, lease_ms, types, as } of handlers) {
    const options = { concurrency, leaseDuration: millis(lease_ms), drainTimeout: millis(drain_ms) };
    const weights = Object.fromEntries(queues.map((name) => [name, 1]));
    if (as) {
      client.consume<unknown>(weights, echoValue, { codec: CODECS[as], ...options });
    } else if (types) {
      const mixed = client.mixedQueue<Record<string, Uint8Array>>(queues[0]!, { codec: bytes });
      mixed.consume(Object.fromEntries(types.map((type) => [type, handler])), options);
    } else {
      client.consume(weights, handler, { codec: bytes, ...options });
    }
  }

  client.run().catch(describe).then((error) => {
    say({ event: "ended", error });
    // Like most applications, we do not call `process.exit`. So the cases notice whatever keeps the process alive.
    orders.removeAllListeners("close").close();
    process.stdin.destroy();
  });
}

function echoValue({ id, data }: Task): unknown {
  say({ event: "value", id, value: describeValue(data) });
  return data;
}

async function handle(task: Task<Uint8Array>): Promise<Uint8Array | void> {
  switch (task.metadata.do) {
    case "echo":
      return task.data;
    case "sleep":
      return sleep(Number(task.metadata.ms));
    case "child":
      await promisify(execFile)("sh", ["-c", task.metadata.script!]).catch((cause) => {
        throw new Error("the child has failed", { cause });
      });
      return;
    case "block":
      return block(Number(task.metadata.ms));
    case "gate":
      return gate.then(() => task.data);
    case "until_stop": {
      task.progress("waiting");
      await Promise.race([once(task.signal, "abort"), once(task.stopping, "abort")]);
      say({ event: "stop", id: task.id, reason: (task.signal.reason ?? task.stopping.reason).reason });
      throw new Release();
    }
    case "fail":
      throw new Error("planned failure");
    case "panic":
      throw new TypeError("planned panic");
    case "give_up":
      throw new Reject("planned failure");
    case "crash":
      process.kill(process.pid, "SIGKILL");
  }
}

/** Writes a line before it returns, which `process.stdout` does not promise. */
function say(line: object): void {
  const data = Buffer.from(`${JSON.stringify(line)}\n`);
  for (let at = 0; at < data.length;) {
    try {
      at += writeSync(1, data.subarray(at));
    } catch (error) {
      if (Object(error).code !== "EAGAIN") throw error;
      block(1);
    }
  }
}

function block(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

function describe(error: unknown): object {
  return { reason: Object(error).reason, message: inspect(error) };
}

function millis(count?: number): Duration | undefined {
  return count === undefined ? undefined : `${count}ms`;
}
