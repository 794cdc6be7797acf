// Output for `instarctl module logs`.

import { host } from "./host.ts";

export type Level = "debug" | "info" | "warn" | "error";

function writer(level: Level): (...values: unknown[]) => void {
  return (...values) => {
    host().log(level, values.map(format).join(" "));
  };
}

/** Writes one line per call, as `console` does. A call logs at most 16 lines of 1 KiB. */
export const log = {
  debug: writer("debug"),
  info: writer("info"),
  warn: writer("warn"),
  error: writer("error"),
};

/**
 * The sources of the built script: their names, and three numbers for each run of consecutive
 * lines: its first line in the script, the index of its source, and its first line there.
 */
export type Sources = [names: string[], runs: number[]];

/** It is a function, so that only a stack trace pays for reading the table. */
let sources: () => Sources = () => [[], []];

export function setSources(read: () => Sources): void {
  sources = read;
}

/** Replaces positions in the built script with those in the author's files. */
function inSources(stack: string): string {
  const [names, runs] = sources();
  return stack.replace(/bundle\.js:(\d+)(:\d+)?/g, (position, digits: string) => {
    const line = Number(digits);
    let at = runs.length - 3;
    while (at >= 0 && runs[at] > line) at -= 3;
    return at < 0 ? position : `${names[runs[at + 1]]}:${runs[at + 2] + line - runs[at]}`;
  });
}

/** Formats any value on one line. */
export function format(value: unknown): string {
  if (value instanceof Error) {
    const lines = inSources(value.stack ?? "").split("\n");
    const frames = lines.filter((line) => /^\s+at /.test(line));
    return [String(value), ...frames.map((line) => line.trim())].join(" ");
  }
  if (typeof value !== "object" || value === null) return String(value);
  try {
    return JSON.stringify(value, (_, part: unknown) => {
      if (part instanceof Uint8Array) return new TextDecoder().decode(part);
      return typeof part === "bigint" ? String(part) : part;
    });
  } catch (error) {
    return `[cannot be printed: ${String(error)}]`;
  }
}
