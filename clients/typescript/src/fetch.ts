/**
 * A producer that needs nothing but `fetch`, for serverless and edge platforms.
 *
 * ```ts
 * const producer = new Producer({ url: "z4.example.com:6355", token });
 * await producer.queue<Mail>("mail").push({ to: "ann@example.com" });
 * ```
 *
 * The platform makes the connections. So it must trust the certificates of the hosts, and its own rules for proxies
 * apply. Only the addresses that you give are used. Each push is a request of its own, because such platforms don't
 * let the requests that they serve share I/O.
 * @module
 */

import { BaseClient, type ProducerOptions } from "./base.ts";
import { invalid, refuseUnknown, unanswered, unreachable } from "./failures.ts";
import { Caller } from "./net/caller.ts";
import { CLUSTER, Hosts, type Link } from "./net/hosts.ts";
import { resolveTarget } from "./net/target.ts";
import { type Owner, ProducerQueue, type QueueOptions } from "./queue.ts";

export * from "./common.ts";

// How the runtimes say that there was no connection. After any other error, the request may have been sent.
const NOT_SENT = /REFUSED|ENOTFOUND|EAI_AGAIN|CERT|UNABLE_TO_VERIFY/i;

/** The settings of a {@link Producer}. */
export interface FetchOptions extends ProducerOptions {
  /** Replaces the global `fetch`, for example by one that trusts your CA. */
  fetch?: typeof fetch;
}

/** Pushes, reads and cancels tasks through `fetch`. It holds no connection, so it need not be closed. */
export class Producer extends BaseClient {
  readonly #owner: Owner;

  /** Checks the settings and creates a producer. A string stands for `url`. */
  constructor(options: string | FetchOptions = {}) {
    const settings: FetchOptions = typeof options === "string" ? { url: options } : options;
    const { url, token, env, timeout, inject, fetch: send = fetch, ...rest } = settings;
    refuseUnknown(rest);

    // To ignore these would mean trusting other servers than the user has asked for.
    const target = resolveTarget({ url, token, env });
    if (target.caHashes.length || Object.values(target.files).some(Boolean)) {
      throw invalid("fetch cannot use ?ca=HASH or Z4_…_FILE; leave them out if the platform trusts the hosts' CA");
    }

    const scheme = target.isSecured ? "https" : "http";
    const hosts = new Hosts(target.addresses, {
      token: () => target.token,
      open: (address) => fetchLink(send, scheme, address),
      discovers: false,
    });
    const caller = new Caller(hosts, timeout);
    super(caller);
    this.#owner = { client: this, caller, inject };
  }

  /** Returns a queue whose tasks have data of the type `T` and results of the type `R`. */
  queue<T = unknown, R = unknown>(name: string, options?: QueueOptions<T>): ProducerQueue<T, R> {
    return new ProducerQueue(this.#owner, name, options);
  }
}

function fetchLink(send: typeof fetch, scheme: string, address: string): Link {
  return {
    address,
    isBroken: false,
    close() {},
    async post(path, headers, body, signal) {
      try {
        const request = { method: "POST", redirect: "manual", headers, body, signal } as const;
        const response = await send(`${scheme}://${address}${path}`, request);
        return { status: response.status, cluster: response.headers.get(CLUSTER) ?? "", body: await response.text() };
      } catch (error) {
        const cause = Object(error).cause ?? error;
        throw NOT_SENT.test(Object(cause).code) ? unreachable(address, cause) : unanswered(address, cause);
      }
    },
  };
}
