// Formats numbers, sizes, durations and IDs. Numbers may be the API's decimal strings.

/** @typedef {number | Api.Int} Numeric */

const SIZES = ["B", "KiB", "MiB", "GiB", "TiB"];

/** @param {Numeric} [value] */
export const count = (value = 0) => Number(value).toLocaleString("en-US");

/** @param {Numeric | undefined} value @param {string} one @param {string} [many] */
export function counted(value, one, many = `${one}s`) {
  return `${count(value)} ${Number(value) === 1 ? one : many}`;
}

/**
 * A measurement, with about three significant digits.
 * @param {number} value
 */
export function measured(value) {
  const maximumFractionDigits = value >= 100 ? 0 : value >= 10 ? 1 : 2;
  return value.toLocaleString("en-US", { maximumFractionDigits });
}

/** @param {Numeric} [bytes] */
export function size(bytes = 0) {
  let [value, unit] = [Number(bytes), 0];
  for (; value >= 1024 && unit < SIZES.length - 1; unit++) value /= 1024;
  return `${measured(value)} ${SIZES[unit]}`;
}

/**
 * A measured time.
 * @param {number} seconds
 */
export function latency(seconds) {
  if (seconds > 0 && seconds < 0.001) return `${measured(seconds * 1e6)} µs`;
  return seconds < 1 ? `${measured(seconds * 1e3)} ms` : `${measured(seconds)} s`;
}

/**
 * Whole seconds, in the two largest units.
 * @param {Numeric} [seconds]
 */
export function duration(seconds = 0) {
  const all = Number(seconds);
  const amounts = [all / 86400, (all / 3600) % 24, (all / 60) % 60, all % 60].map(Math.floor);
  const parts = ["d", "h", "min", "s"].map((unit, at) => amounts[at] && `${amounts[at]} ${unit}`);
  const first = parts.findIndex(Boolean);
  return first < 0
    ? "0 s"
    : parts
        .slice(first, first + 2)
        .filter(Boolean)
        .join(" ");
}

/**
 * The ID of a member, cluster or lease, as etcd writes it.
 * @param {Api.Int} [id]
 */
export const hexId = (id = "0") => BigInt(id).toString(16);

/** @param {Date} date */
export const clock = (date) => date.toLocaleTimeString("en-GB");

/** @param {Date} date */
export const moment = (date) =>
  date.toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "medium" });
