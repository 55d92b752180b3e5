// The entry of the stream's thread. It connects the runs with the main thread, the stream and the clock.

import { writeSync } from "node:fs";
import { parentPort } from "node:worker_threads";
import { ours, toFailure } from "../failures.ts";
import type { Hosts } from "../net/hosts.ts";
import { http2Hosts } from "../net/http2.ts";
import type { Timer } from "../net/time.ts";
import { AckRing, Claims, type Setup, type ToMain, type ToThread } from "./messages.ts";
import { Runs } from "./runs.ts";
import { Stream } from "./stream.ts";

// How exactly the timeouts of runs are kept.
const TICK_MS = 25;
// After so many seconds, a blocked event loop is more likely a bug than a long computation.
const WARN_AFTER_SECONDS = 30;

/** The work for one client, from its first worker to its last. */
class Session {
  readonly #hosts: Hosts;
  readonly #runs: Runs;
  readonly #stream: Stream;
  readonly #acks: AckRing;
  #nextTick?: Timer;
  /** Set while the main thread has not answered a ping. */
  #silentSeconds?: number;

  constructor({ target, addresses, cluster, claims, acks, machine, pid }: Setup) {
    this.#acks = new AckRing(acks);
    const hosts = this.#hosts = http2Hosts(target);
    hosts.addresses = addresses;
    hosts.cluster = cluster;
    hosts.onCluster = () => tell({ kind: "cluster", cluster: hosts.cluster });

    const runs = this.#runs = new Runs(new Claims(claims), tell);
    this.#stream = new Stream({
      hosts,
      runs,
      machine,
      pid,
      warn: (text) => tell({ kind: "warning", text }),
      onReply: (reply) => {
        runs.obey(reply, performance.now());
        this.changed();
      },
    });
  }

  /** Works until the goodbye or a failure, and says nothing afterwards. */
  async run(): Promise<void> {
    const watching = setInterval(() => this.#watchMain(), 1000);
    await this.#stream.stayConnected().catch((error) => tell({ kind: "failed", failure: toFailure(ours(error)) }));

    clearInterval(watching);
    clearTimeout(this.#nextTick);
    this.#hosts.onCluster = undefined;
    this.#hosts.close();
  }

  hear(message: ToThread): void {
    // No message may overtake an ack that came before it.
    this.#acks.drain((serial, runMicros) => this.#runs.update(serial, { outcome: { verdict: "ack", runMicros } }));

    switch (message.kind) {
      case "handler":
        return this.#runs.setHandler(message.spec);
      case "begun":
        return this.#runs.update(message.serial, { hasBegun: true });
      case "progress":
        return this.#runs.update(message.serial, { progress: message.text });
      case "finished":
        return this.#runs.update(message.serial, { outcome: message.outcome });
      case "cluster":
        return this.#hosts.met(message.cluster);
      case "pong":
        this.#silentSeconds = undefined;
        return this.#runs.setBlocked(false);
      case "goodbye":
        return this.#stream.leave();
    }
  }

  changed(): void {
    if (this.#runs.hasNews) this.#stream.flush();
    if (this.#runs.needsTick) this.#nextTick ??= setTimeout(() => this.#tick(), TICK_MS);
  }

  #tick(): void {
    this.#nextTick = undefined;
    if (this.#runs.tick(performance.now())) {
      this.#runs.setBlocked(true);
      this.#ping();
    }
    this.changed();
  }

  #ping(): void {
    if (this.#silentSeconds === undefined) tell({ kind: "ping" });
    this.#silentSeconds ??= 0;
  }

  #watchMain(): void {
    if (this.#silentSeconds === undefined) return this.#ping();
    this.#runs.setBlocked(true);
    this.changed();

    if (++this.#silentSeconds % WARN_AFTER_SECONDS !== 0) return;
    try {
      // The logger and the console both need the main thread.
      const advice = "Its tasks keep their leases; give them a timeLimit if a handler can hang";
      writeSync(2, `z4: the event loop has been blocked for ${this.#silentSeconds} s. ${advice}\n`);
    } catch {
      // A full pipe is no reason to lose the leases.
    }
  }
}

function tell(message: ToMain): void {
  parentPort!.postMessage(message);
}

let session: Session | undefined;

parentPort!.on("message", (message: ToThread) => {
  if (message.kind === "setup") {
    session = new Session(message.setup);
    session.run().then(() => {
      session = undefined;
      tell({ kind: "gone" });
    });
  } else {
    session?.hear(message);
    session?.changed();
  }
});
