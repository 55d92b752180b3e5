// How values become payloads. There is no envelope, so programs in other languages can share a queue.
//
// Bytes alone don't say whether `123` is a number or a string, so a label marks the strings that could mislead
// (ADR-0084). Only the built-in codecs use it.

import { invalid } from "./failures.ts";
import { readJson, writeJson } from "./json.ts";
import type { StringFormat } from "./labels.ts";

/** Turns the data of tasks into bytes and back. If `decode` throws, the attempt fails, so it can also validate. */
export interface Codec<T> {
  /** Returns the payload for some data. */
  encode(data: T): Uint8Array;
  /** Returns the data in a payload. If it returns a promise, a worker awaits that. */
  decode(payload: Uint8Array): T;
}

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
// A function takes only so many arguments.
const CHUNK_BYTES = 8192;
const QUOTE = 0x22;
// No UTF-8 has this byte, so no client can take a result that begins with it for text or JSON.
const NOT_TEXT = 0xff;
const NOT_STORED = "the handler succeeded, but its result was not stored: ";
// Text that begins like this is JSON, or damaged JSON. A byte order mark counts as damage.
const OPENS_JSON = /^\ufeff?[ \t\r\n]*[{["]/;
const JSON_SCALAR = /^[ \t\r\n]*(true|false|null|-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?)[ \t\r\n]*$/;

/** Payloads as they are. */
export const bytes: Codec<Uint8Array> = {
  encode(data) {
    if (!ArrayBuffer.isView(data)) throw new TypeError("the payload must be a Uint8Array");
    return new Uint8Array(data.buffer, data.byteOffset, data.byteLength);
  },
  decode: (payload) => payload,
};

/** Payloads as strings. They are written in UTF-8, without quotes. */
export const text: Codec<string> = {
  encode(data) {
    if (typeof data !== "string") throw new TypeError("it is not a string");
    if (!data.isWellFormed()) throw new TypeError("it is not valid Unicode; call toWellFormed()");
    return encoder.encode(data);
  },
  decode: (payload) => decoder.decode(payload),
};

/**
 * Payloads as JSON. Unlike the default codec, it refuses plain text. An empty payload is `undefined`.
 * @param parse Checks what a worker has read, for example the `parse` of a schema. If it is async, workers await it,
 * but `queue.dataOf` refuses it.
 */
export function json<T>(parse: (value: unknown) => T | PromiseLike<T> = (value) => value as T): Codec<T> {
  if (typeof parse !== "function") throw invalid("json takes a function, as in json(schema.parse)", "codec");
  return {
    encode: encodeJson,
    decode: (payload) => parse(payload.length ? readJson(decoder.decode(payload)) : undefined) as T,
  };
}

/** The default codec. It writes JSON, and reads JSON or the plain strings of other languages. */
export const anyValue: Codec<unknown> = {
  encode: encodeJson,
  decode(payload) {
    if (!payload.length) return undefined;
    const content = decoder.decode(payload);
    try {
      return readJson(content);
    } catch (error) {
      if (error instanceof SyntaxError && !OPENS_JSON.test(content)) return content;
      throw error;
    }
  },
};

function encodeJson(data: unknown): Uint8Array {
  return data === undefined ? new Uint8Array() : encoder.encode(writeJson(data, "data"));
}

// A codec may come from a second copy of the package, so we can't compare its functions with ours. The functions carry
// the brand, and not the codecs, because a user's codec may borrow only one of them.
const BRAND = Symbol.for("z4db.codec");
const BUILT_IN = { encodeJson, encodeText: text.encode, decodeText: text.decode, decodeAny: anyValue.decode };
for (const [name, method] of Object.entries(BUILT_IN)) Object.defineProperty(method, BRAND, { value: name });

function isBuiltIn(method: unknown, name: keyof typeof BUILT_IN): boolean {
  return Object(method)[BRAND] === name;
}

/** Refuses what is not a codec, so that a worker doesn't fail every task with it. */
export function checkCodec<T>(codec: Codec<T>): Codec<T> {
  // A program that only pushes, or only consumes, needs only one of them.
  if (typeof codec?.encode === "function" || typeof codec?.decode === "function") return codec;
  throw invalid("codec must be text, bytes, json() or an object with encode and decode", "codec");
}

/** Returns the string label for a payload that `codec` has written. A user's own codec gets none. */
export function stringFormatOf<T>(codec: Codec<T>, data: T, payload: Uint8Array): StringFormat | undefined {
  if (isBuiltIn(codec.encode, "encodeJson")) return payload[0] === QUOTE ? "json" : undefined;
  if (!isBuiltIn(codec.encode, "encodeText")) return undefined;

  const content = data as string;
  return !content || OPENS_JSON.test(content) || JSON_SCALAR.test(content) ? "text" : undefined;
}

/** Decodes a payload, and follows its string label if the codec is one that should. */
export function decodePayload<T>(codec: Codec<T>, payload: Uint8Array, format?: StringFormat): T {
  if (format === "json" && isBuiltIn(codec.decode, "decodeText")) return decodeUnquoted(payload) as T;
  if (format !== "text" || !isBuiltIn(codec.decode, "decodeAny")) return codec.decode(payload);

  const content = decoder.decode(payload);
  if (typeof parseIfValid(content.replace(/^\ufeff/, "")) === "object" && OPENS_JSON.test(content)) {
    throw new TypeError(
      "the payload was pushed as a string, but contains JSON; " +
        "give the queue `codec: json()` to parse it, or `codec: text` to get the string",
    );
  }
  return content as T;
}

/** Returns bytes as text, without the quotes if they are a JSON string. */
export function decodeUnquoted(data: Uint8Array): string {
  const content = decoder.decode(data);
  const parsed = parseIfValid(content);
  return typeof parsed === "string" ? parsed : content;
}

/** Returns the notice that is stored in place of a result that JSON cannot express. */
export function encodeNotStored(why: string): Uint8Array {
  return Uint8Array.of(NOT_TEXT, ...encoder.encode(NOT_STORED + why));
}

/** Returns the sentence in such a notice, or `undefined` for a real result. */
export function decodeNotStored(result?: Uint8Array): string | undefined {
  if (result?.[0] !== NOT_TEXT) return undefined;

  // Binary results can begin with the same byte, as every JPEG does.
  const sentence = new TextDecoder().decode(result.subarray(1));
  return sentence.startsWith(NOT_STORED) ? sentence : undefined;
}

function parseIfValid(content: string): unknown {
  try {
    return JSON.parse(content);
  } catch {
    return undefined;
  }
}

export function toBase64(data: Uint8Array): string {
  // Newer runtimes have a method that is several times as fast.
  const native = Reflect.get(data, "toBase64");
  if (typeof native === "function") return native.call(data);

  let binary = "";
  for (let at = 0; at < data.length; at += CHUNK_BYTES) {
    binary += Reflect.apply(String.fromCharCode, null, data.subarray(at, at + CHUNK_BYTES));
  }
  return btoa(binary);
}

export function fromBase64(base64 = ""): Uint8Array {
  const binary = atob(base64);
  return new Uint8Array(binary.length).map((_, at) => binary.charCodeAt(at));
}
