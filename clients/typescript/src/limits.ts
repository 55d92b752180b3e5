// Checks an outbox row against the server's limits. The server could refuse it only after the caller has committed.
// clients/outbox-tests/test_limits.py compares these rules with the server's.

import { text } from "./codec.ts";
import { invalid } from "./failures.ts";
import { labelsFit } from "./options.ts";

type Fields = Record<string, unknown>;

// The time from 1970 to the end of the year 9999.
const SECONDS_MAX = 253_402_300_799;
const SECONDS_MIN = { delay: 0, ttl: 0.001, keep: 0.001, timeLimit: 0.1, keyWindow: 0, keyMaxWait: 0 };
const BYTES_MAX = { queue: 255, type: 255, group: 255, key: 255, requestId: 128 };
const KEY_POLICY = /^KEY_POLICY_(FAIL|KEEP|REPLACE|DEBOUNCE|COALESCE)$/;

/** @internal Throws if z4 would mark a row with these JSON options as invalid. */
export function checkRow(queue: string, options: Fields): void {
  checkNames({ ...options, queue });
  checkKey(options);
  checkTimes(options);
  checkRetry(Object(options.retry));
  checkLabels(options.metadata ?? {});
  ensure(isInRange(options.priority, 0, 255), "priority", "must be an integer from 0 to 255");
  ensure(isInRange(options.maxAttempts, 1, 2 ** 32 - 1), "maxAttempts", "must be a positive 32-bit integer");
}

function checkNames(names: Fields): void {
  for (const [field, most] of Object.entries(BYTES_MAX)) {
    const name = names[field] ?? "";
    const fits = typeof name === "string" && name.isWellFormed() && text.encode(name).length <= most;
    ensure(fits, field, `must be a string of at most ${most} bytes`);
  }
  for (const field of ["queue", "type"]) {
    ensure(!/\p{Cc}/u.test(String(names[field])), field, "must not contain control characters");
  }
}

function checkKey({ key, keyPolicy, keyWindow, keyMaxWait }: Fields): void {
  if (keyPolicy || keyWindow) ensure(Boolean(key), "key", "is required with keyPolicy or keyWindow");
  if (keyMaxWait) ensure(keyPolicy === "KEY_POLICY_DEBOUNCE", "keyPolicy", "must be debounce with keyMaxWait");
  if (keyPolicy) {
    ensure(KEY_POLICY.test(String(keyPolicy)), "keyPolicy", "must be fail, keep, replace, debounce or coalesce");
  }
}

function checkTimes(options: Fields): void {
  for (const [field, least] of Object.entries(SECONDS_MIN)) {
    const span = secondsOr(options[field], least);
    ensure(least <= span && span <= SECONDS_MAX, field, `must be from ${least}s to 8,000 years`);
  }
  ensure(secondsOr(options.ttl, Infinity) > secondsOr(options.delay, 0), "ttl", "must be longer than the delay");
  if (options.deliverAt) {
    const year = new Date(String(options.deliverAt)).getUTCFullYear();
    ensure(isInRange(year, 1, 9999), "deliverAt", "must be in the years 1 to 9999");
  }
}

function checkRetry(retry: Fields): void {
  const longest = secondsOr(retry.maxDelay, 3600);
  const isOrdered = secondsOr(retry.initialDelay, 1) <= longest && longest <= SECONDS_MAX;
  ensure(isOrdered, "retry.maxDelay", "(default 1h) must be from initialDelay (default 1s) to 8,000 years");
  ensure(isInRange(retry.multiplierPercent, 100, 10_000), "retry.multiplier", "must be from 1 to 100");
  ensure(isInRange(retry.jitterPercent, 0, 100), "retry.jitter", "must be from 0 to 1");
}

function checkLabels(labels: unknown): void {
  ensure(typeof labels === "object" && !Array.isArray(labels), "metadata", "must be an object");
  const pairs = Object.entries(Object(labels)).filter(([, value]) => value !== undefined);
  const areStrings = pairs.every(([name, value]) => name && typeof value === "string");
  ensure(areStrings, "metadata", "must have non-empty keys and string values");
  ensure(labelsFit(Object(labels)), "metadata", "must have at most 64 keys, and 16 KiB of keys and values");
}

function ensure(holds: boolean, field: string, rule: string): void {
  if (!holds) throw invalid(`${field} ${rule}`, field);
}

function isInRange(value: unknown, least: number, most: number): boolean {
  return value === undefined || (Number.isInteger(value) && least <= Number(value) && Number(value) <= most);
}

function secondsOr(span: unknown, fallback: number): number {
  return span === undefined ? fallback : parseFloat(String(span));
}
