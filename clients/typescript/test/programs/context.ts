// `context.ts ADDRESS` counts the tasks that see an AsyncLocalStorage value other than the one their worker began with.

import { AsyncLocalStorage } from "node:async_hooks";
import process from "node:process";
import { Client } from "../../src/index.ts";

const storage = new AsyncLocalStorage<string>();
const client = new Client({ url: process.argv[2], env: {}, timeout: "1m" });
const tasks = Array.from({ length: 50 }, (_, data) => ({ data, keep: "1h" } as const));
let leaks = 0;

// The second worker shares the first one's thread, and must not inherit its context.
const queues = ["application", undefined].map((expected) => {
  const queue = client.queue<number>(`context/${crypto.randomUUID()}`);
  const consume = () =>
    queue.consume(async (task) => {
      if (storage.getStore() !== expected) leaks++;
      if (task.data % 2) await Promise.resolve();
      storage.enterWith(task.id);
    }, { concurrency: 1 });

  if (expected) storage.run(expected, consume);
  else consume();
  return queue;
});

for (const queue of queues) {
  for (const id of await queue.pushMany(tasks)) await queue.wait(id);
}
await client.close();
console.log(`${leaks} of ${queues.length * tasks.length} tasks saw another context`);
