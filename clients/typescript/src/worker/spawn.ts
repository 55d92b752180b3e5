// Starts the stream's thread without the application's loaders and instrumentation.
//
// Node runs preloaded modules again in every thread. There, a second copy of Sentry or OpenTelemetry would open the
// same ports, report our connection as the application's, or fail and take the worker with it.

import process from "node:process";
import { Worker as NodeThread } from "node:worker_threads";
import { THREAD } from "./source.ts";

// One argument in NODE_OPTIONS. Double quotes protect spaces, and a backslash within them escapes the next character.
const ARGUMENT = /(?:"(?:\\.|[^"\\])*"|[^ "])+/g;
// `--input-type` would make Node read the thread's code as an ES module.
const LOADS_CODE = /^(?:-r|--require|--import|--(?:experimental[-_])?loader|--input[-_]type)(=|$)/;

export function spawnThread(): NodeThread {
  const env = process.env.NODE_OPTIONS
    ? { ...process.env, NODE_OPTIONS: withoutPreloads(process.env.NODE_OPTIONS) }
    : undefined;
  return new NodeThread(THREAD, { eval: typeof THREAD === "string", execArgv: [], env });
}

/** The other options stay, because some of them configure TLS and DNS. */
function withoutPreloads(options: string): string {
  const kept = [];
  let isValue = false;
  for (const argument of options.match(ARGUMENT) ?? []) {
    const flag = LOADS_CODE.exec(argument.replaceAll('"', ""));
    if (!flag && !isValue) kept.push(argument);
    isValue = flag?.[1] === "";
  }
  return kept.join(" ");
}
