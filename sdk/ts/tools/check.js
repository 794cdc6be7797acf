// Checks a project's types with the TypeScript compiler.

import { existsSync, mkdirSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";

import { ENTRY, Failure, fileOf, node, OUTPUT, PROJECT, SDK } from "./run.js";

/** Checks the module against the globals that it has on a cluster, which exclude Node's. */
export function checkModule() {
  for (const file of [ENTRY, PROJECT]) {
    if (!existsSync(file)) throw new Failure(`there is no ${file} in this directory`);
  }
  const settings = {
    extends: resolve(PROJECT),
    compilerOptions: { types: [] },
    files: [resolve(ENTRY), join(SDK, "src/runtime/globals.d.ts")],
    include: [resolve("src/**/*.d.ts")],
  };
  mkdirSync(OUTPUT, { recursive: true });
  writeFileSync(join(OUTPUT, PROJECT), JSON.stringify(settings));
  check(join(OUTPUT, PROJECT), "the module has type errors (Node's APIs are not available to it)");
}

export function checkTests() {
  check(PROJECT, "the tests have type errors");
}

/**
 * @param {string} project
 * @param {string} failure
 */
function check(project, failure) {
  node([fileOf("typescript", "bin/tsc"), "--project", project, "--noEmit"], failure);
}
