// The `test` command: bundles each `*.test.ts` under `src`, and runs it with Node's test runner.

import { readdirSync, rmSync } from "node:fs";
import { join } from "node:path";

import { checkModule, checkTests } from "./check.js";
import { bundle, Failure, node, OUTPUT, PROJECT } from "./run.js";

/** Lets CommonJS dependencies load Node's own modules from an ES module. */
const REQUIRE = 'const require = (await import("node:module")).createRequire(import.meta.url);';

export async function test() {
  checkModule();
  checkTests();
  await runTests(["src"], join(OUTPUT, "tests"));
}

/**
 * Runs the tests under `directories`.
 * @param {string[]} directories
 * @param {string} outdir The directory for the bundles, which is emptied first.
 */
export async function runTests(directories, outdir) {
  const entryPoints = directories.flatMap((directory) => filesIn(directory, ".test.ts"));
  if (entryPoints.length === 0) {
    throw new Failure(`no tests found: no file under ${directories.join(", ")} ends in .test.ts`);
  }
  rmSync(outdir, { recursive: true, force: true });
  await bundle({
    entryPoints,
    outdir,
    tsconfig: PROJECT,
    outExtension: { ".js": ".mjs" },
    platform: "node",
    format: "esm",
    target: "node26",
    sourcemap: "inline",
    banner: { js: REQUIRE },
  });
  const flags = ["--enable-source-maps", "--test", "--test-reporter=spec"];
  node([...flags, ...filesIn(outdir, ".mjs")], "a test failed");
}

/**
 * @param {string} directory
 * @param {string} ending
 */
function filesIn(directory, ending) {
  const names = readdirSync(directory, { recursive: true, encoding: "utf8" });
  return names.filter((name) => name.endsWith(ending)).map((name) => join(directory, name));
}
