// The errors of calls. Their names say what to do next, and are the same in all clients.

import { registerClasses } from "./classes.ts";
import type { State } from "./stored.ts";

/** What an error can say besides its message and its reason. */
export type ErrorDetails = Partial<Pick<Z4Error, "field" | "retryAfterMs" | "metadata">>;

/** Any error from z4. It never contains a token. */
export class Z4Error extends Error {
  /** A stable name for programs, such as `KEY_TAKEN`. */
  readonly reason: string;
  /** The wrong field of the request, if there is one. */
  declare readonly field?: string;
  /** How long the server wants you to wait. */
  declare readonly retryAfterMs?: number;
  /** More facts: `taskId` is the task that has a key, and `requestId` makes it safe to repeat a push. */
  declare readonly metadata?: Record<string, string>;

  /** Creates an error. */
  constructor(message: string, reason: string, details: ErrorDetails = {}) {
    super(message);
    this.name = new.target.name;
    this.reason = reason;
    // Bun writes the stack when it is first read, and leaves out the message if a garbage collection came before.
    void this.stack;

    // Empty fields would only clutter the log.
    if (details.field) this.field = details.field;
    if (details.retryAfterMs) this.retryAfterMs = details.retryAfterMs;
    if (details.metadata) this.metadata = details.metadata;
  }
}

/** The request will never work as it is. */
export class FixRequest extends Z4Error {}
/** The token is missing, wrong or revoked. */
export class Unauthenticated extends FixRequest {}
/** The user lacks the right that the message names. */
export class Denied extends FixRequest {}
/** TLS has failed with all hosts, and nothing was sent. Check the address and the CA. */
export class Untrusted extends FixRequest {}
/** The server does not have this call, perhaps because it is too old. */
export class Unsupported extends FixRequest {}
/** There is no such task, queue or schedule. */
export class NotFound extends Z4Error {}
/** A key or a name is taken. */
export class AlreadyExists extends Z4Error {}
/** Something has changed. Read it again, then decide. */
export class ReadAgain extends Z4Error {}
/** Nothing was done. Make the same call again later. */
export class TryAgain extends Z4Error {}
/** A limit was reached, and nothing was done. Wait for `retryAfterMs`. */
export class SlowDown extends TryAgain {}
/** Nobody knows whether the call took effect. Check before you repeat it. */
export class CheckFirst extends Z4Error {}
/** This should not happen. Please report it. */
export class ReportBug extends Z4Error {}
/** The task that you waited for has not ended in time. It goes on; `metadata.taskId` names it. */
export class WaitTimeout extends Z4Error {}

/** The task that you waited for will not be done. */
export class TaskFailed extends Z4Error {
  /** The id of the task. */
  readonly id: string;
  /** `dead`, `cancelled` or `expired`. */
  readonly state: State;
  /** Why its last attempt has failed, if that is known. */
  readonly lastError: string;

  /** Creates the error for a task. */
  constructor(id: string, state: State, lastError = "") {
    super(`task ${id} is ${state}${lastError && `: ${lastError}`}`, `TASK_${state.toUpperCase()}`);
    this.id = id;
    this.state = state;
    this.lastError = lastError;
  }
}

/** `pushMany` has failed for some tasks. The others were created. */
export class SomeFailed extends Z4Error {
  /** The id of each task that was created, in the order of the call. */
  readonly ids: (string | undefined)[];
  /** The errors of the others, by their indexes. */
  readonly errors: Map<number, Z4Error>;

  /** Creates the error for a call. */
  constructor(ids: (string | undefined)[], errors: Map<number, Z4Error>) {
    const [one] = errors.values();
    super(`the push has failed for ${errors.size} of ${ids.length} tasks: ${one?.message}`, one?.reason ?? "");
    this.ids = ids;
    this.errors = errors;
  }
}

registerClasses({ Z4Error, FixRequest, Unauthenticated, Denied, Untrusted, Unsupported, NotFound, AlreadyExists });
registerClasses({ ReadAgain, TryAgain, SlowDown, CheckFirst, ReportBug, WaitTimeout, TaskFailed, SomeFailed });
