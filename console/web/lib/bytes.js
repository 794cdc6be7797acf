// Converts byte strings to and from base64, text, hex and labels.
//
// Every conversion that the user can edit is reversible: `fromLabel(label(x))` and
// `fromHex(hex(x))` are `x`.

const DECODER = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const ENCODER = new TextEncoder();
/** Arguments per call of `String.fromCharCode`, well below any stack limit. */
const CHUNK = 8192;
const HEX_COLUMNS = 16;
/** One UTF-8 sequence by its shape, or else one byte. */
const SEQUENCE = /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[^]/g;
/** Characters that are invisible or reorder text, and so could disguise one key as another. */
const INVISIBLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/u;

/** @param {Api.Base64} [encoded] @returns {Bytes} */
export const decode = (encoded = "") => atob(encoded);

/** @param {Bytes} bytes @returns {Api.Base64} */
export const encode = (bytes) => btoa(bytes);

/** @param {Uint8Array} array @returns {Bytes} */
export function fromArray(array) {
  let bytes = "";
  for (let at = 0; at < array.length; at += CHUNK) {
    bytes += String.fromCharCode(...array.subarray(at, at + CHUNK));
  }
  return bytes;
}

/** @param {Blob} file @returns {Promise<Bytes>} */
export const fromFile = async (file) => fromArray(new Uint8Array(await file.arrayBuffer()));

/** @param {string} text @returns {Bytes} */
export const fromText = (text) => fromArray(ENCODER.encode(text));

/** @param {Bytes} bytes @returns {string | undefined} `undefined` unless they are UTF-8. */
export function text(bytes) {
  const array = new Uint8Array(bytes.length);
  for (let at = 0; at < bytes.length; at++) array[at] = bytes.charCodeAt(at);
  try {
    return DECODER.decode(array);
  } catch {
    return undefined;
  }
}

/**
 * The text, unless it has control characters other than white space.
 * @param {Bytes} bytes
 */
export function readable(bytes) {
  const decoded = text(bytes);
  return decoded === undefined || /[^\P{Cc}\t\r\n]/u.test(decoded) ? undefined : decoded;
}

/** @param {string} byte */
const digits = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");

/**
 * One line of text for any bytes, with `\xNN` for those that are unprintable.
 * @param {Bytes} bytes
 */
export function partLabel(bytes) {
  const unambiguous = bytes.replace(/\\(?=x[0-9a-f]{2})/gi, "\\x5c");
  if (/^[ -~]*$/.test(unambiguous)) return unambiguous;
  return unambiguous.replace(SEQUENCE, (sequence) => {
    const character = text(sequence);
    if (character !== undefined && !INVISIBLE.test(character)) return character;
    return [...sequence].map((byte) => `\\x${digits(byte)}`).join("");
  });
}

/**
 * The label of a whole key or name, in which a space at either end must show too.
 * @param {Bytes} bytes
 */
export const label = (bytes) => partLabel(bytes).replace(/^ | $/g, "\\x20");

/** The label of a user's, a role's or another name. @param {string} name */
export const nameLabel = (name) => label(fromText(name));

/** @param {string} typed @returns {Bytes} */
export function fromLabel(typed) {
  const byte = (/** @type {string} */ escape) => String.fromCharCode(parseInt(escape.slice(2), 16));
  return fromText(typed).replace(/\\x[0-9a-f]{2}/gi, byte);
}

/** @param {Bytes} bytes @param {(row: Bytes, offset: number) => string} line */
function rows(bytes, line) {
  const lines = [];
  for (let at = 0; at < bytes.length; at += HEX_COLUMNS) {
    lines.push(line(bytes.slice(at, at + HEX_COLUMNS), at));
  }
  return lines.join("\n");
}

/**
 * Hex digits in rows, for editing.
 * @param {Bytes} bytes
 */
export const hex = (bytes) => rows(bytes, (row) => [...row].map(digits).join(" "));

/**
 * Offsets, hex digits and ASCII, for reading.
 * @param {Bytes} bytes
 */
export function dump(bytes) {
  return rows(bytes, (row, offset) => {
    const columns = [offset.toString(16).padStart(6, "0"), hex(row).padEnd(HEX_COLUMNS * 3 - 1)];
    return [...columns, row.replace(/[^ -~]/g, ".")].join("  ");
  });
}

/** @param {string} typed @returns {Bytes} */
export function fromHex(typed) {
  const compact = typed.replace(/\s/g, "");
  if (compact.length % 2 !== 0 || /[^0-9a-f]/i.test(compact)) {
    throw new Error("Enter two hex digits for each byte, such as 6b 38 73.");
  }
  return compact.replace(/../g, (pair) => String.fromCharCode(parseInt(pair, 16)));
}

/**
 * A component's digest, as `instarctl` prints it.
 * @param {Api.Base64} digest
 */
export const digestName = (digest) => `sha256:${[...decode(digest)].map(digits).join("")}`;

/**
 * The first key after all keys with this prefix, or a zero byte if none is.
 * @param {Bytes} prefix
 */
export function prefixEnd(prefix) {
  const kept = prefix.replace(/\xff+$/, "");
  if (kept === "") return "\0";
  return kept.slice(0, -1) + String.fromCharCode(kept.charCodeAt(kept.length - 1) + 1);
}

/** @param {Bytes} prefix @returns {Api.KeyRange} */
export function prefixRange(prefix) {
  return { key: encode(prefix || "\0"), range_end: encode(prefixEnd(prefix)) };
}
