#!/usr/bin/env node
// Builds or tests the module in the current directory. `instarctl module` runs this tool.

import { build } from "./build.js";
import { Failure } from "./run.js";
import { test } from "./test.js";

const [command, ...rest] = process.argv.slice(2);
try {
  if (Number.parseInt(process.versions.node) < 26) {
    throw new Failure("install Node.js 26 or later from https://nodejs.org");
  }
  if (command === "build" && rest.length === 1) await build(rest[0]);
  else if (command === "test" && rest.length === 0) await test();
  else throw new Failure("usage: instar-sdk build FILE.wasm | instar-sdk test");
} catch (error) {
  if (!(error instanceof Failure)) throw error;
  console.error(error.message);
  process.exitCode = 1;
}
