// The `build` command: checks the types, bundles the module, and links it with the engine.

import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { SourceMap } from "node:module";
import { dirname, join, relative } from "node:path";

import { checkModule } from "./check.js";
import { link } from "./link.js";
import { bundle, ENTRY, Failure, OUTPUT, SDK } from "./run.js";

/** The script that the engine runs. */
const BUNDLE = join(OUTPUT, "bundle.js");

/** @param {string} file */
export async function build(file) {
  checkModule();
  // With `require`, the module's top-level code runs inside `start`, which reports its exceptions.
  const contents = `
    import { start } from ${JSON.stringify(join(SDK, "src/runtime/exports.ts"))};
    instarRun = start(() => require("./${ENTRY}").default, instarSources());`;
  await bundle({
    stdin: { contents, resolveDir: ".", sourcefile: "start.js" },
    outfile: BUNDLE,
    // Selects the variants of libraries that do not need Node.
    platform: "browser",
    format: "iife",
    target: "es2023",
    // The script's value is the function that `glue.wat` calls.
    banner: { js: '(function (instarEngine) { "use strict"; let instarRun;' },
    sourcemap: "external",
  });
  const script = readFileSync(BUNDLE, "utf8");
  // The declaration is hoisted, so it can follow the lines that it describes.
  const sources = JSON.stringify(JSON.stringify(sourcesOf(script)));
  const footer = `function instarSources() { return ${sources}; }\nreturn instarRun; })`;
  const module = link(Buffer.from(script + footer));
  checkStart(module);
  mkdirSync(dirname(file), { recursive: true });
  writeFileSync(file, module);
}

/**
 * Reduces the script's source map to lines, in the form of `Sources` in `src/log.ts`.
 * @param {string} script
 */
function sourcesOf(script) {
  /** @type {unknown} */
  const payload = JSON.parse(readFileSync(`${BUNDLE}.map`, "utf8"));
  const map = new SourceMap(/** @type {import("node:module").SourceMapPayload} */ (payload));
  /** @type {string[]} */
  const names = [];
  /** @type {number[]} */
  const runs = [];
  let last = "";
  for (const [line, text] of script.split("\n").entries()) {
    const found = map.findEntry(line, Math.max(0, text.search(/\S/)));
    if (!("originalSource" in found) || found.generatedLine !== line) continue;
    const name = relative(".", join(OUTPUT, found.originalSource));
    const run = `${name} ${found.originalLine - line}`;
    if (run === last) continue;
    last = run;
    if (!names.includes(name)) names.push(name);
    runs.push(line + 1, names.indexOf(name), found.originalLine + 1);
  }
  return [names, runs];
}

/**
 * Runs the module's top-level code in the engine, so that an exception there fails the build and
 * not the deployment.
 * @param {Uint8Array<ArrayBuffer>} bytes
 */
function checkStart(bytes) {
  const module = new WebAssembly.Module(bytes);
  /** @type {Record<string, Record<string, (...values: number[]) => unknown>>} */
  const imports = {};
  let lastLine = "";
  /** @type {Partial<Record<string, (...values: number[]) => unknown>>} */
  const allowed = {
    write(_level, at, length) {
      lastLine = Buffer.from(memory.buffer, at, length).toString();
    },
    random(length, result) {
      new Uint32Array(memory.buffer, result, 2).set([realloc(0, 0, 1, length), length]);
    },
    "fuel-left": () => 20_000_000_000n,
    clock_time_get: () => 0,
    random_get: () => 0,
  };
  for (const { module: from, name } of WebAssembly.Module.imports(module)) {
    const refuse = () => {
      throw new Failure(`top-level code cannot call ${from} ${name}: move the call into a hook`);
    };
    (imports[from] ??= {})[name] = allowed[name] ?? refuse;
  }
  const { exports } = new WebAssembly.Instance(module, imports);
  const memory = /** @type {WebAssembly.Memory} */ (exports.memory);
  const realloc = /** @type {(...values: number[]) => number} */ (exports.cabi_realloc);
  try {
    /** @type {() => void} */ (exports._initialize)();
  } catch (error) {
    if (!(error instanceof WebAssembly.RuntimeError)) throw error;
    throw new Failure(`the module cannot start: ${lastLine || error.message}`);
  }
}
