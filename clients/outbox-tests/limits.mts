// `node limits.mts URL` reads the cases of test_limits.py, and prints which ones the client accepts. It never commits.

import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import process from "node:process";
import { Client, FixRequest } from "../typescript/src/index.ts";

const pg = createRequire(import.meta.url)("pg");
const connection = new pg.Client({ connectionString: process.argv[2] });
await connection.connect();
await connection.query("BEGIN");

const client = new Client("127.0.0.1:1");
const accepted = [];
for (const { queue, ...options } of JSON.parse(readFileSync(0, "utf8"))) {
  const { multiplierPercent = 200, jitterPercent = 20, ...delays } = options.retry ?? {};
  options.retry &&= { ...delays, multiplier: multiplierPercent / 100, jitter: jitterPercent / 100 };
  options.keyPolicy &&= options.keyPolicy.replace("KEY_POLICY_", "");
  try {
    await client.queue(queue).pushInTransaction(connection, 0, options);
    accepted.push(true);
  } catch (error) {
    if (!(error instanceof FixRequest)) throw error;
    accepted.push(false);
  }
}

console.log(JSON.stringify(accepted));
await connection.end();
