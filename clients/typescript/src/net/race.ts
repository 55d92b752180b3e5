// Tries several addresses so that a silent one holds nobody up (RFC 8305).
//
// Each address has a head start on the next one. While some are silent, those that have failed get further turns: the
// one that refused a moment ago may be a load balancer, and the only one that works from here.

import { TryAgain, Untrusted, Z4Error } from "../errors.ts";
import { unreachable } from "../failures.ts";
import { SILENCE_MS, sleep, type Timer, withTimeout } from "./time.ts";

const HEAD_START_MS = 250;
// The longest pause that workers.proto allows a worker with runs.
const AGAIN_AFTER_MS = 500;

/** Returns the first link that works. Rejects when each address has failed. */
export function race<L extends { close(): void }>(
  addresses: string[],
  connect: (address: string, signal: AbortSignal) => Promise<L>,
): Promise<L> {
  return new Promise((resolve, reject) => {
    const runners: AbortController[] = [];
    const failures: Z4Error[] = [];
    let timer: Timer | undefined;

    function startNext() {
      clearTimeout(timer);
      const address = addresses[runners.length];
      if (!address) return;

      const runner = new AbortController();
      runners.push(runner);
      timer = setTimeout(startNext, HEAD_START_MS);
      void keepTrying(address, runner.signal);
    }

    async function keepTrying(address: string, over: AbortSignal) {
      for (let isFirst = true; !over.aborted; isFirst = false) {
        try {
          const link = await withTimeout(SILENCE_MS, over, (signal) => connect(address, signal));
          if (over.aborted) return link.close();
          end();
          resolve(link);
        } catch (error) {
          if (isFirst && !over.aborted) fail(error instanceof Z4Error ? error : unreachable(address, error));
          await sleep(AGAIN_AFTER_MS, over);
        }
      }
    }

    function fail(error: Z4Error) {
      failures.push(error);
      if (failures.length < addresses.length) return startNext();
      end();
      reject(clearest(failures));
    }

    function end() {
      clearTimeout(timer);
      for (const runner of runners) runner.abort();
    }

    startNext();
  });
}

/** Returns the error that says most. One untrusted host is only a wrong address, but all mean a wrong CA. */
function clearest(failures: Z4Error[]): Z4Error {
  const error = failures.find(({ reason }) => reason !== "UNREACHABLE") ?? failures[0]!;
  const hasHope = !failures.every((each) => each instanceof Untrusted);
  return error instanceof Untrusted && hasHope ? new TryAgain(error.message, error.reason) : error;
}
