// Writes and reads JSON without changing a value (ADR-0084).
//
// `JSON.stringify` turns a Set into `{}` and NaN into `null`, and `JSON.parse` rounds large integers. Both are much
// faster than anything that we could write, so we still use them whenever a quick check shows that they are exact.

// A deeper value may be a cycle, which only the careful writer can tell.
const PLAIN_DEPTH_MAX = 32;
// Their content is not in their enumerable fields, even if they have some.
const OPAQUE_CLASSES = [Map, Set, Error, RegExp];
// An escape, a quote or a number. A pattern for whole strings would exceed the engines' limits on long ones.
const TOKEN = /\\.|"|-?\d+(?:\.\d+)?(?:[eE][+-]?\d+)?/g;

/**
 * Returns the JSON for a value. As with `JSON.stringify`, `toJSON` is used, and `undefined` fields are left out.
 * @param name What an error calls the value, as in `data.tags[0]`.
 */
export function writeJson(value: unknown, name: string): string {
  const json = isPlain(value, PLAIN_DEPTH_MAX) ? JSON.stringify(value) : new CarefulWriter(name).write(value, "");
  return json ?? "null";
}

/** Parses JSON. An integer outside of the safe range of `number` becomes a `bigint`. */
export function readJson(json: string): unknown {
  // The parser's own error would quote an invisible character.
  if (json.startsWith("\ufeff")) throw new SyntaxError("JSON cannot begin with a byte order mark; write plain UTF-8");
  const value = JSON.parse(json);
  if (hasOnlySafeNumbers(value)) return value;

  // Node 20 doesn't show a reviver the digits of a number. So large integers pass through the parser as marked strings.
  let marker = "";
  let isInString = false;
  const marked = json.replace(TOKEN, (token) => {
    if (token === '"') isInString = !isInString;
    if (isInString || token === '"' || isSafe(Number(token))) return token;
    if (/^-?\d+$/.test(token)) return `"${marker ||= crypto.randomUUID()}${token}"`;
    if (!Number.isFinite(Number(token))) throw new RangeError(`the number ${token.slice(0, 40)} is out of range`);
    return token;
  });
  if (!marker) return value;

  return JSON.parse(marked, (_, each) => {
    return typeof each === "string" && each.startsWith(marker) ? BigInt(each.slice(marker.length)) : each;
  });
}

/** Returns whether `JSON.stringify` is certain to write a value exactly. */
function isPlain(value: unknown, depthLeft: number): boolean {
  if (typeof value === "string") return value.isWellFormed();
  if (typeof value === "number") return isSafe(value);
  if (typeof value === "boolean" || value === null || value === undefined) return true;
  if (typeof value !== "object" || !depthLeft) return false;

  const prototype = Object.getPrototypeOf(value);
  if (prototype === Date.prototype) return !Number.isNaN(Number(value));
  if (prototype === Array.prototype) return (value as unknown[]).every((item) => isPlain(item, depthLeft - 1));
  if (prototype !== Object.prototype) return false;

  for (const key in value) {
    if (!key.isWellFormed() || !isPlain(value[key as keyof object], depthLeft - 1)) return false;
  }
  return true;
}

function hasOnlySafeNumbers(parsed: unknown): boolean {
  if (typeof parsed === "number") return isSafe(parsed);
  if (typeof parsed !== "object" || !parsed) return true;
  if (Array.isArray(parsed)) return parsed.every(hasOnlySafeNumbers);

  for (const key in parsed) {
    if (!hasOnlySafeNumbers(parsed[key as keyof object])) return false;
  }
  return true;
}

function isSafe(number: number): boolean {
  return Math.abs(number) <= Number.MAX_SAFE_INTEGER;
}

/** Writes one value, and knows where in it it is. */
class CarefulWriter {
  readonly #name: string;
  readonly #path: (string | number)[] = [];
  readonly #ancestors = new Set<object>();

  constructor(name: string) {
    this.#name = name;
  }

  /** Returns `undefined` for a value that is left out. */
  write(given: unknown, key: string | number): string | undefined {
    const value = this.#unwrap(given, key);
    switch (typeof value) {
      case "function":
      case "symbol":
        return this.#refuse(`is a ${typeof value}`);
      case "bigint":
        return String(value);
      case "number":
        if (!Number.isFinite(value)) this.#refuse(`is ${value}`);
        // Plain digits would claim to be an exact integer, and come back as a bigint with another value.
        return isSafe(value) ? String(value) : value.toExponential();
      case "string":
        if (!value.isWellFormed()) this.#refuse("is not valid Unicode", "call toWellFormed()");
        return JSON.stringify(value);
      case "object":
        return value ? this.#writeContainer(value) : "null";
      default:
        return JSON.stringify(value);
    }
  }

  /** Returns what stands for an object in JSON: the result of its `toJSON`, or the primitive that it wraps. */
  #unwrap(value: unknown, key: string | number): unknown {
    // Many programs give `BigInt.prototype` a `toJSON`, and their readers expect its strings.
    if (typeof value === "bigint") return this.#unwrap(Object(value), key);
    if (typeof value !== "object" || !value) return value;

    // These have a `toJSON` that hides the mistake. For promises, that is true of Bluebird's.
    const kind = kindOf(value);
    if (kind === "Date" && Number.isNaN(Number(value))) this.#refuse("is an invalid Date");
    this.#refuseBinaryOrPromise(value);

    if ("toJSON" in value && typeof value.toJSON === "function") return value.toJSON(String(key));
    return ["String", "Number", "Boolean", "BigInt"].includes(kind) ? value.valueOf() : value;
  }

  #writeContainer(value: object): string {
    if (this.#ancestors.has(value)) this.#refuse("is a circular reference");
    this.#ancestors.add(value);
    const json = Array.isArray(value) ? this.#writeArray(value) : this.#writeObject(value);
    this.#ancestors.delete(value);
    return json;
  }

  #writeArray(items: unknown[]): string {
    return `[${Array.from(items, (item, index) => this.#writeMember(item, index) ?? "null")}]`;
  }

  #writeObject(value: object): string {
    // A `toJSON` may have returned it.
    this.#refuseBinaryOrPromise(value);
    if (Reflect.get(JSON, "isRawJSON")?.(value)) return JSON.stringify(value);

    const fields = Object.entries(value);
    const kind = kindOf(value);
    // A subclass may have its own tag, and an object of another realm has only the tag.
    const isOpaque = OPAQUE_CLASSES.some((Class) => value instanceof Class || kind === Class.name);
    const hidesContent = isOpaque || !fields.length && (kind !== "Object" || mayHideData(value));
    if (hidesContent) {
      this.#refuse(`is an instance of ${value.constructor?.name || kind}`, "convert it to an array or a plain object");
    }

    const written = [];
    for (const [key, field] of fields) {
      if (!key.isWellFormed()) this.#refuse("has a key that is not valid Unicode");
      const json = this.#writeMember(field, key);
      if (json !== undefined) written.push(`${JSON.stringify(key)}:${json}`);
    }
    return `{${written}}`;
  }

  #writeMember(value: unknown, key: string | number): string | undefined {
    this.#path.push(key);
    const json = this.write(value, key);
    this.#path.pop();
    return json;
  }

  #refuseBinaryOrPromise(value: object): void {
    if (isThenable(value)) this.#refuse("is a promise", "await it first");
    if (ArrayBuffer.isView(value)) this.#refuse("is binary", "convert it to base64, or use the codec bytes");
  }

  #refuse(problem: string, advice?: string): never {
    const message = `${this.#name}${this.#path.map(pathStep).join("")} ${problem}, which JSON cannot express`;
    throw new TypeError(advice ? `${message}; ${advice}` : message);
  }
}

/** Returns a key as it is written in a path such as `data.tags[0]`. */
export function pathStep(key: string | number): string {
  return /^[a-z_$][\w$]*$/i.test(`${key}`) ? `.${key}` : `[${JSON.stringify(key)}]`;
}

/** Unlike `instanceof`, this also works for the objects of another realm, as in Jest. */
export function kindOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
}

/** Returns whether a value is an error, of this realm or another. */
export function isError(value: unknown): value is Error {
  return value instanceof Error || kindOf(value) === "Error";
}

/** Returns whether a value is an object without a class, of this realm or another. */
export function isPlainObject(value: unknown): boolean {
  if (typeof value !== "object" || !value) return false;
  const prototype = Object.getPrototypeOf(value);
  return !prototype || !Object.getPrototypeOf(prototype);
}

/** Returns whether `await` would wait for a value. */
export function isThenable(value: unknown): value is PromiseLike<unknown> {
  return typeof (value as PromiseLike<unknown> | undefined)?.then === "function";
}

/** Returns whether an object inherits members or private fields. A class without either is just empty. */
function mayHideData(value: object): boolean {
  if (isPlainObject(value)) return false;
  const prototype = Object.getPrototypeOf(value);

  // Private fields show only in a class's source. If a compiler has replaced them, the methods that use them remain.
  const hasMembers = Reflect.ownKeys(prototype).some((name) => name !== "constructor");
  return hasMembers || String(prototype.constructor).includes("#") || mayHideData(prototype);
}
