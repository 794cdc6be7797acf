// The icons, as strokes on a grid of 20 by 20. They are decoration: a text always goes with them.

import { svg } from "./dom.js";

/** @param {number} x @param {number} y @param {number} r */
const circle = (x, y, r) => `M${x - r} ${y}a${r} ${r} 0 1 0 ${2 * r} 0a${r} ${r} 0 1 0 ${-2 * r} 0`;

const PATHS = {
  cluster: `${circle(10, 4.5, 2.2)}${circle(4.5, 15, 2.2)}${circle(15.5, 15, 2.2)}M9 6.5 5.5 13M11 6.5l3.5 6.5M7 15h6`,
  gauge: "M3.5 15.5a7.5 7.5 0 1 1 13 0zM10 12l3.5-4.5",
  key: `${circle(6.5, 13.5, 3.5)}M9 11l8-8M14 6l2.5 2.5`,
  clock: `${circle(10, 10, 7.5)}M10 5.5V10l3 2`,
  lock: "M4.5 9h11v8h-11zM7 9V6a3 3 0 0 1 6 0v3",
  chip: "M5 5h10v10H5zM8.5 8.5h3v3h-3zM8 2v3M12 2v3M8 15v3M12 15v3M2 8h3M2 12h3M15 8h3M15 12h3",
  module: "M10 2.5l6.5 3.7v7.6L10 17.5l-6.5-3.7V6.2zM3.5 6.2 10 10l6.5-3.8M10 10v7.5",
  user: `${circle(10, 6.5, 3.2)}M3.5 17.5a6.5 5.5 0 0 1 13 0`,
  folder: "M2.5 4.5h5l2 2.5h8v9h-15z",
  file: "M5 2.5h6.5L15 6v11.5H5zM11.5 2.5V6H15",
  chevron: "M7.5 5l5 5-5 5",
  search: `${circle(9, 9, 5.5)}M13 13l4.5 4.5`,
  check: "M4 10.5l4 4 8-9",
  warning: "M10 3l8 14H2zM10 8.5v4M10 14.7v.1",
  cross: "M5 5l10 10M15 5 5 15",
  minus: "M4 10h12",
  plus: "M10 4v12M4 10h12",
  download: "M10 3v10M6 9.5l4 4 4-4M3.5 17h13",
  upload: "M10 13.5v-10M6 7l4-4 4 4M3.5 17h13",
  theme: `${circle(10, 10, 7)}M10 3v14M10 7h6M10 10h7M10 13h6`,
};

/** @typedef {keyof typeof PATHS} Icon */

/** @param {Icon} name */
export function icon(name) {
  const attributes = { "class": "icon", "viewBox": "0 0 20 20", "aria-hidden": "true" };
  return svg("svg", attributes, svg("path", { d: PATHS[name] }));
}
