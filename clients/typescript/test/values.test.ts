// ADR-0084 in every place that writes or reads a value. The conformance suite checks it between languages.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Producer } from "../src/fetch.ts";
import * as z4 from "../src/index.ts";
import { DevServer } from "../src/testing.ts";

const server = await DevServer.start();
const client = new z4.Client({ url: server.address, env: {}, timeout: "1m", logger: { warn() {} } });
after(() => client.close().then(() => server.close()));

const utf8 = (text: string) => new TextEncoder().encode(text);
let queues = 0;

/** Stores a payload as another language would, and returns what a handler with this codec gets. */
async function receive(payload: string, label?: string, codec?: z4.Codec<unknown>): Promise<unknown> {
  const name = `receive/${queues++}`;
  let received;
  client.queue(name, { codec }).consume(({ data, metadata }) => {
    assert.deepEqual(metadata, {});
    received = data;
  });

  const metadata = label ? { "z4-string": label } : undefined;
  await client.queue(name, { codec: z4.bytes }).pushAndWait(utf8(payload), { metadata, maxAttempts: 1 });
  return received;
}

test("the default codec reads the strings of other languages", async () => {
  assert.equal(await receive("ann"), "ann");
  assert.equal(await receive("123"), 123);
  assert.equal(await receive("123", "text"), "123");
  assert.equal(await receive("", "text"), "");
  assert.equal(await receive("{oops", "text"), "{oops");
  assert.equal(await receive('"ann"', "text"), '"ann"');
  assert.equal(await receive('"ann"'), "ann");
  assert.equal(await receive("null"), null);
  assert.equal(await receive(""), undefined);

  await assert.rejects(receive(' {"to":'), z4.TaskFailed);
  await assert.rejects(receive('{"to":1}', "text"), /codec: json\(\)/);
});

test("JSON behind a byte order mark is refused", async () => {
  for (const payload of ['\ufeff{"to":1}', "\ufeff\n[1]", '\ufeff"ann"']) {
    for (const codec of [undefined, z4.json()]) await assert.rejects(receive(payload, "", codec), /byte order mark/);
  }
  await assert.rejects(receive('\ufeff{"to":1}', "text"), /contains JSON/);
  assert.equal(await receive("\ufeffann"), "\ufeffann");

  const stored = await client.get(await client.queue("marked", { codec: z4.text }).push("\ufeff[oops"));
  assert.equal(client.queue("marked").dataOf(stored), "\ufeff[oops");
});

test("a worker awaits an async validator", async () => {
  assert.deepEqual(await receive("1", "", z4.json((value) => Promise.resolve([value]))), [1]);
  const codec = z4.json<unknown>(() => Promise.reject(new Error("invalid")));
  await assert.rejects(receive("1", "", codec), { lastError: "Error: invalid" });
});

test("dataOf refuses an async validator", async () => {
  const queue = client.queue("async", { codec: z4.json<unknown>(() => Promise.reject(new Error("invalid"))) });
  const stored = await client.get(await queue.push(1));
  assert.throws(() => queue.dataOf(stored), /promise/);
});

test("json() always parses, and text always gives a string", async () => {
  assert.deepEqual(await receive('{"to":1}', "text", z4.json()), { to: 1 });
  await assert.rejects(receive("ann", undefined, z4.json()), z4.TaskFailed);
  assert.equal(await receive('"ann"', "json", z4.text), "ann");
  assert.equal(await receive('"ann"', undefined, z4.text), '"ann"');
});

test("large integers are exact", async () => {
  assert.equal(await receive("9007199254740993"), 9007199254740993n);
  const mixed = '{"a":[-9007199254740993,9007199254740991,0.30000000000000004,1e20],"b":"\\"9007199254740993"}';
  const expected = { a: [-9007199254740993n, 9007199254740991, 0.1 + 0.2, 1e20], b: '"9007199254740993' };
  assert.deepEqual(await receive(mixed), expected);
  await assert.rejects(receive("[1e999]"), /1e999/);
});

test("values come back as they were pushed", async () => {
  const queue = client.queue("echo");
  queue.consume((task) => task.data);
  const proto = JSON.parse('{"__proto__":{"a":1e20}}');
  for (const data of [{ id: 2n ** 80n, rest: [null, "😀", 0.5] }, 2 ** 60, -1e20, 1e308, proto, "", "1", null]) {
    assert.deepEqual(await queue.pushAndWait(data), data);
  }
});

test("what 0.2.0 stored without loss has the same bytes", () => {
  class Mail {
    to = "ann";
    cc = undefined;
  }
  const shared = { a: 1 };
  const keyed = { toJSON: (key: string) => key };
  const data = [new Mail(), new Date(0), new URL("http://a"), [undefined], shared, shared, { keyed }, Object("s"), -0];
  assert.deepEqual(z4.json().encode(data), utf8(JSON.stringify(data)));
});

test("an instance is refused if its class may hide all of its data", () => {
  class Money {
    #cents = 1;
    cents() {
      return this.#cents;
    }
  }
  class Token {
    #secret = 1;
    static read = (token: Token) => token.#secret;
  }
  for (const hidden of [new Money(), new class extends Money {}(), new Token(), Object.create({ a: 1 })]) {
    assert.throws(() => z4.json().encode({ hidden }), /data\.hidden is an instance/);
  }
  assert.deepEqual(z4.json().encode([new class Ping {}(), Object.create(null)]), utf8("[{},{}]"));
});

test("a program's own BigInt.prototype.toJSON is used", (context) => {
  context.after(() => Reflect.deleteProperty(BigInt.prototype, "toJSON"));
  for (const convert of [String, Reflect.get(JSON, "rawJSON")]) {
    Reflect.set(BigInt.prototype, "toJSON", function (this: bigint) {
      return convert(this);
    });
    for (const data of [5n, { id: 2n ** 60n }]) assert.deepEqual(z4.json().encode(data), utf8(JSON.stringify(data)));
  }
});

test("what JSON cannot express is refused with its path", async () => {
  class Private {
    #cents = 1;
    get cents() {
      return this.#cents;
    }
  }
  const cycle: Record<string, unknown> = {};
  cycle.self = cycle;
  const builtIn = [new Set([1]), new Map(), /a/, new Error(), Promise.resolve(), new Headers(), new Date(NaN)];
  const binary = [new Uint8Array(1), new ArrayBuffer(1), (await import("node:buffer")).Buffer.from("a")];
  const others = [NaN, -Infinity, () => {}, Symbol(), "\ud800", { "\ud800": 1 }, cycle, new Private()];

  for (const wrong of [...builtIn, ...binary, ...others, { toJSON: () => NaN }]) {
    const pushed = client.queue("refused").push({ items: [0, { "a b": wrong }] });
    await assert.rejects(pushed, { name: "FixRequest", message: /data\.items\[1\]\["a b"\]/ });
  }
  await assert.rejects(client.queue("refused", { codec: z4.text }).push("\ud800"), /Unicode/);
});

test("every way to create a task labels its strings", async () => {
  const queue = client.queue<string>("labels", { codec: z4.text });
  const seen: unknown[] = [];
  const all = new Promise<void>((resolve) => {
    client.consume("labels", ({ data, followUp }) => {
      if (data === "1") followUp(queue.prepare("2"));
      if (seen.push(data) === 7) resolve();
    });
  });

  await queue.push("1");
  await queue.pushMany([{ data: "3" }]);
  await client.openBatch("labels", { tasks: [queue.prepare("4")], onSuccess: queue.prepare("5"), close: true });
  await new Producer({ url: server.address, env: {} }).queue("labels", { codec: z4.text }).push("6");
  await client.declareSchedules("labels", [queue.schedule("s", "@every 1h", "7")]);
  await server.advance("1h");
  await all;
  assert.deepEqual(seen.sort(), [..."1234567"]);

  let options = "";
  await client.queue("labels").pushInTransaction({ query: (_, row) => Promise.resolve(options = row[3]!) }, "ann");
  assert.deepEqual(JSON.parse(options).metadata, { "z4-string": "json" });
});

test("a stored task hides the label, and its queue reads it", async () => {
  const stored = await client.get(await client.queue("stored", { codec: z4.text }).push("1", { metadata: { a: "b" } }));
  assert.deepEqual(stored.metadata, { a: "b" });
  assert.equal(client.queue("stored").dataOf(stored), "1");
});

test("a string is refused if there is no room for its label", () => {
  const metadata = Object.fromEntries(Array.from({ length: 64 }, (_, at) => [at, "x"]));
  assert.throws(() => client.queue("full").prepare("ann", { metadata }), /z4-string/);
  client.queue("full", { codec: z4.text }).prepare("ann", { metadata });
});

test("a result that is read as text has no quotes", async () => {
  const queue = client.queue<number>("texts", { defaults: { keep: "1h" } });
  const results = ["ann", utf8("ann"), '"ann"', utf8('"a" or "b"'), 7];
  queue.consume((task) => results[task.data]);

  const texts = [];
  for (const at of results.keys()) texts.push((await client.wait(await queue.push(at))).text());
  assert.deepEqual(texts, ["ann", "ann", '"ann"', '"a" or "b"', "7"]);
  await assert.rejects(queue.pushAndWait(1), /text\(\)/);
});

test("binary that begins with 0xFF is not taken for a result that was not stored", async () => {
  const queue = client.queue("jpeg");
  queue.consume(() => Uint8Array.of(0xff, 0xd8));
  await assert.rejects(queue.pushAndWait(0), TypeError);
});

test("a tag doesn't hide the entries of a Map or a Set", () => {
  for (const collection of [new Map([[1, 2]]), new Set([1])]) {
    const cache = Object.defineProperty(Object.assign(collection, { max: 5 }), Symbol.toStringTag, { value: "LRU" });
    assert.throws(() => z4.json().encode({ cache }), /data\.cache is an instance/);
  }
});

test("binary data from toJSON is refused", () => {
  assert.throws(() => z4.json().encode({ id: { toJSON: () => Uint8Array.of(1) } }), /data\.id is binary/);
});

test("the codecs of a second copy of the package use the label", async () => {
  const copy = await import(`../src/${"codec"}.ts?copy`);
  assert.equal(await receive('"ann"', "json", copy.text), "ann");
  assert.equal(await receive("123", "text", copy.anyValue), "123");

  for (const codec of [copy.text, copy.json()]) {
    const stored = await client.get(await client.queue("copy", { codec }).push("123"));
    assert.equal(client.queue("copy").dataOf(stored), "123");
    assert.equal(client.queue("copy", { codec: z4.text }).dataOf(stored), "123");
  }
});
