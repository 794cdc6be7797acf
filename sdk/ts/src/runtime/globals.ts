// Adds `console`, `TextEncoder` and `TextDecoder` to the engine, and replaces `Math.random` and
// `JSON.parse`. `Date` needs nothing: it reads WASI's clock, which shows the entry's wall time.

import { log } from "../log.ts";
import { decode, encode, parseJson } from "./engine.ts";
import { imports } from "./imports.ts";

class Encoder {
  readonly encoding = "utf-8";

  encode(text = ""): Uint8Array {
    return encode(text.toWellFormed());
  }
}

class Decoder {
  readonly encoding = "utf-8";
  readonly fatal: boolean;
  readonly ignoreBOM: boolean;

  constructor(label = "utf-8", options: { fatal?: boolean; ignoreBOM?: boolean } = {}) {
    if (!/^utf-?8$/i.test(label)) throw new RangeError("TextDecoder supports only UTF-8");
    this.fatal = options.fatal ?? false;
    this.ignoreBOM = options.ignoreBOM ?? false;
  }

  decode(input?: ArrayBuffer | ArrayBufferView, options?: { stream?: boolean }): string {
    if (options?.stream) throw new TypeError("TextDecoder does not support streams");
    const bytes = input instanceof Uint8Array ? input : viewOf(input);
    // The engine accepts encoded surrogates, which UTF-8 forbids.
    const text = decode(bytes).toWellFormed();
    if (this.fatal && !equal(encode(text), bytes)) throw new TypeError("invalid UTF-8");
    return !this.ignoreBOM && text.startsWith("\ufeff") ? text.slice(1) : text;
  }
}

function viewOf(input: ArrayBuffer | ArrayBufferView = new ArrayBuffer(0)): Uint8Array {
  if (!ArrayBuffer.isView(input)) return new Uint8Array(input);
  return new Uint8Array(input.buffer, input.byteOffset, input.byteLength);
}

/** Compares in the engine's own code, which is many times faster than a loop. */
function equal(a: Uint8Array, b: Uint8Array): boolean {
  type Encodable = Uint8Array & { toBase64(): string };
  return (a as Encodable).toBase64() === (b as Encodable).toBase64();
}

/** How many 32-bit numbers `Math.random` gets from the host at once. */
const RANDOM_WORDS = 64;
let words: Uint32Array = new Uint32Array();
let used = RANDOM_WORDS;

// The engine's own generator is seeded once, so it would repeat the same numbers in every call.
Math.random = () => {
  if (used === RANDOM_WORDS) {
    words = new Uint32Array(imports.random(4 * RANDOM_WORDS).buffer);
    used = 0;
  }
  return ((words[used++] >>> 11) * 2 ** 32 + words[used++]) / 2 ** 53;
};

/** Keeps the bytes that initialisation has left over out of later calls. */
export function discardRandomBytes(): void {
  used = RANDOM_WORDS;
}

const { parse } = JSON;
JSON.parse = (text, reviver): unknown => (reviver ? parse(text, reviver) : parseJson(text));

Object.assign(globalThis, {
  console: { ...log, log: log.info },
  TextEncoder: Encoder,
  TextDecoder: Decoder,
});
