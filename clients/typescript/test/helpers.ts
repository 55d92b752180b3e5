// What the tests share.

import { setTimeout as sleep } from "node:timers/promises";

/** Waits until a condition holds. The test's timeout ends it otherwise. */
export async function until(condition: () => unknown): Promise<void> {
  while (!await condition()) await sleep(10);
}

/** Blocks the event loop. */
export function block(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}
