/**
 * Helpers for tests. `runHandler` needs no server. `DevServer` starts a real one, which has its data in memory, and a
 * clock that can be moved.
 *
 * ```ts
 * await using server = await DevServer.start();
 * await server.client.queue("reminders").push("call Ann", { delay: "3d" });
 * await server.advance("3d");
 * ```
 * @module
 */

import { spawn } from "node:child_process";
import process from "node:process";
import { createInterface } from "node:readline";
import { Client } from "./client.ts";
import { type Duration, toSeconds } from "./duration.ts";

export { type FollowUp, type HandlerRun, makeTask, runHandler, type RunOptions } from "./worker/test-runs.ts";

// Far more than the server needs, but test machines can be very busy.
const START_TIMEOUT_MS = 60_000;
// The end of the log says why a server has not started.
const LOG_LENGTH = 4096;

/** A running `z4 dev`. It ends with `close`, or with this process. */
export class DevServer implements AsyncDisposable {
  /** Where it listens, as `host:port`. */
  readonly address: string;
  /** A client that talks to it, whatever `Z4_URL` and the other variables say. */
  readonly client: Client;
  readonly #end: () => Promise<unknown>;

  private constructor(port: string, end: () => Promise<unknown>) {
    this.address = `127.0.0.1:${port}`;
    this.client = new Client({ url: this.address, env: {} });
    this.#end = end;
  }

  /**
   * Starts an empty server on a free port, and returns when it is ready.
   * @param program The default is `Z4_BINARY`, or `z4` on the PATH.
   */
  static async start(program: string = process.env.Z4_BINARY || "z4"): Promise<DevServer> {
    // Settings that are meant for another server must not change this one.
    const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("Z4_")));
    const server = spawn(program, ["dev", "--port", "0", "--print-ports", "--exit-with-stdin"], { env });

    let log = "";
    server.stderr?.on("data", (text) => log = (log + text).slice(-LOG_LENGTH));
    const ended = new Promise<string>((resolve) => {
      server.on("error", (error) => resolve(error.message)).on("close", () => resolve(log));
    });
    const end = () => {
      if (server.pid) server.kill("SIGKILL");
      return ended;
    };

    const timer = setTimeout(end, START_TIMEOUT_MS);
    const firstLine = new Promise<string>((resolve) => {
      if (server.pid) createInterface({ input: server.stdout }).once("line", resolve);
    });
    const [, port] = /"service_port":(\d+)/.exec(await Promise.race([firstLine, ended])) ?? [];
    clearTimeout(timer);

    if (port) return new DevServer(port, end);
    throw new Error(`\`${program} dev\` has not started; put z4 on the PATH, or set Z4_BINARY.\n${await end()}`);
  }

  /**
   * Moves its clock forward, and returns what it shows then. Tasks come due, schedules create theirs, and so on. The
   * clock of your own process stays as it is.
   */
  async advance(by: Duration): Promise<Date> {
    const { time } = await this.client.call("Admin/AdvanceClock", { by: toSeconds("by", by) });
    return new Date(time as string);
  }

  /** Returns what its clock shows. */
  now(): Promise<Date> {
    return this.advance("0s");
  }

  /** Closes its client with all workers, and ends the server. Its data is gone. */
  async close(): Promise<void> {
    await this.client.close();
    await this.#end();
  }

  /** Calls `close`, for `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
