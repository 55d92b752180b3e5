// The worker in TypeScript packs each item, and ships the parcel when the order's batch has succeeded.

import { setTimeout as sleep } from "node:timers/promises";
import { Client, text } from "../../../../clients/typescript/src/index.ts";

const client = new Client();
const hooks = client.queue<number>("shop/hooks");
const invoices = client.queue<number>("shop/invoices");

client.queue("shop/packs", { codec: text }).consume(async (task) => {
  // The work takes a while, so that a kill can interrupt it.
  await sleep(100);
  console.log(`shop/packs ${task.data} ${task.id} ${Date.now()}`);
});

client.queue<number>("shop/parcels").consume((task) => {
  console.log(`shop/parcels ${task.data}/${task.batchCounts?.succeeded} ${task.id} ${Date.now()}`);
  task.followUp(hooks.prepare(task.data));
  task.followUp(invoices.prepare(task.data));
});

await client.run();
