// Makes errors: from what a server has said, and from what has gone wrong on our side.

import { millisOf } from "./duration.ts";
import * as errors from "./errors.ts";
import { kindOf } from "./json.ts";
import { Message } from "./net/protobuf.ts";

/** An error as plain data. The code is that of gRPC, as a number or as a name. */
export interface Failure extends errors.ErrorDetails {
  code: number | string;
  message: string;
  reason: string;
  retryAfterMs?: number;
}

/** The failure of one item in a call with a list. */
export interface ItemError {
  index?: number;
  failure: Failure & { retryDelay?: string };
}

// All other codes are bugs.
const KINDS = [
  [1, "canceled", errors.CheckFirst],
  [3, "invalid_argument", errors.FixRequest],
  [4, "deadline_exceeded", errors.CheckFirst],
  [5, "not_found", errors.NotFound],
  [6, "already_exists", errors.AlreadyExists],
  [7, "permission_denied", errors.Denied],
  [8, "resource_exhausted", errors.SlowDown],
  [9, "failed_precondition", errors.ReadAgain],
  [10, "aborted", errors.ReadAgain],
  [11, "out_of_range", errors.FixRequest],
  [12, "unimplemented", errors.Unsupported],
  [14, "unavailable", errors.TryAgain],
  [16, "unauthenticated", errors.Unauthenticated],
  [-1, "untrusted", errors.Untrusted],
] as const;

// A host that knows no leader may be the one that is cut off.
const ABOUT_HOST = new Set(
  "UNREACHABLE UNTRUSTED DRAINING HOST_FULL STARTING NOT_JOINED OTHER_CLUSTER RESTORING NO_REPLICA NO_LEADER"
    .split(" "),
);

export function fromFailure(failure: Failure): errors.Z4Error {
  const [, , ofCode] = KINDS.find(([number, name]) => failure.code === number || failure.code === name) ?? [];
  const Kind = failure.reason === "OUTCOME_UNKNOWN" ? errors.CheckFirst : ofCode ?? errors.ReportBug;
  return new Kind(failure.message, failure.reason, failure);
}

/** Prepares an error for another thread, where it would lose its class. */
export function toFailure(error: errors.Z4Error): Failure {
  const [code = "internal"] = KINDS.find(([, , Kind]) => error.constructor === Kind) ?? [];
  return { ...error, code, message: error.message };
}

export function fromItem({ failure }: ItemError): errors.Z4Error {
  return fromFailure({ ...failure, retryAfterMs: millisOf(failure.retryDelay) });
}

/** Adds what one detail of a `google.rpc.Status` says. */
export function addDetail(failure: Failure, type: string, detail: Uint8Array): void {
  if (type.endsWith("google.rpc.ErrorInfo")) failure.reason = new Message(detail).string(1);
  if (type.endsWith("google.rpc.RetryInfo")) failure.retryAfterMs = new Message(detail).millis(1);
}

/** Returns whether another host may do better. */
export function blamesHost(error: errors.Z4Error): boolean {
  return error instanceof errors.CheckFirst || ABOUT_HOST.has(error.reason);
}

export function invalid(message: string, field?: string): errors.Z4Error {
  return new errors.FixRequest(message, "FIELD_INVALID", { field });
}

export function unreachable(address: string, why: unknown): errors.Z4Error {
  return new errors.TryAgain(`cannot reach ${address} (${brief(why)}); is the server running there?`, "UNREACHABLE");
}

export function untrusted(address: string, why: string): errors.Z4Error {
  return new errors.Untrusted(`no TLS connection to ${address}: ${why}`, "UNTRUSTED");
}

export function unanswered(address: string, why: unknown): errors.Z4Error {
  return new errors.CheckFirst(`${address} did not complete the call: ${brief(why)}`, "OUTCOME_UNKNOWN");
}

export function clientClosed(): errors.Z4Error {
  return new errors.FixRequest("the client is closed; create a new client", "CLIENT_CLOSED");
}

/** Returns an error of ours, and throws any other one again. */
export function ours(error: unknown): errors.Z4Error {
  if (error instanceof errors.Z4Error) return error;
  throw error;
}

/** Refuses options that are left over, so that a misspelt delay cannot run a task at once. */
export function refuseUnknown(rest: object): void {
  const [name] = Object.keys(rest);
  if (name) throw invalid(`there is no option ${name} here; check its spelling`, name);
}

/** Returns options if they are an ordinary object. A number, a Date or a Map would look like an empty one. */
export function checkOptions<Options extends object>(options: Options, name = "the options"): Options {
  const kind = kindOf(options);
  if (kind === "Object" || kind === "Module") return options;
  throw invalid(`${name} must be an object such as { name: value }, and not of the type ${kind}`);
}

/** Returns the message of an error. That of a connection to several IP addresses has only a code. */
export function brief(error: unknown): string {
  const { message, code } = Object(error);
  return String(message || code || error);
}

/** Turns `TryAgain` into `CheckFirst` after an earlier step has succeeded, so that callers don't repeat that step. */
export function partlyDone(advice: string, metadata: Record<string, string>): (error: unknown) => never {
  return (error) => {
    if (!(error instanceof errors.TryAgain || error instanceof errors.CheckFirst)) throw error;
    throw new errors.CheckFirst(`${advice}: ${error.message}`, error.reason, { metadata });
  };
}
