// Pushing in the caller's PostgreSQL transaction. We only insert a row, and the cluster makes a task of it.

import { invalid } from "./failures.ts";
import { BATCH_LABEL } from "./labels.ts";
import { checkRow } from "./limits.ts";
import type { PreparedTask } from "./steps.ts";

// All values go as text, because libraries differ in how they send bytes and JSON.
const INSERT = "INSERT INTO z4_outbox (id, queue, payload, options) " +
  "VALUES ($1::uuid, $2, decode($3, 'base64'), $4::text::jsonb)";

/** The connection that has your transaction: a client of `pg`, or anything else with such a `query`. */
export interface Transaction {
  /** Runs a statement whose parameters are `$1`, `$2` and so on. */
  query(sql: string, values: string[]): PromiseLike<unknown>;
}

/** @internal Returns the id of the row. */
export async function insert(transaction: Transaction, { queue, task }: PreparedTask): Promise<string> {
  // A pool of `pg` has `query` too, but would insert outside of the transaction.
  if (typeof transaction?.query !== "function" || "idleCount" in transaction) {
    throw invalid("give the connection that has your transaction, as pool.connect() returns it", "transaction");
  }
  const { payload, ...options } = task;
  if (BATCH_LABEL in Object(options.metadata)) {
    throw invalid("a task in the outbox cannot join a batch; push it directly", "batch");
  }
  checkRow(queue, options);

  const id = crypto.randomUUID();
  await transaction.query(INSERT, [id, queue, payload as string, JSON.stringify(options)]);
  return id;
}
