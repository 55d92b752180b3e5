// Shortens texts, so that an outcome always fits into a message. The server keeps as many bytes as we keep characters.

export const TEXT_LENGTH = 1 << 10;
export const LOG_LENGTH = 4 << 10;
export const TRACE_LENGTH = 8 << 10;

const GAP = "\n[…]\n";

/** Keeps both ends, which say most in a log or a stack trace. */
export function cutMiddle(text: string, length: number): string {
  const half = length / 2 - GAP.length;
  return text.length <= length ? text : text.slice(0, half) + GAP + text.slice(-half);
}
