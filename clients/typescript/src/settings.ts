// The settings of queues. They are read in the same form in which they are written, and the server checks their ranges.

import { type Duration, toSeconds } from "./duration.ts";
import { checkOptions, invalid, refuseUnknown } from "./failures.ts";
import { type RetryPolicy, toNumber, toRetry } from "./options.ts";

/** The settings of a queue in z4. A task's own options take precedence. */
export interface QueueSettings {
  /** The lease duration for workers that don't ask for one. The default is 30 s. */
  leaseDuration?: Duration;
  /** How long one attempt may take. */
  timeLimit?: Duration;
  /** How soon after a disconnect a worker loses its tasks. By default, when their leases expire. */
  takeoverDelay?: Duration;
  /** How long a due task may wait before z4 raises an alert. */
  latencyTarget?: Duration;
  /** The percentage of tasks that may fail or expire without an alert. The default is 25. */
  toleratedFailurePercent?: number;
  /** How long to wait after each failure. */
  retry?: RetryPolicy;
  /** How many failures make a task dead. The default is 20. */
  maxAttempts?: number;
  /** A failure for exactly one of these reasons makes a task dead at once. */
  nonRetryableReasons?: readonly string[];
  /** Finished tasks are kept for `age`, but at most `count` of them. By default, 10,000 are kept for up to a day. */
  retention?: { age: Duration; count?: number };
  /** How long dead tasks are kept. By default, for ever. */
  deadRetention?: Duration;
  /** The queue to which tasks move when they die. By default, they stay. */
  deadLetterQueue?: string;
  /** How long after its due time a task expires. */
  defaultTtl?: Duration;
  /** 0 to 255. The default is 128. */
  defaultPriority?: number;
  /** How many tasks can wait or run. Further pushes are refused. */
  maxBacklog?: number;
  /** Limits the deliveries. */
  rate?: Rate;
  /** How many tasks can run at the same time. */
  concurrency?: number;
  /** The settings for each group. */
  groups?: GroupSettings;
  /** A waiting task becomes one step more urgent each time that this has passed. */
  ageing?: Duration;
  /** Pauses the queue for `coolDown` if `failurePercent` of at least `minDeliveries` within `window` have failed. */
  breaker?: { minDeliveries?: number; failurePercent?: number; window?: Duration; coolDown?: Duration };
  /** How many events are kept. By default, none. */
  eventsKept?: number;
  /** Whether a new `maxAttempts` and a longer `defaultTtl` also apply to existing tasks. */
  retroactive?: boolean;
  /** Labels of the queue itself. They are replaced as a whole. */
  labels?: Record<string, string>;
  /** The URL to which z4 posts each task. */
  webhook?: string;
  /** The hosts that a task may name in its label `z4.webhook.url`, separated by commas. */
  webhookHosts?: string;
  /** How long a webhook request may take. The default is 30 s. */
  webhookTimeout?: Duration;
  /** `whsec_…`, or `new`. Only the call that creates a secret returns it; other calls show `(hidden)`. */
  webhookSecret?: string;
  /** Further headers, with one `Name: value` on each line. They are hidden too. */
  webhookHeaders?: string;
}

/** The limits of a group, such as a customer. */
export interface GroupSettings {
  /** How many of its tasks can run at the same time. */
  concurrency?: number;
  /** Limits its deliveries. */
  rate?: Rate;
  /** Its share of the deliveries, from 1 to 1,000. The default is 1. */
  weight?: number;
  /** Runs one task at a time, in strict order. */
  serial?: boolean;
}

/** A limit on deliveries. */
export interface Rate {
  /** The average number per second. */
  perSecond: number;
  /** How many are allowed at once. By default, those of one second. */
  burst?: number;
}

/** The settings to change. `null` removes a setting, so that its default applies again. */
export type QueueChanges =
  & { [Name in Exclude<keyof QueueSettings, "groups">]?: QueueSettings[Name] | null }
  & { groups?: { [Name in keyof GroupSettings]?: GroupSettings[Name] | null } | null };

/** How a setting is written to the JSON API, and read from it. */
interface Format {
  write(name: string, value: never): unknown;
  read(json: never): unknown;
}

const PLAIN: Format = { write: (_, value) => value, read: (json) => json };
// Numbers of 64 bits come as strings.
const NUMBER: Format = { write: toNumber, read: Number };
const DURATION: Format = { write: toSeconds, read: PLAIN.read };
const RATE = message<Rate>({ perSecond: NUMBER, burst: NUMBER });

// The API wraps lists and maps in a message, so that an empty value differs from a missing one.
const REASONS: Format = {
  write: (_, reasons) => ({ reasons }),
  read: ({ reasons = [] }: { reasons?: string[] }) => reasons,
};
const LABELS: Format = {
  write: (name, labels) => ({ pairs: checkOptions(labels, name) }),
  read: ({ pairs = {} }: { pairs?: object }) => pairs,
};

const RETRY: Format = {
  write: toRetry,
  read({ multiplierPercent, jitterPercent, ...delays }: Record<string, number>) {
    const policy = { ...delays };
    if (multiplierPercent !== undefined) policy.multiplier = multiplierPercent / 100;
    if (jitterPercent !== undefined) policy.jitter = jitterPercent / 100;
    return policy;
  },
};

const QUEUE = message<QueueSettings>({
  leaseDuration: DURATION,
  timeLimit: DURATION,
  takeoverDelay: DURATION,
  latencyTarget: DURATION,
  toleratedFailurePercent: NUMBER,
  retry: RETRY,
  maxAttempts: NUMBER,
  nonRetryableReasons: REASONS,
  retention: message<QueueSettings["retention"]>({ age: DURATION, count: NUMBER }),
  deadRetention: DURATION,
  deadLetterQueue: PLAIN,
  defaultTtl: DURATION,
  defaultPriority: NUMBER,
  maxBacklog: NUMBER,
  rate: RATE,
  concurrency: NUMBER,
  groups: message<GroupSettings>({ concurrency: NUMBER, rate: RATE, weight: NUMBER, serial: PLAIN }),
  ageing: DURATION,
  breaker: message<QueueSettings["breaker"]>({
    minDeliveries: NUMBER,
    failurePercent: NUMBER,
    window: DURATION,
    coolDown: DURATION,
  }),
  eventsKept: NUMBER,
  retroactive: PLAIN,
  labels: LABELS,
  webhook: PLAIN,
  webhookHosts: PLAIN,
  webhookTimeout: DURATION,
  webhookSecret: PLAIN,
  webhookHeaders: PLAIN,
});

/** @internal Returns a `z4.v1.QueueSettings`. */
export function writeSettings(settings: QueueChanges): unknown {
  return QUEUE.write("settings", settings as never);
}

/** @internal */
export function readSettings(json: object = {}): QueueSettings {
  return QUEUE.read(json as never) as QueueSettings;
}

/** @internal Returns the update mask for some changes. Group settings that are not named stay as they are. */
export function maskOf(changes: QueueChanges): string {
  const namesIn = (fields: object) =>
    Object.entries(fields).flatMap(([name, value]) => value === undefined ? [] : name);
  const { groups } = changes;
  const expand = (name: string) => name === "groups" && groups ? namesIn(groups).map((it) => `groups.${it}`) : name;
  return namesIn(changes).flatMap(expand).join(",");
}

function message<Fields>(formats: Record<keyof NonNullable<Fields>, Format>): Format {
  const byName = new Map<string, Format>(Object.entries(formats));
  return {
    write(name, fields: object) {
      if (typeof fields !== "object" || !fields) {
        throw invalid(`${name} must be an object with ${[...byName.keys()].slice(0, 4).join(", ")}`, name);
      }

      const json: Record<string, unknown> = {};
      for (const [field, value] of Object.entries(fields)) {
        const format = byName.get(field);
        if (!format) refuseUnknown({ [field]: value });
        else if (value !== undefined && value !== null) json[field] = format.write(field, value as never);
      }
      return json;
    },

    // A newer server may have settings that we couldn't write back.
    read(json: Record<string, never>) {
      const known = [...byName].filter(([field]) => field in json);
      return Object.fromEntries(known.map(([field, format]) => [field, format.read(json[field]!)]));
    },
  };
}
