// What z4 itself says in the labels of a task: its batch, the counts for a callback, where it has died, and
// whether its payload is a string.

/** @internal */
export const BATCH_LABEL = "z4.batch";
/** @internal */
export const STRING_LABEL = "z4-string";

/** How a payload holds a string: as plain `text`, or in the quotes of `json`. */
export type StringFormat = "text" | "json";

/** How the tasks of a batch have ended. */
export interface BatchCounts {
  /** The id of the batch. */
  readonly id: string;
  /** All its tasks. */
  readonly total: number;
  /** Those that are done. */
  readonly succeeded: number;
  /** Those that are dead. */
  readonly dead: number;
  /** Those that were cancelled or purged, or have expired. */
  readonly cancelled: number;
}

/** Where a task in a dead-letter queue comes from. */
export interface DeadLetter {
  /** The queue in which it first died. */
  readonly queue: string;
  /** The id that it had there. */
  readonly id: string;
  /** Its last error. */
  readonly error: string;
}

/** @internal Separates the string label from the labels that the user sees. */
export function splitLabels(
  labels: Record<string, string> = {},
): { metadata: Record<string, string>; stringFormat?: StringFormat } {
  if (!(STRING_LABEL in labels)) return { metadata: labels };
  const { [STRING_LABEL]: format, ...metadata } = labels;
  return { metadata, stringFormat: format === "text" || format === "json" ? format : undefined };
}

/** @internal */
export function batchCountsOf(labels: Record<string, string> = {}): BatchCounts | undefined {
  const id = labels["z4.batch.id"];
  if (!id) return undefined;
  const count = (name: string) => Number(labels[`z4.batch.${name}`]);
  return {
    id,
    total: count("total"),
    succeeded: count("succeeded"),
    dead: count("dead"),
    cancelled: count("cancelled"),
  };
}

/** @internal */
export function deadLetterOf(labels: Record<string, string> = {}): DeadLetter | undefined {
  const queue = labels["z4.dead.queue"];
  return queue ? { queue, id: labels["z4.dead.task"] ?? "", error: labels["z4.dead.error"] ?? "" } : undefined;
}
