// The stream Workers.Work, and how a worker goes on at the next host when it ends.
//
// gRPC needs no library here: a stream is an HTTP/2 request whose messages have five bytes in front, and whose status
// comes in the trailers.

import { randomUUID } from "node:crypto";
import type { ClientHttp2Stream } from "node:http2";
import { setImmediate } from "node:timers";
import { fromBase64 } from "../codec.ts";
import { FixRequest, Unauthenticated, Unsupported, type Z4Error } from "../errors.ts";
import { addDetail, blamesHost, type Failure, fromFailure, ours, unreachable } from "../failures.ts";
import { CLUSTER, type Hosts } from "../net/hosts.ts";
import type { Http2Link } from "../net/http2.ts";
import { Message } from "../net/protobuf.ts";
import { backoff, SILENCE_MS, sleep, Watchdog } from "../net/time.ts";
import type { Runs } from "./runs.ts";
import { Replies, type Reply, type Request } from "./wire.ts";

// Half of the time for which a worker may be silent.
const HEARTBEAT_MS = 1000;
// The longest back-off while we have runs, because a queue's takeover delay can end their leases within seconds.
const BUSY_BACKOFF_MS = 500;
// How long we wait for the host to end the stream. All outcomes are stored by then.
const GOODBYE_MS = 1000;
// The same if some outcomes are unconfirmed, because the goodbye may be queued behind them.
const UPLOAD_MS = 15_000;
// Keeps a long outage from filling the log.
const WARN_EVERY_MS = 10_000;

interface Context {
  hosts: Hosts<Http2Link>;
  runs: Runs;
  machine: string;
  pid: number;
  onReply(reply: Reply): void;
  warn(text: string): void;
}

export class Stream {
  readonly #context: Context;
  readonly #id = randomUUID();
  readonly #leaving = new AbortController();
  #epoch = 0;
  /** Where requests go. It is unset between two streams, and after the goodbye. */
  #out?: ClientHttp2Stream;
  #abort?: AbortController;
  #isFlushDue = false;

  constructor(context: Context) {
    this.#context = context;
  }

  /** Opens one stream after the other, until `leave`. Rejects if no other attempt can do better. */
  async stayConnected(): Promise<void> {
    const { hosts, runs, warn } = this.#context;
    const leaving = this.#leaving.signal;
    const isTooOld = new Map<string, boolean>();
    let warnedAt = -Infinity;

    for (let failures = 0; !leaving.aborted; failures++) {
      const error = await hosts.link(leaving).then(async (link) => {
        const began = performance.now();
        const error = await this.#workAt(link).catch(ours);
        hosts.leave(link);

        isTooOld.set(link.address, error instanceof Unsupported);
        if (performance.now() - began > HEARTBEAT_MS) failures = 0;
        return error;
      }, ours);

      if (leaving.aborted) return;
      // The token file may still be renewed, and a draining worker ends soon in any case.
      const awaitsToken = error instanceof Unauthenticated && runs.isDraining;
      if (error instanceof FixRequest && !(error instanceof Unsupported) && !awaitsToken) throw error;
      if (hosts.addresses.every((address) => isTooOld.get(address))) {
        const message = "the hosts are too old for this worker; upgrade them to a version after 0.1.0";
        throw new Unsupported(message, "UNSUPPORTED");
      }

      if (performance.now() - warnedAt > WARN_EVERY_MS) {
        warn(`the worker cannot reach any host, and is retrying: ${error.message}`);
        warnedAt = performance.now();
      }
      await sleep(this.#pause(failures, error), leaving);
    }
  }

  /** Sends the news at the end of this turn of the event loop. So messages grow with the load, and nothing waits. */
  flush(): void {
    if (this.#isFlushDue) return;
    this.#isFlushDue = true;
    setImmediate(() => {
      this.#isFlushDue = false;
      if (this.#context.runs.hasNews || this.#leaving.signal.aborted) this.#sendNews();
    });
  }

  /** Says goodbye, if there is a host to say it to. */
  leave(): void {
    this.#leaving.abort();
    this.flush();
    setTimeout(() => this.#abort?.abort(), this.#context.runs.isEmpty ? GOODBYE_MS : UPLOAD_MS);
  }

  /** Returns how long to wait before the next stream. Workers with tasks go first. */
  #pause(failures: number, error: Z4Error): number {
    const { runs } = this.#context;
    if (!runs.isEmpty) return backoff(failures, 0, BUSY_BACKOFF_MS);
    if (failures === 0 && runs.spreadMs) return Math.random() * runs.spreadMs;
    return backoff(failures, blamesHost(error) ? 0 : error.retryAfterMs);
  }

  /** Works at one host, and returns why that has ended. */
  #workAt(link: Http2Link): Promise<Z4Error> {
    const { hosts, runs, machine, pid, onReply } = this.#context;
    const abort = this.#abort = new AbortController();
    // An old token that has just been revoked would end the worker.
    const headers = { ...hosts.headers({ mustReadToken: true }), "content-type": "application/grpc", te: "trailers" };
    const status: Record<string, string> = {};
    const replies = new Replies();

    return new Promise((resolve) => {
      const stream = this.#out = link.request("/z4.v1.Workers/Work", headers, abort.signal, (error) => {
        this.#out = undefined;
        abort.abort();
        watchdog.stop();
        clearInterval(heartbeat);
        resolve(readStatus(link.address, status) ?? unreachable(link.address, error ?? "it has ended the stream"));
      });

      // A host can answer pings although its stream hangs.
      const watchdog = new Watchdog((silentMs) => {
        if (silentMs >= SILENCE_MS) abort.abort("it has been silent for four seconds");
      });
      const heartbeat = setInterval(() => {
        if (watchdog.isPaused) return;
        hosts.refresh(link);
        this.#sendNews();
      }, HEARTBEAT_MS);

      // If there is no message, the status is in the headers.
      stream.on("response", (headers) => hosts.met(Object.assign(status, headers)[CLUSTER] ?? ""));
      stream.on("trailers", (trailers) => Object.assign(status, trailers));
      stream.on("drain", () => this.flush());
      stream.on("data", (piece: Uint8Array) => {
        watchdog.heard();
        try {
          if (abort.signal.aborted) return;
          for (const reply of replies.add(piece)) {
            watchdog.pause(reply.quietMs);
            link.expectSilence(reply.quietMs);
            onReply(reply);
          }
        } catch (error) {
          abort.abort(error);
        }
      });

      this.#send(stream, runs.greeting({ id: this.#id, epoch: ++this.#epoch, machine, pid }));
    });
  }

  #sendNews(): void {
    if (this.#out && !this.#out.writableNeedDrain) this.#send(this.#out, this.#context.runs.news());
  }

  #send(out: ClientHttp2Stream, request: Request): void {
    if (this.#context.runs.hasNews) {
      this.flush();
    } else if (this.#leaving.signal.aborted) {
      request.goodbye();
      this.#out = undefined;
    }
    if (out.writable) out.write(request.frame());
  }
}

function readStatus(address: string, status: Record<string, string>): Z4Error | undefined {
  const httpStatus = Number(status[":status"] ?? 200);
  if (httpStatus !== 200) return unreachable(address, `the answer with status ${httpStatus} is not from z4`);

  const code = Number(status["grpc-status"]);
  if (!code) return undefined;

  const failure: Failure = {
    code,
    reason: "",
    message: status["grpc-message"] || `the host answered with code ${code}`,
  };
  try {
    failure.message = decodeURIComponent(failure.message);
    const details = new Message(fromBase64(status["grpc-status-details-bin"])).messages(3);
    for (const detail of details) addDetail(failure, detail.string(1), detail.bytes(2));
  } catch {
    // A damaged detail must not hide its error.
  }

  // All errors of z4 have a reason. A proxy without a route says UNIMPLEMENTED, which must not end the worker.
  return failure.reason ? fromFailure(failure) : unreachable(address, `the answer is not from z4: ${failure.message}`);
}
