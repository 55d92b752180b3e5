// The addresses of the cluster, and the link to one of them.
//
// Any host serves any call, so we use one link until it fails. Then the addresses race, beginning with the next one.
// A frozen host still accepts connections, so the winner is the first that answers a question: which hosts are there?
//
// An address can lead to another cluster from one moment to the next. So we keep the name of the cluster from the first
// answer, and send it with each call. Hosts of other clusters refuse such calls before they do anything (ADR-0028).
//
// Not here: following the leader of a queue. That would save a hop, and cost a connection to each host.

import { fromBase64 } from "../codec.ts";
import { CheckFirst } from "../errors.ts";
import { addDetail, blamesHost, clientClosed, fromFailure, ours, unanswered, unreachable } from "../failures.ts";
import { race } from "./race.ts";
import { parseAddress } from "./target.ts";
import { SILENCE_MS, unlessAborted, withTimeout } from "./time.ts";

export const CLUSTER = "z4-cluster";
// A cluster that was restored from ours puts this before our name for it.
const SUCCESSOR_OF = "after-";
// Bounds what a host can make us try.
const ADDRESSES_MAX = 64;
// How often we ask for the hosts, and how soon if the answer was missing or incomplete.
const LOOK_EVERY_MS = 60_000;
const LOOK_AGAIN_MS = 2000;

export interface Answer {
  status: number;
  cluster: string;
  body: string;
}

/** The way to one host. It rejects only with errors of ours. */
export interface Link {
  readonly address: string;
  readonly isBroken: boolean;
  post(path: string, headers: Record<string, string>, body: string, signal: AbortSignal): Promise<Answer>;
  /** Closes it when its calls have ended. */
  close(): void;
}

export interface Transport<L> {
  token(mustRead: boolean): string;
  open(address: string, signal: AbortSignal): L | Promise<L>;
  /** Whether it can use the addresses that the hosts announce. */
  discovers: boolean;
}

export class Hosts<L extends Link = Link> {
  /** Those that the user has given, and then those that the hosts have announced. */
  addresses: string[];
  cluster = "";
  /** Is called when `cluster` has changed, so that the other thread can learn it. */
  onCluster?: () => void;

  readonly #given: string[];
  readonly #transport: Transport<L>;
  #current?: L;
  #search?: Promise<L>;
  /** The address that has failed last. */
  #left = "";
  #lookAt = 0;
  #isClosed = false;

  constructor(addresses: string[], transport: Transport<L>) {
    this.addresses = this.#given = addresses;
    this.#transport = transport;
  }

  /** Returns the link to a host that has answered. */
  async link(signal?: AbortSignal): Promise<L> {
    if (this.#isClosed) throw clientClosed();
    if (this.#current?.isBroken) this.leave(this.#current);
    if (this.#current) return this.#current;

    this.#search ??= this.#find().finally(() => this.#search = undefined);
    const link = await unlessAborted(this.#search, signal);
    if (!link) throw unreachable(this.addresses.join(", "), "no response in time");
    return link;
  }

  /** Stops using a link, unless another call has done that already. The calls that are on it go on. */
  leave(link: L): void {
    if (this.#current !== link) return;
    this.#current = undefined;
    this.#left = link.address;
    link.close();
  }

  /** Makes one attempt of a call. The signal must be aborted after `timeoutMs`. */
  async send<Reply>(link: L, method: string, body: string, timeoutMs: number, signal: AbortSignal): Promise<Reply> {
    // The host gives up a little before us, so that we learn why.
    const forHost = Math.max(Math.round(timeoutMs - Math.min(timeoutMs / 10, 100)), 1);
    const headers = { ...this.headers(), "content-type": "application/json", "connect-timeout-ms": String(forHost) };

    const answer = await link.post(`/z4.v1.${method}`, headers, body, signal);
    this.met(answer.cluster);
    return read(link.address, answer) as Reply;
  }

  /** Says who we are, and which cluster we want. */
  headers({ mustReadToken = false } = {}): Record<string, string> {
    const token = this.#transport.token(mustReadToken);
    return { ...(token && { authorization: `Bearer ${token}` }), ...(this.cluster && { [CLUSTER]: this.cluster }) };
  }

  /** Remembers the cluster that an answer names, if it is the first or its successor. */
  met(cluster: string): void {
    const isOurs = !this.cluster || cluster.startsWith(SUCCESSOR_OF);
    if (!isOurs || cluster === this.cluster) return;
    this.cluster = cluster;
    this.onCluster?.();
  }

  /** Asks for the hosts in the background, if that is due. */
  refresh(link: L): void {
    if (!this.#transport.discovers || performance.now() < this.#lookAt) return;
    this.#lookAt = performance.now() + LOOK_AGAIN_MS;
    withTimeout(SILENCE_MS, undefined, (signal) => this.#look(link, signal)).catch(() => {});
  }

  close(): void {
    this.#isClosed = true;
    this.#current?.close();
  }

  async #find(): Promise<L> {
    const first = this.addresses.indexOf(this.#left) + 1;
    const order = [...this.addresses.slice(first), ...this.addresses.slice(0, first)];
    this.#current = await race(order, (address, signal) => this.#connect(address, signal));

    if (this.#isClosed) this.#current.close();
    return this.#current;
  }

  async #connect(address: string, signal: AbortSignal): Promise<L> {
    const link = await this.#transport.open(address, signal);
    const hasChoice = this.#transport.discovers || this.addresses.length > 1;

    // An error such as a wrong token shows that the host is alive. The real call will report it.
    const error = hasChoice && await this.#look(link, signal).catch(ours);
    if (!error || !blamesHost(error)) return link;

    link.close();
    throw error instanceof CheckFirst ? unreachable(address, error.message) : error;
  }

  async #look(link: L, signal: AbortSignal): Promise<undefined> {
    type Info = { members?: { serviceAddress?: string }[] };
    const { members = [] } = await this.send<Info>(link, "Admin/Info", `{"addressesOnly":true}`, SILENCE_MS, signal);
    if (!this.#transport.discovers) return;

    const announced = members.flatMap((member) => parseAddress(member.serviceAddress ?? "") ?? []);
    this.addresses = [...new Set([...this.#given, ...announced.slice(0, ADDRESSES_MAX)])];
    this.#lookAt = performance.now() + (announced.length < members.length ? LOOK_AGAIN_MS : LOOK_EVERY_MS);
  }
}

function read(address: string, { status, body }: Answer): unknown {
  let said;
  try {
    said = JSON.parse(body);
    if (status === 200) return said;
    for (const { type, value } of said.details ?? []) addDetail(said, type, fromBase64(value));
  } catch {
    // Then it has no reason, or only a detail is lost.
  }

  // Any other answer was cut off, or comes from a proxy, which may have passed the request on.
  throw said?.reason ? fromFailure(said) : unanswered(address, `the answer with status ${status} is not z4's JSON`);
}
