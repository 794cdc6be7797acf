// Conversions between bytes, text and JSON, and the bounds of key ranges.

import { Rejection } from "./errors.ts";

/** Bytes, or text that stands for its UTF-8 encoding. */
export type Data = string | Uint8Array;

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

/** Encodes text as UTF-8. Bytes are returned as they are. */
export function bytes(data: Data): Uint8Array {
  if (typeof data === "string") return encoder.encode(data);
  if (data instanceof Uint8Array) return data;
  throw new TypeError(`expected a string or a Uint8Array, not ${typeof data}`);
}

/** Decodes UTF-8. Invalid sequences become U+FFFD. */
export function text(data: Data): string {
  return typeof data === "string" ? data : decoder.decode(data);
}

/** Parses JSON, and rejects the request with INVALID_ARGUMENT if it is not valid. */
export function parseJson(data: Data): unknown {
  try {
    return JSON.parse(text(data));
  } catch (error) {
    // A RangeError means that the document is nested too deeply.
    if (!(error instanceof SyntaxError || error instanceof RangeError)) throw error;
    throw Rejection.invalidArgument(`invalid JSON: ${error.message}`);
  }
}

/** Joins parts, for example of a key that is not text. */
export function concat(...parts: Data[]): Uint8Array {
  const encoded = parts.map(bytes);
  const joined = new Uint8Array(encoded.reduce((length, part) => length + part.length, 0));
  let at = 0;
  for (const part of encoded) {
    joined.set(part, at);
    at += part.length;
  }
  return joined;
}

/** The smallest key that is greater than `key`. A range continues from there. */
export function keyAfter(key: Data): Uint8Array {
  return concat(key, "\0");
}

/** The end of the range of all keys that start with `prefix`. Empty means no upper bound. */
export function prefixEnd(prefix: Data): Uint8Array {
  const start = bytes(prefix);
  const end = Uint8Array.from(start.subarray(0, start.findLastIndex((it) => it < 0xff) + 1));
  if (end.length > 0) end[end.length - 1] += 1;
  return end;
}
