// `node push.mts URL` rolls one task back and commits another. Its client has no server, and needs none.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import process from "node:process";
import { Client } from "../typescript/src/index.ts";

// Only `require` looks at NODE_PATH.
const { Pool } = createRequire(import.meta.url)("pg");
const pool = new Pool({ connectionString: process.argv[2] });
const connection = await pool.connect();
const mail = new Client("127.0.0.1:1").queue("typescript", { defaults: { delay: "1h", retry: { jitter: 0 } } });
const to = "änn";

await assert.rejects(mail.pushInTransaction(pool, 0), /pool.connect/);
await assert.rejects(mail.pushInTransaction(connection, 0, { batch: "b" } as never), /cannot join a batch/);

await connection.query("BEGIN");
await mail.pushInTransaction(connection, undefined);
await connection.query("ROLLBACK");

await connection.query("BEGIN");
await connection.query("INSERT INTO users (address) VALUES ($1)", [to]);
await mail.pushInTransaction(connection, { to }, { key: to });
await connection.query("COMMIT");

connection.release();
await pool.end();
