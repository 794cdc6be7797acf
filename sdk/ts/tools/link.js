// Links the JavaScript engine, `glue.wat` and a script into one core Wasm module.
//
// Binaryen merges the first two, which takes seconds, so the result is cached. Its command line
// cannot enlarge a table, remove an export or replace a segment. Those edits are made on the bytes.

import { createHash } from "node:crypto";
import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";

import { fileOf, node, OUTPUT, SDK } from "./run.js";

const TABLE_SECTION = 4;
const EXPORT_SECTION = 7;
const DATA_SECTION = 11;
/** The number of functions that `glue.wat` adds to the engine's table. */
const GLUE_SLOTS = 9;
const FEATURES = ["bulk-memory", "bulk-memory-opt", "nontrapping-float-to-int"];
const EXPORTS = "memory _initialize cabi_realloc describe init call query admit react on-timer";

/** @param {Buffer} script */
export function link(script) {
  const module = editSection(runtime(), EXPORT_SECTION, keepInterface);
  return editSection(module, DATA_SECTION, (data) => {
    // The first segment is the glue's: passive, and empty.
    const [, at] = readNumber(data, 0);
    if (data[at] !== 1 || data[at + 1] !== 0) throw new Error("the script's segment is missing");
    const length = Buffer.alloc(4);
    length.writeUInt32LE(script.length);
    const segment = Buffer.concat([length, Buffer.from("bundle.js\0"), script, Buffer.of(0)]);
    const [before, after] = [data.subarray(0, at + 1), data.subarray(at + 2)];
    return Buffer.concat([before, number(segment.length), segment, after]);
  });
}

/** Returns the engine merged with the glue. */
function runtime() {
  let firstSlot = 0;
  const original = readFileSync(fileOf("quickjs-wasi", "quickjs.wasm"));
  const engine = editSection(original, TABLE_SECTION, (table) => {
    // One table, of functions, without a maximum size.
    const head = Buffer.of(1, 0x70, 0);
    if (!table.subarray(0, 3).equals(head)) throw new Error("the engine has an unknown table");
    [firstSlot] = readNumber(table, 3);
    return Buffer.concat([head, number(firstSlot + GLUE_SLOTS)]);
  });
  const source = readFileSync(join(SDK, "src/runtime/glue.wat"), "utf8");
  const glue = source.replaceAll("{FIRST_SLOT}", String(firstSlot));

  const digest = createHash("sha256").update(engine).update(glue).digest("hex");
  const cached = join(OUTPUT, `runtime-${digest.slice(0, 16)}`);
  if (!existsSync(cached)) {
    const [engineFile, glueFile] = [join(OUTPUT, "engine.wasm"), join(OUTPUT, "glue.wat")];
    const merged = join(OUTPUT, "merged.wasm");
    writeFileSync(engineFile, engine);
    writeFileSync(glueFile, glue);
    // The engine imports its callbacks from "env". Both export `_initialize`, and the first keeps
    // that name.
    const inputs = [glueFile, "env", engineFile, "engine", "--rename-export-conflicts"];
    const flags = [...FEATURES.map((feature) => `--enable-${feature}`), "--output", merged];
    node([fileOf("binaryen", "bin/wasm-merge"), ...inputs, ...flags], "linking failed");
    renameSync(merged, cached);
  }
  return readFileSync(cached);
}

/**
 * Drops the engine's 400 exports, for each of which the server would compile an entry point.
 * @param {Buffer} section
 */
function keepInterface(section) {
  const wanted = EXPORTS.split(" ");
  const kept = [];
  let [, at] = readNumber(section, 0);
  while (at < section.length) {
    const [length, start] = readNumber(section, at);
    // The name is followed by one byte for the kind, and an index.
    const [, end] = readNumber(section, start + length + 1);
    if (wanted.includes(section.toString("utf8", start, start + length))) {
      kept.push(section.subarray(at, end));
    }
    at = end;
  }
  return Buffer.concat([number(kept.length), ...kept]);
}

/**
 * Returns `module` with the contents of one section replaced.
 * @param {Buffer} module
 * @param {number} id
 * @param {(contents: Buffer) => Buffer} edit
 */
function editSection(module, id, edit) {
  for (let at = 8; at < module.length; ) {
    const [size, start] = readNumber(module, at + 1);
    if (module[at] === id) {
      const contents = edit(module.subarray(start, start + size));
      const [before, after] = [module.subarray(0, at + 1), module.subarray(start + size)];
      return Buffer.concat([before, number(contents.length), contents, after]);
    }
    at = start + size;
  }
  throw new Error(`the Wasm module has no section ${id}`);
}

/**
 * Reads an unsigned LEB128 number, and returns it with the offset after it.
 * @param {Buffer} bytes
 * @param {number} at
 */
function readNumber(bytes, at) {
  let value = 0;
  for (let scale = 1; ; scale *= 128) {
    const byte = bytes.readUInt8(at++);
    value += (byte & 0x7f) * scale;
    if (byte < 0x80) return [value, at];
  }
}

/**
 * Encodes an unsigned LEB128 number.
 * @param {number} value
 */
function number(value) {
  const bytes = [];
  for (; value >= 0x80; value >>>= 7) bytes.push((value & 0x7f) | 0x80);
  return Buffer.of(...bytes, value);
}
