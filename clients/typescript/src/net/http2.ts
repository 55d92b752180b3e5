// One HTTP/2 connection to one host. It uses no proxy, whatever the environment says.
//
// The socket never keeps the process alive; the timers of its calls do. While there are calls, pings show whether the
// host is still there, because a long poll is as silent as a frozen host.

import { Buffer } from "node:buffer";
import http2 from "node:http2";
import net from "node:net";
import { unanswered, unreachable } from "../failures.ts";
import { dial, distrust } from "./dial.ts";
import { tokenSource } from "./files.ts";
import { type Answer, CLUSTER, Hosts, type Link } from "./hosts.ts";
import type { Target } from "./target.ts";
import { onAbort, SILENCE_MS, Watchdog } from "./time.ts";

const PING_AFTER_MS = 1500;
// With the default of 64 KiB, a large payload would take many round trips.
const WINDOW_BYTES = 4 << 20;
// Node counts the requests that wait to be sent, and refuses answers beyond 10 MB by default.
const SESSION_MEGABYTES = 4000;

export function http2Hosts(target: Target): Hosts<Http2Link> {
  return new Hosts(target.addresses, {
    token: tokenSource(target),
    open: async (address, signal) => new Http2Link(address, await dial(target, address, signal), target.isSecured),
    discovers: true,
  });
}

export class Http2Link implements Link {
  readonly address: string;
  isBroken = false;

  readonly #socket: net.Socket;
  readonly #session: http2.ClientHttp2Session;
  /** The function that ends each open request. Not every runtime tells the streams of a connection that breaks. */
  readonly #open = new Set<(error?: unknown) => void>();
  #watchdog?: Watchdog;

  constructor(address: string, socket: net.Socket, isSecured: boolean) {
    this.address = address;
    this.#socket = socket;

    // To keep web pages out, a host without TLS refuses names that it does not know.
    const ip = socket.remoteAddress ?? "";
    const origin = isSecured ? `https://${address}` : `http://${net.isIPv6(ip) ? `[${ip}]` : ip}:${socket.remotePort}`;
    this.#session = http2.connect(origin, {
      createConnection: () => socket,
      settings: { initialWindowSize: WINDOW_BYTES },
      maxSessionMemory: SESSION_MEGABYTES,
    });

    this.#session.once("remoteSettings", () => this.isBroken || this.#session.setLocalWindowSize(WINDOW_BYTES));
    this.#session.on("goaway", () => this.close());
    this.#session.on("error", (error) => this.#destroy(error));
    // The last answers may still be on their way to their listeners.
    socket.on("close", () => {
      this.isBroken = true;
      setTimeout(() => this.#destroy());
    });
    socket.unref();
  }

  post(path: string, headers: Record<string, string>, body: string, signal: AbortSignal): Promise<Answer> {
    return new Promise((resolve, reject) => {
      const chunks: Uint8Array[] = [];
      let head: http2.IncomingHttpHeaders | undefined;

      const stream = this.request(path, headers, signal, (error) => {
        if (head && !error) {
          const cluster = String(head[CLUSTER] ?? "");
          resolve({ status: Number(head[":status"]), cluster, body: Buffer.concat(chunks).toString() });
        } else {
          // In TLS 1.3, a host refuses our certificate only after the handshake.
          reject(distrust(this.address, error) ?? unanswered(this.address, error ?? "the connection was closed"));
        }
      });
      stream.on("response", (headers) => head = headers).on("data", (chunk: Buffer) => chunks.push(chunk));
      stream.end(body);
    });
  }

  /** Begins a request. Unless this throws, `onEnd` is called exactly once. */
  request(
    path: string,
    headers: Record<string, string>,
    signal: AbortSignal,
    onEnd: (error?: unknown) => void,
  ): http2.ClientHttp2Stream {
    let stream: http2.ClientHttp2Stream;
    try {
      signal.throwIfAborted();
      stream = this.#session.request({ ":method": "POST", ":path": path, ...headers });
    } catch (error) {
      throw unreachable(this.address, error);
    }

    const end = (error?: unknown) => {
      if (!this.#open.delete(end)) return;
      unlisten();
      onEnd(error);

      // Unlike `close`, this does not wait for data that the host will never read.
      if (error || !stream.writableFinished) stream.destroy();
      if (!this.#open.size) this.#becomeIdle();
    };
    this.#open.add(end);
    const unlisten = onAbort(signal, () => end(signal.reason));

    this.#watchdog ??= new Watchdog((silentMs) => this.#watch(silentMs));
    stream.on("data", () => this.#watchdog?.heard());
    return stream.on("error", end).on("end", () => end()).on("close", () => end());
  }

  /** Neither pings nor gives up for this long, because the host has announced that it will be silent. */
  expectSilence(ms: number): void {
    this.#watchdog?.pause(ms);
  }

  close(): void {
    this.isBroken = true;
    if (!this.#open.size) this.#becomeIdle();
  }

  #becomeIdle(): void {
    this.#watchdog?.stop();
    this.#watchdog = undefined;
    if (this.isBroken) this.#destroy();
  }

  #watch(silentMs: number): void {
    if (silentMs >= SILENCE_MS) {
      this.#destroy("it has been silent for four seconds");
    } else if (silentMs === PING_AFTER_MS && !this.#session.destroyed) {
      this.#session.ping((error) => error || this.#watchdog?.heard());
    }
  }

  #destroy(why: unknown = "the connection was closed"): void {
    this.isBroken = true;
    for (const end of this.#open) end(why);
    this.#session.destroy();
    this.#socket.destroy();
  }
}
