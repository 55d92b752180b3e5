// Durations always have a unit. A bare number would be milliseconds to some readers, and seconds to others.

import { FixRequest } from "./errors.ts";

/** A time with its unit, such as `"250ms"`, `"1.5s"`, `"1h30m"`, `"3d"` or `` `${seconds}s` ``. */
export type Duration = `${number}${"s" | "m" | "h" | "d" | "w"}${string}`;

const UNITS = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000, w: 604_800_000 };
const PART = /(\d+(?:\.\d+)?(?:e-\d+)?)(ms|s|m|h|d|w)/g;
const WHOLE = new RegExp(`^-?(?:${PART.source})+$`);

/** Returns the milliseconds of the option `name`. Durations are often computed, so a negative one counts as zero. */
export function toMillis(name: string, duration: Duration): number;
export function toMillis(name: string, duration?: Duration): number | undefined;
export function toMillis(name: string, duration?: Duration): number | undefined {
  if (duration === undefined) return undefined;
  if (typeof duration !== "string" || !WHOLE.test(duration)) {
    const message = `${name} cannot be ${String(duration)}; give a time with its unit, such as "500ms" or "1h30m"`;
    throw new FixRequest(message, "FIELD_INVALID", { field: name });
  }

  let millis = 0;
  for (const [, count, unit] of duration.matchAll(PART)) millis += Number(count) * UNITS[unit as keyof typeof UNITS];
  return duration.startsWith("-") ? 0 : millis;
}

/** Returns a duration as the JSON API wants it. */
export function toSeconds(name: string, duration?: Duration): string | undefined {
  return duration === undefined ? undefined : `${(toMillis(name, duration) / 1000).toFixed(3)}s`;
}

/** Reads a duration of the JSON API. */
export function millisOf(seconds?: string): number | undefined {
  return seconds === undefined ? undefined : parseFloat(seconds) * 1000;
}
