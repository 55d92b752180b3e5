// Request ids that ascend, so that a host stores them next to each other (ADR-0086).
//
// An id has the time in seconds, a random prefix, and a counter with a random start. Each thread has its own.

// We count only in the last eight digits, so that no bigint is needed. The start leaves half of their range free.
const COUNTER_START_MASK = 0x7fff_ffff;
const COUNTER_MAX = 0xffff_ffff;

let drawnAt = -1;
let prefix = "";
let counter = 0;

/** Returns 32 hexadecimal digits that no other call or process gets. */
export function nextRequestId(): string {
  // The random parts last only a second, so that processes restored from one snapshot don't share them.
  const second = Math.floor(Date.now() / 1000) >>> 0;
  if (second !== drawnAt || counter === COUNTER_MAX) {
    const [first = 0, middle = 0, last = 0] = crypto.getRandomValues(new Uint32Array(3));
    drawnAt = second;
    prefix = toHex(second) + toHex(first) + toHex(middle);
    counter = last & COUNTER_START_MASK;
  }
  return prefix + toHex(++counter);
}

function toHex(word: number): string {
  return word.toString(16).padStart(8, "0");
}
