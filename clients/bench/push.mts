// Pushes with our TypeScript client, or with node-redis. compare.py has the arguments.

import { createRequire } from "node:module";
import process from "node:process";
import { Client, text } from "../typescript/src/index.ts";

const [port, callers, payloadBytes, warmUpMs, measuredMs] = process.argv.slice(3).map(Number);
const payload = "x".repeat(payloadBytes);

async function connect(): Promise<() => Promise<unknown>> {
  if (process.argv[2] === "z4") {
    const queue = new Client({ url: `127.0.0.1:${port}`, env: {} }).queue("bench", { codec: text });
    return () => queue.push(payload);
  }

  // Only `require` looks in NODE_PATH. The client pipelines concurrent commands on one connection.
  const redis = createRequire(import.meta.url)("redis").createClient({ url: `redis://127.0.0.1:${port}` });
  await redis.connect();
  return () => redis.lPush("bench", payload);
}

async function measure(push: () => Promise<unknown>, ms: number): Promise<number> {
  const began = performance.now();
  let count = 0;
  const call = async () => {
    for (; performance.now() < began + ms; count++) await push();
  };
  await Promise.all(Array.from({ length: callers }, call));
  return count * 1000 / (performance.now() - began);
}

const push = await connect();
await push();
await measure(push, warmUpMs);
console.log(String(await measure(push, measuredMs)));
process.exit();
