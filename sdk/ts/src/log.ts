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

/** Formats any value on one line. */
export function format(value: unknown): string {
  if (value instanceof Error) {
    const frames = (value.stack ?? "").split("\n").filter((line) => /^\s+at /.test(line));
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
