// What the tool's commands share: paths, the error type, esbuild, and child processes.

import { spawnSync } from "node:child_process";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";

import * as esbuild from "esbuild";

/** The file whose default export is the module. */
export const ENTRY = "src/index.ts";
export const PROJECT = "tsconfig.json";
/** The directory for intermediate files. */
export const OUTPUT = "target/module";
export const SDK = fileURLToPath(new URL("..", import.meta.url));

/** An error that the user can fix, and that is printed without a stack. */
export class Failure extends Error {}

/**
 * Returns the path of a file in one of the SDK's dependencies.
 * @param {string} dependency
 * @param {string} path
 */
export function fileOf(dependency, path) {
  return join(dirname(createRequire(import.meta.url).resolve(`${dependency}/package.json`)), path);
}

/**
 * Runs Node, and throws `failure` if it exits with an error.
 * @param {string[]} parameters
 * @param {string} failure
 */
export function node(parameters, failure) {
  const { error, status } = spawnSync(process.execPath, parameters, { stdio: "inherit" });
  if (error) throw error;
  if (status !== 0) throw new Failure(failure);
}

/**
 * Runs esbuild, which prints its own diagnostics.
 * @param {esbuild.BuildOptions} options
 */
export async function bundle(options) {
  // An alias also works for sources that are outside a project, such as the SDK's own tests.
  const alias = {
    "instar-sdk": join(SDK, "src/index.ts"),
    "instar-sdk/testing": join(SDK, "src/testing/index.ts"),
  };
  try {
    await esbuild.build({ bundle: true, alias, logLevel: "warning", ...options });
  } catch (error) {
    if (!(error instanceof Error && "errors" in error)) throw error;
    throw new Failure("the sources cannot be bundled");
  }
}
