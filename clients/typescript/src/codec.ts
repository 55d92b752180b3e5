// How values become payloads. There is no envelope, so programs in other languages can share a queue.

/** Turns the data of tasks into bytes and back. If `decode` throws, the attempt fails, so it can also validate. */
export interface Codec<T> {
  /** Returns the payload for some data. */
  encode(data: T): Uint8Array;
  /** Returns the data in a payload. */
  decode(payload: Uint8Array): T;
}

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
// A function takes only so many arguments.
const CHUNK_BYTES = 8192;

/** Payloads as they are. */
export const bytes: Codec<Uint8Array> = {
  encode(data) {
    if (!ArrayBuffer.isView(data)) throw new TypeError("it is not a Uint8Array");
    return new Uint8Array(data.buffer, data.byteOffset, data.byteLength);
  },
  decode: (payload) => payload,
};

/** Payloads as text in UTF-8, without quotes. */
export const text: Codec<string> = {
  encode(data) {
    if (typeof data !== "string") throw new TypeError("it is not a string");
    return encoder.encode(data);
  },
  decode: (payload) => decoder.decode(payload),
};

/**
 * Payloads as JSON, which is the default. An empty payload is `undefined`.
 * @param parse Checks what a worker has read, for example the `parse` of a schema.
 */
export function json<T>(parse: (value: unknown) => T = (value) => value as T): Codec<T> {
  return {
    encode(data) {
      if (data === undefined) return new Uint8Array();

      // JSON.stringify would silently turn these into something else.
      const kind = Object.prototype.toString.call(data).slice("[object ".length, -1);
      if (ArrayBuffer.isView(data) || /^(Promise|Map|Set|ArrayBuffer|Symbol|\w*Function|\w*Generator)$/.test(kind)) {
        throw new TypeError(`JSON cannot express a ${kind}; give plain data, or use another codec`);
      }
      return encoder.encode(JSON.stringify(data));
    },
    decode: (payload) => parse(payload.length ? JSON.parse(decoder.decode(payload)) : undefined),
  };
}

export function toBase64(data: Uint8Array): string {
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
